//! A job's requirements, as the API shows them.

use ciro_domain::{JobSpec, WorkerId};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::json_format;

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[schema(as = Requirements)]
pub struct RequirementsBody {
    pub min_cpu_cores: u32,
    pub min_ram_gb: f64,
    pub min_gpu_memory_gb: f64,
    pub required_frameworks: Vec<String>,
    pub preferred_regions: Vec<String>,
    pub max_network_latency_ms: u32,
    pub max_worker_load: f64,
    pub min_reputation: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub workers: Option<WorkersBody>,
}

/// The workers that may run the job. An empty `only` allows any.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = WorkerChoice)]
pub struct WorkersBody {
    pub trusted: bool,
    pub only: Vec<String>,
    pub except: Vec<String>,
}

impl RequirementsBody {
    pub fn of(spec: &JobSpec) -> Self {
        let needs = &spec.requirements;
        let texts = |ids: &[WorkerId]| ids.iter().map(ToString::to_string).collect();
        Self {
            min_cpu_cores: needs.min_cpu_cores,
            min_ram_gb: json_format::gb(needs.min_ram_mb),
            min_gpu_memory_gb: json_format::gb(needs.min_gpu_memory_mb),
            required_frameworks: needs.required_frameworks.clone(),
            preferred_regions: needs.preferred_regions.clone(),
            max_network_latency_ms: needs.max_network_latency_ms,
            max_worker_load: json_format::fraction(needs.max_worker_load_permille),
            min_reputation: needs.min_reputation,
            workers: spec.workers().map(|it| WorkersBody {
                trusted: it.trusted,
                only: texts(&it.only),
                except: texts(&it.except),
            }),
        }
    }
}
