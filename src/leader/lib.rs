//! Duties that only the leader performs: auctions, dispatch, leases, deadlines, Kafka, settlement,
//! callbacks, the history of jobs.
//!
//! [`LeaderTerm`] starts them after an election, once everything that was committed before has been
//! applied, and stops and joins them on step-down. A duty reads the replicated state, does one
//! idempotent step, and proposes the outcome with the term in which it was started; proposals of a
//! deposed leader are refused. What a duty keeps in memory (what it announced or sent a moment ago)
//! only avoids repetition, so a new leader can do without it.
//!
//! A duty that depends on the state alone waits for the next log entry. The others also run periodically.

mod callbacks;
#[cfg(feature = "chain")]
mod chain_error;
#[cfg(feature = "chain")]
mod chain_events;
mod children;
mod completed_elsewhere;
mod currency;
mod deadlines;
mod dispatch;
mod failure_detector;
mod history;
mod job_ends;
#[cfg(feature = "kafka")]
mod kafka_intake;
mod leases;
mod log_tick;
mod lots;
mod market;
mod pending_requests;
#[cfg(feature = "kafka")]
mod publish;
mod reconcile;
mod reputation_rules;
mod retention;
#[cfg(feature = "chain")]
mod settle;
#[cfg(test)]
#[cfg(feature = "chain")]
#[cfg(feature = "kafka")]
mod sim;
#[cfg(test)]
#[cfg(feature = "chain")]
#[cfg(feature = "kafka")]
#[path = "tests/sim_duties.rs"]
mod sim_duties;
#[cfg(test)]
#[path = "tests/test_leader.rs"]
mod test_leader;
#[cfg(feature = "chain")]
mod vault;
mod worker_rpc;

use std::future::Future;
use std::time::Duration;

use ciro_base::soft_state::{Heartbeats, UnplacedRounds};
use ciro_base::tasks::Tasks;
use ciro_base::wire::proto::mesh::v1 as proto;
use ciro_chain as chain;
use ciro_consensus::{self as consensus, Committed};
use ciro_database as database;
use ciro_domain::command::Reply;
use ciro_domain::workers::reputation::Rules;
use ciro_domain::{Command, WorkerId};
use ciro_kafka as kafka;
use ciro_mesh as mesh;
use ciro_submission::SubmissionLimits;
use tokio::sync::mpsc;
use tracing::{debug, info, warn};

pub use callbacks::{
    Authority as CallbackAuthority, AuthorityError as CallbackAuthorityError, Callbacks, Key as CallbackKey,
    Settings as CallbackSettings, further_authorities as callback_authorities,
};
pub use retention::Retention;

/// Capacity of the queue for bids. Further bids are dropped; their jobs are announced again.
const BIDS_MAX: usize = 1_024;

/// How long a duty waits for a commit. After that its next step reads the state again.
const COMMIT_LIMIT: Duration = Duration::from_secs(5);

/// How long the duties may take to stop when leadership ends; each stops at its next await.
const STOP_LIMIT: Duration = Duration::from_secs(6);

/// A duty's pause after an error.
const RETRY_DELAY: Duration = Duration::from_millis(50);

#[derive(Clone, Debug)]
pub struct Options {
    /// How long a round collects bids, unless all asked workers answer sooner.
    pub window: Duration,
    /// Longest pause between two checks for open jobs.
    pub tick: Duration,
    pub lease: Duration,
    /// Time without a heartbeat after which a worker is offline.
    pub offline_after: Duration,
    /// How long a preemptible job runs before it can be preempted.
    pub preempt_after: Duration,
    /// Most jobs in one announcement.
    pub announced_max: usize,
    /// Limits for jobs that arrive through Kafka.
    pub submission_limits: SubmissionLimits,
    pub retention: Retention,
    pub reputation: Rules,
}

/// One worker's answer to an announcement.
#[derive(Clone, Debug)]
pub struct BidMessage {
    pub worker: WorkerId,
    pub bids: proto::Bids,
}

/// Handles and options that all duties share.
#[derive(Clone)]
pub struct Context {
    pub client: consensus::Handle,
    pub mesh: mesh::Handle,
    pub heartbeats: Heartbeats,
    /// The last rounds in which jobs found no worker.
    pub lost_bids: UnplacedRounds,
    pub options: Options,
    /// Multiaddrs of the coordinators, sent to workers with each announcement.
    pub coordinators: Vec<String>,
    /// `None`: disabled.
    pub kafka: Option<kafka::Handle>,
    /// `None`: disabled.
    pub chain: Option<chain::Handle>,
    /// `None`: disabled.
    pub callbacks: Option<Callbacks>,
    /// `None`: disabled.
    pub database: Option<database::Handle>,
}

/// The duties of one term as leader, from election to step-down.
pub struct LeaderTerm {
    tasks: Tasks,
    bids: mpsc::Sender<BidMessage>,
    number: u64,
}

