//! Indexes over the jobs: queues, jobs held by each worker, sums.
//!
//! Nothing here is stored. Every entry is computed from one job record (its [`IndexEntries`]), so an index built from
//! the jobs equals one that followed every change. Tests compare the two after every record.
//!
//! Invariants
//!
//! * A job that wants an attempt is in `lines` if its next attempt is due by the log's clock, else in `waiting`; never
//!   in both. [`Index::promote`] moves it when the clock advances.
//! * `heads` has the first job of each flow in each class, under the flow's current slice.
//! * A job is held by exactly the workers of its attempts in force and of its disconnected attempts.

pub(crate) mod holdings;
mod lots;
mod queues;

use std::collections::BTreeSet;
use std::sync::Arc;

use self::holdings::{HoldingEntries, Holdings};
use self::lots::{LotEntries, LotIndex};
use crate::access::ClientId;
use crate::basics::cow_map::{Map, Set};
use crate::basics::ids::{JobId, Price, WorkerId};
use crate::basics::time::Timestamp;
use crate::files::{self, FileKey};
use crate::jobs::attempt::Attempt;
use crate::jobs::job::{Job, JobSpec, JobState, Outcome, Source};
use crate::jobs::project_run::sweep::Group;
use crate::jobs::resources::Resources;
use crate::market::auction::PackedEvidence;
use crate::market::fair_queueing::{Client, ClientShares, Flow, Owner};
use crate::market::queue_key::{Place, PriorityKey, QueueHead, QueueKey};
use crate::workers::matching::Class;

/// Bytes that one vote counts for, besides its output.
const VOTE_BYTES: usize = 256;

/// Bytes that one transition of a job's history counts for.
const TRANSITION_BYTES: usize = 64;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Index {
    /// Open jobs by flow and class; see [`crate::market::queue`].
    pub(crate) lines: Set<(Flow, Class, PriorityKey)>,
    pub(crate) heads: Set<QueueHead>,
    /// The heads that have a [claim](crate::market::shares), by client.
    pub(crate) claims: Set<(Client, Place)>,
    pub(crate) holdings: Holdings,
    /// Open jobs with a deadline, nearest first.
    pub(crate) urgent: Set<(Class, Timestamp, JobId)>,
    /// Number of jobs in `lines`.
    pub(crate) open: usize,
    /// Number of classes in `lines`.
    pub(crate) classes: usize,
    pub(crate) waiting: Set<(Timestamp, JobId)>,
    pub(crate) held: Map<WorkerId, Arc<BTreeSet<JobId>>>,
    /// The sum of the resources of the jobs that a worker holds, unless that is nothing.
    pub(crate) reserved: Map<WorkerId, Resources>,
    /// Attempts whose worker has not confirmed the assignment yet.
    pub(crate) undelivered: Set<(WorkerId, JobId)>,
    /// Jobs with votes but no attempt in force, by the time at which their voting round ends.
    pub(crate) stalled: Set<(Timestamp, JobId)>,
    pub(crate) deadlines: Set<(Timestamp, JobId)>,
    pub(crate) active: Set<JobId>,
    /// Number of unfinished jobs that were submitted through Kafka.
    pub(crate) taken_in: usize,
    /// Number of jobs that were submitted through the API without a token.
    pub(crate) anonymous: usize,
    pub(crate) finished: Set<(Timestamp, JobId)>,
    /// The finished jobs that [stay in memory](Job::is_pinned). They count in no limit for finished jobs.
    pub(crate) pinned: Set<(files::Owner, JobId)>,
    /// The unfinished runs of sweeps that call back.
    pub(crate) calling_sweeps: Set<(Group, JobId)>,
    /// Finished jobs that still have award evidence.
    pub(crate) evidenced: Set<(Timestamp, JobId)>,
    pub(crate) evidence_bytes: usize,
    /// Jobs in memory, in the order of [`JobState::ALL`].
    pub(crate) counts: [u64; 6],
    pub(crate) backlog_bytes: usize,
    pub(crate) finished_bytes: usize,
    /// Bytes of undecided votes.
    pub(crate) ballot_bytes: usize,
    /// How often unfinished and pinned jobs need each file.
    pub(crate) held_files: Map<FileKey, usize>,
    /// How often jobs that wait for their parents name the output of each.
    pub(crate) awaited_outputs: Map<JobId, usize>,
    /// Each parent with each child that follows it.
    pub(crate) children: Set<(JobId, JobId)>,
    pub(crate) lots: LotIndex,
    /// What the prepaid jobs of each client have reserved, unless that is nothing.
    pub(crate) prepaid: Map<ClientId, Price>,
}

