//! Commands to the state, and their replies.
//! This folder also has the [declaration] and the [limits](validate) of each command. It may use `basics`,
//! `membership`, `access`, `files`, `jobs`, `journal`, `market`, `money`, `trust`, `workers` and `state`.
//!
//! A [`LogEntry`] is one log entry: commands that arrived together, with one timestamp from the leader. Each command
//! gets one [`Reply`]. A rejection is replicated and returned like a success, but changes nothing.

pub mod declaration;
pub mod validate;

use serde::{Deserialize, Serialize};

use super::access::{AccessCommand, AccessError, Caller, Decided};
use super::files::{FileCommand, FileError};
use super::journal::Sink;
use super::membership;
use crate::basics::ids::{JobId, Price, WorkerId};
use crate::basics::time::Timestamp;
use crate::jobs::callback::CallbackOutcome;
use crate::jobs::dependencies::ChildCommand;
use crate::jobs::job::JobState;
use crate::jobs::messages::{Complete, Fail, Submit};
use crate::jobs::models::ModelCommand;
use crate::journal::kafka::{Ingest, Ingested, Partition};
use crate::journal::sink_backlog::Backlog;
use crate::market::auction::PackedEvidence;
use crate::money::chain::ChainCommand;
use crate::money::currency::Currency;
use crate::money::model_tokens::Usage;
use crate::state::archive::Retain;
use crate::trust::lots::LotCommand;
use crate::workers::reputation::Rules;
use crate::workers::worker::{Capabilities, Liveness, Location};

/// One log entry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogEntry {
    pub at: Timestamp,
    pub commands: Vec<Command>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    Submit(Box<Submit>),
    Cancel {
        job: JobId,
        reason: String,
    },
    /// Registers a worker, or updates what it declared, and marks it online.
    RegisterWorker {
        worker: WorkerId,
        capabilities: Box<Capabilities>,
        location: Location,
        version: String,
    },
    /// Removes a worker; its jobs are offered to others.
    UnregisterWorker {
        worker: WorkerId,
    },
    Drain {
        worker: WorkerId,
    },
    Resume {
        worker: WorkerId,
    },
    /// Changes the liveness of a worker. When it goes offline, its jobs are offered to others at once; it may continue
    /// those that it had started if it returns first.
    SetLiveness {
        worker: WorkerId,
        liveness: Liveness,
    },
    /// Awards a job. `attempt` must be the job's next attempt number.
    Assign {
        job: JobId,
        attempt: u32,
        worker: WorkerId,
        price: Price,
        lease_ms: u64,
        evidence: Option<PackedEvidence>,
    },
    Started {
        job: JobId,
        attempt: u32,
        worker: WorkerId,
    },
    Renew {
        job: JobId,
        attempt: u32,
        lease_ms: u64,
    },
    /// The lease of an attempt has expired. Refused if it has not by the log's clock.
    Expire {
        job: JobId,
        attempt: u32,
    },
    /// The worker declined the assignment. The job is offered again; this does not count as a failure.
    Decline {
        job: JobId,
        attempt: u32,
        worker: WorkerId,
    },
    Complete(Box<Complete>),
    Fail(Box<Fail>),
    /// The job's deadline has passed, or its voting round has stalled. Refused if it has not by the log's clock.
    PassDeadline {
        job: JobId,
    },
    /// A sink has everything up to this journal sequence number. It never decreases.
    Delivered {
        sink: Sink,
        through: u64,
    },
    /// Retries a failed job with a new set of attempts.
    Retry {
        job: JobId,
    },
    /// Records from Kafka, and the offset after them.
    Ingest(Box<Ingest>),
    /// An operator sets the intake offset, forward or back.
    SeekIntake {
        partition: Partition,
        next: u64,
    },
    /// An operator accepts another Kafka cluster: all offsets are forgotten.
    ResetIntake {
        cluster: String,
    },
    /// Sends a dead letter back to its topic; see [`crate::journal::kafka::QueuedDeadLetter::replay`].
    ReplayLetter {
        letter: u64,
    },
    DropLetter {
        letter: u64,
    },
    /// Switches a sink off for good: nothing is kept for it any more.
    ForgetSink {
        sink: Sink,
    },
    /// Changes the state of settlement.
    Chain(ChainCommand),
    /// The outcome of a callback; see [`crate::jobs::callback`].
    CalledBack {
        event: u64,
        called: CallbackOutcome,
    },
    /// Archives or removes finished jobs.
    Retain(Retain),
    /// Changes the membership.
    Member(membership::MembershipCommand),
    /// Raises the cluster's feature level by one; see [`crate::basics::feature_level`].
    RaiseLevel {
        to: u32,
    },
    /// Changes how much each fact changes a reputation.
    SetRules(Rules),
    /// Kafka does not have the next offset; see [`crate::journal::kafka::Intake::stuck`].
    MarkPartitionStuck {
        partition: Partition,
        next: u64,
    },
    /// A client's command, with its caller. All commands of clients are sent so since [`ACCESS`].
    ///
    /// [`ACCESS`]: crate::basics::feature_level::ACCESS
    ByClient {
        caller: Caller,
        command: Box<Command>,
    },
    /// Changes who may do what.
    Access(AccessCommand),
    /// The leader epochs of the records before these offsets; see [`crate::journal::kafka::Kafka::epoch`].
    NoteEpochs(Vec<(Partition, u64, i32)>),
    /// As [`Self::Decline`], because the server that runs the job is not ready. The worker's reputation stays.
    NotReady {
        job: JobId,
        attempt: u32,
        worker: WorkerId,
    },
    /// Changes the list of stored files.
    File(Box<FileCommand>),
    /// Releases or fails a job that waits for others.
    Child(ChildCommand),
    /// Moves a checked batch on.
    Lot(LotCommand),
    /// As [`Self::Fail`], with the run time that the worker asks a metered job to pay for.
    FailAfter {
        fail: Box<Fail>,
        duration_ms: u64,
    },
    /// The payment token, as the leader has read it from the chain.
    SetCurrency(Option<Currency>),
    /// A client has received a part of this attempt's output: see [`crate::jobs::models`].
    Streamed {
        job: JobId,
        attempt: u32,
    },
    /// As [`Self::Assign`], for a bid with an [hourly part](crate::money::hourly).
    AssignHourly {
        job: JobId,
        attempt: u32,
        worker: WorkerId,
        price: Price,
        lease_ms: u64,
        evidence: Option<PackedEvidence>,
        hourly_part: Price,
    },
    Vault(crate::money::vault::VaultCommand),
    Model(crate::jobs::models::ModelCommand),
    /// Marks a job as [replaced](crate::jobs::replaced), and cancels it. The job may be in the archive.
    Replace {
        job: JobId,
    },
    Batch(Box<crate::jobs::batches::BatchCommand>),
    /// Comes before a result in which [calls](crate::jobs::calls) have failed, or have printed nothing.
    NoteCalls {
        job: JobId,
        note: crate::jobs::calls::CallsNote,
    },
    /// A client connects to an attempt by [SSH](crate::jobs::ssh). Only the audit changes.
    Enter {
        job: JobId,
        attempt: u32,
    },
    /// Takes the place of [`Self::ByClient`] from feature level 8 on.
    Decided(Box<Decided>),
}

