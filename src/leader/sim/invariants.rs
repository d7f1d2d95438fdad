//! Invariants that must hold after every record and at the end.
//!
//! In addition to the invariants of the domain's tests ([`invariants::check`]), a second, simple model of each job is
//! built from the journal, which checks the order of events.

use std::collections::{BTreeMap, BTreeSet};

use ciro_domain::command::{Applied, Rejection, Reply};
use ciro_domain::jobs::job::Cause;
use ciro_domain::jobs::messages::Submit;
use ciro_domain::journal::kafka::{IntakeItem, OutputTopic};
use ciro_domain::journal::{Entry, Event, Sink};
use ciro_domain::money::chain::{ChainCommand, Stage, StageToPark};
use ciro_domain::testing::{fixtures, invariants};
use ciro_domain::workers::worker::{Liveness, WorkerState};
use ciro_domain::{Command, JobId, JobState, LogEntry, State, WorkerId};

use super::bills::Bills;
use super::cheats::JUNK;
use super::faults::Defect;
use super::workers::seal;
use super::world::World;

/// The history of a job according to the journal.
#[derive(Clone, Debug, Default)]
struct Life {
    redundancy: usize,
    last: u32,
    /// Current attempts by number: worker and status.
    attempts: BTreeMap<u32, (WorkerId, Stand)>,
    votes: BTreeMap<u32, WorkerId>,
    ended: Option<JobState>,
    completed: u32,
    settled: bool,
    /// Attempts that split votes have added.
    extra_attempts: usize,
    is_checked: bool,
    is_child: bool,
    /// The job whose result this one checks.
    check_of: Option<JobId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stand {
    Assigned,
    Started,
    /// The worker is offline, and the job may be awarded again.
    Adrift,
}

impl Life {
    /// Adds an attempt; false if it must not follow. If only an attempt of an offline worker is in the way, that
    /// attempt ends.
    fn award(&mut self, attempt: u32, worker: WorkerId) -> bool {
        let full = self.attempts.len() + self.votes.len() >= self.redundancy + self.extra_attempts;
        let disconnected = self.attempts.iter().find(|(_, (_, stand))| full && *stand == Stand::Adrift);
        if let Some(replaced) = disconnected.map(|(replaced, _)| *replaced) {
            self.attempts.remove(&replaced);
        }
        let anew = self.attempts.values().all(|(by, _)| *by != worker) && self.votes.values().all(|by| *by != worker);
        let follows = attempt == self.last + 1
            && anew
            && self.attempts.len() + self.votes.len() < self.redundancy + self.extra_attempts;
        self.last = attempt;
        self.attempts.insert(attempt, (worker, Stand::Assigned));
        follows
    }

    fn has_begun(&self, attempt: u32) -> bool {
        matches!(self.attempts.get(&attempt), Some((_, Stand::Started)))
    }
}

#[derive(Default)]
pub(super) struct Checks {
    lives: BTreeMap<JobId, Life>,
    created: BTreeSet<JobId>,
    acknowledged: BTreeSet<JobId>,
    told: u64,
    /// Whether the whole state is checked after each record too.
    whole: bool,
    /// Registrations on chain that were dead letters at some time, by their journal entry.
    parked: BTreeMap<u64, JobId>,
    pub seen: Seen,
    pub bills: Bills,
    pub trusted: BTreeSet<WorkerId>,
    /// The journal entries of the ends of checks, which Kafka does not get.
    ends_of_checks: BTreeSet<u64>,
}

/// Counts of what happened, so that a test can assert that it did.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Seen {
    pub records: u64,
    pub completed: u64,
    pub expired: u64,
    pub lost: u64,
    /// Attempts that continued after their workers had returned.
    pub regained: u64,
    pub stale: u64,
    pub voted: u64,
    pub refused_awards: u64,
    pub repeats: u64,
    pub reopened: u64,
    /// Attempts that ran after they had waited for a slot, and those that were given back.
    pub waited: u64,
    pub given_back: u64,
    /// Held results that were delivered, and those that were rejected.
    pub delivered: u64,
    pub rejected: u64,
    /// Rounds that had too many free workers to ask them all.
    pub shortlists: u64,
}

