//! Which workers may win a job besides meeting its requirements.
//!
//! A broken or dishonest worker answers at once, so it is always idle. If its bids only cost more, it would get every
//! job while the others are busy. So the leader has a [`Doubt`] about some workers, and their bids do not count while a
//! worker with less doubt is there, busy or not. [`super::waiting`] finds that worker.
//!
//! A stranger also needs a place in a [lot](ciro_domain::trust::lots) for a checked job. The log enforces that too.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ciro_domain::basics::felt::Felt;
use ciro_domain::jobs::job::Cause;
use ciro_domain::jobs::resources::Room;
use ciro_domain::market::refusal::{AwardRefusal, UNEARNED_JOBS};
use ciro_domain::trust::lots::Places;
use ciro_domain::workers::matching::may_win;
use ciro_domain::{Job, JobId, State, Worker, WorkerId, WorkerView};

/// New workers together hold at most one in this many unfinished jobs, or [`UNEARNED_JOBS`].
const NEW_SHARE: u64 = 10;

/// How often a job is returned unpaid before it counts as passed around.
const RETURNS_MAX: usize = 8;

/// The reasons not to give a job to a worker. Earlier fields weigh more.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Doubt {
    /// How many attempts of the job may be of the same owner, by payout address or because both keys are new.
    same_owner: usize,
    /// The worker is [paused](super::streaks) for such jobs.
    keeps_failing: bool,
    /// 1 if the worker has failed the job or has run the check that this job repeats, and 1 for each lease of the job
    /// that it let expire after the first. Otherwise a worker that never answers would count as untried forever.
    tries: usize,
    unearned: Unearned,
}

/// Whether the job is more than the worker has earned.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Unearned {
    #[default]
    No,
    ForProven,
    ForNew,
}

/// The most doubt that a job accepts, and the strangers that have runs of it.
#[derive(Clone, Default)]
pub(super) struct Limit {
    pub doubt: Doubt,
    voters: Vec<Voter>,
    /// The workers that are paused for the job.
    pub paused: Option<Arc<BTreeSet<WorkerId>>>,
}

#[derive(Clone)]
struct Voter {
    payout_address: Option<Felt>,
    is_new: bool,
}

/// How many more jobs strangers may get.
#[derive(Clone, Default)]
pub(super) struct EarnedSlots {
    /// `None` if no worker is limited.
    view: Option<WorkerView>,
    /// Awards that the view does not show.
    taken: BTreeMap<WorkerId, u64>,
    left_for_new: u64,
}

/// The facts about all workers that [`EarnedSlots`] depend on.
#[derive(Default)]
pub(super) struct Census {
    limited: BTreeSet<WorkerId>,
    able_and_proven: BTreeSet<WorkerId>,
    held_by_new: BTreeMap<WorkerId, u64>,
}

impl Census {
    /// Notes a worker and the number of its jobs. `known` is `None` if it is no longer registered.
    pub fn note(&mut self, id: WorkerId, known: Option<(&Worker, u32)>, is_able: bool) {
        let set = |set: &mut BTreeSet<WorkerId>, is_in| if is_in { set.insert(id) } else { set.remove(&id) };
        set(&mut self.limited, known.is_some_and(|(worker, _)| earned_jobs(worker).is_some()));
        set(&mut self.able_and_proven, is_able && known.is_some_and(|(worker, _)| worker.is_proven()));
        match known.filter(|(worker, held)| !worker.is_proven() && *held > 0) {
            Some((_, held)) => self.held_by_new.insert(id, held.into()),
            None => self.held_by_new.remove(&id),
        };
    }
}

/// The most jobs that a worker may hold, unless it has earned all its slots.
fn earned_jobs(worker: &Worker) -> Option<u64> {
    let most = worker.completed.saturating_add(UNEARNED_JOBS);
    let has_all = worker.standing.is_trusted || (worker.is_proven() && most >= worker.capabilities.jobs_max().into());
    (!has_all).then_some(most)
}

impl Doubt {
    /// The least doubt about a new worker, while slots are limited.
    pub const NEW: Self = Self { same_owner: 0, keeps_failing: false, tries: 0, unearned: Unearned::ForNew };

