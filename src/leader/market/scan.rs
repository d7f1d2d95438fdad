//! The scan of the queue for the jobs of a round.
//!
//! It checks each class of jobs once, against the workers with room. Jobs of one class have the same requirements. What it
//! remembers only avoids repetition.
//!
//! A class that lacks money takes no place in a round. A few such classes follow the round's jobs with one job each, to
//! learn what they need, or that prices have fallen.
//!
//! While few workers are free, each client's first job with a claim is in every round that has such jobs, also during its
//! back-off. A worker may still be ending a cancelled job, and its room must then go to the job that is next.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ciro_domain::access::ClientId;
use ciro_domain::market::queue::ScanCursor;
use ciro_domain::money::ledger::Funding;
use ciro_domain::workers::matching::Class;
use ciro_domain::{Job, State, Timestamp, WorkerId};

use super::backoffs::Backoffs;
use super::fleet::FEW;
use super::redundancy::RedundancyGate;
use super::room::FreeWorker;
use super::waiting::Awaited;

/// Most pairs of class and worker, and most jobs, that one round checks. Classes that fit no worker and unwanted
/// jobs back off, so the next round sees others. If there are still more jobs, every other round continues
/// behind them.
pub(super) const CHECKS_MAX: usize = 20_000;

/// Most classes whose back-off is remembered. Others are checked in every round.
const CLASSES_MAX: usize = 10_000;

/// Back-off of a class that fits no worker with room. A worker that gets room ends it.
pub(super) const BACKOFF_UNFIT: Duration = Duration::from_secs(1);

/// Most classes without money in a round. Those whose need is known are offered again only at this interval.
const UNPAID_MAX: usize = 8;
const UNPAID_INTERVAL: Duration = Duration::from_secs(1);

/// Most unwanted jobs that join a round because they are their clients' first.
const FIRSTS_MAX: usize = 32;

#[derive(Default)]
pub(super) struct Scan {
    pub classes: Classes,
    /// Where a scan of the jobs was cut short. Every other round continues there, so that the jobs at the head of the
    /// queue have their turn as well. `continued`: the last round did.
    cut_at: ScanCursor,
    continued: bool,
    unpaid_due: Option<Instant>,
}

/// Which classes fit a worker with room.
#[derive(Default)]
pub(super) struct Classes {
    /// Classes that fitted none, and until when they back off.
    unfit: BTreeMap<Class, Instant>,
    /// The worker that last fitted a class. It is checked first, so that a class that fits costs a single check.
    fitted: BTreeMap<Class, WorkerId>,
    /// Workers that got room since all classes were checked: classes in back-off are tested against these alone.
    pub with_new_room: BTreeSet<WorkerId>,
    /// The class at which a scan begins: above 0 if the last one used up its checks before it saw all classes.
    first: Class,
    first_unchecked: Option<Class>,
    checks_used: usize,
}

pub(super) struct ScanInput<'a> {
    pub awaited: &'a Awaited<'a>,
    pub backoffs: &'a Backoffs,
    /// Whether a job waits for something else than a round.
    pub is_taken: &'a dyn Fn(&Job) -> bool,
    pub jobs_max: usize,
    pub now: Instant,
    pub at: Timestamp,
}

#[derive(Default)]
pub(super) struct Picked<'a> {
    pub jobs: Vec<Arc<Job>>,
    /// An example of each class that was examined.
    pub classes: Vec<(Class, &'a Arc<Job>)>,
}