impl Checks {
    /// With an injected defect, only the specific checks run, since they must find it.
    pub fn new(defect: Option<Defect>) -> Self {
        Self { whole: defect.is_none(), ..Self::default() }
    }

    pub fn acknowledged(&mut self, job: JobId) {
        assert!(self.created.contains(&job), "job {job} is acknowledged, and no record has it");
        self.acknowledged.insert(job);
    }

    pub fn checked_by(&self, check: JobId) -> Option<JobId> {
        self.lives.get(&check)?.check_of
    }

    fn is_for_kafka(&self, entry: &Entry) -> bool {
        OutputTopic::of(&entry.event).is_some() && !self.ends_of_checks.contains(&entry.seq)
    }

    pub fn end_of(&self, job: JobId) -> Option<JobState> {
        self.lives.get(&job)?.ended
    }

    pub fn is_lost(&self, job: JobId) -> bool {
        matches!(self.end_of(job), Some(JobState::Failed | JobState::Cancelled))
    }

    /// Counts the refused awards of a round.
    pub fn awards(&mut self, replies: &[Reply], _leads: bool) {
        self.seen.refused_awards += replies.iter().filter(|reply| reply.is_err()).count() as u64;
    }

    fn replies(&mut self, state: &State, record: &LogEntry, replies: &[Reply]) {
        for (command, reply) in record.commands.iter().zip(replies) {
            match (command, reply) {
                (Command::Submit(submit), reply) => self.submitted(submit, reply),
                (Command::Ingest(ingest), Ok(Applied::Ingested(taken))) => {
                    for item in ingest.items.iter().filter(|item| item.offset < taken.next) {
                        let IntakeItem::Job(submit) = &item.content else { continue };
                        // Repeated records below the offset are skipped.
                        self.created.insert(submit.id);
                        assert!(state.remembers(submit.id), "offset {} is passed and its job is unknown", item.offset);
                    }
                }
                (_, Err(Rejection::StaleAttempt { .. } | Rejection::Finished { .. })) => self.seen.stale += 1,
                (Command::Chain(ChainCommand::Park { parked, .. }), Ok(_)) => {
                    let registers = parked.iter().filter(|StageToPark { item, .. }| item.stage == Stage::Register);
                    self.parked.extend(registers.map(|StageToPark { item, .. }| (item.seq, item.job)));
                }
                (Command::Assign { worker, .. } | Command::AssignHourly { worker, .. }, Ok(_)) => {
                    let known = state.worker(*worker);
                    let held = state.jobs_of(*worker).map_or(0, BTreeSet::len);
                    let most = known.map_or(0, |worker| worker.capabilities.jobs_max());
                    assert!(held <= most as usize, "{worker} holds {held} jobs of {most}");
                }
                _ => {}
            }
        }
    }

    /// If an operator drops the registration of a job on chain, no settlement is expected for it. Its effects in the
    /// same record are checked before.
    fn dropped(&mut self, record: &LogEntry, replies: &[Reply]) {
        for (command, reply) in record.commands.iter().zip(replies) {
            let Command::Chain(ChainCommand::Drop { seq }) = command else { continue };
            let job = self.parked.get(seq).filter(|_| reply.is_ok());
            if let Some(life) = job.and_then(|job| self.lives.get_mut(job)) {
                life.settled = false;
            }
        }
    }

    /// Checks that each idempotency key creates one job, and that repeated submissions get the outcome of the first
    /// one.
    fn submitted(&mut self, submit: &Submit, reply: &Reply) {
        let job = submit.id;
        match reply {
            Ok(Applied::Submitted { created: true, .. }) => {
                assert!(self.created.insert(job), "job {job} was created twice");
            }
            Ok(Applied::Submitted { created: false, .. }) | Err(Rejection::Forgotten { .. }) => {
                assert!(self.created.contains(&job));
                self.seen.repeats += 1;
            }
            Err(refusal) if refusal.is_for_room() => assert!(!self.created.contains(&job)),
            Err(Rejection::CannotCheck(_) | Rejection::UnknownParent(_)) => assert!(!self.created.contains(&job)),
            other => panic!("submission of {job} came to {other:?}"),
        }
    }

