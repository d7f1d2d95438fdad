//! The requirements of a submission and its rules for retries, as clients write them.

use ciro_domain::jobs::job::{Requirements, Retry};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::decode::Int;
use super::{FieldError, compared, integer, json_format, names_schema, number, permille, small};

/// Requirements that the worker must meet. They reserve nothing. Zero and empty values mean no requirement.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = RequirementsIn)]
pub struct RequirementsDto {
    #[schema(value_type = Option<u32>, minimum = 0, maximum = 65536)]
    pub min_cpu_cores: Option<Int>,
    #[schema(minimum = 0, maximum = 1048576)]
    pub min_ram_gb: Option<f64>,
    #[schema(minimum = 0, maximum = 1048576)]
    pub min_gpu_memory_gb: Option<f64>,
    #[schema(schema_with = names_schema)]
    pub required_frameworks: Option<Vec<String>>,
    /// Preferred, not required: workers elsewhere are compared as if they were the most distant. `eu` includes all of
    /// `eu-…`, and a worker's country counts as well.
    #[schema(schema_with = names_schema)]
    pub preferred_regions: Option<Vec<String>>,
    /// Maximum round trip between the leader and the worker, as measured by the leader.
    #[schema(value_type = Option<u32>, minimum = 0, maximum = 3600000)]
    pub max_network_latency_ms: Option<Int>,
    /// From 0 to 1.
    #[schema(minimum = 0, maximum = 1)]
    pub max_worker_load: Option<f64>,
    #[schema(value_type = Option<u32>, minimum = 0, maximum = 1000)]
    pub min_reputation: Option<Int>,
    #[serde(default, deserialize_with = "super::decode::object")]
    pub workers: Option<super::WorkersDto>,
}

/// When and how often failed attempts are repeated.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = RetryIn)]
pub struct RetryDto {
    #[schema(value_type = Option<u32>, minimum = 1, maximum = 100, default = 3)]
    pub max_attempts: Option<Int>,
    #[schema(value_type = Option<u64>, minimum = 0, maximum = 86400000, default = 5000)]
    pub initial_delay_ms: Option<Int>,
    #[schema(minimum = 1, maximum = 100, default = 2)]
    pub multiplier: Option<f64>,
    #[schema(value_type = Option<u64>, minimum = 0, maximum = 86400000, default = 300000)]
    pub max_delay_ms: Option<Int>,

    /// An exit code of the program ends the job. Timeouts and lost workers are still retried.
    pub exit_is_final: Option<bool>,
}

pub(super) fn requirements(dto: RequirementsDto) -> Result<Requirements, FieldError> {
    let gb = 0.0..=1_048_576.0;
    let load = number("requirements.max_worker_load", dto.max_worker_load, 0.0..=1.0, 0.0)?;
    let latency = integer("requirements.max_network_latency_ms", dto.max_network_latency_ms, 0..=3_600_000, 0)?;
    Ok(Requirements {
        min_cpu_cores: small(integer("requirements.min_cpu_cores", dto.min_cpu_cores, 0..=65_536, 0)?),
        min_ram_mb: json_format::mb(number("requirements.min_ram_gb", dto.min_ram_gb, gb.clone(), 0.0)?),
        min_gpu_memory_mb: json_format::mb(number("requirements.min_gpu_memory_gb", dto.min_gpu_memory_gb, gb, 0.0)?),
        required_frameworks: compared("requirements.required_frameworks", dto.required_frameworks)?,
        preferred_regions: compared("requirements.preferred_regions", dto.preferred_regions)?,
        max_network_latency_ms: small(latency),
        max_worker_load_permille: permille(load),
        min_reputation: small(integer("requirements.min_reputation", dto.min_reputation, 0..=1_000, 0)?),
    })
}

pub(super) fn retry(dto: RetryDto) -> Result<Retry, FieldError> {
    let usual = Retry::default();
    let day = 86_400_000;
    Ok(Retry {
        max_attempts: small(integer("retry.max_attempts", dto.max_attempts, 1..=100, u64::from(usual.max_attempts))?),
        initial_delay_ms: integer("retry.initial_delay_ms", dto.initial_delay_ms, 0..=day, usual.initial_delay_ms)?,
        multiplier_permille: permille(number(
            "retry.multiplier",
            dto.multiplier,
            1.0..=100.0,
            json_format::fraction(usual.multiplier_permille),
        )?),
        max_delay_ms: integer("retry.max_delay_ms", dto.max_delay_ms, 0..=day, usual.max_delay_ms)?,
    })
}
