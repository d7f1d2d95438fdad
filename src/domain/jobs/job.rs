//! A job: its specification, state, attempts and history.
//!
//! `pending → assigned → running → completed | failed | cancelled`. A job returns to `pending` when a lease
//! expires, when its worker goes offline or declines, or when a retry is due. Every award has a new attempt
//! number; messages about older attempts are rejected. With redundancy several attempts are in force at once, see
//! [`super::attempt`].
//!
//! Inputs and outputs are stored in [`crate::State`], apart from the job, so that a transition copies only a
//! small record.

use std::mem::discriminant;
use std::sync::LazyLock;

use serde::{Deserialize, Serialize};

use super::attempt::Attempt;
use super::attempt_end::FailureKind;
use super::extension::{Extension, JobExtension, Origin, serde_with_extensions};
use crate::access::ClientId;
use crate::basics::boxed_default::{BoxedDefault, StaticDefault};
use crate::basics::feature_level::EXTENSIONS;
use crate::basics::ids::{Digest, JobId, Price, WorkerId};
use crate::basics::time::Timestamp;
use crate::jobs::callback::Callback;
use crate::market::auction::PackedEvidence;
use crate::market::price_limit::Escalation;
use crate::market::score::{Policy, Weights};
use crate::money::chain::SettlementTerms;

/// Maximum number of workers that run one job independently.
pub const REDUNDANCY_MAX: u8 = 5;

/// The longest timeout, and the longest below the feature level [`EXTENSIONS`].
pub const TIMEOUT_MAX_SECS: u32 = 7 * DAY_SECS;
pub const DAY_SECS: u32 = 86_400;

/// The text before the exit code in the detail of an error.
pub const EXIT_CODE_PREFIX: &str = "exit code ";

/// Transitions kept per job. Beyond this the oldest ones after the first are dropped.
pub const HISTORY_MAX: usize = 48;

named_enum! {
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
    #[serde(rename_all = "snake_case")]
    pub enum JobState {
        Pending = "pending",
        Assigned = "assigned",
        Running = "running",
        Completed = "completed",
        Failed = "failed",
        Cancelled = "cancelled",
    }
}

impl JobState {
    pub fn is_final(self) -> bool {
        matches!(self, Self::Completed | Self::Failed | Self::Cancelled)
    }
}

/// A client's request. After the submission, only the [extensions](JobExtension) that `apply` adds change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct JobSpec {
    /// The job type, a lower-case identifier such as `sha256` or `ai_inference`.
    pub kind: String,
    pub input: Input,
    /// 1 (lowest) to 10 (highest).
    pub priority: u8,
    /// The highest price the client pays; `None`: any price.
    pub max_price: Option<Price>,
    /// Starts with a lower price, and raises it while the job waits.
    pub price_escalation: Option<Escalation>,
    pub deadline: Option<Timestamp>,
    /// Maximum duration of one attempt.
    pub timeout_secs: u32,
    pub requirements: BoxedDefault<Requirements>,
    /// How offers are compared.
    pub policy: Policy,
    /// Overrides the weights of `policy`.
    pub weights: Option<Weights>,
    pub retry: BoxedDefault<Retry>,
    /// Number of workers that run the job independently, 1 to [`REDUNDANCY_MAX`]; more than half must agree.
    pub redundancy: u8,
    pub tags: Vec<String>,
    /// The client's account on chain, `0x…`.
    pub client_address: Option<Box<str>>,
    pub callback_url: Option<Box<str>>,
    /// How the job is settled on chain; `None`: not at all.
    #[serde(skip)]
    pub settlement: Option<SettlementTerms>,
    #[serde(skip)]
    pub extensions: Box<[JobExtension]>,
}

serde_with_extensions!(JobSpec, settlement);

