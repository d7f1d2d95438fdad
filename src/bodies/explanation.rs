//! Why a job is in its current state.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::attempts::AttemptBody;
use crate::award::AwardBody;
use crate::checks::CheckBody;
use crate::job_error::ErrorBody;
use crate::job_events::TransitionBody;
use crate::parallel_attempts::RunBody;

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Explanation {
    #[schema(format = "uuid")]
    pub job_id: String,
    pub state: String,
    pub attempt: u32,
    /// A stable code: awaits_jobs, awaits_chain, awaits_check, worker_silent, no_workers, waiting_for_retry,
    /// no_worker_fits, no_worker_available, waiting_for_resources, waiting_for_limit, price_too_low,
    /// awaits_cheaper_worker, balance_low, in_auction, assigned, running, completed, failed, cancelled.
    pub reason: String,
    /// With the reason awaits_check: why that check waits, if it does.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub check_reason: Option<String>,
    /// The reason as text.
    pub detail: String,
    /// With the reason awaits_jobs: up to 100 of the jobs that have not completed.
    pub awaited_jobs: Vec<ParentBody>,
    /// Number of open jobs that are served before this one; null if the job is not offered to workers now.
    pub queue_position: Option<usize>,
    /// Whether `queue_position` is exact. If not, it is a lower bound, which counts only jobs of the same client beyond
    /// the first part of the queue.
    pub queue_position_exact: bool,
    /// Number of jobs that are offered to workers.
    pub queue_length: usize,
    #[schema(format = DateTime)]
    pub next_attempt_at: Option<String>,
    /// While the job needs a worker: up to 100 known workers and the requirements that they miss, beginning with those
    /// that miss the fewest.
    pub workers: Vec<WorkerFit>,
    /// Number of known workers that are not listed.
    pub workers_omitted: usize,
    /// By id, the names of the workers in this answer, as far as they have one.
    pub worker_names: BTreeMap<String, String>,
    /// The price that the job offers, and the price that would suffice.
    pub price: Option<PriceBody>,
    /// The bids of the last round in which the job was not assigned. Only the leader knows them.
    pub last_round: Option<RoundBody>,
    /// The leader, if it knows more but did not answer in time; otherwise null.
    pub ask_node: Option<String>,
    /// Facts that only the leader knows, if another node answers: the bids, and requirements that all workers are
    /// assumed to meet here.
    pub unjudged: Vec<String>,
    /// While pending: single requirements that exclude workers, and the change that would admit them.
    pub changes: Vec<ChangeBody>,
    /// The outcome of each attempt, oldest first.
    pub attempts: Vec<AttemptBody>,
    /// The current or last award.
    pub award: Option<AwardBody>,
    /// By worker, for the bids that lost the award on their cost: about the highest price at which each would have won.
    /// A bid that no price would have helped is left out.
    pub winning_prices: BTreeMap<String, String>,
    /// Bids that were left out because of other offers, for example for their expected bills.
    pub bids_left_out: u8,
    /// The reason for the first of them, as a clause about its worker.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub bids_left_out_because: Option<String>,
    /// With redundancy: the awards of all runs.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub awards: Option<Vec<AwardBody>>,
    /// With redundancy: the runs of the current voting round.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub runs: Option<Vec<RunBody>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub check: Option<CheckBody>,
    /// As in the job. `detail` ends with them.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub checkpoint_warnings: Option<Vec<String>>,
    /// Why the job or its last attempt failed.
    pub error: Option<ErrorBody>,
    /// All changes of the job's state.
    pub history: Vec<TransitionBody>,
    pub applied_index: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = AwaitedJob)]
pub struct ParentBody {
    #[schema(format = "uuid")]
    pub id: String,
    pub r#type: String,
    pub state: String,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct WorkerFit {
    pub worker_id: String,
    #[schema(pattern = "^(online|busy|draining|unhealthy|offline|banned)$")]
    pub state: String,
    /// Whether the worker may bid: it accepts jobs and meets all requirements.
    pub eligible: bool,
    /// Free slots according to the worker's last heartbeat; null if this node received none.
    pub room: Option<u32>,
    pub misfits: Vec<MisfitBody>,
    /// The first thing that the job needs and other jobs use on this worker, such as "2 free GPUs".
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub lacks_now: Option<String>,
    /// Only for a worker with GPUs.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub gpus: Option<GpusBody>,
    /// Only for the few eligible workers that were asked. One that skips the job has the misfit own_rules, whose `wanted`
    /// is the code from its status. not_known: it has not answered.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false, pattern = "^(bids|skips|not_known)$")]
    pub own_answer: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = GpuUsage)]
pub struct GpusBody {
    pub total: u32,
    pub held: u32,
    /// The GPUs that a job could get now.
    pub free: u32,
}

/// A requirement that the worker does not meet.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = Misfit)]
pub struct MisfitBody {
    pub requirement: String,
    pub wanted: String,
    pub offered: String,
}

/// The price that a job offers.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = JobOffer)]
pub struct PriceBody {
    /// The highest price that the job offers now; null if it accepts any price.
    pub offered: Option<String>,
    pub max_price: Option<String>,
    /// When the offer reaches `max_price`, if it rises.
    #[schema(format = DateTime)]
    pub reaches_max_at: Option<String>,
    /// The lowest price at which a worker would have taken the job in the last round; null if no bid was above the
    /// offer.
    pub would_do: Option<String>,
    /// When the job will offer that price; null if never or unknown.
    #[schema(format = DateTime)]
    pub would_do_at: Option<String>,
}

/// A round in which the job was not assigned.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = LostRound)]
pub struct RoundBody {
    #[schema(format = DateTime)]
    pub at: String,
    pub attempt: u32,
    /// The highest price that the job offered; null if it accepted any price.
    pub offered: Option<String>,
    /// Number of workers that answered.
    pub answers: usize,
    /// Number of bids for this job. Only the cheapest are listed.
    pub bids: usize,
    pub lost: Vec<LostBody>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = LostBid)]
pub struct LostBody {
    pub worker_id: String,
    pub price: String,
    /// Expected run time in milliseconds; 0 if the worker did not estimate it.
    pub expected_ms: u32,
    #[schema(pattern = "^(too_dear|unfit|no_room)$")]
    pub why: String,
    /// The reason as text.
    pub detail: String,
}

/// A change of one requirement that would make `workers` more workers suitable.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = RequirementChange)]
pub struct ChangeBody {
    pub requirement: String,
    pub wanted: String,
    /// The required value, in the unit of the field.
    pub would_do: String,
    /// Number of workers that accept jobs and would then be suitable.
    pub workers: usize,
    /// The change as text.
    pub detail: String,
}
