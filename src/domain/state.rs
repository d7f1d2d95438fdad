//! The replicated state.
//! This folder also has its indexes, its [snapshot] and the [archive]. It may use `basics`, `membership`, `access`,
//! `files`, `jobs`, `journal`, `market`, `money`, `trust`, `workers` and `command`.
//!
//! Jobs, workers, payloads, outputs and the journal are stored; the indexes in [`crate::state::index`] are computed
//! from them. Inputs and outputs are kept apart from the jobs, so that a transition copies only a small
//! record. Inputs and outputs stay as long as the job does. Only a cancelled job loses its input, and a job that
//! completes below feature level 4.
//!
//! Invariants
//!
//! * Clones share records, see [`crate::basics::cow_map`]; a clone never changes.
//! * After every record, all limits in [`LIMITS`] hold: submissions and registrations are refused, finished
//!   jobs are archived, journal entries are dropped.

pub mod archive;
pub mod ends;
pub(crate) mod idempotency_keys;
pub(crate) mod index;
pub mod snapshot;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::access::{Access, ClientId, Token};
use super::command::Command;
use super::files::Files;
use super::journal::{Event, JOURNAL_MAX, Journal, KEEP};
use super::membership::Members;
use super::trust::Trust;
use crate::basics::cow_map::Map;
use crate::basics::feature_level;
use crate::basics::ids::{Digest, JobId, WorkerId};
use crate::basics::time::Timestamp;
use crate::jobs::attempt::Attempt;
use crate::jobs::attempt_fence::AttemptFence;
use crate::jobs::batches::Batches;
use crate::jobs::callback::Callbacks;
use crate::jobs::job::{Job, JobState, Source};
use crate::jobs::resources::Resources;
use crate::journal::kafka::{Kafka, OutputTopic};
use crate::market::fair_queueing::ClientShares;
use crate::money::books::Month;
use crate::money::chain::ChainState;
use crate::money::earnings::Accounts;
use crate::money::ledger::Ledger;
use crate::state::archive::Archive;
use crate::state::idempotency_keys::IdempotencyKeys;
use crate::state::index::{Index, state_index};
use crate::trust::lots::Lots;
use crate::workers::reputation::{self, Rules, is_banned};
use crate::workers::worker::{REPUTATION_START, Worker, WorkerState, state_without_load};

/// Limits of the state. They are part of `apply`, so they are the same on every node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Dead letters and their bytes. At the limit the oldest published ones are dropped; if none is, intake waits.
    pub letters: usize,
    pub letter_bytes: usize,
    /// Kafka partitions whose offset is stored. Further partitions are not read.
    pub partitions: usize,
    /// Unfinished jobs. At the limit submissions are refused.
    pub backlog: usize,
    /// Bytes of the inputs, texts and history of unfinished jobs. At the limit submissions are refused.
    pub backlog_bytes: usize,
    /// Classes among the open jobs of one client. At the limit, submissions that would add a class are refused.
    pub classes: usize,
    /// Classes among the open jobs of all clients. The leader examines each class in every round.
    pub classes_in_all: usize,
    /// Finished jobs in memory. With one segment more than this, the oldest that all sinks have are archived; at
    /// twice this number submissions are refused.
    pub finished: usize,
    /// Bytes of finished jobs in memory: outputs, inputs of failed jobs, text_bytes, history. Handled like `finished`.
    pub finished_bytes: usize,
    /// Bytes of undecided votes. At the limit no further job with redundancy is started. Held results may take as many
    /// bytes, and are counted separately.
    pub ballot_bytes: usize,
    /// Bytes of award evidence of finished jobs. Beyond this the oldest evidence is dropped.
    pub evidence_bytes: usize,
    /// Jobs in a segment, and the approximate bytes of their inputs and outputs.
    pub segment_jobs: usize,
    pub segment_bytes: usize,
    /// Idempotency keys kept of jobs that left memory. Once a key is dropped, a retry with it is a new job.
    pub idempotency_keys: usize,
    /// Registered workers. At the limit the one offline the longest is removed; if none is offline, registration fails.
    pub workers: usize,
    /// Journal entries kept for readers without a cursor.
    pub journal_keep: usize,
    /// Journal entries kept for lagging sinks. At the limit submissions are refused.
    pub journal_max: usize,
    /// Undelivered callbacks and their bytes. Beyond this the oldest are given up.
    pub callbacks: usize,
    pub callback_bytes: usize,
    /// Undelivered callbacks of one receiver.
    pub callbacks_of_one: usize,
}

