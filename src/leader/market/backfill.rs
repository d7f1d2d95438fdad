//! Keeps small jobs from starving a job that needs more than a slot.
//!
//! If a round would give a worker a job that is behind such a job in the queue, the worker is *set aside* for the
//! waiting one: of several, the worker on which it fits first. Other jobs then get that worker only if they can not
//! delay it. They end before it could start, by their timeouts, or they fit beside it. That stays so when the order of the
//! queue changes. Only a job for one GPU has gathered nothing, so it competes for the next free one by that order.
//!
//! No worker is set aside for a job that waits for its client's limit, or that would pass it.
//!
//! The leader does not know whether the worker will bid for the job. If the job has fitted for [`PATIENCE`] and still
//! waits, the worker is released, is not set aside for that job again, and for none during [`REST_FACTOR`] times as
//! long as it has waited. So jobs that nobody wants cost a worker at most a fifth of its time.
//!
//! Nothing here is in the log: a new leader decides again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ciro_domain::workers::matching::{Class, class, may_win};
use ciro_domain::{Job, JobId, State, Timestamp, WorkerId};

use super::backoffs::Backoffs;
use super::fleet::Fleet;
use super::room::FreeWorker;

/// Several times the longest back-off and the longest wait for a bid.
pub(super) const PATIENCE: Duration = Duration::from_secs(10);

const REST_FACTOR: u32 = 4;

/// Most workers that are set aside at a time, and most waiting jobs that one round considers.
const SET_ASIDE_MAX: usize = 64;

/// Most jobs, and most pairs of class and worker, that the search for waiting jobs examines.
const CHECKS_MAX: usize = 20_000;

type FreeWorkers = BTreeMap<WorkerId, FreeWorker>;

#[derive(Default)]
pub(crate) struct Backfill {
    waiting: BTreeMap<WorkerId, Waiting>,
    released: BTreeSet<(JobId, WorkerId)>,
    rests_until: BTreeMap<WorkerId, Instant>,
}

struct Waiting {
    job: Arc<Job>,
    since: Instant,
    first_fitted: Option<Instant>,
}

impl Backfill {
    /// The worker that is set aside for each job.
    pub fn workers(&self) -> BTreeMap<JobId, WorkerId> {
        self.waiting.iter().map(|(worker, waiting)| (waiting.job.id, *worker)).collect()
    }

    /// Whether the worker is set aside for an ordinary job that needs more GPUs than `job`.
    pub(super) fn keeps_from(&self, worker: WorkerId, job: &Job) -> bool {
        let gpus = |job: &Job| job.spec.claim().map_or(0, |claim| claim.gpus);
        self.waiting.get(&worker).is_some_and(|it| !it.job.spec.is_preemptible() && gpus(&it.job) > gpus(job).max(1))
    }

    /// Releases the workers that need wait no longer, and marks the others in the fleet.
    pub(super) fn review(
        &mut self,
        state: &State,
        fleet: &mut Fleet,
        backoffs: &Backoffs,
        (now, at): (Instant, Timestamp),
    ) {
        self.released.retain(|(job, _)| state.job(*job).is_some_and(|job| job.needs_attempt()));
        self.rests_until.retain(|_, until| *until > now);
        self.waiting.retain(|id, Waiting { job, since, first_fitted }| {
            let waits = state.job(job.id).is_some_and(|now| now.needs_attempt() && now.attempt == job.attempt);
            let is_limited = || state.limit_wait(job).is_some() || state.would_pass_limit(job);
            let fits = fleet.free.get(id).is_some_and(|free| free.fits_now(job));
            // The worker was not unwilling: a job that was ahead has won the room.
            let has_lost = first_fitted.is_some() && !fits && !backoffs.was_unwanted(job.id);
            let may_run = fleet.able(*id).is_some_and(|worker| may_win(&job.spec, worker, None));
            if !waits || !may_run || has_lost || is_limited() {
                return false;
            } else if first_fitted.is_some_and(|fitted| now >= fitted + PATIENCE) {
                self.released.insert((job.id, *id));
                self.rests_until.insert(*id, now + now.saturating_duration_since(*since) * REST_FACTOR);
                return false;
            }
            if let Some(free) = fleet.free.get_mut(id) {
                *first_fitted = first_fitted.or(fits.then_some(now));
                free.set_aside = Some(free.terms_for(job, state, at));
            }
            true
        });
    }

    /// Sets workers aside for the jobs that the `picked` ones would overtake. `is_open`: whether only room is lacking.
    pub(super) fn protect(
        &mut self,
        state: &State,
        picked: &[Arc<Job>],
        free_workers: &mut FreeWorkers,
        (now, at): (Instant, Timestamp),
        mut is_open: impl FnMut(&Job) -> bool,
    ) {
        let protected = self.workers();
        let is_unprotected =
            |job: &Job| !protected.contains_key(&job.id) && !state.would_pass_limit(job) && is_open(job);
        let overtaken = overtaken(state, picked, free_workers, at, is_unprotected);
        // The position of the first picked job that each worker could get.
        let mut first_picks: BTreeMap<WorkerId, Option<usize>> = BTreeMap::new();
        for (job, ahead) in overtaken.into_iter().take(SET_ASIDE_MAX - self.waiting.len()) {
            let is_candidate = |free: &&FreeWorker| {
                let id = free.worker.id;
                let first_pick = || picked.iter().position(|other| free.suits(other, at));
                free.set_aside.is_none()
                    && !self.rests_until.contains_key(&id)
                    && !self.released.contains(&(job.id, id))
                    && may_win(&job.spec, &free.worker, None)
                    && !free.fits_now(job)
                    && !job.has_worker(id)
                    && first_picks.entry(id).or_insert_with(first_pick).is_some_and(|first| first >= ahead)
            };
            let candidates = free_workers.values().filter(is_candidate);
            let best =
                candidates.map(|free| (free.worker.id, free.terms_for(job, state, at))).min_by_key(|it| it.1.until);
            if let Some((worker, terms)) = best {
                free_workers.entry(worker).and_modify(|free| free.set_aside = Some(terms));
                self.waiting.insert(worker, Waiting { job: Arc::clone(job), since: now, first_fitted: None });
            }
        }
    }
}

/// The jobs that need more than a slot and are ahead of a picked one, each with the number of picked jobs ahead of it.
fn overtaken<'a>(
    state: &'a State,
    picked: &[Arc<Job>],
    free_workers: &FreeWorkers,
    at: Timestamp,
    mut is_open: impl FnMut(&Job) -> bool,
) -> Vec<(&'a Arc<Job>, usize)> {
    let ids: BTreeSet<JobId> = picked.iter().map(|job| job.id).collect();
    let classes: BTreeSet<Class> = picked.iter().map(|job| class(&job.spec)).collect();
    let mut checks_left = CHECKS_MAX;
    let is_relevant = |class, example: &Job| {
        let mut workers = free_workers.values().take(checks_left).inspect(|_| checks_left -= 1);
        classes.contains(&class)
            || (example.spec.needs_more_than_a_slot() && workers.any(|free| may_win(&example.spec, &free.worker, None)))
    };
    let counts = |job: &Job| ids.contains(&job.id) || (job.spec.needs_more_than_a_slot() && is_open(job));
    let (mut overtaken, mut ahead) = (Vec::new(), 0);
    for job in state.serving(at, is_relevant, counts).within(CHECKS_MAX) {
        if ids.contains(&job.id) {
            ahead += 1;
        } else {
            overtaken.push((job, ahead));
        }
        if ahead == picked.len() || overtaken.len() == SET_ASIDE_MAX {
            break;
        }
    }
    overtaken
}