impl LeaderTerm {
    /// Starts the duties.
    pub fn start(number: u64, context: Context, tasks: &Tasks) -> Self {
        let tasks = tasks.child();
        let (bids, inbox) = mpsc::channel(BIDS_MAX);
        let term = TermContext { number, context };
        info!(term = number, "this node is the leader: starting its duties");
        tasks.spawn_until_stopped("market", market::run(term.clone(), inbox, tasks.clone()));
        tasks.spawn_until_stopped("dispatch", dispatch::run(term.clone(), tasks.clone()));
        tasks.spawn_until_stopped("children", children::run(term.clone(), tasks.clone()));
        drive(&tasks, &term, failure_detector::FailureDetector::default());
        drive(&tasks, &term, leases::Leases::default());
        drive(&tasks, &term, deadlines::Deadlines);
        drive(&tasks, &term, lots::Lots);
        drive(&tasks, &term, currency::CurrencyDuty);
        drive(&tasks, &term, reconcile::Reconcile::default());
        #[cfg(feature = "kafka")]
        tasks.spawn_until_stopped("publish", publish::run(term.clone()));
        #[cfg(feature = "kafka")]
        tasks.spawn_until_stopped("kafka_intake", kafka_intake::run(term.clone(), tasks.clone()));
        #[cfg(feature = "chain")]
        tasks.spawn_until_stopped("settle", settle::run(term.clone()));
        #[cfg(feature = "chain")]
        tasks.spawn_until_stopped("chain_events", chain_events::run(term.clone()));
        #[cfg(feature = "chain")]
        tasks.spawn_until_stopped("vault", vault::run(term.clone()));
        tasks.spawn_until_stopped("callbacks", callbacks::run(term.clone()));
        tasks.spawn_until_stopped("history", history::run(term.clone()));
        drive(&tasks, &term, job_ends::JobEnds::of(&term));
        job_ends::resend_spans(&term);
        drive(&tasks, &term, completed_elsewhere::CompletedElsewhere(job_ends::JobEnds::of(&term)));
        drive(&tasks, &term, log_tick::LogTick);
        drive(&tasks, &term, retention::RetentionDuty);
        drive(&tasks, &term, reputation_rules::ReputationRules);
        Self { tasks, bids, number }
    }

    /// The tasks that end with this term.
    pub fn tasks(&self) -> &Tasks {
        &self.tasks
    }

    /// The queue for bids while this node leads. When it is full, bids are dropped.
    pub fn bids(&self) -> mpsc::Sender<BidMessage> {
        self.bids.clone()
    }

    /// Stops the duties and waits until they have ended.
    pub async fn stop(self) {
        self.tasks.cancel();
        if !self.tasks.join(STOP_LIMIT).await {
            warn!(term = self.number, "leader duties did not stop in time");
        }
        info!(term = self.number, "this node is no longer the leader: stopped its duties");
    }
}

/// The term that a duty acts in, and its [`Context`].
#[derive(Clone)]
struct TermContext {
    number: u64,
    context: Context,
}

impl TermContext {
    /// Commits in this term or not at all.
    async fn submit(&self, commands: Vec<Command>) -> Result<Committed, consensus::Error> {
        self.context.client.submit_as_leader(self.number, commands, COMMIT_LIMIT).await
    }

    /// Commits, and logs refusals: a refused command lost a race, which is normal.
    async fn record(&self, duty: &'static str, commands: Vec<Command>) -> Result<Vec<Reply>, consensus::Error> {
        if commands.is_empty() {
            return Ok(Vec::new());
        }
        let committed = self.submit(commands).await?;
        for refusal in committed.replies.iter().filter_map(|reply| reply.as_ref().err()) {
            debug!(duty, code = refusal.code(), %refusal, "command refused");
        }
        Ok(committed.replies)
    }
}

/// The id of a journal entry outside the cluster. `network` names the cluster.
fn event_id(network: &str, seq: u64) -> String {
    format!("{network}-{seq}")
}

/// A leader duty that repeats one step as long as the term lasts.
trait PeriodicDuty: Send + 'static {
    const NAME: &'static str;

    fn period(&self, options: &Options) -> Duration;

    /// One idempotent step, from replicated state alone.
    fn step(&mut self, term: &TermContext) -> impl Future<Output = Result<(), consensus::Error>> + Send;
}

fn drive<D: PeriodicDuty>(tasks: &Tasks, term: &TermContext, mut duty: D) {
    let term = term.clone();
    tasks.spawn_until_stopped(D::NAME, async move {
        loop {
            if let Err(error) = duty.step(&term).await {
                debug!(duty = D::NAME, %error, "leader duty failed, will be retried");
                tokio::time::sleep(RETRY_DELAY).await;
            }
            ciro_base::clock::tick(duty.period(&term.context.options)).await;
        }
    });
}