/// The limits in use. Changing one is a change of format: all nodes must have the same.
pub const LIMITS: Limits = Limits {
    letters: 10_000,
    letter_bytes: 64 << 20,
    partitions: 4_096,
    backlog: 200_000,
    backlog_bytes: 256 << 20,
    classes: 1_024,
    classes_in_all: 8_192,
    finished: 100_000,
    finished_bytes: 128 << 20,
    ballot_bytes: 64 << 20,
    evidence_bytes: 4 << 20,
    segment_jobs: 1_024,
    segment_bytes: 4 << 20,
    idempotency_keys: 2_000_000,
    workers: 20_000,
    journal_keep: KEEP,
    journal_max: JOURNAL_MAX,
    callbacks: 50_000,
    callback_bytes: 64 << 20,
    callbacks_of_one: 10_000,
};

/// Cheap to clone, since clones share records.
#[derive(Clone, Debug)]
pub struct State {
    pub(super) limits: Limits,
    pub(super) level: u32,
    pub(super) now: Timestamp,
    /// When reputations last decayed toward their initial value.
    pub(super) drawn_at: Timestamp,
    pub(super) applied: u64,
    pub(super) applied_term: u64,
    pub(super) hash: Digest,
    /// Identifies this cluster's history; 0 before the first record.
    pub(super) cluster_id: u64,
    pub(super) submitted_total: u64,
    /// How often a failed job was retried by command.
    pub(super) reopened_total: u64,
    /// Jobs that ever ended, removed ones included, in the order of [`JobState::ALL`].
    pub(super) ended_total: [u64; 6],
    pub(super) jobs: Map<JobId, Arc<Job>>,
    pub(super) payloads: Map<JobId, Arc<[u8]>>,
    pub(super) outputs: Map<JobId, Arc<[u8]>>,
    /// Outputs of undecided jobs with redundancy, one copy of each, and held outputs.
    pub(super) ballots: Map<(JobId, Digest), Arc<[u8]>>,
    pub(super) idempotency_keys: IdempotencyKeys,
    pub(super) workers: Map<WorkerId, Arc<Worker>>,
    /// The number of workers that are not offline. It is computed, like the indexes.
    pub(super) present_workers: usize,
    pub(super) rules: Rules,
    pub(super) journal: Journal,
    pub(super) kafka: Kafka,
    pub(super) chain: ChainState,
    pub(super) callbacks: Callbacks,
    pub(super) members: Members,
    pub(super) access: Access,
    pub(super) archive: Archive,
    pub(super) files: Files,
    pub(super) trust: Trust,
    pub(super) lots: Lots,
    pub(super) accounts: Accounts,
    pub(super) ledger: Ledger,
    pub(super) batches: Batches,
    /// Set by the last restore from a backup.
    pub(super) fence: AttemptFence,
    pub(super) shares: ClientShares,
    pub(super) index: Index,
}

impl Default for State {
    fn default() -> Self {
        Self::within(LIMITS)
    }
}

impl State {
    /// An empty state with these limits; only tests use others than [`LIMITS`].
    pub(super) fn within(limits: Limits) -> Self {
        Self {
            limits,
            level: feature_level::FIRST,
            now: Timestamp::default(),
            drawn_at: Timestamp::default(),
            applied: 0,
            applied_term: 0,
            hash: Digest::default(),
            cluster_id: 0,
            submitted_total: 0,
            reopened_total: 0,
            ended_total: [0; 6],
            jobs: Map::default(),
            payloads: Map::default(),
            outputs: Map::default(),
            ballots: Map::default(),
            idempotency_keys: IdempotencyKeys::default(),
            workers: Map::default(),
            present_workers: 0,
            rules: Rules::default(),
            journal: Journal::default(),
            kafka: Kafka::default(),
            chain: ChainState::default(),
            callbacks: Callbacks::default(),
            members: Members::default(),
            access: Access::default(),
            archive: Archive::default(),
            files: Files::default(),
            trust: Trust::default(),
            lots: Lots::default(),
            accounts: Accounts::default(),
            batches: Batches::default(),
            ledger: Ledger::default(),
            fence: AttemptFence::default(),
            shares: ClientShares::default(),
            index: Index::default(),
        }
    }