impl From<FileCommand> for Command {
    fn from(command: FileCommand) -> Self {
        Self::File(Box::new(command))
    }
}

impl Usage {
    /// The command that must precede the result.
    pub fn command(self, result: &Complete) -> Command {
        Command::Model(ModelCommand::Answered { job: result.job, attempt: result.attempt, usage: self })
    }
}

/// Result of one command.
pub type Reply = Result<Applied, Rejection>;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Applied {
    /// `created` is false if the same submission was accepted before.
    Submitted {
        job: JobId,
        created: bool,
    },
    /// The job's state after the command.
    Job {
        job: JobId,
        state: JobState,
    },
    Worker {
        worker: WorkerId,
    },
    /// The state was already as requested.
    Unchanged,
    Delivered {
        through: u64,
    },
    Ingested(Ingested),
    /// The dead letter was sent back to its topic, or dropped.
    Letter {
        letter: u64,
    },
    /// The new epoch for a leader's transactions.
    Epoch(u64),
    /// The settlement state was changed.
    ChainUpdated,
    /// The callback is finished.
    CalledBack {
        event: u64,
    },
    /// The cluster's feature level.
    Level(u32),
    /// The membership was changed.
    Member,
    /// Number of jobs that were removed for good.
    Retained {
        removed: u64,
    },
    /// The reputation rules were changed.
    Ruled,
    /// Access was changed.
    Access,
    /// The list of files was changed.
    Files,
    /// A lot was changed.
    Lots,
    Replaced,
    /// The list of a batch was changed.
    Batch,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Rejection {
    #[error("job {0} is not known")]
    UnknownJob(JobId),
    #[error("worker {0} is not known")]
    UnknownWorker(WorkerId),
    #[error("job {job} exists with a different body")]
    Conflict { job: JobId },
    /// The same submission was accepted before; its job has ended and was removed.
    #[error("job {job} was accepted before, ended, and is no longer kept")]
    Forgotten { job: JobId },
    #[error("job {job} is already {}", state.as_str())]
    Finished { job: JobId, state: JobState },
    #[error("attempt {sent} is stale, job {job} is at attempt {current}")]
    StaleAttempt { job: JobId, sent: u32, current: u32 },
    #[error("job {job} is not assigned to worker {worker}")]
    WrongWorker { job: JobId, worker: WorkerId },
    #[error("job {job} is not open for an award")]
    NotOpen { job: JobId },
    #[error("worker {worker} does not take jobs: {why}")]
    NotAvailable { worker: WorkerId, why: String },
    #[error("the lease of job {job} still holds")]
    LeaseHolds { job: JobId },
    #[error("the deadline of job {job} has not passed")]
    DeadlineAhead { job: JobId },
    /// A limit on unfinished jobs is reached.
    #[error("the backlog is full: its limit is {limit}")]
    BacklogFull { limit: u64 },
    #[error("too many workers: {limit} are registered")]
    WorkersFull { limit: u64 },
    #[error("invalid command: {0}")]
    Invalid(String),
    #[error("the deadline of job {job} has passed")]
    Overdue { job: JobId },
    #[error("dead letter {0} is not in the queue")]
    UnknownLetter(u64),
    #[error("the offsets are of Kafka cluster {known:?}, not of {found:?}")]
    OtherKafka { known: String, found: String },
    /// The queue is full of dead letters that are not published yet.
    #[error("the dead-letter queue is full: its limit is {limit}")]
    LettersFull { limit: u64 },
    #[error("the cluster settles with {known}, not with {found}")]
    OtherChain { known: String, found: String },
    #[error("epoch {sent} is stale, the current epoch is {current}")]
    StaleEpoch { sent: u64, current: u64 },
    /// The settlement state has changed since the sender read it.
    #[error("transaction not planned: {0}")]
    NotPlanned(String),
    #[error("the escrow of job {job} went back on chain: submit it again as a new job")]
    Refunded { job: JobId },
    #[error("{0}")]
    Member(membership::MembershipError),
    /// The data that is kept for lagging sinks has reached its limit.
    #[error("no room for new jobs: {kept} are kept for {}, which lags", sink.as_str())]
    SinkLags { sink: Sink, kept: Backlog },
    /// The backlog has room, but this client has used its share. See [`crate::market::fair_queueing`].
    #[error("{} share of the backlog", whose(client.as_deref()))]
    ClientFull { client: Option<Box<str>> },
    #[error("{0}")]
    Access(AccessError),
    #[error(transparent)]
    File(#[from] FileError),
    #[error("job {0}, which the job would wait for, is not known")]
    UnknownParent(JobId),
    #[error("the job cannot be checked: {0}")]
    CannotCheck(String),
    #[error("job {0} is a check, which cannot be retried, and can be cancelled only after it has waited for an hour")]
    IsCheck(JobId),
    #[error("another update has changed the batch at the same time")]
    OtherUpdate,
    #[error("there is no room for the list of the batch's members: the limit is {0}")]
    ListsFull(String),
    /// See [`crate::market::shares`].
    #[error("{0}")]
    AboveLimit(String),
    /// See [`super::access::Premises`].
    #[error("the caller's terms have changed since the request arrived, or a request with its key was refused")]
    Outdated,
}

impl Rejection {
    /// Whether the job was refused only for lack of room: it may be accepted later.
    pub fn is_for_room(&self) -> bool {
        matches!(self, Self::BacklogFull { .. } | Self::ClientFull { .. } | Self::SinkLags { .. })
    }

    /// A stable code for programs. It enters the state's hash, so another code for a case needs a new feature level.
    pub fn code(&self) -> &'static str {
        match self {
            Self::UnknownJob(_) => "unknown_job",
            Self::UnknownWorker(_) => "unknown_worker",
            Self::Conflict { .. } => "idempotency_conflict",
            Self::Forgotten { .. } => "job_forgotten",
            Self::Finished { .. } => "already_finished",
            Self::StaleAttempt { .. } => "stale_attempt",
            Self::WrongWorker { .. } => "wrong_worker",
            Self::NotOpen { .. } => "not_open",
            Self::NotAvailable { .. } => "worker_not_available",
            Self::LeaseHolds { .. } => "lease_holds",
            Self::DeadlineAhead { .. } => "deadline_ahead",
            Self::BacklogFull { .. } | Self::SinkLags { .. } => "backlog_full",
            Self::ClientFull { .. } => "client_backlog_full",
            Self::WorkersFull { .. } => "workers_full",
            Self::Invalid(_) => "invalid_command",
            Self::Overdue { .. } => "deadline_passed",
            Self::UnknownLetter(_) => "unknown_dead_letter",
            Self::OtherKafka { .. } => "other_kafka_cluster",
            Self::LettersFull { .. } => "dead_letters_full",
            Self::OtherChain { .. } => "other_chain",
            Self::StaleEpoch { .. } => "stale_epoch",
            Self::NotPlanned(_) => "not_planned",
            Self::Refunded { .. } => "escrow_refunded",
            Self::Member(denied) => denied.code(),
            Self::Access(denied) => denied.code(),
            Self::File(denied) => denied.code(),
            Self::UnknownParent(_) => "unknown_parent",
            Self::CannotCheck(_) => "cannot_check",
            Self::IsCheck(_) => "job_is_check",
            Self::OtherUpdate => "conflict",
            Self::ListsFull(_) => "batches_full",
            Self::AboveLimit(_) => "above_limit",
            Self::Outdated => "not_caught_up",
        }
    }
}

fn whose(client: Option<&str>) -> String {
    match client {
        Some(address) => format!("client {address} has its"),
        None => "the jobs without a client_address have their".to_owned(),
    }
}
