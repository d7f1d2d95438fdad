//! A job's input, attachments, container, resources and retries, as jobs and receipts show them.

use ciro_domain::JobSpec;
use ciro_domain::files::Attachment;
use ciro_domain::jobs::container::Container;
use ciro_domain::jobs::resources::Resources;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = Attachment)]
pub struct AttachmentBody {
    pub name: String,
    pub sha256: String,
    /// In bytes.
    pub size: u64,
    pub unpack: bool,
    /// The job whose output it is, unless it was uploaded.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false, format = "uuid")]
    pub output_of: Option<String>,
}

pub fn attachments(spec: &JobSpec) -> Option<Vec<AttachmentBody>> {
    let uploads = spec.attachments().iter().map(|upload| (upload.clone(), None));
    let outputs = spec.output_attachments().map(|(parent, output)| (output, Some(parent)));
    bodies(uploads.chain(outputs))
}

pub fn shared(spec: &JobSpec) -> Option<Vec<AttachmentBody>> {
    bodies(spec.shared().iter().map(|item| (item.clone(), None)))
}

fn bodies(files: impl Iterator<Item = (Attachment, Option<ciro_domain::JobId>)>) -> Option<Vec<AttachmentBody>> {
    let all = files.map(|(of, parent)| AttachmentBody {
        name: of.name,
        sha256: of.file.sha256.to_string(),
        size: of.file.size,
        unpack: of.unpack,
        output_of: parent.map(|parent| parent.to_string()),
    });
    Some(all.collect::<Vec<_>>()).filter(|all| !all.is_empty())
}

pub fn secret_names(spec: &JobSpec) -> Option<Vec<String>> {
    Some(spec.secret_names().to_vec()).filter(|names| !names.is_empty())
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = Container)]
pub struct ContainerBody {
    /// With its registry, and a tag or digest.
    pub image: String,
    pub args: Vec<String>,
    /// Null: the default.
    pub workdir: Option<String>,
    /// Whether the result is a directory.
    pub outputs: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub image_defaults: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub entrypoint: Option<String>,
}

pub fn container(spec: &JobSpec) -> Option<ContainerBody> {
    let Container { image, args, workdir, outputs } = spec.container()?.clone();
    let options = spec.image_options().cloned().unwrap_or_default();
    let (image_defaults, entrypoint) = (options.image_defaults.then_some(true), options.entrypoint);
    Some(ContainerBody {
        image,
        args,
        workdir: Some(workdir).filter(|path| !path.is_empty()),
        outputs,
        image_defaults,
        entrypoint,
    })
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = Resources)]
pub struct ResourcesBody {
    pub cpus: f64,
    /// MiB.
    pub ram_mb: u64,
    pub gpus: u32,
    /// Only if a job names it.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub gpu_model: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub min_cuda: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub min_compute_capability: Option<String>,
}

impl ResourcesBody {
    pub fn of(Resources { millicpus, ram_mb, gpus }: Resources) -> Self {
        let cpus = crate::json_format::fraction(u32::try_from(millicpus).unwrap_or(u32::MAX));
        Self { cpus, ram_mb, gpus, gpu_model: None, min_cuda: None, min_compute_capability: None }
    }
}

pub fn resources(spec: &JobSpec) -> Option<ResourcesBody> {
    let needs = spec.cuda_needs().unwrap_or_default();
    Some(ResourcesBody {
        gpu_model: spec.gpu_model().map(str::to_owned),
        min_cuda: needs.cuda.map(|version| version.to_string()),
        min_compute_capability: needs.compute_capability.map(|version| version.to_string()),
        ..ResourcesBody::of(spec.resources()?)
    })
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[schema(as = JobInput)]
pub struct InputBody {
    pub sha256: String,
    /// In bytes.
    pub size: u64,
    /// Location of the input, if the submission did not contain it. While tokens are required, only the job's client and
    /// administrators see its query; others see `?hidden`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub uri: Option<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[schema(as = Retry)]
pub struct RetryBody {
    pub max_attempts: u32,
    pub initial_delay_ms: u64,
    pub multiplier: f64,
    pub max_delay_ms: u64,

    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub exit_is_final: Option<bool>,
}

impl InputBody {
    pub fn of(input: &ciro_domain::jobs::job::Input) -> Self {
        Self { sha256: input.sha256.to_string(), size: input.size, uri: input.uri.as_deref().map(without_query) }
    }
}

impl RetryBody {
    pub fn of(retry: &ciro_domain::jobs::job::Retry, exit_is_final: bool) -> Self {
        Self {
            exit_is_final: exit_is_final.then_some(true),
            max_attempts: retry.max_attempts,
            initial_delay_ms: retry.initial_delay_ms,
            multiplier: crate::json_format::fraction(retry.multiplier_permille),
            max_delay_ms: retry.max_delay_ms,
        }
    }
}

/// A URL without its query and fragment, which are often a credential.
fn without_query(uri: &str) -> String {
    uri.split_once(['?', '#']).map_or_else(|| uri.to_owned(), |(before, _)| format!("{before}?hidden"))
}