    /// The cluster's feature level; see [`feature_level`].
    pub fn level(&self) -> u32 {
        self.level
    }

    /// Whether the level is so old that nothing may be served from this state, or decided by it.
    pub fn is_below_floor(&self) -> bool {
        self.level < feature_level::FLOOR
    }

    pub(crate) fn follows(&self, rule: crate::basics::feature_level::Rule) -> bool {
        self.level >= rule.level()
    }

    /// The log's clock, which never runs backwards.
    pub fn now(&self) -> Timestamp {
        self.now
    }

    /// Index of the last applied log entry.
    pub fn applied(&self) -> u64 {
        self.applied
    }

    /// Term of the last applied log entry.
    pub fn applied_term(&self) -> u64 {
        self.applied_term
    }

    /// Rolling hash of everything applied; equal on all nodes at the same index.
    pub fn hash(&self) -> Digest {
        self.hash
    }

    /// The cluster's id: equal on all its nodes, and different from any other cluster's.
    /// It is derived from the first record, whose time no other cluster shares, and changes only with
    /// [`Self::renew_cluster_id`]. 0 before the first record.
    pub fn cluster_id(&self) -> u64 {
        self.cluster_id
    }

    /// The part of [`Self::cluster_id`] that stays when a new cluster is made from this state, since both have a common
    /// past. 0 before the first record.
    pub fn origin(&self) -> u32 {
        u32::try_from(self.cluster_id >> 32).unwrap_or_default()
    }

    /// Takes a new id with the same [`Self::origin`], for a new cluster that is made from an old one's state. The
    /// two differ from here on, so indexes that clients got from the old cluster do not apply to the new one. `salt`
    /// must be the same on all nodes, and different each time.
    pub fn renew_cluster_id(&mut self, salt: u64) {
        let mut bytes = self.cluster_id.to_be_bytes().to_vec();
        bytes.extend_from_slice(&salt.to_be_bytes());
        bytes.extend_from_slice(&self.hash.0);
        let name = name_of(&Digest::of(&bytes));
        let begun = self.cluster_id != 0;
        self.cluster_id = if begun { (u64::from(self.origin()) << 32) | (name & u64::from(u32::MAX)) } else { name };
    }

    pub fn job(&self, id: JobId) -> Option<&Arc<Job>> {
        self.jobs.get(&id)
    }

    /// Whether the job is in memory, or its idempotency key is still known: then a submission with it is no new job.
    pub fn remembers(&self, id: JobId) -> bool {
        self.jobs.contains(&id) || self.idempotency_keys.get(id).is_some()
    }

    /// [`Self::remembers`], for the id of a key that was used through the API without a token. Where all callers have
    /// tokens, the jobs are not searched: that would take 1 % of a node's time.
    pub fn remembers_anonymous(&self, id: JobId) -> bool {
        let is_anonymous = || self.job(id).is_some_and(|job| job.source == Source::Api);
        (self.index.anonymous > 0 && is_anonymous()) || self.idempotency_keys.get(id).is_some()
    }

    /// Jobs after `cursor` in id order, which for UUIDv7 is by age.
    pub fn jobs_after(&self, cursor: Option<JobId>) -> impl Iterator<Item = &Arc<Job>> {
        self.jobs.after(cursor).map(|(_, job)| job)
    }

    /// Jobs that are not finished, after `cursor` in id order.
    pub fn active_jobs_after(&self, cursor: Option<JobId>) -> impl Iterator<Item = &Arc<Job>> {
        self.index.active.keys_after(cursor).filter_map(|id| self.jobs.get(id))
    }

