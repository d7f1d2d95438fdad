//! The requirements of a submission and its rules for retries, as clients write them.

use serde::Deserialize;
use utoipa::ToSchema;

use super::decode::Int;
use super::names_schema;

/// Requirements that the worker must meet. Zero and empty values mean no requirement.
#[derive(Clone, Debug, Default, Deserialize, ToSchema)]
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
}

/// When and how often failed attempts are repeated.
#[derive(Clone, Debug, Default, Deserialize, ToSchema)]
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
}
