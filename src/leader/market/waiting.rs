//! A job waits for the workers about which there is the least [doubt](super::vetting), busy or not.
//!
//! The leader does not know a worker's prices and limits. So a worker that had room for the job and did not take it
//! [`PASSES_MAX`] times is not waited for any more. A new leader counts again.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use ciro_base::soft_state::Refused;
use ciro_base::wire::proto::mesh::v1 as proto;
use ciro_domain::market::auction::{Bid, Win};
use ciro_domain::market::refusal::AwardRefusal;
use ciro_domain::workers::matching::{Class, class};
use ciro_domain::workers::worker::Worker;
use ciro_domain::{Job, JobId, State, Timestamp, WorkerId};

use super::fleet::Fleet;
use super::likeness::Likeness;
use super::room::FreeWorker;
use super::round::Round;
use super::streaks::Streaks;
use super::vetting::{Doubt, Limit, Vetting};

/// More than one, because a worker bids for only some of many jobs, and may be ending a cancelled one.
const PASSES_MAX: u8 = 4;

/// A job that more workers than this have passed over waits for none.
const PASSERS_MAX: usize = 64;

/// Most refusals that one scan records.
const NOTES_MAX: usize = 2_048;

/// For each job and its last attempt: how often each worker has passed it over.
#[derive(Default)]
pub(super) struct Passes(BTreeMap<(JobId, u32), BTreeMap<WorkerId, u8>>);

/// Finds the limits of jobs during one scan of the queue.
pub(super) struct Awaited<'a> {
    state: &'a State,
    pub fleet: &'a Fleet,
    vetting: &'a Vetting,
    passes: &'a Passes,
    streaks: &'a Streaks,
    by_class: RefCell<BTreeMap<Class, Option<Doubt>>>,
    /// Why the scan has passed over jobs and classes.
    pub refused: RefCell<Vec<Refused>>,
    at: Timestamp,
}

impl<'a> Awaited<'a> {
    pub fn new(
        state: &'a State,
        fleet: &'a Fleet,
        vetting: &'a Vetting,
        passes: &'a Passes,
        streaks: &'a Streaks,
        at: Timestamp,
    ) -> Self {
        Self { state, fleet, vetting, passes, streaks, by_class: RefCell::default(), refused: RefCell::default(), at }
    }

    /// `None` if the job waits for no worker in particular.
    pub fn limit(&self, job: &Job) -> Option<Limit> {
        let mut limit = Limit::strictest(self.state, job);
        if self.streaks.pauses_any() {
            limit.paused = self.streaks.paused(Likeness::of(job).work).cloned();
        }
        let is_particular = limit.is_particular(job);
        if !is_particular && !self.vetting.earned.limits_any() {
            return None;
        }
        limit.doubt = if is_particular || !job.attempts.is_empty() || self.passes.0.contains_key(&(job.id, job.attempt))
        {
            self.least_doubt(job, &limit)?
        } else {
            (*self.by_class.borrow_mut().entry(class(&job.spec)).or_insert_with(|| self.least_doubt(job, &limit)))?
        };
        Some(limit)
    }

    fn least_doubt(&self, job: &Job, limit: &Limit) -> Option<Doubt> {
        let (class, earned) = (class(&job.spec), &self.vetting.earned);
        let has_new_ones_last = self.fleet.pools.contains_key(&class) && earned.limits_any();
        let mut least: Option<Doubt> = None;
        for worker in self.fleet.able_for(class) {
            let possible = if has_new_ones_last && !worker.is_proven() { Doubt::NEW } else { Doubt::default() };
            if least.is_some_and(|least| least <= possible) {
                break;
            }
            if self.vetting.could_run(job, worker) && !self.passes.has_passed(job, worker.id) {
                let doubt = limit.doubt_to_await(job, worker, earned);
                least = Some(least.map_or(doubt, |least| least.min(doubt)));
            }
        }
        least
    }