    /// Number of unfinished jobs that were submitted through Kafka.
    pub fn active_kafka_jobs(&self) -> usize {
        self.index.taken_in
    }

    /// Attempts that are held by a worker, disconnected ones included, ordered by worker.
    pub fn held_attempts(&self) -> impl Iterator<Item = (&Arc<Job>, &Attempt)> {
        let held = self.index.held.iter().flat_map(|(worker, held)| held.iter().map(move |job| (*worker, job)));
        held.filter_map(|(worker, id)| {
            let job = self.jobs.get(id)?;
            Some((job, job.attempt_of(worker)?))
        })
    }

    /// Attempts whose worker has not confirmed the assignment yet, ordered by worker.
    pub fn undelivered_attempts(&self) -> impl Iterator<Item = (&Arc<Job>, &Attempt)> {
        self.index.undelivered.keys().filter_map(|(worker, id)| {
            let job = self.jobs.get(id)?;
            Some((job, job.attempt_of(*worker)?))
        })
    }

    /// Whether another attempt of the job may be awarded within the limit on undecided votes. Jobs that have begun may
    /// always go on.
    pub(super) fn has_vote_capacity(&self, job: &Job) -> bool {
        job.spec.redundancy <= 1 || !job.attempts.is_empty() || self.index.ballot_bytes < self.limits.ballot_bytes
    }

    /// Commands that remove a worker. Its jobs are declined first, so that its leaving does not count as their failure.
    pub fn removal_commands(&self, worker: WorkerId) -> Vec<Command> {
        let held = self.jobs_of(worker).into_iter().flatten();
        let attempts = held.filter_map(|id| Some((*id, self.job(*id)?.attempt_of(worker)?.number)));
        let declined = attempts.map(|(job, attempt)| Command::Decline { job, attempt, worker });
        declined.chain([Command::UnregisterWorker { worker }]).collect()
    }

    /// Jobs that a worker holds; `None` if it holds none.
    pub fn jobs_of(&self, worker: WorkerId) -> Option<&BTreeSet<JobId>> {
        self.index.held.get(&worker).map(Arc::as_ref)
    }

    /// Unfinished jobs whose deadline is at or before `now`.
    pub fn overdue(&self, now: Timestamp) -> impl Iterator<Item = JobId> {
        self.index.deadlines.keys().take_while(move |(deadline, _)| *deadline <= now).map(|(_, id)| *id)
    }

    /// Jobs whose voting round has stalled until `now` and must be ended; see [`Job::vote_stalls_at`].
    pub fn stalled(&self, now: Timestamp) -> impl Iterator<Item = JobId> {
        self.index.stalled.keys().take_while(move |(at, _)| *at <= now).map(|(_, id)| *id)
    }

    /// The inline input, as long as it is kept.
    pub fn payload(&self, id: JobId) -> Option<&Arc<[u8]>> {
        self.payloads.get(&id)
    }

    pub fn output(&self, id: JobId) -> Option<&Arc<[u8]>> {
        self.outputs.get(&id)
    }

    pub fn worker(&self, id: WorkerId) -> Option<&Arc<Worker>> {
        self.workers.get(&id)
    }

    /// Registered workers in id order.
    pub fn workers(&self) -> impl Iterator<Item = &Arc<Worker>> {
        self.workers.iter().map(|(_, worker)| worker)
    }

    /// How much each fact changes a reputation.
    pub fn rules(&self) -> &Rules {
        &self.rules
    }

    /// The state that users see: from liveness, draining, ban and free slots.
    pub fn worker_state(&self, worker: &Worker) -> WorkerState {
        match state_without_load(worker) {
            _ if is_banned(worker, self.now) => WorkerState::Banned,
            WorkerState::Online if self.free_slots(worker) == 0 => WorkerState::Busy,
            other => other,
        }
    }

    /// Number of further attempts that the worker can run at once.
    pub fn free_slots(&self, worker: &Worker) -> u32 {
        worker.capabilities.max_parallel_jobs.saturating_sub(self.held_count(worker))
    }