    /// The weightiest reason for which this is more than `most`.
    fn beyond(self, most: Self) -> Option<AwardRefusal> {
        (self > most).then_some(match () {
            () if self.same_owner > most.same_owner => AwardRefusal::SameOwner,
            () if self.keeps_failing && !most.keeps_failing => AwardRefusal::KeepsFailing,
            () if self.tries > most.tries => AwardRefusal::HasTried,
            () => AwardRefusal::Unearned,
        })
    }
}

/// What a round knows about the workers that may win its jobs.
#[derive(Default)]
pub(crate) struct Vetting {
    pub(super) earned: EarnedSlots,
    /// The jobs that wait for a worker with less doubt than others may have.
    pub(super) limits: BTreeMap<JobId, Limit>,
    places: Places,
}

impl Limit {
    /// A limit that accepts no doubt.
    pub fn strictest(state: &State, job: &Job) -> Self {
        let compares = job.redundancy() > 1;
        let attempts =
            job.attempts.iter().filter(|it| compares && !it.is_disconnected() && !job.was_trusted(it.number));
        let voter = |id| Voter {
            payout_address: state.payout_address(id),
            is_new: !state.worker(id).is_some_and(|worker| worker.is_proven()),
        };
        Self { doubt: Doubt::default(), paused: None, voters: attempts.map(|it| voter(it.award.worker)).collect() }
    }

    /// Whether the job's past sets it apart from the others of its class.
    pub fn is_particular(&self, job: &Job) -> bool {
        !self.voters.is_empty()
            || self.paused.is_some()
            || job.failed_attempts().next().is_some()
            || repeated_worker(job).is_some()
            || expired_leases(job).count() > 1
    }

    fn same_owner(&self, worker: &Worker) -> usize {
        let address = worker.capabilities.payout_address;
        let same_address = self.voters.iter().filter(|voter| address.is_some() && voter.payout_address == address);
        let also_new = self.voters.iter().filter(|voter| voter.is_new && !worker.is_proven());
        if worker.standing.is_trusted { 0 } else { same_address.count() + also_new.count() }
    }

    pub fn refusal(&self, job: &Job, worker: &Worker, earned: &EarnedSlots) -> Option<AwardRefusal> {
        self.doubt_about(job, worker, earned.judge(worker, is_last_attempt(job))).beyond(self.doubt)
    }

    /// Why the worker could get no other job of this job's class.
    pub fn refusal_for_class(&self, worker: &Worker, earned: &EarnedSlots) -> Option<AwardRefusal> {
        Doubt { unearned: earned.judge(worker, false), ..Doubt::default() }.beyond(self.doubt)
    }

    /// The doubt about a worker as one to wait for. Nobody's slots are limited for the sake of a new worker.
    pub fn doubt_to_await(&self, job: &Job, worker: &Worker, earned: &EarnedSlots) -> Doubt {
        self.doubt_about(job, worker, earned.judge(worker, true))
    }

    fn doubt_about(&self, job: &Job, worker: &Worker, unearned: Unearned) -> Doubt {
        let has_tried = job.has_failed_on(worker.id) || repeated_worker(job) == Some(worker.id);
        let expired = expired_leases(job).filter(|holder| *holder == worker.id).count();
        let tries = usize::from(has_tried) + expired.saturating_sub(1);
        let keeps_failing = self.paused.as_ref().is_some_and(|paused| paused.contains(&worker.id));
        Doubt { same_owner: self.same_owner(worker), keeps_failing, tries, unearned }
    }
}

/// The holder of each lease of the job that has expired.
fn expired_leases(job: &Job) -> impl Iterator<Item = WorkerId> {
    job.history.iter().filter(|line| line.cause == Cause::LeaseExpired).filter_map(|line| line.worker)
}

fn repeated_worker(job: &Job) -> Option<WorkerId> {
    job.spec.check_of()?.repeats
}

/// Whether workers have returned the job so often that they may do so forever, since that uses no attempt.
pub(super) fn is_passed_around(job: &Job) -> bool {
    job.history.iter().filter(|line| line.cause == Cause::Declined).count() >= RETURNS_MAX + job.paid_attempts().len()
}

