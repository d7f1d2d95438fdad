//! Submissions of jobs as clients write them, and their validation, which returns a [`JobSpec`].
//!
//! This module depends neither on HTTP nor on the Kafka client. All submissions use it, so the same rules and error
//! messages apply to them. A submission is normalised (defaults are filled in, GB converted to MB, addresses brought
//! into one form), so that equivalent submissions have the same fingerprint.
//!
//! Deliberately absent: a check whether the deadline has passed. That depends on the clock and on whether the
//! submission is a retry, so callers use [`ValidSubmission::deadline_ahead`] when they know.

pub mod callback;
mod checkpoints;
pub mod combinations;
pub mod decode;
pub mod escalation;
mod extensions;
mod files;
mod fingerprint;
mod input;
pub mod json_format;
mod labels;
mod map_size;
mod model;
mod of_spec;
mod parents;
pub mod payment;
mod proto_json;
mod protobuf;
pub mod record;
mod rejected;
mod requirements;
mod resources;
pub mod sandbox;
mod serialized;
pub mod settlement;
pub mod spec_file;
mod ssh;
pub mod stages;
mod sweep;
mod texts;
mod trust;
mod weights;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

pub use callback::Callbacks;
pub use checkpoints::RunDto;
use ciro_base::secret::Secret;
use ciro_domain::jobs::job::{REDUNDANCY_MAX, TIMEOUT_MAX_SECS};
use ciro_domain::money::chain::SettlementTerms;
use ciro_domain::{JobSpec, Price, Timestamp};
use decode::Int;
pub use extensions::{RAISE_LEVEL, check_level};
pub use files::AttachmentDto;
pub use input::InputDto;
pub use labels::{JOB_NAME_MAX, names_schema};
pub use rejected::{Rejected, code};
pub use requirements::{RequirementsDto, RetryDto};
use requirements::{requirements, retry};
pub use resources::ResourcesDto;
pub use settlement::SettlementDto;
pub use sweep::SweepDto;
pub use texts::{address, price};
use texts::{deadline, from_base64};
pub use trust::{CheckDto, WorkersDto};
pub use weights::WeightsDto;

pub use ciro_base::wire::wasm::named as named_module;

/// The format of a job type, as a pattern and in words.
pub const NAME: &str = "^[a-z][a-z0-9_]{0,63}$";
pub const NAME_RULE: &str = "a lower-case letter, then at most 63 of a–z, 0–9 and _";

/// Maximum number of tags, frameworks or regions of a job.
const TAGS_MAX: usize = 16;
const NAMES_MAX: usize = 32;
/// Maximum length of a tag, framework or region in characters.
const NAME_CHARS: usize = 64;