    fn journal(&mut self, state: &State) {
        for entry in state.journal().after(self.told, usize::MAX) {
            assert_eq!(entry.seq, self.told + 1, "entries were dropped before they were looked at");
            self.told = entry.seq;
            if let Event::Job { job, .. } = entry.event {
                let life = self.lives.entry(job).or_default();
                if life.is_checked {
                    follow_lot(life, state, &entry, &self.trusted, &mut self.seen);
                }
                follow(life, state, &entry, &mut self.seen);
                if life.check_of.is_some() && life.ended.is_some() {
                    self.ends_of_checks.insert(entry.seq);
                }
            }
        }
    }
}

/// Checks that a stranger's result is held before it counts, and that no stranger ends a checked job.
fn follow_lot(life: &mut Life, state: &State, entry: &Entry, trusted: &BTreeSet<WorkerId>, seen: &mut Seen) {
    let Event::Job { job, state: now, attempt, cause, worker: Some(worker) } = entry.event else { return };
    match cause {
        _ if trusted.contains(&worker) => {}
        Cause::Completed => {
            assert_eq!(life.votes.remove(&attempt), Some(worker), "the result of job {job} was never held");
            life.attempts.insert(attempt, (worker, Stand::Started));
            let has_passed = state.job(job).is_some_and(|job| job.check_state() == Some("passed"));
            assert!(
                !has_passed || state.output(job).is_some_and(|output| **output != *JUNK),
                "junk for {job} has passed"
            );
            seen.delivered += 1;
        }
        Cause::Cancelled | Cause::DeadlinePassed => assert!(life.votes.is_empty(), "held job {job} ended unpaid"),
        _ => assert!(!now.is_final(), "a stranger has ended job {job}"),
    }
}

/// Applies a journal entry to the history of its job, and checks that it is allowed.
fn follow(life: &mut Life, state: &State, entry: &Entry, seen: &mut Seen) {
    let Event::Job { job, attempt, cause, .. } = entry.event else { return };
    let before = life.clone();
    let what =
        || format!("{job}: {cause:?} of attempt {attempt} at entry {} does not follow from {before:?}", entry.seq);
    let known = state.job(job);
    match cause {
        Cause::Submitted => {
            assert!(life.redundancy == 0 && life.last == 0, "{}", what());
            life.redundancy = known.map_or(1, |job| job.redundancy());
            life.is_checked = known.is_some_and(|job| job.spec.check().is_some());
            life.is_child = known.is_some_and(|job| !job.spec.parents().is_empty());
            life.check_of = known.and_then(|job| Some(job.spec.check_of()?.job));
            life.settled = known.is_some_and(|job| job.spec.settlement.is_some());
            return;
        }
        Cause::Reopened => {
            assert_eq!(life.ended, Some(JobState::Failed), "{}", what());
            (life.ended, life.attempts, life.votes) = (None, BTreeMap::new(), BTreeMap::new());
            seen.reopened += 1;
            return;
        }
        _ => assert!(life.redundancy > 0 && life.ended.is_none(), "{}", what()),
    }
    life.extra_attempts = known.map_or(0, |job| job.extra_attempts().into());
    follow_attempt(life, state, entry, seen, what);
}

