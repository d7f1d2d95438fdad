//! Validation of the resources that a job reserves, and of its container.

use ciro_domain::jobs::container::{ARGS_BYTES, ARGS_MAX, Container, ImageOptions, NAME_MAX, full_image_name};
use ciro_domain::jobs::cuda::CudaNeeds;
use ciro_domain::jobs::extension::JobExtension;
use ciro_domain::jobs::resources::Resources;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::decode::Int;
use super::{FieldError, Submission, integer, invalid, number, permille, small};

/// The resources of a container whose job names none, and the least with which an engine starts one.
const CONTAINER_CPUS: f64 = 1.0;
const CONTAINER_RAM_MB: u64 = 1_024;
const CONTAINER_CPUS_MIN: f64 = 0.01;
const CONTAINER_RAM_MB_MIN: u64 = 16;

const MODEL_MAX: usize = 64;

/// Resources that are the job's alone while it runs. They are also the limits of a container.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = ResourcesIn)]
pub struct ResourcesDto {
    /// Cores, such as 0.5. For an image 1 by default.
    #[schema(minimum = 0, maximum = 65536)]
    pub(super) cpus: Option<f64>,
    /// MiB. For an image 1024 by default.
    #[schema(value_type = Option<u64>, minimum = 0, maximum = 1073741824)]
    pub(super) ram_mb: Option<Int>,
    /// Whole GPUs. By default 1 if the job names anything else of a GPU, else 0.
    #[schema(value_type = Option<u32>, minimum = 0, maximum = 1024)]
    pub(super) gpus: Option<Int>,
    /// Words of the GPUs' name, such as H100.
    #[schema(min_length = 1, max_length = 64)]
    pub(super) gpu_model: Option<String>,
    /// The CUDA version that the worker's driver must support, such as "12.4".
    #[schema(pattern = "^[0-9]{1,4}(\\.[0-9]{1,4})?$")]
    pub(super) min_cuda: Option<String>,
    /// The compute capability that the GPUs must have, such as "7.5".
    #[schema(pattern = "^[0-9]{1,4}(\\.[0-9]{1,4})?$")]
    pub(super) min_compute_capability: Option<String>,
    /// For these two: also accept a worker that declares no value.
    pub(super) accept_undeclared: Option<bool>,
}

pub(super) fn extensions(submission: &Submission) -> Result<Vec<JobExtension>, FieldError> {
    let (container, options) = (container(submission)?, image_options(submission)?);
    if submission.resources.is_none() && container.is_none() {
        return Ok(Vec::new());
    }
    let dto = submission.resources.clone().unwrap_or_default();
    let ((cpus_min, cpus), (ram_min, ram_mb)) = match container {
        Some(_) => ((CONTAINER_CPUS_MIN, CONTAINER_CPUS), (CONTAINER_RAM_MB_MIN, CONTAINER_RAM_MB)),
        None => ((0.0, 0.0), (0, 0)),
    };
    let needs_memory = submission.requirements.as_ref().is_some_and(|needs| needs.min_gpu_memory_gb > Some(0.0));
    let cuda = cuda_needs(&dto)?;
    let gpus_min = u64::from(dto.gpu_model.is_some() || cuda.is_some());
    let resources = Resources {
        millicpus: permille(number("resources.cpus", dto.cpus, cpus_min..=65_536.0, cpus)?).into(),
        ram_mb: integer("resources.ram_mb", dto.ram_mb, ram_min..=1 << 30, ram_mb)?,
        gpus: small(integer("resources.gpus", dto.gpus, gpus_min..=1_024, gpus_min.max(needs_memory.into()))?),
    };
    let model = dto.gpu_model.as_deref().map(gpu_model).transpose()?;
    let container = container.map(|container| JobExtension::Container(container.into()));
    Ok([JobExtension::Resources(resources)]
        .into_iter()
        .chain(model)
        .chain(cuda)
        .chain(container)
        .chain(options)
        .collect())
}

fn cuda_needs(dto: &ResourcesDto) -> Result<Option<JobExtension>, FieldError> {
    let version = |field: &'static str, text: &Option<String>| {
        let parsed = text.as_deref().map(str::parse).transpose();
        parsed.map_err(|_| invalid(field, format!("{field} must be a version, such as \"12.4\"")))
    };
    let needs = CudaNeeds {
        cuda: version("resources.min_cuda", &dto.min_cuda)?,
        compute_capability: version("resources.min_compute_capability", &dto.min_compute_capability)?,
        accepts_undeclared: dto.accept_undeclared == Some(true),
    };
    Ok(needs.cuda.or(needs.compute_capability).map(|_| JobExtension::Cuda(needs)))
}

