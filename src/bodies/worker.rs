//! Workers as clients see them.

use ciro_domain::workers::worker::{Capabilities, Location, Tee};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::inputs::ResourcesBody;
use crate::json_format;

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = Worker)]
pub struct WorkerBody {
    /// The worker's peer id.
    pub id: String,
    #[schema(pattern = "^(online|busy|draining|unhealthy|offline|banned)$")]
    pub state: String,
    /// Whether an operator has drained the worker. Its state is draining only while it is also online.
    #[schema(value_type = bool)]
    pub drained: Option<bool>,
    /// Whether an administrator trusts the worker. Otherwise its capabilities are only claims.
    pub trusted: bool,
    /// Whether an operator has blocked the worker. Its state is then banned.
    pub blocked: bool,
    pub capabilities: CapabilitiesBody,
    pub location: LocationBody,
    #[schema(minimum = 0, maximum = 1000)]
    pub reputation: u32,
    /// From 0 to 1, according to the last heartbeat; null if this node received none.
    pub load: Option<f64>,
    pub jobs_running: usize,
    pub max_parallel_jobs: u32,
    /// The resources that no job has reserved.
    #[schema(value_type = ResourcesBody)]
    pub free: Option<ResourcesBody>,
    /// The GPUs that a job could get now. A worker that is offline, paused or without a free slot has none.
    #[schema(value_type = u32)]
    pub free_gpus: Option<u32>,
    #[schema(format = DateTime)]
    pub registered_at: String,
    /// When this node received the last heartbeat; null if never.
    #[schema(format = DateTime)]
    pub last_heartbeat_at: Option<String>,
    /// The owner's label, which need not be unique.
    pub name: Option<String>,
    pub version: String,
    /// The account on chain that is paid, as signed by the worker; null if it named none.
    pub payout_address: Option<String>,
    /// The job types that the worker does not bid for at the moment, according to its last heartbeat.
    pub unavailable: Vec<UnavailableBody>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = UnavailableType)]
pub struct UnavailableBody {
    pub r#type: String,
    /// not_ready: the type's server or container engine is not ready. paused: its jobs fail on this worker.
    #[schema(pattern = "^(not_ready|paused)$")]
    pub reason: String,
    pub detail: String,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = Capabilities)]
pub struct CapabilitiesBody {
    pub cpu_cores: u32,
    pub ram_gb: f64,
    pub gpu_count: u32,
    pub gpu_model: String,
    pub gpu_memory_gb: f64,
    pub storage_gb: u64,
    pub network_bandwidth_mbps: u64,
    pub job_types: Vec<String>,
    pub frameworks: Vec<String>,
    pub accelerators: Vec<String>,
    /// URI schemes from which the worker downloads inputs.
    pub input_schemes: Vec<String>,
    pub max_parallel_jobs: u32,
    /// Short jobs that the worker may hold beyond `max_parallel_jobs`. They count in `jobs_running`.
    pub waiting_slots: u32,
    pub cuda_compute_capability: String,
    /// The newest CUDA version that the driver supports; null if the worker declares none.
    pub cuda_version: Option<String>,
    pub tee: String,
    /// Parts of the protocol that the worker supports.
    pub features: Vec<String>,

    /// As images name it, such as amd64 or arm64. Null if the worker does not tell it.
    pub architecture: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = Location)]
pub struct LocationBody {
    pub region: String,
    pub country: String,
    pub latitude: Option<f64>,
    pub longitude: Option<f64>,
}

impl CapabilitiesBody {
    pub fn of(has: &Capabilities) -> Self {
        Self {
            cpu_cores: has.cpu_cores,
            ram_gb: json_format::gb(has.ram_mb),
            gpu_count: has.gpu_count,
            gpu_model: has.gpu_model.clone(),
            gpu_memory_gb: json_format::gb(has.gpu_memory_mb),
            storage_gb: has.storage_gb,
            network_bandwidth_mbps: has.network_bandwidth_mbps,
            job_types: has.job_types.clone(),
            frameworks: has.frameworks.clone(),
            accelerators: has.accelerators.clone(),
            input_schemes: has.input_schemes.clone(),
            max_parallel_jobs: has.max_parallel_jobs,
            waiting_slots: has.waiting_slots(),
            cuda_compute_capability: has.cuda_compute_capability.clone(),
            cuda_version: has.cuda_version().map(|version| version.to_string()),
            tee: match has.tee {
                Tee::None => "none".into(),
                Tee::Cpu => "cpu".into(),
                Tee::Full => "full".into(),
            },
            features: has.features().to_vec(),
            architecture: has
                .features()
                .iter()
                .find_map(|it| it.strip_prefix(ciro_domain::jobs::container::ARCHITECTURE))
                .map(str::to_owned),
        }
    }
}

impl LocationBody {
    pub fn of(location: &Location) -> Self {
        let degrees = |micro: i32| f64::from(micro) / 1_000_000.0;
        Self {
            region: location.region.clone(),
            country: location.country.clone(),
            latitude: location.latitude_e6.map(degrees),
            longitude: location.longitude_e6.map(degrees),
        }
    }
}