    /// Bytes of a client's unfinished jobs.
    pub fn backlog_bytes_of(&self, client: ClientId) -> usize {
        self.shares.bytes_of(client)
    }

    /// The workers that waiting jobs may count on.
    pub fn expected_workers(&self, now: Timestamp) -> impl Iterator<Item = &Arc<Worker>> {
        self.workers().filter(move |worker| worker.is_expected(now))
    }

    pub fn free_resources(&self, worker: &Worker) -> Resources {
        worker.capabilities.resources().minus(self.index.reserved.get(&worker.id).copied().unwrap_or_default())
    }

    /// Whether applying an empty record at `now` would change a reputation, or end a ban, a token, the earlier secret
    /// of a token, or a month of the books.
    pub fn needs_tick(&self, now: Timestamp) -> bool {
        let hours = reputation::hours(self.drawn_at, now) > 0;
        let drawn = |worker: &Worker| hours && worker.reputation != REPUTATION_START;
        let expires = |token: &Arc<Token>| {
            let ends = [token.expires_at, token.earlier.map(|(_, end)| end)];
            ends.into_iter().flatten().any(|end| self.now < end && end <= now)
        };
        self.workers().any(|worker| drawn(worker) || is_banned(worker, self.now) != is_banned(worker, now))
            || self.access.tokens().any(expires)
            || (self.books().since().is_some() && Month::of(self.now) < Month::of(now))
            || self.access.is_required(self.now) != self.access.is_required(now)
    }

    pub fn journal(&self) -> &Journal {
        &self.journal
    }

    /// The replicated state of Kafka intake and of dead letters.
    pub fn kafka(&self) -> &Kafka {
        &self.kafka
    }

    /// The topic to which an event is published. The end of a check is no result for the client.
    pub fn output_topic(&self, event: &Event) -> Option<OutputTopic> {
        let is_of_check = || matches!(event, Event::Job { job, .. } if self.is_check(*job));
        OutputTopic::of(event).filter(|topic| *topic != OutputTopic::Results || !is_of_check())
    }

    fn is_check(&self, id: JobId) -> bool {
        self.job(id).is_some_and(|job| job.spec.check_of().is_some())
    }

    /// The replicated state of settlement.
    pub fn chain(&self) -> &ChainState {
        &self.chain
    }

    /// Callbacks that are not delivered yet.
    pub fn callbacks(&self) -> &Callbacks {
        &self.callbacks
    }

    pub fn members(&self) -> &Members {
        &self.members
    }

    /// Tokens, and who may take part.
    pub fn access(&self) -> &Access {
        &self.access
    }

    /// Whether calls need a token now.
    pub fn requires_tokens(&self) -> bool {
        self.access.is_required(self.now)
    }

    /// Number of jobs in each state, in memory and archived. Removed jobs are not counted.
    pub fn job_counts(&self) -> BTreeMap<JobState, u64> {
        let count = |state| self.index.counts[state_index(state)] + self.archive.jobs_in(state);
        JobState::ALL.into_iter().map(|state| (state, count(state))).collect()
    }

    /// Whether any job is assigned or running.
    pub fn has_attempts(&self) -> bool {
        [JobState::Assigned, JobState::Running].into_iter().any(|state| self.index.counts[state_index(state)] > 0)
    }

    pub fn unfinished_count(&self) -> usize {
        self.index.active.len()
    }

    /// Whether any job has not ended.
    pub fn has_unfinished_jobs(&self) -> bool {
        JobState::ALL.into_iter().any(|state| !state.is_final() && self.index.counts[state_index(state)] > 0)
    }

    /// Number of jobs ever accepted, removed ones included.
    pub fn submitted_total(&self) -> u64 {
        self.submitted_total
    }

    /// Number of jobs that ever ended in `state`, removed ones included; 0 if `state` is not final.
    pub fn ended_total(&self, state: JobState) -> u64 {
        self.ended_total[state_index(state)]
    }
}

/// The name of a history that begins with this hash; never 0.
pub(super) fn name_of(hash: &Digest) -> u64 {
    hash.0.first_chunk().map_or(1, |bytes| u64::from_be_bytes(*bytes)).max(1)
}