/// As [`follow`], for an entry of a job that has not ended. `what` describes a violation.
fn follow_attempt(life: &mut Life, state: &State, entry: &Entry, seen: &mut Seen, what: impl Fn() -> String) {
    let Event::Job { job, state: now, attempt, cause, worker } = entry.event else { return };
    match cause {
        Cause::Awarded => assert!(life.award(attempt, worker.unwrap()), "{}", what()),
        Cause::Started => {
            let (by, stand) = life.attempts.insert(attempt, (worker.unwrap(), Stand::Started)).expect("it was awarded");
            assert!(Some(by) == worker && stand != Stand::Started, "{}", what());
            seen.regained += u64::from(stand == Stand::Adrift);
        }
        // Unless the worker was unregistered, it may return and continue the attempt.
        Cause::WorkerLost if life.has_begun(attempt) && worker.is_some_and(|by| !was_unregistered(state, by)) => {
            life.attempts.insert(attempt, (worker.unwrap(), Stand::Adrift));
            seen.lost += 1;
        }
        Cause::Rejected => {
            assert!(life.votes.remove(&attempt).is_some(), "{}", what());
            seen.rejected += 1;
        }
        Cause::Voted | Cause::Held => {
            assert!(life.attempts.contains_key(&attempt) && (life.redundancy > 1 || life.is_checked), "{}", what());
            let (by, _) = life.attempts.remove(&attempt).unwrap();
            life.votes.insert(attempt, by);
            seen.voted += 1;
        }
        Cause::Completed => {
            let votes = life.redundancy > 1;
            let by = if votes { life.votes.get(&attempt) } else { life.attempts.get(&attempt).map(|(by, _)| by) };
            assert!(by.is_some() && by.copied() == worker, "{}", what());
            sealed(state, job, attempt);
            life.completed += 1;
            assert_eq!(life.completed, 1, "{}", what());
            seen.completed += 1;
        }
        Cause::Retry | Cause::Declined | Cause::LeaseExpired | Cause::WorkerLost => {
            assert!(life.attempts.remove(&attempt).is_some(), "{}", what());
            seen.expired += u64::from(cause == Cause::LeaseExpired);
            seen.lost += u64::from(cause == Cause::WorkerLost);
        }
        Cause::Failed if !now.is_final() => assert!(life.attempts.remove(&attempt).is_some(), "{}", what()),
        Cause::Failed => {
            // Or the job could not be registered on chain, and was never awarded. The same holds if a parent failed.
            let unregistered = (life.settled || life.is_child) && life.last == 0;
            let is_stopped = life.is_checked && life.attempts.is_empty() && life.votes.is_empty();
            let spoke =
                unregistered || is_stopped || life.attempts.contains_key(&attempt) || life.votes.contains_key(&attempt);
            assert!(spoke, "{}", what());
        }
        Cause::NoQuorum if !now.is_final() => (life.attempts, life.votes) = (BTreeMap::new(), BTreeMap::new()),
        Cause::NoQuorum | Cause::DeadlinePassed | Cause::Cancelled => {}
        Cause::Submitted | Cause::Reopened => unreachable!(),
    }
    if now.is_final() {
        life.ended = Some(now);
    }
}

/// Whether the worker was unregistered. A banned worker remains known with its last status.
fn was_unregistered(state: &State, worker: WorkerId) -> bool {
    state
        .worker(worker)
        .is_none_or(|known| known.verdict != Liveness::Offline && state.worker_state(known) == WorkerState::Banned)
}

/// Checks that the accepted result belongs to its attempt and worker.
fn sealed(state: &State, job: JobId, attempt: u32) {
    let Some(outcome) = state.job(job).and_then(|job| job.outcome.as_ref()) else { return };
    assert_eq!(outcome.attempt, attempt);
    let wanted = seal(job, attempt, outcome.worker, outcome.output_sha256);
    assert_eq!(&*outcome.signature, wanted, "what was accepted for attempt {attempt} of job {job} is of another");
}

impl World {
    /// Checks a record that was applied for the first time, by `node`.
    pub(super) fn applied_first(&mut self, node: usize, place: usize, was: &State) {
        let Self { nodes, log, checks, broker, contract, .. } = self;
        let (state, entry) = (&nodes[node].state, &log.entries[place]);
        checks.seen.records += 1;
        if let Some(record) = &entry.record {
            invariants::check_step(was, state, record, entry.replies());
            checks.replies(state, record, entry.replies());
        }
        checks.journal(state);
        if !checks.trusted.is_empty() {
            checks.bills.note(state);
        }
        if let Some(record) = &entry.record {
            checks.dropped(record, entry.replies());
        }
        if checks.whole {
            invariants::check(state);
        }
        for (job, _) in checks.lives.iter().filter(|(_, life)| life.is_checked && !life.votes.is_empty()) {
            let is_paid = contract.settled().keys().any(|(of, stage, _)| (of, *stage) == (job, Stage::Settle));
            assert!(state.output(*job).is_none() && !is_paid, "the held result of job {job} is visible or paid");
        }
        for job in &checks.acknowledged {
            assert!(state.remembers(*job), "job {job} was acknowledged, and is gone at index {}", state.applied());
        }
        let (from, to) = (was.journal().cursor(Sink::Kafka), state.journal().cursor(Sink::Kafka));
        // Most records do not move the cursor.
        let passed = if from == to { vec![] } else { was.journal().after(from.unwrap_or(0), usize::MAX) };
        for entry in passed {
            if Some(entry.seq) <= to && checks.is_for_kafka(&entry) {
                assert!(broker.taken.contains_key(&entry.seq), "the cursor passed entry {}, Kafka lacks it", entry.seq);
            }
        }
    }