/// The index entries of one job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct IndexEntries {
    id: JobId,
    state: JobState,
    owner: Owner,
    /// Submitted through Kafka, and not finished.
    taken_in: bool,
    anonymous: bool,
    open: Option<QueueKey>,
    waiting: Option<(Timestamp, JobId)>,
    held: Option<WorkerId>,
    /// Further holders, with redundancy only.
    others: Vec<WorkerId>,
    resources: Option<Resources>,
    holding: Option<HoldingEntries>,
    /// Holders that have not confirmed the assignment yet.
    undelivered: Vec<WorkerId>,
    stalled: Option<(Timestamp, JobId)>,
    deadline: Option<(Timestamp, JobId)>,
    finished: Option<(Timestamp, JobId)>,
    pinned: Option<(files::Owner, JobId)>,
    calling_sweep: Option<(Group, JobId)>,
    evidenced: Option<(Timestamp, JobId)>,
    evidence: usize,
    bytes: usize,
    ballots: usize,
    files: Vec<FileKey>,
    parents: Vec<JobId>,
    awaited_outputs: Vec<JobId>,
    lot: Option<LotEntries>,
    reservation: Option<(ClientId, Price)>,
}

impl IndexEntries {
    pub(crate) fn of(job: &Job, now: Timestamp, level: u32) -> Self {
        let wanting = job.needs_attempt();
        let due = job.next_attempt_at <= now;
        let mut holders = job.held_attempts().map(|it| it.award.worker);
        let undelivered = job.attempts_in_force().filter(|it| it.award.started_at.is_none());
        let is_final = job.state.is_final();
        let awaits_result = job.phase(now).awaits_result();
        let finished = is_final.then(|| (job.finished_at.unwrap_or_default(), job.id));
        let is_pinned = job.is_pinned();
        Self {
            id: job.id,
            state: job.state,
            owner: if is_final { Owner::default() } else { Owner::of(job.source, &job.spec, level) },
            taken_in: job.source == Source::Kafka && !is_final,
            anonymous: job.source == Source::Api,
            open: (wanting && due).then(|| QueueKey::of(job, level)),
            waiting: (wanting && !due).then_some((job.next_attempt_at, job.id)),
            held: holders.next(),
            others: holders.collect(),
            resources: job.spec.resources(),
            holding: HoldingEntries::of(job, level),
            undelivered: undelivered.map(|it| it.award.worker).collect(),
            stalled: job.vote_stalls_at().map(|at| (at, job.id)),
            deadline: job.spec.deadline.filter(|_| awaits_result).map(|deadline| (deadline, job.id)),
            finished,
            pinned: is_pinned.then(|| (files::Owner::of(job.source), job.id)),
            calling_sweep: job.callback_group().filter(|_| !is_final).map(|group| (group, job.id)),
            evidenced: finished.filter(|_| job.attempts.iter().any(|it| it.award.evidence.is_some())),
            evidence: if is_final { job.attempts.iter().map(evidence).sum() } else { 0 },
            bytes: if is_pinned { 0 } else { weight(job) },
            lot: LotEntries::of(job),
            reservation: job.reservation(),
            ballots: if awaits_result { ballots(job) } else { 0 },
            files: if is_final { job.files_held_after_end() } else { job.needed_files().collect() },
            parents: if job.follows_parents() { job.spec.parents().to_vec() } else { vec![] },
            awaited_outputs: if !is_final && job.spec.awaits_parents() {
                job.spec.output_parents().collect()
            } else {
                vec![]
            },
        }
    }

    fn holders(&self) -> impl Iterator<Item = WorkerId> + '_ {
        self.held.iter().chain(&self.others).copied()
    }
}

/// Whether the state keeps the job's inline input.
pub(crate) fn keeps_payload(job: &Job) -> bool {
    let can_be_retried = !matches!(job.state, JobState::Completed | JobState::Cancelled);
    job.spec.input.uri.is_none() && (can_be_retried || job.spec.is_input_kept())
}