/// Whether a stranger's failure would end the job.
pub(super) fn is_last_attempt(job: &Job) -> bool {
    let lost = job.attempts.iter().filter(|it| it.is_disconnected()).count();
    let is_repeat = job.spec.is_metered() && job.failures > 0 && !job.may_repeat_early_failure();
    // A second worker that says that no retry can help is believed.
    let was_given_up = job.failures > 0 && job.history.iter().any(|line| line.cause == Cause::Failed);
    job.spec.check().is_none()
        && (is_repeat
            || (was_given_up && !job.spec.saves())
            || job.failures as usize + lost + 1 >= job.failures_max() as usize)
}

impl EarnedSlots {
    /// Nothing is limited in a closed cluster, or while no worker is proven.
    fn of(state: &State, census: &Census, view: &WorkerView, taken: &BTreeMap<WorkerId, Room>) -> Self {
        if state.access().is_closed() || census.able_and_proven.is_empty() || census.limited.is_empty() {
            return Self::default();
        }
        let for_new = (state.unfinished_count() as u64 / NEW_SHARE).max(UNEARNED_JOBS);
        Self {
            view: Some(view.clone()),
            taken: taken.iter().map(|(id, room)| (*id, room.slots.into())).collect(),
            left_for_new: for_new.saturating_sub(census.held_by_new.values().sum()),
        }
    }

    pub fn limits_any(&self) -> bool {
        self.view.is_some()
    }

    fn left(&self, worker: &Worker) -> Option<u64> {
        let (view, most) = self.view.as_ref().zip(earned_jobs(worker))?;
        Some(most.saturating_sub(view.held_count(worker.id) as u64 + self.taken.get(&worker.id).unwrap_or(&0)))
    }

    pub fn take(&mut self, worker: &Worker, jobs: u64) {
        *self.taken.entry(worker.id).or_default() += jobs;
        if !worker.is_proven() {
            self.left_for_new = self.left_for_new.saturating_sub(jobs);
        }
    }

    /// Counts the jobs that a worker has got from other rounds since this one began. `held` is the number of all its jobs.
    pub fn catch_up(&mut self, worker: &Worker, held: u64) {
        let Some(view) = &self.view else { return };
        let known = view.held_count(worker.id) as u64 + self.taken.get(&worker.id).unwrap_or(&0);
        self.take(worker, held.saturating_sub(known));
    }

    fn judge(&self, worker: &Worker, needs_proven: bool) -> Unearned {
        match self.left(worker) {
            Some(0) if worker.is_proven() => Unearned::ForProven,
            Some(left) if !worker.is_proven() && (needs_proven || left.min(self.left_for_new) == 0) => Unearned::ForNew,
            _ => Unearned::No,
        }
    }
}

impl Vetting {
    /// `taken`: the room of uncommitted awards.
    pub(super) fn of(state: &State, census: &Census, view: &WorkerView, taken: &BTreeMap<WorkerId, Room>) -> Self {
        Self { earned: EarnedSlots::of(state, census, view, taken), limits: BTreeMap::new(), places: state.places() }
    }

    /// False if the job is checked, and the worker can get no lot for it.
    pub(super) fn has_place(&self, job: &Job, worker: &Worker) -> bool {
        self.places.refusal(&job.spec, worker).is_none()
    }

    /// Whether the log would accept an award, given room.
    pub(super) fn could_run(&self, job: &Job, worker: &Worker) -> bool {
        may_win(&job.spec, worker, None) && !job.has_worker(worker.id) && self.has_place(job, worker)
    }

    /// Why a bid of this worker does not count for a job of the round.
    pub(super) fn refusal(&self, job: &Job, worker: &Worker) -> Option<AwardRefusal> {
        if !self.has_place(job, worker) {
            return Some(AwardRefusal::NoPlaceInLot);
        }
        self.limits.get(&job.id)?.refusal(job, worker, &self.earned)
    }

    pub(super) fn accepts(&self, job: &Job, worker: &Worker) -> bool {
        self.refusal(job, worker).is_none()
    }
}
