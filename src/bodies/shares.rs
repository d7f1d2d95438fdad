//! Who holds the cluster's machines, who waits for them, and the limits of clients.

use ciro_domain::access::ClientId;
use ciro_domain::market::shares::{Holding, Limit, UNLIMITED};
use ciro_domain::{Job, State};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::inputs::ResourcesBody;

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = Shares)]
pub struct SharesBody {
    /// The sum over all workers that are neither offline nor banned.
    pub cluster: Usage,
    /// Up to 100 workers: those with GPUs first, and among them those with the most free ones. One that has been offline
    /// for 14 days is left out.
    pub workers: Vec<MachineBody>,
    pub workers_omitted: usize,
    /// The caller's client; null without a token.
    pub own: Option<ClientBody>,
    /// Up to 1 000 clients that hold something or have a limit of their own, those that hold most first. For a caller
    /// that may only submit, it is empty unless `public` is true.
    pub clients: Vec<ClientBody>,
    pub clients_omitted: usize,
    pub default_limit: LimitBody,
    /// Whether clients see each other's names, holdings and limits.
    pub public: bool,
    /// Up to 100 of the waiting jobs that reserve resources, in the order of service. It has only jobs that the caller
    /// may list, and none that waits for its client's limit or that no worker could run.
    pub queue: Vec<PlaceBody>,
    /// The number of waiting jobs that reserve resources and that the caller may list, also of those not in `queue`.
    pub waiting: usize,
    pub applied_index: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = QueuePlace)]
pub struct PlaceBody {
    #[schema(format = "uuid")]
    pub job_id: String,
    pub name: Option<String>,
    pub client: Option<String>,
    pub needs: ResourcesBody,
    pub preemptible: bool,
    /// The number of jobs of all clients that are served earlier. For a job with GPUs, only those with GPUs count, and for
    /// any other job only those without.
    pub ahead: usize,
}

impl PlaceBody {
    pub fn of(state: &State, job: &Job, ahead: usize) -> Self {
        Self {
            job_id: job.id.to_string(),
            name: job.spec.name().map(str::to_owned),
            client: state.access().client_name(state.claimant(job)).map(str::to_owned),
            needs: ResourcesBody::of(job.spec.claim().unwrap_or_default()),
            preemptible: job.spec.is_preemptible(),
            ahead,
        }
    }
}

/// Null means that there is no limit.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = ShareLimit)]
pub struct LimitBody {
    pub gpus: Option<u32>,
    pub cpus: Option<u32>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = ClientShare)]
pub struct ClientBody {
    /// Null stands for all jobs without a token.
    pub client: Option<String>,
    /// The resources of all its running jobs.
    pub held: ResourcesBody,
    /// The part of `held` that does not count towards the limit.
    pub preemptible: ResourcesBody,
    /// The mean load of its held GPUs. Null if none is measured.
    #[schema(maximum = 100)]
    pub gpu_percent: Option<u32>,
    /// The held GPUs that have been idle for ten minutes.
    pub idle_gpus: u32,
    /// The limit in force: its own, or else the default.
    pub limit: LimitBody,
    pub has_own_limit: bool,
}

impl LimitBody {
    pub fn of(limit: Limit) -> Self {
        let [gpus, cpus] = [limit.gpus, limit.cpus].map(|most| most.filter(|most| *most != UNLIMITED));
        Self { gpus, cpus }
    }
}

impl ClientBody {
    pub fn of(state: &State, client: ClientId) -> Self {
        let rules = state.share_rules();
        Self {
            client: name_of(state, client).map(str::to_owned),
            limit: LimitBody::of(rules.limit_of(client)),
            has_own_limit: rules.own.contains_key(&client),
            ..Self::without_token(state.holding(client))
        }
    }

    pub fn without_token(holding: Holding) -> Self {
        Self {
            client: None,
            held: ResourcesBody::of(holding.all()),
            preemptible: ResourcesBody::of(holding.preemptible),
            gpu_percent: None,
            idle_gpus: 0,
            limit: LimitBody::of(Limit::default()),
            has_own_limit: false,
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = ResourceUsage)]
pub struct Usage {
    pub total: ResourcesBody,
    /// The part that jobs have reserved.
    pub held: ResourcesBody,
    /// The part that a job could get now. A worker has none unless its state is online.
    pub free: ResourcesBody,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = WorkerUsage)]
pub struct MachineBody {
    pub id: String,
    pub name: Option<String>,
    /// As in `GET /workers`, except for a worker that takes none of its job types now: that is paused or not_ready.
    #[schema(pattern = "^(online|busy|paused|not_ready|draining|unhealthy|offline|banned)$")]
    pub state: String,
    pub gpu_model: String,
    /// MiB of its smallest GPU.
    pub gpu_memory_mb: u64,
    /// The GPUs that its owner is using. They are not in `usage`.
    pub owners_gpus: u32,
    /// Since when it is offline, or else since when its owner uses GPUs.
    #[schema(format = DateTime)]
    pub since: Option<String>,
    /// Null if it has none.
    pub hourly_prices: Option<HourlyPricesBody>,
    /// The directories that its owner offers to jobs.
    pub directories: Vec<String>,
    pub usage: Usage,
}

/// Amounts for one hour of what a job reserves.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = MachinePrices)]
pub struct HourlyPricesBody {
    pub per_gpu: String,
    pub per_cpu: String,
    pub per_memory_gb: String,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct LimitInForce {
    /// Null for the default.
    pub client: Option<String>,
    pub limit: LimitBody,
}

/// An invited person may have a limit before the first token.
pub fn name_of(state: &State, client: ClientId) -> Option<&str> {
    state.access().client_name(client).or_else(|| Some(&*state.share_rules().own.get(&client)?.0))
}