/// Approximate bytes that a job takes beyond its fixed part: input or output, text_bytes, history.
fn weight(job: &Job) -> usize {
    let payload = if keeps_payload(job) { job.spec.input.size } else { 0 };
    let output = job.outcome.as_ref().and_then(Outcome::inline_size).unwrap_or(0);
    let error = job.error.as_ref().map_or(0, |error| error.code.len() + error.detail.len());
    let bytes = usize::try_from(payload.saturating_add(output)).unwrap_or(usize::MAX);
    let evidence: usize = job.attempts.iter().map(evidence).sum();
    let records = job.attempts.iter().filter(|it| it.vote().is_some()).count() * VOTE_BYTES;
    let votes =
        if job.state.is_final() { records } else { records + job.undecided().map(|(_, size)| size).sum::<usize>() };
    bytes.saturating_add(votes + evidence + error + text_bytes(&job.spec) + job.history.len() * TRANSITION_BYTES)
}

fn evidence(attempt: &Attempt) -> usize {
    attempt.award.evidence.as_ref().map_or(0, PackedEvidence::len)
}

/// Bytes that the votes of a job take until it is decided.
fn ballots(job: &Job) -> usize {
    let votes = job.attempts.iter().filter(|it| it.vote().is_some());
    let records: usize = votes.map(|it| VOTE_BYTES + evidence(it)).sum();
    records.saturating_add(job.undecided().map(|(_, size)| size).sum())
}

pub(crate) fn text_bytes(spec: &JobSpec) -> usize {
    let lists = [&spec.tags, &spec.requirements.required_frameworks, &spec.requirements.preferred_regions];
    let options = [&spec.client_address, &spec.callback_url, &spec.input.uri];
    let listed: usize = lists.iter().flat_map(|list| list.iter()).map(|text| text.len() + size_of::<u64>() * 3).sum();
    let single: usize = options.iter().filter_map(|text| text.as_deref()).map(str::len).sum();
    let extended: usize = spec.extensions.iter().map(|extension| extension.client_bytes()).sum();
    spec.kind.len() + listed + single + extended
}