/// A job that a client submits.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(example = json!({"type": "sha256", "payload": "aGVsbG8=", "priority": 7, "tags": ["docs"]}))]
pub struct Submission {
    /// The job type. Workers declare which types they run.
    #[schema(pattern = "^[a-z][a-z0-9_]{0,63}$", example = "sha256")]
    pub r#type: String,
    /// The input in base64. Required unless `input` or `input_of` is given.
    #[schema(
        content_encoding = "base64",
        max_length = 349528,
        pattern = "^[ \\t\\r\\n]*(?:(?:[A-Za-z0-9+/_-](?:[ \\t]*[\\r\\n][ \\t\\r\\n]*)?){4})*(?:(?:[A-Za-z0-9+/_-](?:[ \\t]*[\\r\\n][ \\t\\r\\n]*)?){2}(?:=(?:[ \\t]*[\\r\\n][ \\t\\r\\n]*)?=)?|(?:[A-Za-z0-9+/_-](?:[ \\t]*[\\r\\n][ \\t\\r\\n]*)?){3}=?)?[ \\t\\r\\n]*$",
        example = "aGVsbG8="
    )]
    pub payload: Option<String>,
    /// A reference to the input, which the worker downloads, in place of `payload`.
    #[serde(default, deserialize_with = "decode::object")]
    pub input: Option<InputDto>,
    /// From 1 (lowest) to 10 (highest).
    #[schema(value_type = Option<u8>, minimum = 1, maximum = 10, default = 5)]
    pub priority: Option<Int>,
    /// The highest price that the client pays, in the smallest unit of the token. By default any price is accepted.
    #[schema(pattern = "^[0-9]{1,38}$", example = "1000000000000000000")]
    pub max_price: Option<String>,
    #[serde(default, deserialize_with = "decode::object")]
    pub price_escalation: Option<escalation::EscalationDto>,
    /// The job waits for busy workers rather than pay more than this many times the going price: at least 1, or 0 for
    /// no limit. By default 10, or 1.5 with the policy `lowest_cost`.
    #[schema(minimum = 0, maximum = 1_000_000, example = 3)]
    pub max_price_factor: Option<f64>,
    /// Must be in the future. The job fails if it is not complete by then.
    #[schema(format = DateTime, example = "2999-01-01T00:00:00.000Z")]
    pub deadline: Option<String>,
    /// Maximum duration of one attempt. More than a day needs a worker that allows it.
    #[schema(value_type = Option<u32>, minimum = 1, maximum = 604800, default = 3600)]
    pub timeout_secs: Option<Int>,
    #[serde(default, deserialize_with = "decode::object")]
    pub requirements: Option<RequirementsDto>,
    /// How bids are compared.
    #[schema(
        pattern = "^(balanced|best_match|lowest_cost|fastest_response|highest_reputation)$",
        default = "balanced"
    )]
    pub policy: Option<String>,
    #[serde(default, deserialize_with = "decode::object")]
    pub weights: Option<WeightsDto>,
    #[serde(default, deserialize_with = "decode::object")]
    pub retry: Option<RetryDto>,
    /// Number of workers that run the job independently. More than half of them must return the same output. Each may
    /// cost up to `max_price`, and only workers whose output is the job's are paid.
    #[schema(value_type = Option<u8>, minimum = 1, maximum = 5, default = 1)]
    pub redundancy: Option<Int>,
    #[schema(schema_with = labels::tags_schema)]
    pub tags: Option<Vec<String>>,
    /// The client's account on chain. For settled jobs, it is only allowed if the cluster charges clients.
    #[schema(pattern = "^0x0?[0-7]?[0-9a-fA-F]{1,62}$", example = "0x1f")]
    pub client_address: Option<String>,
    /// An http or https URL that gets a request when the job ends; see docs/guides/callbacks.md. It must have no user,
    /// password or fragment, and is never shown again.
    #[schema(max_length = 2000, pattern = "^https?://[!-~]+$", example = "https://example.org/hooks/ciro")]
    pub callback_url: Option<String>,
    #[schema(schema_with = settlement::schema)]
    pub settlement: Option<SettlementDto>,
    /// A label of at most 255 bytes, such as the name of the input's file. Submissions that differ only in it are the
    /// same.
    #[schema(min_length = 1, max_length = 255, pattern = "^[^\\x00-\\x1f\\x7f-\\x9f]*$", example = "part-1.txt")]
    pub name: Option<String>,
    /// How long a run waits for its worker if that goes offline. By default a quarter of the run's age, from 15 s to 10
    /// minutes, and no time in its first 20 s.
    #[schema(value_type = Option<u32>, minimum = 0, maximum = 86_400)]
    pub disconnect_grace_secs: Option<Int>,
    /// Jobs of the same client that must complete first: their ids, or in a batch `#N` for its earlier item N, counted
    /// from 0. If one fails or is cancelled, this job fails.
    #[schema(max_items = 4096)]
    pub after: Option<Vec<String>>,
    /// Files for the job's command.
    #[schema(max_items = 64)]
    pub files: Option<Vec<AttachmentDto>>,
    /// Variables for the job's command, 8 KiB in all. Only workers that allow their names get the job.
    #[serde(default, deserialize_with = "files::read_env")]
    #[schema(value_type = Option<BTreeMap<String, files::VariableValue>>)]
    pub env: Option<BTreeMap<String, String>>,
    /// As `env`, but never shown, and deleted when the job ends. Only in POST /jobs, and only in a closed cluster or
    /// for trusted or named workers.
    #[serde(serialize_with = "of_spec::omit_secrets")]
    #[schema(value_type = Option<BTreeMap<String, String>>)]
    pub secrets: Option<BTreeMap<String, Secret>>,
    #[serde(default, deserialize_with = "decode::object")]
    pub resources: Option<ResourcesDto>,
    /// A container image, for a type that runs them.
    #[schema(min_length = 1, max_length = 256, example = "python:3.12")]
    pub image: Option<String>,
    /// In place of the image's command, 32 KiB in all.
    #[schema(max_items = 256)]
    pub args: Option<Vec<String>>,
    /// The container's working directory. By default /work; without `args`, that of the image.
    #[schema(max_length = 256)]
    pub workdir: Option<String>,
    /// The container's result is the directory /work/outputs. By default it is standard output.
    pub outputs: Option<bool>,

    /// The container keeps its image's HOME, caches and working directory.
    pub image_defaults: Option<bool>,
    /// A program in place of the image's entry point and command; empty for none.
    #[schema(max_length = 256)]
    pub entrypoint: Option<String>,
    #[serde(default, deserialize_with = "trust::read_check")]
    #[schema(schema_with = trust::check_schema)]
    pub check: Option<CheckDto>,
    /// Pay bid × time used ÷ timeout, also if the job is cancelled or fails by itself.
    pub metered: Option<bool>,

    /// In place of `payload`: the job whose output is the input, named as in `after`.
    pub input_of: Option<String>,
    /// Wait only for the end of the parents. The outputs of those that did not complete are missing in `files`.
    pub allow_failed_parents: Option<bool>,
    /// Store the directory `outputs` at this interval, for the next attempt. Implies `metered`.
    #[schema(value_type = Option<u32>, minimum = 1, maximum = 604800)]
    pub save_every_secs: Option<Int>,
    /// The time that the program gets to save after SIGTERM, up to the limit of the worker's owner.
    #[schema(value_type = Option<u32>, minimum = 1, maximum = 3600)]
    pub save_grace_secs: Option<Int>,
    #[serde(default, deserialize_with = "decode::object")]
    pub resume_from: Option<checkpoints::CheckpointDto>,
    /// false: once the job has stored a checkpoint, no further attempt follows.
    pub resumable: Option<bool>,
    /// The job may pass its client's limit, and is saved and stopped when others need the room. Needs `save_every_secs`.
    pub preemptible: Option<bool>,
    #[serde(default, deserialize_with = "decode::object")]
    pub run: Option<RunDto>,
    #[serde(default, deserialize_with = "decode::object")]
    pub sweep: Option<SweepDto>,
    /// The id of an earlier run. This one waits until that has completed, and starts from its last files.
    #[schema(format = "uuid")]
    pub starts_from: Option<String>,
    /// The files of the run stay until POST /jobs/{id}/fetched confirms them. This has no effect without a token.
    pub confirms_fetch: Option<bool>,
    /// The run ends with the error timeout when all its GPUs have been idle for this long.
    #[schema(value_type = Option<u32>, minimum = 1, maximum = 604800)]
    pub idle_timeout_secs: Option<Int>,
    pub ssh: Option<ssh::SshDto>,
    #[serde(default, deserialize_with = "decode::object")]
    pub sandbox: Option<sandbox::SandboxDto>,
    /// Uploaded files that the job only reads. A name such as `model/part-1.bin` adds a file to the archive `model`.
    #[schema(max_items = 512)]
    pub shared: Option<Vec<AttachmentDto>>,
    /// For the type `model`: the model that the payload asks for.
    #[schema(min_length = 1, max_length = 256)]
    pub model: Option<String>,
    /// Where the model's server gets the payload. By default /v1/chat/completions.
    #[schema(pattern = "^/v1/(chat/completions|completions|embeddings|responses)$")]
    pub model_path: Option<String>,
    #[serde(default, deserialize_with = "decode::object")]
    pub model_limits: Option<model::ModelLimitsDto>,
    /// A worker may keep the job's process this long for the next job that differs only in its input. The program must
    /// follow the protocol in docs/reference/warm.md.
    #[schema(value_type = Option<u32>, minimum = 1, maximum = 3600)]
    pub keep_warm_secs: Option<Int>,
    /// A label for all jobs of one map, such as its key. Like `name`, it is not compared.
    #[schema(min_length = 1, max_length = 255, pattern = "^[^\\x00-\\x1f\\x7f-\\x9f]*$")]
    pub map: Option<String>,
    pub map_size: Option<map_size::MapSizeDto>,
    /// The batches from which the parents were taken, and their own `stages`. Not compared.
    #[schema(max_items = 64)]
    pub stages: Option<Vec<stages::StageDto>>,
}