impl JobSpec {
    /// The feature level that a cluster needs for this job.
    pub fn level(&self) -> u32 {
        let level = Extension::level_of(&self.extensions);
        if self.has_stored_input() || self.timeout_secs > DAY_SECS { level.max(EXTENSIONS) } else { level }
    }

    /// Adds an extension, or replaces the one of the same kind.
    pub fn set_extension(&mut self, new: JobExtension) {
        match self.extensions.iter_mut().find(|known| discriminant(*known) == discriminant(&new)) {
            Some(known) => *known = new,
            None => self.extensions = std::mem::take(&mut self.extensions).into_iter().chain([new]).collect(),
        }
    }

    pub fn remove_extensions(&mut self, is_removed: impl Fn(&JobExtension) -> bool) {
        self.extensions = std::mem::take(&mut self.extensions).into_iter().filter(|it| !is_removed(it)).collect();
    }

    /// The specification without what `apply` has added.
    #[must_use]
    pub fn as_submitted(&self) -> Self {
        let mut spec = self.clone();
        spec.remove_extensions(|extension| extension.origin() == Origin::Apply);
        spec
    }

    pub fn timeout_ms(&self) -> u64 {
        u64::from(self.timeout_secs) * 1_000
    }

    /// Postpones the deadline, for a log whose clock is ahead of the real time by `ms` milliseconds.
    pub fn postpone_deadline(&mut self, ms: u64) {
        self.deadline = self.deadline.map(|deadline| deadline.after_ms(ms));
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Input {
    pub sha256: Digest,
    pub size: u64,
    /// `None`: the bytes are inline, in [`crate::jobs::messages::Submit::payload`].
    pub uri: Option<Box<str>>,
}

impl StaticDefault for Requirements {
    fn usual() -> &'static Self {
        static USUAL: LazyLock<Requirements> = LazyLock::new(Requirements::default);
        &USUAL
    }
}

impl Input {
    /// The URI's scheme, such as `https`; `None` for an inline input.
    pub fn scheme(&self) -> Option<&str> {
        self.uri.as_deref().map(|uri| uri.split_once(':').map_or(uri, |(scheme, _)| scheme))
    }
}

/// What a worker must have. Zero or empty means no requirement.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Requirements {
    pub min_cpu_cores: u32,
    pub min_ram_mb: u64,
    pub min_gpu_memory_mb: u64,
    pub required_frameworks: Vec<String>,
    pub preferred_regions: Vec<String>,
    pub max_network_latency_ms: u32,
    pub max_worker_load_permille: u32,
    pub min_reputation: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retry {
    pub max_attempts: u32,
    pub initial_delay_ms: u64,
    /// In thousandths: 2000 doubles the delay each time.
    pub multiplier_permille: u32,
    pub max_delay_ms: u64,
}

impl Default for Retry {
    fn default() -> Self {
        Self { max_attempts: 3, initial_delay_ms: 5_000, multiplier_permille: 2_000, max_delay_ms: 300_000 }
    }
}

impl StaticDefault for Retry {
    fn usual() -> &'static Self {
        static USUAL: LazyLock<Retry> = LazyLock::new(Retry::default);
        &USUAL
    }
}

/// How a job was submitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Source {
    Api,
    Kafka,
    Chain,
    /// Through the API, with a token of this client.
    Client(ClientId),
}

/// The assignment of a job to a worker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Award {
    pub worker: WorkerId,
    pub price: Price,
    pub assigned_at: Timestamp,
    pub started_at: Option<Timestamp>,
    pub lease_until: Timestamp,
    /// The offers that were compared.
    pub evidence: Option<PackedEvidence>,
}

impl Outcome {
    /// Size of the output if the state has it; `None` for a large one.
    pub fn inline_size(&self) -> Option<u64> {
        (!self.kept).then_some(self.output_size)
    }
}

