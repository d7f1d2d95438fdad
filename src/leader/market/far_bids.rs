//! Bids of far workers: which jobs wait for them.
//!
//! A round waits only for near workers. Then it is tried with the bids that its far workers are expected to send:
//! their last ones for each job type. A job waits on if such a bid would win it, or if it has no valid bid and a far
//! worker could run it. All other jobs are decided at once, and the next round opens. Each answer repeats the trial.
//!
//! Invariants
//!
//! * Only signed bids win. An expected bid decides only how long a job waits.
//! * No job waits for another job's bidder, nor for longer than [`WAIT_MAX`].
//! * A worker delays no more jobs that others want than it has room for, and none after it has declined the type.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ciro_domain::market::auction::Bid;
use ciro_domain::workers::matching::may_win;
use ciro_domain::{Job, JobId, Price, WorkerId};

use super::round::Round;

/// Longest wait for a bid, from its announcement.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(2);

/// A worker is near if its answer is under way for at most this share of the window.
const NEAR_SHARE: u32 = 8;

/// Jobs that a worker is expected to bid for: per free slot, and at least.
const BIDS_PER_SLOT: usize = 4;
const BIDS_MIN: usize = 16;

/// The jobs that wait for a far worker, each with the worker that is expected to win it.
pub(crate) type Reservations = BTreeMap<JobId, Option<WorkerId>>;

pub(crate) fn is_far(delay: Duration, window: Duration) -> bool {
    delay > window / NEAR_SHARE
}

/// What far workers have answered last.
#[derive(Default)]
pub(super) struct FarWorkers(BTreeMap<WorkerId, FarWorker>);

#[derive(Default)]
struct FarWorker {
    /// How long its last answer took, if that was longer than a window.
    slow: Option<Duration>,
    /// Its cheapest bid for each job type; `None`: it has declined the type.
    bids: BTreeMap<String, Option<Bid>>,
}

impl FarWorkers {
    pub fn forget(&mut self, worker: WorkerId) {
        self.0.remove(&worker);
    }

    /// How long an answer of the worker is under way. A slow link, or a way through another member, needs more than
    /// the measured round trip.
    pub fn delay(&self, worker: WorkerId, round_trip: Duration) -> Duration {
        self.0.get(&worker).and_then(|far| far.slow).map_or(round_trip, |slow| slow.max(round_trip))
    }

    pub fn note_delay(&mut self, worker: WorkerId, took: Duration, window: Duration) {
        if took > window {
            self.0.entry(worker).or_default().slow = Some(took);
        } else if let Some(far) = self.0.get_mut(&worker) {
            far.slow = None;
        }
    }

    /// Remembers a worker's `bids` for the announced `jobs`. A worker that has not answered has none.
    pub fn note_bids(&mut self, round: &Round, worker: WorkerId, jobs: &[Arc<Job>], bids: &[Bid]) {
        let Some(free) = round.free_workers.get(&worker) else { return };
        let bids: BTreeMap<JobId, &Bid> = bids.iter().map(|bid| (bid.job, bid)).collect();
        let mut cheapest: BTreeMap<&str, Option<&Bid>> = BTreeMap::new();
        for job in jobs.iter().filter(|job| may_win(&job.spec, &free.worker, None)) {
            let best = cheapest.entry(&job.spec.kind).or_default();
            *best = best.iter().chain(bids.get(&job.id)).copied().min_by_key(|bid| bid.price);
        }
        let known = &mut self.0.entry(worker).or_default().bids;
        known.extend(cheapest.into_iter().map(|(kind, bid)| (kind.to_owned(), bid.cloned())));
    }

    /// The bids that the `awaited` workers are expected to send. Each begins at another job, as real ones do.
    pub fn expected_bids(&self, round: &Round, awaited: &BTreeSet<WorkerId>) -> Vec<Bid> {
        let (mut bids, mut first) = (Vec::new(), 0);
        for free in awaited.iter().filter_map(|worker| round.free_workers.get(worker)) {
            let jobs = round.jobs.iter().cycle().skip(first % round.jobs.len().max(1)).take(round.jobs.len());
            let able = jobs.filter(|job| may_win(&job.spec, &free.worker, None));
            let expected = able.filter_map(|job| self.expected_bid(free.worker.id, job));
            let room = (free.room + free.free_waiting_slots()) as usize;
            bids.extend(expected.take(BIDS_MIN.max(room * BIDS_PER_SLOT)));
            first += room;
        }
        bids
    }

    /// A worker that was never asked about the type is expected to make the best bid, so it is waited for once.
    fn expected_bid(&self, worker: WorkerId, job: &Job) -> Option<Bid> {
        let (id, attempt) = (job.id, job.attempt + 1);
        match self.0.get(&worker).and_then(|far| far.bids.get(&job.spec.kind)) {
            Some(last) => last.clone().map(|last| Bid { job: id, attempt, ..last }),
            None => Some(Bid {
                job: id,
                attempt,
                worker,
                price: Price(0),
                hourly_part: Price(0),
                expected_ms: 0,
                load_permille: 0,
                rtt_us: None,
                bills: Default::default(),
            }),
        }
    }
}

/// The jobs that wait for one of the `awaited` workers. `bids` are the real and the expected ones that may win.
pub(super) fn reserve(round: &Round, bids: &[Bid], awaited: &BTreeSet<WorkerId>) -> Reservations {
    let wins = round.award(bids).wins;
    let mut wanted = round.with_valid_bids(bids.iter().filter(|bid| !awaited.contains(&bid.worker)));
    wanted.extend(wins.iter().map(|win| win.job));
    let unwanted = round.jobs.iter().filter(|job| !wanted.contains(&job.id) && round.fits_any(job, awaited));
    let expected = wins.iter().filter(|win| awaited.contains(&win.worker)).map(|win| (win.job, Some(win.worker)));
    unwanted.map(|job| (job.id, None)).chain(expected).collect()
}