/// An error in a field.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FieldError {
    pub fault: ErrorKind,
    pub field: &'static str,
    /// A message for people, which contains the field's name.
    pub detail: String,
    pub hint: Option<&'static str>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    Invalid,
    Missing,
    TooLarge,
    NotAvailable,
    /// The submitter may not spend the cluster's money.
    MayNotSpend,
    /// The submitter may not charge the account.
    NotYourAccount,
}

/// The rules for submissions, which depend on the configuration and on how they arrive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SubmissionLimits {
    /// Maximum size of a payload in bytes.
    pub inline_bytes: usize,
    /// `None` if settlement is disabled.
    pub settlement: Option<settlement::Defaults>,
    /// `None` if callbacks are disabled.
    pub callbacks: Option<Callbacks>,
}

/// Rules without settlement and callbacks.
impl From<usize> for SubmissionLimits {
    fn from(inline_bytes: usize) -> Self {
        Self { inline_bytes, settlement: None, callbacks: None }
    }
}

/// A submission whose fields are all valid.
#[derive(Clone, Debug)]
pub struct ValidSubmission {
    pub spec: JobSpec,
    /// `None` if the input is a reference.
    pub payload: Option<Vec<u8>>,
    /// The caller stores them, and adds the file to `spec`.
    pub secrets: BTreeMap<String, Secret>,
    /// What the client itself specified for fields whose defaults are configured.
    asked: Asked,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Asked {
    max_price: Option<Price>,
    settlement: Option<SettlementTerms>,
}

impl ValidSubmission {
    /// For the ways on which secrets can not be kept secret, or stored one by one.
    ///
    /// # Errors
    ///
    /// The submission has secrets.
    pub fn without_secrets(self) -> Result<Self, FieldError> {
        let refusal = || unavailable("secrets", "secrets are not accepted here", "Submit the job alone: POST /jobs.");
        if self.secrets.is_empty() { Ok(self) } else { Err(refusal()) }
    }