impl Index {
    /// Builds the index of `jobs`, and counts the clients' jobs in `shares`.
    pub(crate) fn build<'a>(
        jobs: impl Iterator<Item = &'a Arc<Job>>,
        now: Timestamp,
        level: u32,
        shares: &mut ClientShares,
    ) -> Self {
        let mut index = Self::default();
        for job in jobs {
            index.change(None, Some(&IndexEntries::of(job, now, level)), shares);
        }
        index
    }

    /// Replaces the entries of one job; `None` means absent. An award is charged to the job's flow.
    pub(crate) fn change(&mut self, was: Option<&IndexEntries>, is: Option<&IndexEntries>, shares: &mut ClientShares) {
        if was == is {
            return;
        }
        if let Some(job) = is.filter(|_| active(was).is_none() && active(is).is_some()) {
            shares.join(job.owner);
        }
        self.queue(was.and_then(|f| f.open.as_ref()), is.and_then(|f| f.open.as_ref()), shares);
        self.charge(was, is, shares);
        weigh(was, is, shares);
        if let Some(job) = was.filter(|_| active(was).is_some() && active(is).is_none()) {
            shares.leave(job.owner.flow);
        }
        swap(&mut self.waiting, was.and_then(|f| f.waiting), is.and_then(|f| f.waiting));
        swap(&mut self.deadlines, was.and_then(|f| f.deadline), is.and_then(|f| f.deadline));
        swap(&mut self.finished, was.and_then(|f| f.finished), is.and_then(|f| f.finished));
        swap(&mut self.pinned, was.and_then(|f| f.pinned), is.and_then(|f| f.pinned));
        swap(&mut self.calling_sweeps, was.and_then(|f| f.calling_sweep), is.and_then(|f| f.calling_sweep));
        swap(&mut self.evidenced, was.and_then(|f| f.evidenced), is.and_then(|f| f.evidenced));
        swap(&mut self.active, active(was), active(is));
        swap(&mut self.stalled, was.and_then(|f| f.stalled), is.and_then(|f| f.stalled));
        self.hand_over(was, is);
        self.holdings.change(was.and_then(|f| f.holding.as_ref()), is.and_then(|f| f.holding.as_ref()));
        self.deliver(was, is);
        self.link(was, is);
        self.lots.change(was.and_then(|f| f.lot), is.and_then(|f| f.lot));
        self.reserve_money(was.and_then(|f| f.reservation), is.and_then(|f| f.reservation));
        recount(&mut self.held_files, was.map_or(&[], |f| &f.files), is.map_or(&[], |f| &f.files));
        recount(
            &mut self.awaited_outputs,
            was.map_or(&[], |f| &f.awaited_outputs),
            is.map_or(&[], |f| &f.awaited_outputs),
        );
        if let Some(was) = was {
            *self.count(was.state) -= 1;
            *self.bytes(was.state) -= was.bytes;
            self.ballot_bytes -= was.ballots;
            self.taken_in -= usize::from(was.taken_in);
            self.anonymous -= usize::from(was.anonymous);
            self.evidence_bytes -= was.evidence;
        }
        if let Some(is) = is {
            *self.count(is.state) += 1;
            *self.bytes(is.state) += is.bytes;
            self.ballot_bytes += is.ballots;
            self.taken_in += usize::from(is.taken_in);
            self.anonymous += usize::from(is.anonymous);
            self.evidence_bytes += is.evidence;
        }
    }

    /// The number of finished jobs that may leave memory.
    pub(crate) fn unpinned_count(&self) -> usize {
        self.finished.len() - self.pinned.len()
    }

    /// Moves jobs that are due from `waiting` to the queue. `job_of` looks up a job.
    pub(crate) fn promote<'a>(
        &mut self,
        now: Timestamp,
        level: u32,
        shares: &mut ClientShares,
        job_of: impl Fn(JobId) -> Option<&'a Arc<Job>>,
    ) {
        while let Some((&(due, id), ())) = self.waiting.first() {
            if due > now {
                break;
            }
            self.waiting.remove(&(due, id));
            if let Some(job) = job_of(id) {
                self.queue(None, Some(&QueueKey::of(job, level)), shares);
            }
        }
    }

    fn queue(&mut self, was: Option<&QueueKey>, is: Option<&QueueKey>, shares: &mut ClientShares) {
        if was == is {
            return;
        }
        if let Some(line) = was
            && let (true, false) = self.dequeue(line, shares.pass(line.flow))
        {
            shares.count_class(line.flow, line.class, false);
        }
        if let Some(line) = is
            && let (false, true) = self.enqueue(line, shares.pass(line.flow))
        {
            shares.count_class(line.flow, line.class, true);
        }
    }

    fn reserve_money(&mut self, was: Option<(ClientId, Price)>, is: Option<(ClientId, Price)>) {
        let Some((client, _)) = was.or(is).filter(|_| was != is) else { return };
        let [was, is] = [was, is].map(|reservation| reservation.map_or(0, |(_, amount)| amount.0));
        let before = self.prepaid.remove(&client).unwrap_or_default();
        let sum = before.0.saturating_sub(was).saturating_add(is);
        if sum > 0 {
            self.prepaid.insert(client, Price(sum));
        }
    }

    fn charge(&mut self, was: Option<&IndexEntries>, is: Option<&IndexEntries>, shares: &mut ClientShares) {
        let held = was.map(|f| f.holders().count());
        let Some(job) = is.filter(|f| held.is_some_and(|held| f.holders().count() > held)) else { return };
        let (before, after) = shares.charge(job.owner.flow);
        if before != after {
            self.reslice(job.owner, before, after);
        }
    }

    fn hand_over(&mut self, was: Option<&IndexEntries>, is: Option<&IndexEntries>) {
        let Some((job, resources)) = was.or(is).map(|f| (f.id, f.resources)) else { return };
        let holds = |index_entries: Option<&IndexEntries>, worker| {
            index_entries.is_some_and(|f| f.holders().any(|held| held == worker))
        };
        for worker in was.iter().flat_map(|f| f.holders()).filter(|worker| !holds(is, *worker)) {
            self.let_go(worker, job);
            self.reserve(worker, resources, Resources::minus);
        }
        for worker in is.iter().flat_map(|f| f.holders()).filter(|worker| !holds(was, *worker)) {
            if !self.held.contains(&worker) {
                self.held.insert(worker, Arc::default());
            }
            if let Some(held) = self.held.get_mut(&worker) {
                Arc::make_mut(held).insert(job);
            }
            self.reserve(worker, resources, Resources::plus);
        }
    }

    fn reserve(&mut self, worker: WorkerId, of_job: Option<Resources>, change: fn(Resources, Resources) -> Resources) {
        let Some(of_job) = of_job else { return };
        let sum = change(self.reserved.remove(&worker).unwrap_or_default(), of_job);
        if sum != Resources::default() {
            self.reserved.insert(worker, sum);
        }
    }

    fn deliver(&mut self, was: Option<&IndexEntries>, is: Option<&IndexEntries>) {
        let of = |index_entries: Option<&IndexEntries>| index_entries.map_or(vec![], |f| f.undelivered.clone());
        let Some(job) = was.or(is).map(|f| f.id) else { return };
        let (was, is) = (of(was), of(is));
        for worker in was.iter().filter(|worker| !is.contains(worker)) {
            self.undelivered.remove(&(*worker, job));
        }
        for worker in is.into_iter().filter(|worker| !was.contains(worker)) {
            self.undelivered.add((worker, job));
        }
    }

    fn link(&mut self, was: Option<&IndexEntries>, is: Option<&IndexEntries>) {
        if was.map(|f| &f.parents) == is.map(|f| &f.parents) {
            return;
        }
        for (parent, child) in was.iter().flat_map(|f| f.parents.iter().map(|parent| (*parent, f.id))) {
            self.children.remove(&(parent, child));
        }
        for (parent, child) in is.iter().flat_map(|f| f.parents.iter().map(|parent| (*parent, f.id))) {
            self.children.add((parent, child));
        }
    }

    fn let_go(&mut self, worker: WorkerId, job: JobId) {
        if let Some(held) = self.held.get_mut(&worker) {
            Arc::make_mut(held).remove(&job);
        }
        if self.held.get(&worker).is_some_and(|held| held.is_empty()) {
            self.held.remove(&worker);
        }
    }

    fn count(&mut self, state: JobState) -> &mut u64 {
        &mut self.counts[state_index(state)]
    }

    fn bytes(&mut self, state: JobState) -> &mut usize {
        if state.is_final() { &mut self.finished_bytes } else { &mut self.backlog_bytes }
    }
}