    /// Whether all work has completed.
    pub(super) fn is_done(&self) -> bool {
        let through = self.log.len();
        let state = &self.nodes[0].state;
        let same = self.nodes.iter().all(|node| node.up && node.state.applied() == through);
        let asked = self.clients.wishes.iter().all(|wish| wish.acknowledged);
        let fed = state.kafka().intake().map(|(_, intake)| intake.next).next().unwrap_or(0) == self.clients.fed();
        let unpublished =
            |entry: &Entry| self.checks.is_for_kafka(entry) && !self.broker.taken.contains_key(&entry.seq);
        let told = !state
            .journal()
            .after(state.journal().cursor(Sink::Kafka).unwrap_or(0), usize::MAX)
            .iter()
            .any(unpublished);
        let chain = state.chain();
        let idle =
            chain.pending().next().is_none() && chain.retries_len() == 0 && chain.parked_after(None).next().is_none();
        same && asked
            && fed
            && told
            && idle
            && state.vault_figures().is_none_or(|figures| figures.owed.0 == 0)
            && state.active_jobs_after(None).next().is_none()
            && self.unsettled().is_none()
    }

    /// A job that lacks a stage of its settlement.
    pub(super) fn unsettled(&self) -> Option<(JobId, Stage)> {
        let settled = self.contract.settled();
        let has = |job: JobId, stage: Stage| settled.keys().any(|(of, which, _)| (*of, *which) == (job, stage));
        let lives = self.checks.lives.iter().filter(|(_, life)| life.settled);
        let lacks = |(job, life): (&JobId, &Life)| match life.ended {
            Some(JobState::Completed) if !has(*job, Stage::Register) => Some((*job, Stage::Register)),
            Some(JobState::Completed) if !has(*job, Stage::Settle) => Some((*job, Stage::Settle)),
            Some(_) if self.checks.bills.has(*job) => (!has(*job, Stage::Settle)).then_some((*job, Stage::Settle)),
            Some(_) if life.completed == 0 && has(*job, Stage::Register) && !has(*job, Stage::Refund) => {
                Some((*job, Stage::Refund))
            }
            _ => None,
        };
        lives.filter_map(lacks).next()
    }

    /// Checks the invariants of the final state.
    pub(super) fn check_end(&self) {
        let first = &self.nodes[0].state;
        invariants::check(first);
        self.contract.check();
        if self.has_strangers() {
            self.checks.bills.check(first, &self.contract);
        }
        let bytes = fixtures::bytes(first);
        for (number, node) in self.nodes.iter().enumerate() {
            assert_eq!(node.state.hash(), first.hash(), "nodes 0 and {number} differ in the end");
            assert!(fixtures::bytes(&node.state) == bytes, "nodes 0 and {number} differ in what no hash covers");
        }
        for submit in self.clients.all() {
            let life = &self.checks.lives[&submit.id];
            assert!(life.ended.is_some(), "job {} has not ended", submit.id);
        }
    }

    /// Describes the work that has not completed.
    pub(super) fn left_over(&self) -> String {
        let state = &self.nodes[0].state;
        let jobs: Vec<String> = state.active_jobs_after(None).map(|job| format!("{job:?}")).collect();
        let chain = state.chain();
        let applied: Vec<_> = self.nodes.iter().map(|node| (node.up, node.state.applied())).collect();
        format!(
            "active {jobs:?}\nnodes {applied:?} of {}, cursors {:?} of {}\nchain: waiting {}, again {}, parked {:?}, \
             unsettled {:?}, asked {:?}",
            self.log.len(),
            state.journal().cursors().collect::<Vec<_>>(),
            state.journal().last_seq(),
            chain.pending().count(),
            chain.retries_len(),
            chain
                .parked_after(None)
                .map(|parked| (parked.item.seq, parked.item.stage, &parked.reason))
                .collect::<Vec<_>>(),
            self.unsettled(),
            self.clients.wishes.iter().filter(|wish| !wish.acknowledged).count(),
        )
    }
}