fn image_options(submission: &Submission) -> Result<Option<JobExtension>, FieldError> {
    let options = ImageOptions {
        image_defaults: submission.image_defaults == Some(true),
        entrypoint: submission.entrypoint.clone(),
    };
    if !options.is_valid() {
        return Err(invalid("entrypoint", format!("entrypoint must be one program of at most {NAME_MAX} bytes")));
    }
    Ok((options != ImageOptions::default()).then(|| JobExtension::ImageOptions(options.into())))
}

fn gpu_model(model: &str) -> Result<JobExtension, FieldError> {
    if model.chars().count() > MODEL_MAX || !model.contains(char::is_alphanumeric) {
        let detail = format!("resources.gpu_model must be words of at most {MODEL_MAX} characters, such as H100");
        return Err(invalid("resources.gpu_model", detail));
    }
    Ok(JobExtension::GpuModel(model.trim().into()))
}

fn container(submission: &Submission) -> Result<Option<Container>, FieldError> {
    let Some(name) = &submission.image else { return Ok(None) };
    let args = submission.args.clone().unwrap_or_default();
    let workdir = submission.workdir.clone().unwrap_or_default();
    let outputs = submission.outputs == Some(true) || submission.save_every_secs.is_some();
    let container = Container { image: full_image_name(name.trim()).unwrap_or_default(), args, workdir, outputs };
    let (field, rule) = match container.invalid_field() {
        Some("image") => ("image", "a name in lower case, such as python:3.12 or ghcr.io/acme/train:v1".to_owned()),
        Some("args") => {
            ("args", format!("at most {ARGS_MAX} texts with {ARGS_BYTES} bytes in all, without a zero byte"))
        }
        Some(field) => (field, format!("an absolute path of at most {NAME_MAX} bytes")),
        None => return Ok(Some(container)),
    };
    Err(invalid(field, format!("{field} must be {rule}")))
}

#[cfg(test)]
mod tests {
    use ciro_domain::JobSpec;

    use super::*;

    fn check(fields: &str) -> Result<JobSpec, &'static str> {
        let body = format!(r#"{{"type": "a", "payload": "", {fields}}}"#);
        let checked = Submission::from_json(body.as_bytes()).unwrap().check(100);
        checked.map(|valid| valid.spec).map_err(|error| error.field)
    }

    #[test]
    fn an_image_always_reserves_and_a_named_card_is_reserved() {
        let reserved = |fields| check(fields).unwrap().resources().unwrap().to_string();
        assert_eq!(reserved(r#""image": "python""#), "1 CPU, 1024 MiB, no GPU");
        assert_eq!(reserved(r#""resources": {"cpus": 0.25, "ramMb": "64"}"#), "0.25 CPUs, 64 MiB, no GPU");
        assert_eq!(reserved(r#""resources": {"gpu_model": "H100"}"#), "1 GPU");
        assert!(reserved(r#""image": "a", "requirements": {"min_gpu_memory_gb": 24}"#).ends_with("1 GPU"));
        assert_eq!(check(r#""requirements": {"min_gpu_memory_gb": 24}"#).unwrap().resources(), None);
    }

    #[test]
    fn errors_name_their_field() {
        for (fields, field) in [
            (r#""image": "--privileged""#, "image"),
            (r#""image": "python", "redundancy": 2"#, "image"),
            (r#""image": "python", "args": ["\u0000"]"#, "args"),
            (r#""image": "python", "workdir": "app""#, "workdir"),
            (r#""image": "python", "resources": {"ram_mb": 0}"#, "resources.ram_mb"),
            (r#""image": "python", "resources": {"cpus": 0}"#, "resources.cpus"),
            (r#""args": ["ls"]"#, "args"),
            (r#""resources": {"gpus": 0, "gpu_model": "L4"}"#, "resources.gpus"),
            (r#""resources": {"min_cuda": "12.x"}"#, "resources.min_cuda"),
            (r#""resources": {"gpu_model": " "}"#, "resources.gpu_model"),
        ] {
            assert_eq!(check(fields).err(), Some(field), "{fields}");
        }
    }
}
