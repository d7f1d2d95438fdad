//! Awards of [waiting slots](ciro_domain::waiting_slots): a second auction for the jobs that found no free slot.
//!
//! Invariants
//!
//! * No job waits on a worker while another one that bid for it has a free slot.
//! * A job that needs a free slot closes the waiting slots of its bidders for all jobs behind it. So a stream of short
//!   jobs does not starve it: the worker runs dry, and the slot goes to the first job in the queue.
//! * A worker that wins a long job gets no waiting jobs until it answers again.
//! * A worker that has never completed a job gets none.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ciro_domain::auction::{self, Bid, Bidder, Win};
use ciro_domain::waiting_slots::is_short;
use ciro_domain::{Job, JobId, Worker, WorkerId};

use super::round::Round;

/// The waiting slots that each worker has offered in its last answer.
///
/// A worker without a free slot is asked only if it has an offer, and being asked withdraws it. So workers that are
/// busy with long jobs cause no rounds, and a lost answer makes no later round wait.
#[derive(Default)]
pub(crate) struct Offers(BTreeMap<WorkerId, u32>);

impl Offers {
    pub(super) fn of(&self, worker: &Worker) -> u32 {
        self.0.get(&worker.id).map_or(0, |offered| worker.capabilities.waiting_slots().min(*offered))
    }

    /// Notes an answer with `bids` for the announced `jobs`. Returns the waiting slots that count.
    pub(super) fn note(&mut self, worker: &Worker, offered: u32, jobs: &[Arc<Job>], bids: &[Bid]) -> u32 {
        let is_usable = worker.completed > 0
            && bids.iter().any(|bid| is_short(bid.expected_ms, bid.rtt_us))
            && jobs.iter().any(|job| job.may_wait());
        self.0.insert(worker.id, if is_usable { offered } else { 0 });
        self.of(worker)
    }

    pub(super) fn withdraw(&mut self, worker: WorkerId) {
        self.0.remove(&worker);
    }

    pub(super) fn retain(&mut self, workers: &BTreeSet<WorkerId>) {
        self.0.retain(|worker, _| workers.contains(worker));
    }
}

/// Whether the winner has promised no short run.
pub(super) fn is_long(win: &Win) -> bool {
    !win.evidence.offers.first().is_some_and(|won| is_short(won.terms.expected_ms, won.terms.rtt_us))
}

/// Awards waiting slots to the jobs of the round that are not among the `wins` of free slots.
pub(super) fn award(round: &Round, bids: &[Bid], wins: &[Win]) -> Vec<Win> {
    let offering = round.free_workers.iter().filter(|(_, free)| free.free_waiting_slots() > 0);
    let mut bidders: BTreeMap<WorkerId, Bidder<'_>> =
        offering.map(|(id, free)| (*id, Bidder { worker: &free.worker, room: free.free_waiting_slots() })).collect();
    for win in wins.iter().filter(|win| is_long(win)) {
        bidders.remove(&win.worker);
    }
    let won: BTreeSet<JobId> = wins.iter().map(|win| win.job).collect();
    let mut by_job: BTreeMap<JobId, Vec<&Bid>> = BTreeMap::new();
    for bid in bids.iter().filter(|bid| bidders.contains_key(&bid.worker) && !won.contains(&bid.job)) {
        by_job.entry(bid.job).or_default().push(bid);
    }
    let jobs: Vec<&Job> = round.jobs.iter().map(AsRef::as_ref).filter(|job| by_job.contains_key(&job.id)).collect();
    let (mut closed, mut waiting) = (BTreeSet::new(), Vec::new());
    for job in &jobs {
        let may_wait = job.may_wait();
        for bid in by_job.remove(&job.id).unwrap_or_default() {
            if may_wait && is_short(bid.expected_ms, bid.rtt_us) {
                waiting.extend((!closed.contains(&bid.worker)).then(|| bid.clone()));
            } else if bidders.get(&bid.worker).is_some_and(|bidder| auction::is_valid(job, bid, bidder)) {
                closed.insert(bid.worker);
            }
        }
    }
    auction::award(&jobs, &waiting, &bidders)
}

#[cfg(test)]
mod tests {
    use ciro_domain::resources::Room;
    use ciro_domain::{PeerId, Price, fixtures};

    use super::*;
    use crate::market::fanout::Recipients;
    use crate::market::room::{FreeWorker, free_worker};

    const SHORT: u32 = 5;
    const LONG: u32 = 60_000;

    /// The worker of each job that takes this long. Each worker has these free and waiting slots, and is dearer than
    /// the one before.
    fn winners(workers: &[(u32, u32)], expected_ms: &[u32]) -> Vec<Option<u8>> {
        let state =
            fixtures::state(WorkerId::default(), 1, (0..).map(|n| JobId([n; 16])).take(expected_ms.len()), vec![]);
        let jobs: Vec<Arc<Job>> =
            (0..).zip(expected_ms).map(|(n, _)| Arc::clone(state.job(JobId([n; 16])).unwrap())).collect();
        let free = |(number, &(room, waiting_slots)): (u8, &(u32, u32))| {
            let worker = Worker { id: PeerId([number; 32]), ..Worker::clone(state.workers().next().unwrap()) };
            (
                worker.id,
                FreeWorker { room, waiting_slots, ..FreeWorker::of(&state, &Arc::new(worker), Room::default()) },
            )
        };
        let free_workers: BTreeMap<_, _> = (0..).zip(workers).map(free).collect();
        let mut bids = Vec::new();
        for (job, &expected_ms) in jobs.iter().map(|job| job.id).zip(expected_ms) {
            for &worker in free_workers.keys() {
                let price = Price(1 + 100 * u128::from(worker.0[0]));
                bids.push(Bid { job, attempt: 1, worker, price, expected_ms, load_permille: 0, rtt_us: None });
            }
        }
        let (involved, asked, awaiting_untried) = (vec![], Recipients::default(), BTreeSet::new());
        let round = Round { at: state.now(), jobs, free_workers, involved, asked, awaiting_untried };
        let wins = round.award(&bids);
        round.jobs.iter().map(|job| wins.iter().find(|win| win.job == job.id).map(|win| win.worker.0[0])).collect()
    }

    #[test]
    fn a_dear_free_slot_comes_before_a_cheap_waiting_one() {
        assert_eq!(winners(&[(0, 2), (1, 0)], &[SHORT; 4]), [Some(1), Some(0), Some(0), None]);
    }

    #[test]
    fn no_short_job_overtakes_a_long_one_or_waits_behind_it() {
        assert_eq!(winners(&[(0, 9)], &[SHORT, LONG, SHORT]), [Some(0), None, None]);
        assert_eq!(winners(&[(1, 9)], &[LONG, SHORT]), [Some(0), None]);
        assert_eq!(winners(&[(0, 9), (1, 0)], &[LONG, SHORT]), [Some(1), Some(0)]);
    }

    #[test]
    fn a_full_worker_is_asked_when_half_of_its_offer_is_free() {
        let state = fixtures::state_with_waiting_slots(WorkerId::default(), 2, 64);
        let worker = state.workers().next().unwrap();
        let free = |slots, offered| free_worker(&state, worker, Room { slots, ..Room::default() }, offered);
        let waiting_slots = |(held, offered)| free(held, offered).map(|free| free.free_waiting_slots());
        let cases = [(1, 0), (2, 0), (34, 64), (35, 64), (2, 1), (3, 1), (3, 2)];
        assert_eq!(cases.map(waiting_slots), [Some(0), None, Some(32), None, Some(1), None, Some(1)]);
    }
}
