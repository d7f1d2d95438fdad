//! A job's requirements, as the API shows them.

use ciro_domain::{JobSpec, WorkerId};
use serde::Serialize;
use utoipa::ToSchema;

use crate::json_format;

#[derive(Default, Serialize, ToSchema)]
#[schema(as = Requirements)]
pub struct RequirementsBody {
    min_cpu_cores: u32,
    min_ram_gb: f64,
    min_gpu_memory_gb: f64,
    required_frameworks: Vec<String>,
    preferred_regions: Vec<String>,
    max_network_latency_ms: u32,
    max_worker_load: f64,
    min_reputation: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    workers: Option<WorkersBody>,
}

/// The workers that may run the job. An empty `only` allows any.
#[derive(Serialize, ToSchema)]
#[schema(as = WorkerChoice)]
struct WorkersBody {
    trusted: bool,
    only: Vec<String>,
    except: Vec<String>,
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
