//! Validation of what a job brings besides its input: attached files, variables and secrets.

use std::collections::{BTreeMap, BTreeSet};

use ciro_base::secret::Secret;
use ciro_domain::files::shared;
use ciro_domain::files::{ATTACHMENTS_MAX, Attachment, ENV_BYTES, FileRef, is_attachment_name, is_variable_name};
use ciro_domain::files::{PROJECT, URI};
use ciro_domain::jobs::extension::JobExtension;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::decode::Int;
use super::input::{SIZE_MAX, check_uri, digest};
use super::{FieldError, integer, invalid};

/// Most variables of a job, and most secrets.
const VARIABLES_MAX: usize = 64;

/// An uploaded file, or outputs of earlier jobs, that the job's command finds in the directory `{files}`.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = AttachmentIn)]
pub struct AttachmentDto {
    /// Its name there, without a slash. An archive named `.` is unpacked into that directory itself.
    #[schema(min_length = 1, max_length = 255, example = "model.onnx")]
    pub(super) name: String,
    /// Of an uploaded file.
    #[schema(pattern = "^(0x)?[0-9a-fA-F]{64}$")]
    pub(super) sha256: Option<String>,
    /// Of an uploaded file, in bytes.
    #[schema(value_type = Option<u64>, minimum = 0, maximum = 1099511627776_u64)]
    pub(super) size: Option<Int>,
    /// The uploaded file is a tar archive without compression, and becomes a directory.
    #[serde(default)]
    pub(super) unpack: bool,
    /// In place of an uploaded file: the output of this job, named as in `after`. The job waits for it.
    pub(super) output_of: Option<String>,
    /// Or a directory with the outputs of these jobs, under their positions: 0000, 0001 and so on.
    #[schema(max_items = 4096)]
    pub(super) outputs_of: Option<Vec<String>>,
    /// Only in `shared`: workers download the file from there, as they do for `input.uri`.
    pub(super) uri: Option<String>,
}

/// Checks the names of all files. Returns the uploaded ones, if there are any.
pub(super) fn attachments(files: &[AttachmentDto]) -> Result<Option<JobExtension>, FieldError> {
    if files.len() > ATTACHMENTS_MAX {
        return Err(invalid("files", format!("files must have at most {ATTACHMENTS_MAX} items: pack more into one")));
    }
    if files.iter().any(|file| file.uri.is_some()) {
        return Err(invalid("files", "files cannot have a uri: put such an item into shared".to_owned()));
    }
    let mut names = BTreeSet::new();
    let is_valid = |file: &AttachmentDto| is_attachment_name(&file.name) || (file.unpack && file.name == PROJECT);
    if !files.iter().all(|file| is_valid(file) && names.insert(&file.name)) {
        return Err(invalid("files", "files must have different names of 1 to 255 bytes, without a slash".to_owned()));
    }

    let uploads = files.iter().filter(|file| file.output_of.is_none() && file.outputs_of.is_none());
    let mut all: Box<[Attachment]> =
        uploads.map(|file| uploaded(file, ["files", "files.sha256", "files.size"])).collect::<Result<_, _>>()?;
    all.sort_by(|a, b| a.name.cmp(&b.name));
    Ok((!all.is_empty()).then_some(JobExtension::Attachments(all)))
}