impl Scan {
    /// The first jobs in the queue that fit a worker with room.
    pub fn pick<'a>(&mut self, state: &'a State, input: &ScanInput<'_>) -> Picked<'a> {
        let ScanInput { awaited, backoffs, is_taken, jobs_max, now, at } = *input;
        let mut picked = Picked::default();
        if jobs_max == 0 {
            return picked;
        }
        let mut unpaid = Vec::new();
        let class_fits = |class, example: &Job| {
            let Some(example) = state.job(example.id) else { return false };
            match state.funding(class, example, at) {
                Funding::Enough => picked.classes.push((class, example)),
                Funding::Doubtful { noted_at } => {
                    unpaid.push((noted_at, class, example));
                    return false;
                }
                Funding::Lacking => return false,
            }
            self.classes.fits(class, example, input)
        };
        let mut gate = RedundancyGate::among(awaited.fleet);
        let has_bidder = |job: &Job| has_uninvolved(job, &awaited.fleet.free) && awaited.has_room(job);
        let firsts = RefCell::new(Firsts::default());
        let keeps_turn = |job: &Job| awaited.fleet.free.len() <= FEW && firsts.borrow().would_take(state, job);
        let mut wanted = |job: &Job| {
            (backoffs.is_due(job, now, at) || keeps_turn(job))
                && has_bidder(job)
                && !is_taken(job)
                && gate.may_go_on(job)
        };
        self.continued = !self.continued && !self.cut_at.is_empty();
        let cut_at = if self.continued { std::mem::take(&mut self.cut_at) } else { ScanCursor::default() };
        let mut serving = state.serving(at, class_fits, &mut wanted).within(CHECKS_MAX).since(cut_at);
        // Unwanted jobs stay at the head of their clients' queues: they get at most half of the round.
        let mut unwanted_left = jobs_max.div_ceil(2);
        let mut places_left = jobs_max;
        while places_left > 0
            && let Some(job) = serving.next()
        {
            let is_first = keeps_turn(job);
            if is_first {
                firsts.borrow_mut().0.insert(state.claimant(job));
            }
            match backoffs.was_unwanted(job.id) {
                false => places_left -= 1,
                true if is_first => {}
                true if unwanted_left == 0 => continue,
                true => (places_left, unwanted_left) = (places_left - 1, unwanted_left - 1),
            }
            picked.jobs.push(Arc::clone(job));
        }
        if !picked.jobs.iter().any(|job| job.spec.claim().is_some() && backoffs.is_due(job, now, at)) {
            picked.jobs.retain(|job| backoffs.is_due(job, now, at));
        }
        let cut_at = serving.cursor();
        if self.cut_at.is_empty() {
            self.cut_at = cut_at;
        }
        if self.unpaid_due.is_some_and(|due| now < due) {
            unpaid.retain(|(noted_at, ..)| noted_at.is_none());
        } else {
            self.unpaid_due = Some(now + UNPAID_INTERVAL);
        }
        unpaid.sort_by_key(|(noted_at, ..)| *noted_at);
        unpaid.retain(|(.., job)| backoffs.is_due(job, now, at) && state.limit_wait(job).is_none());
        let offered = unpaid.into_iter().filter(|(_, class, job)| self.classes.fits(*class, job, input) && wanted(job));
        picked.jobs.extend(offered.take(UNPAID_MAX).map(|(.., job)| Arc::clone(job)));
        self.classes.end_scan(now);
        picked
    }
}

/// The clients whose first job with a claim is in the round.
#[derive(Default)]
struct Firsts(BTreeSet<ClientId>);

impl Firsts {
    fn would_take(&self, state: &State, job: &Job) -> bool {
        job.spec.claim().is_some() && self.0.len() < FIRSTS_MAX && !self.0.contains(&state.claimant(job))
    }
}

impl Classes {
    /// A class that fits no worker backs off.
    fn fits(&mut self, class: Class, example: &Job, input: &ScanInput<'_>) -> bool {
        let ScanInput { awaited, now, at, .. } = *input;
        let fleet = awaited.fleet;
        let suits = |free: &FreeWorker| free.suits(example, at) && awaited.accepts_for_class(example, &free.worker);
        if self.fitted.get(&class).and_then(|worker| fleet.free.get(worker)).is_some_and(suits) {
            self.checks_used += 1;
            return true;
        }
        let backs_off = self.unfit.get(&class).is_some_and(|until| *until > now);
        if class < self.first || (backs_off && self.with_new_room.is_empty()) {
            return false;
        }
        if self.checks_used >= CHECKS_MAX {
            self.first_unchecked.get_or_insert(class);
            return false;
        }
        let candidates =
            if backs_off { fleet.free_among(self.with_new_room.iter().copied()) } else { fleet.free_for(class) };
        let found = candidates.inspect(|_| self.checks_used += 1).find(|free| suits(free)).map(|free| free.worker.id);
        if let Some(worker) = found {
            self.unfit.remove(&class);
            if self.fitted.len() < CLASSES_MAX || self.fitted.contains_key(&class) {
                self.fitted.insert(class, worker);
            }
        } else if !backs_off && self.unfit.len() < CLASSES_MAX {
            self.unfit.insert(class, now + BACKOFF_UNFIT);
        }
        found.is_some()
    }

    fn end_scan(&mut self, now: Instant) {
        if self.first_unchecked.is_none() && self.first == 0 {
            self.with_new_room.clear();
        }
        if self.fitted.len() >= CLASSES_MAX {
            self.fitted.clear();
        }
        self.first = self.first_unchecked.take().unwrap_or_default();
        self.checks_used = 0;
        self.unfit.retain(|_, until| *until > now);
    }
}

/// Whether one of the workers has no attempt of the job.
fn has_uninvolved(job: &Job, free_workers: &BTreeMap<WorkerId, FreeWorker>) -> bool {
    job.spec.redundancy <= 1 || free_workers.keys().any(|worker| !job.has_worker(*worker))
}