/// The index of a state in [`JobState::ALL`].
pub(crate) fn state_index(state: JobState) -> usize {
    match state {
        JobState::Pending => 0,
        JobState::Assigned => 1,
        JobState::Running => 2,
        JobState::Completed => 3,
        JobState::Failed => 4,
        JobState::Cancelled => 5,
    }
}

fn active(index_entries: Option<&IndexEntries>) -> Option<JobId> {
    index_entries.filter(|f| !f.state.is_final()).map(|f| f.id)
}

/// Counts the bytes of an unfinished job for its client.
fn weigh(was: Option<&IndexEntries>, is: Option<&IndexEntries>, shares: &mut ClientShares) {
    let waiting = |index_entries: Option<&IndexEntries>| {
        index_entries.filter(|f| !f.state.is_final()).map(|f| (f.owner.flow, f.bytes))
    };
    let (was, is) = (waiting(was), waiting(is));
    if let Some((flow, _)) = was.or(is) {
        shares.weigh(flow, was.map_or(0, |(_, bytes)| bytes), is.map_or(0, |(_, bytes)| bytes));
    }
}

/// Replaces the keys that one job adds to `counts`.
fn recount<K: Ord + Copy>(counts: &mut Map<K, usize>, was: &[K], is: &[K]) {
    if was == is {
        return;
    }
    for key in is {
        counts.insert(*key, counts.get(key).map_or(1, |count| count + 1));
    }
    for key in was {
        if let Some(count @ 2..) = counts.remove(key) {
            counts.insert(*key, count - 1);
        }
    }
}

fn swap<K: Ord + Clone>(set: &mut Set<K>, was: Option<K>, is: Option<K>) {
    if was == is {
        return;
    }
    if let Some(key) = was {
        set.remove(&key);
    }
    if let Some(key) = is {
        set.add(key);
    }
}