fn uploaded(file: &AttachmentDto, [list, of_sha256, of_size]: [&'static str; 3]) -> Result<Attachment, FieldError> {
    let Some((sha256, size)) = file.sha256.as_ref().zip(file.size) else {
        return Err(invalid(list, format!("an uploaded item of {list} must have sha256 and size")));
    };
    let (sha256, size) = (digest(of_sha256, sha256)?, integer(of_size, Some(size), 0..=SIZE_MAX, 0)?);
    Ok(Attachment { name: file.name.clone(), file: FileRef { sha256, size }, unpack: file.unpack })
}

pub(super) fn shared(submission: &super::Submission) -> Result<Option<JobExtension>, FieldError> {
    let Some(given @ [_, ..]) = submission.shared.as_deref() else { return Ok(None) };
    let refuse = |rule: &str| Err(invalid("shared", format!("shared must have {rule}")));
    if given.iter().any(|item| item.output_of.is_some() || item.outputs_of.is_some()) {
        return refuse("only uploaded files");
    }
    let items = given.iter().map(|item| uploaded(item, ["shared", "shared.sha256", "shared.size"]));
    let mut items: Box<[Attachment]> = items.collect::<Result<_, _>>()?;
    items.sort_by(|a, b| a.name.cmp(&b.name));
    if !shared::are_valid(&items) {
        return refuse("at most 64 different names without a colon, and 512 items with the paths below its archives");
    }
    let is_taken = |name: &str| name == "outputs" || submission.files.iter().flatten().any(|file| file.name == name);
    if items.iter().any(|item| is_taken(&item.name)) {
        return refuse("other names than outputs, and than those in files");
    }
    Ok(Some(JobExtension::Shared(items)))
}

pub(super) fn shared_uris(submission: &super::Submission) -> Result<Option<JobExtension>, FieldError> {
    let named = |item: &AttachmentDto| Some((item.name.clone(), item.uri.clone().filter(|uri| uri != URI)?));
    let uris: BTreeMap<String, String> = submission.shared.iter().flatten().filter_map(named).collect();
    if uris.len() > ATTACHMENTS_MAX {
        return Err(invalid("shared", format!("shared must have at most {ATTACHMENTS_MAX} items with a uri")));
    }
    uris.values().try_for_each(|uri| check_uri("shared.uri", uri))?;
    Ok((!uris.is_empty()).then_some(JobExtension::SharedUris(uris)))
}

/// A number counts as its text.
#[derive(Deserialize, ToSchema)]
#[serde(untagged, expecting = "expected a string or a number")]
pub(super) enum VariableValue {
    Text(String),
    #[schema(value_type = f64)]
    Number(serde_json::Number),
}

pub(super) fn read_env<'de, D: serde::Deserializer<'de>>(
    from: D,
) -> Result<Option<BTreeMap<String, String>>, D::Error> {
    let as_text = |(name, value)| match value {
        VariableValue::Text(text) => (name, text),
        VariableValue::Number(number) => (name, number.to_string()),
    };
    Ok(Option::<BTreeMap<String, VariableValue>>::deserialize(from)?.map(|all| all.into_iter().map(as_text).collect()))
}

pub(super) fn env(env: &BTreeMap<String, String>) -> Result<JobExtension, FieldError> {
    check_variables("env", env.iter().map(|(name, value)| (name.as_str(), value.as_str())))?;
    Ok(JobExtension::Env(env.clone()))
}

pub(super) fn secret_names(secrets: &BTreeMap<String, Secret>) -> Result<JobExtension, FieldError> {
    check_variables("secrets", secrets.iter().map(|(name, value)| (name.as_str(), value.expose())))?;
    Ok(JobExtension::SecretNames(secrets.keys().cloned().collect()))
}

/// No error repeats a name or a value, since either may be a secret.
fn check_variables<'a>(
    field: &'static str,
    variables: impl ExactSizeIterator<Item = (&'a str, &'a str)> + Clone,
) -> Result<(), FieldError> {
    let bytes: usize = variables.clone().map(|(name, value)| name.len() + value.len()).sum();
    let rule = if variables.len() > VARIABLES_MAX || bytes > ENV_BYTES {
        format!("at most {VARIABLES_MAX} variables with {ENV_BYTES} bytes in all")
    } else if !variables.clone().all(|(name, _)| is_variable_name(name)) {
        "names of 1 to 64 letters, digits and _, which begin with no digit".to_owned()
    } else if variables.clone().any(|(_, value)| value.contains('\0')) {
        "values without a zero byte".to_owned()
    } else {
        return Ok(());
    };
    Err(invalid(field, format!("{field} must have {rule}")))
}