/// The accepted result of a completed job, or a result that an attempt voted for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outcome {
    pub attempt: u32,
    pub worker: WorkerId,
    pub output_sha256: Digest,
    pub output_size: u64,
    /// The output is not in the state. It is a [stored file](crate::files), or only `worker` has it.
    pub kept: bool,
    pub exit_code: i32,
    pub duration_ms: u64,
    /// The worker's ed25519 signature over `wire::signed_result`.
    #[serde(with = "serde_bytes")]
    pub signature: Box<[u8]>,
}

/// Why a job or its last attempt failed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobError {
    /// A stable `snake_case` code.
    pub code: String,
    pub detail: String,
}

impl JobError {
    /// The exit code of the command that failed. Workers put it into the first line of the detail.
    pub fn exit_code(&self) -> Option<i32> {
        let has_one = FailureKind::of(&self.code).has_exit_code;
        self.detail.lines().next().filter(|_| has_one)?.strip_prefix(EXIT_CODE_PREFIX)?.parse().ok()
    }
}

/// One entry of a job's history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transition {
    pub index: u64,
    pub term: u64,
    pub at: Timestamp,
    pub state: JobState,
    pub attempt: u32,
    pub cause: Cause,
    pub worker: Option<WorkerId>,
}

named_enum! {
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "snake_case")]
    pub enum Cause {
        Submitted = "submitted",
        Awarded = "awarded",
        /// The worker started the attempt, or continues it after it was offline.
        Started = "started",
        Completed = "completed",
        /// The attempt failed and no retry is left, or its worker says that no retry can help. If the job is pending
        /// afterwards, another worker is asked.
        Failed = "failed",
        /// The attempt failed and another will follow.
        Retry = "retry",
        /// The worker refused the assignment.
        Declined = "declined",
        LeaseExpired = "lease_expired",
        /// The worker went offline or was unregistered. After going offline it may still continue the attempt.
        WorkerLost = "worker_lost",
        DeadlinePassed = "deadline_passed",
        Cancelled = "cancelled",
        /// A failed job was retried by command.
        Reopened = "reopened",
        /// An attempt with redundancy delivered a result, which is compared with the others.
        Voted = "voted",
        /// The round ended without a majority.
        NoQuorum = "no_quorum",
        /// A stranger delivered a result, which waits for the check of its lot.
        Held = "held",
        /// The lot of the held result did not pass.
        Rejected = "rejected",
    }
}

impl Cause {
    /// Whether this end of an attempt counts against its worker in later auctions for the job. `Voted` does: the worker
    /// is only asked again if the round found no majority.
    pub fn counts_against_worker(self) -> bool {
        matches!(
            self,
            Self::Retry | Self::Failed | Self::Declined | Self::LeaseExpired | Self::WorkerLost | Self::Voted
        )
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Job {
    pub id: JobId,
    pub spec: JobSpec,
    /// Digest of the whole submission, to detect another body under the same id.
    pub fingerprint: Digest,
    pub source: Source,
    pub state: JobState,
    /// Number of the latest attempt; 0 before the first award.
    pub attempt: u32,
    /// Failed attempts; see [`Self::failures_max`].
    pub failures: u32,
    /// Attempts in force, disconnected attempts and attempts that have voted; after the job's end, its last attempts.
    /// In the order of their awards; at most [`Self::attempts_max`].
    pub attempts: Vec<Attempt>,
    pub outcome: Option<Outcome>,
    pub error: Option<Box<JobError>>,
    pub submitted_at: Timestamp,
    /// Start of the waiting time that the queue counts: the submission, the release, or the last retry by command.
    pub queued_at: Timestamp,
    pub submitted_index: u64,
    pub finished_at: Option<Timestamp>,
    /// Not offered to workers until its registration on chain is confirmed.
    pub awaits_chain: bool,
    /// Earliest time of the next attempt.
    pub next_attempt_at: Timestamp,
    /// State of the callback; `None` before the job has ended, or without a callback URL.
    pub callback: Option<Box<Callback>>,
    pub history: Vec<Transition>,
}