    /// Whether a worker could get a job of the class of `example`. Otherwise no job of that class need be examined.
    pub fn accepts_for_class(&self, example: &Job, worker: &Worker) -> bool {
        if !self.vetting.has_place(example, worker) {
            return false;
        }
        let earned = &self.vetting.earned;
        let unearned = Limit::default().refusal_for_class(worker, earned);
        let Some(why) = unearned.and_then(|_| self.limit(example)?.refusal_for_class(worker, earned)) else {
            return true;
        };
        self.note(example, Some(class(&example.spec)), &[(worker.id, why)]);
        false
    }

    /// Whether a round could place the job. Otherwise it stays in the queue, without a back-off.
    pub fn has_room(&self, job: &Job) -> bool {
        let Some(limit) = self.limit(job) else { return true };
        let with_room =
            self.fleet.free_for(class(&job.spec)).filter(|free| free.fits_now(job) || free.free_waiting_slots() > 0);
        let mut refusals = Vec::new();
        for worker in with_room.map(|free| &free.worker).filter(|worker| self.vetting.could_run(job, worker)) {
            let Some(why) = limit.refusal(job, worker, &self.vetting.earned) else { return true };
            refusals.push((worker.id, why));
        }
        self.note(job, None, &refusals);
        false
    }

    /// The first jobs of a scan name all their workers, and later ones only one.
    fn note(&self, job: &Job, class: Option<Class>, refusals: &[(WorkerId, AwardRefusal)]) {
        let mut refused = self.refused.borrow_mut();
        let most = if refused.len() < NOTES_MAX / 4 { NOTES_MAX / 4 } else { usize::from(refused.len() < NOTES_MAX) };
        let noted = refusals.iter().take(most);
        refused.extend(noted.map(|&(worker, why)| Refused { job: job.id, class, worker, why, at: self.at }));
    }
}

impl Passes {
    fn has_passed(&self, job: &Job, worker: WorkerId) -> bool {
        self.0.get(&(job.id, job.attempt)).is_some_and(|passes| {
            passes.len() > PASSERS_MAX || passes.get(&worker).is_some_and(|passes| *passes >= PASSES_MAX)
        })
    }

    /// Counts the workers that answered a round and left a job that waits for them.
    pub fn count(&mut self, round: &Round, answers: &BTreeMap<WorkerId, proto::Bids>, bids: &[Bid], wins: &[Win]) {
        if round.vetting.limits.is_empty() {
            return;
        }
        let wanted: BTreeSet<JobId> = round.with_valid_bids(bids.iter());
        let mut free: BTreeMap<WorkerId, FreeWorker> =
            answers.keys().filter_map(|id| Some((*id, round.free_workers.get(id)?.clone()))).collect();
        let winners: BTreeMap<JobId, WorkerId> = wins.iter().map(|win| (win.job, win.worker)).collect();
        for job in &round.jobs {
            if let Some(winner) = winners.get(&job.id).and_then(|winner| free.get_mut(winner)) {
                winner.take(job, round.at);
            } else if !wanted.contains(&job.id) {
                free.values().for_each(|free| self.count_one(round, job, free));
            }
        }
    }

    fn count_one(&mut self, round: &Round, job: &Job, free: &FreeWorker) {
        let (vetting, worker) = (&round.vetting, &free.worker);
        let Some(limit) = vetting.limits.get(&job.id) else { return };
        let is_awaited =
            || vetting.could_run(job, worker) && limit.doubt_to_await(job, worker, &vetting.earned) <= limit.doubt;
        if free.has_room_for(job, round.at) && is_awaited() && !self.has_passed(job, worker.id) {
            *self.0.entry((job.id, job.attempt)).or_default().entry(worker.id).or_default() += 1;
        }
    }

    /// Forgets the jobs that wait no more.
    pub fn forget(&mut self, state: &State) {
        self.0.retain(|(id, attempt), _| {
            state.job(*id).is_some_and(|job| job.attempt == *attempt && job.needs_attempt())
        });
    }
}