    /// # Errors
    ///
    /// The deadline is not after `now`.
    pub fn deadline_ahead(&self, now: Timestamp) -> Result<(), FieldError> {
        match self.spec.deadline {
            Some(deadline) if deadline <= now => Err(invalid(
                "deadline",
                format!("deadline must be in the future: {} is past", json_format::time(deadline)),
            )),
            _ => Ok(()),
        }
    }

    /// Checks that the job pays at least `least`, the contract's minimum. `None` if it is unknown or settlement is
    /// disabled.
    ///
    /// # Errors
    ///
    /// The job is settled on chain and pays less.
    pub fn pays_enough(&self, least: Option<u128>) -> Result<(), FieldError> {
        settlement::enough(&self.spec, least)
    }
}

impl Submission {
    /// Validates all fields and fills in the defaults.
    ///
    /// # Errors
    ///
    /// The first field that is missing, out of range, or requires something that is not available.
    pub fn check(self, limits: impl Into<SubmissionLimits>) -> Result<ValidSubmission, FieldError> {
        let payload = self.payload.as_deref().map(from_base64);
        self.check_with(payload, limits.into())
    }

    /// Like [`Self::check`], but with the payload's bytes. The field `payload` only says whether there is one.
    fn check_with(
        self,
        payload: Option<Result<Vec<u8>, FieldError>>,
        limits: SubmissionLimits,
    ) -> Result<ValidSubmission, FieldError> {
        combinations::check(&self)?;
        let extensions = extensions::of(&self)?;
        let settled = settlement::check(self.settlement, limits.settlement.as_ref())?;
        if !is_name(&self.r#type) {
            return Err(invalid("type", format!("type must be {NAME_RULE}")));
        }
        let (input, payload) = match self.input_of {
            Some(_) => (parents::awaited_input(), None),
            None => input::given(self.input, payload, limits.inline_bytes)?,
        };
        parents::check_size(&extensions, payload.as_deref())?;
        let max_price = self.max_price.as_deref().map(|text| price("max_price", text)).transpose()?;
        let asked = Asked { max_price, settlement: settled.asked };
        let mut spec = JobSpec {
            kind: self.r#type,
            input,
            priority: small(integer("priority", self.priority, 1..=10, 5)?),
            max_price: settlement::ceiling(max_price, settled.terms, limits.settlement.as_ref())?,
            price_escalation: escalation::check(self.price_escalation, max_price)?,
            deadline: self.deadline.as_deref().map(deadline).transpose()?,
            timeout_secs: small(integer("timeout_secs", self.timeout_secs, 1..=TIMEOUT_MAX_SECS.into(), 3_600)?),
            requirements: requirements(self.requirements.unwrap_or_default())?.into(),
            policy: weights::policy(self.policy.as_deref())?,
            weights: weights::weights(self.weights)?,
            retry: retry(self.retry.unwrap_or_default())?.into(),
            redundancy: small(integer("redundancy", self.redundancy, 1..=REDUNDANCY_MAX.into(), 1)?),
            tags: names("tags", self.tags, TAGS_MAX)?,
            client_address: self.client_address.as_deref().map(address).transpose()?.map(String::into_boxed_str),
            callback_url: callback::check(self.callback_url.as_deref(), limits.callbacks)?,
            settlement: settled.terms,
            extensions,
        };
        if self.metered.is_none() && spec.can_be_metered_by_default() {
            spec.set_extension(ciro_domain::jobs::extension::JobExtension::MayBeMetered);
        }
        trust::ensure_judge_is_valid(&spec)?;
        settlement::affordable(&spec, limits.settlement.as_ref())?;
        Ok(ValidSubmission { spec, payload, secrets: self.secrets.unwrap_or_default(), asked })
    }
}

/// Whether a text has the format of [`NAME`].
pub fn is_name(text: &str) -> bool {
    text.len() <= 64
        && text.starts_with(|first: char| first.is_ascii_lowercase())
        && text.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_')
}

fn unavailable(field: &'static str, detail: &str, hint: &'static str) -> FieldError {
    FieldError { fault: ErrorKind::NotAvailable, field, detail: detail.to_owned(), hint: Some(hint) }
}

/// An integer in `range`, or the default `usual`.
pub fn integer(
    field: &'static str,
    value: Option<Int>,
    range: RangeInclusive<u64>,
    usual: u64,
) -> Result<u64, FieldError> {
    let Some(Int(value)) = value else { return Ok(usual) };
    match u64::try_from(value) {
        Ok(value) if range.contains(&value) => Ok(value),
        _ if range.start() == range.end() => {
            Err(invalid(field, format!("{field} must be {}, not {value}", range.start())))
        }
        _ => Err(invalid(field, format!("{field} must be from {} to {}, not {value}", range.start(), range.end()))),
    }
}

/// A number in `range`, or the default `usual`.
pub fn number(
    field: &'static str,
    value: Option<f64>,
    range: RangeInclusive<f64>,
    usual: f64,
) -> Result<f64, FieldError> {
    match value {
        None => Ok(usual),
        Some(value) if range.contains(&value) => Ok(value),
        Some(value) => {
            Err(invalid(field, format!("{field} must be from {} to {}, not {value}", range.start(), range.end())))
        }
    }
}

/// Validates a list of at most `most` short, non-empty strings.
pub fn names(field: &'static str, value: Option<Vec<String>>, most: usize) -> Result<Vec<String>, FieldError> {
    let names = value.unwrap_or_default();
    if names.len() > most {
        return Err(invalid(field, format!("{field} must have at most {most} items, not {}", names.len())));
    }
    for (index, name) in names.iter().enumerate() {
        let chars = name.chars().count();
        if chars == 0 || chars > NAME_CHARS {
            let detail = format!("{field}[{index}] must have from 1 to {NAME_CHARS} characters, not {chars}");
            return Err(invalid(field, detail));
        }
    }
    Ok(names)
}

/// Names that are compared with those of workers: spaces around them would keep them from ever being equal.
fn compared(field: &'static str, value: Option<Vec<String>>) -> Result<Vec<String>, FieldError> {
    let trimmed = value.map(|names| names.iter().map(|name| name.trim().to_owned()).collect());
    names(field, trimmed, NAMES_MAX)
}

pub fn invalid(field: &'static str, detail: String) -> FieldError {
    FieldError { fault: ErrorKind::Invalid, field, detail, hint: None }
}

/// Converts a value whose range was already checked.
pub fn small<T: TryFrom<u64> + Default>(value: u64) -> T {
    T::try_from(value).unwrap_or_default()
}

#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "the range check bounds it")]
fn permille(value: f64) -> u32 {
    (value * 1_000.0).round() as u32
}

#[cfg(test)]
mod tests;
