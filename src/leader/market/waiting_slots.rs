//! Awards of [waiting slots](ciro_domain::market::waiting_slots): a second auction for the jobs that found no free slot.
//!
//! Invariants
//!
//! * No job waits on a worker while another one that bid for it has a free slot.
//! * A job that needs a free slot closes the waiting slots of its bidders for all jobs behind it. So a stream of short
//!   jobs does not starve it: the worker runs dry, and the slot goes to the first job in the queue.
//! * A worker that wins a long job gets no waiting jobs until it answers again.
//! * A stranger that has never completed a job gets none.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ciro_domain::market::auction::{self, Bid, Bidder, Win};
use ciro_domain::market::waiting_slots::is_short;
use ciro_domain::{Job, JobId, JobState, State, Worker, WorkerId};

use super::room::FreeWorker;

/// The waiting slots that each worker has offered in its last answer.
///
/// A worker without a free slot is asked only if it has an offer, and being asked withdraws it. So workers that are
/// busy with long jobs cause no rounds, and a lost answer makes no later round wait.
#[derive(Default)]
pub(crate) struct Offers {
    slots: BTreeMap<WorkerId, u32>,
    /// The workers whose offer has changed since the last plan.
    pub(super) changed: BTreeSet<WorkerId>,
}

impl Offers {
    pub(super) fn of(&self, worker: &Worker) -> u32 {
        self.slots.get(&worker.id).map_or(0, |offered| worker.capabilities.waiting_slots().min(*offered))
    }

    /// Notes an answer with `bids` for the announced `jobs`. Returns the waiting slots that count.
    pub(super) fn note(&mut self, worker: &Worker, offered: u32, jobs: &[Arc<Job>], bids: &[Bid]) -> u32 {
        let is_usable = worker.is_proven() && bids.iter().any(|bid| is_short(bid.expected_ms, bid.rtt_us));
        let most = jobs.iter().filter(|job| is_usable && job.may_wait()).map(|job| job.waiting_max()).min();
        self.changed.insert(worker.id);
        self.slots.insert(worker.id, offered.min(most.unwrap_or(0)));
        self.of(worker)
    }

    pub(super) fn withdraw(&mut self, worker: WorkerId) {
        self.changed.extend(self.slots.remove(&worker).map(|_| worker));
    }
}

/// Whether as many jobs are open as workers hold. With fewer, one worker could take the end of a batch from the others.
pub(super) fn is_queue_long(state: &State) -> bool {
    let counts = state.job_counts();
    let held: u64 = [JobState::Assigned, JobState::Running].iter().filter_map(|held| counts.get(held)).sum();
    state.open_count() as u64 >= held
}

/// Whether the winner has promised no short attempt.
pub(super) fn is_long(win: &Win) -> bool {
    !win.evidence.offers.first().is_some_and(|won| is_short(won.terms.expected_ms, won.terms.rtt_us))
}

/// Awards waiting slots to the `jobs` of a round that are not among the `wins` of free slots.
pub(super) fn award(
    jobs: &[Arc<Job>],
    workers: &BTreeMap<WorkerId, FreeWorker>,
    bids: &[Bid],
    wins: &[Win],
) -> Vec<Win> {
    let offering = workers.iter().filter(|(_, free)| free.free_waiting_slots() > 0);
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
    let jobs: Vec<&Job> = jobs.iter().map(AsRef::as_ref).filter(|job| by_job.contains_key(&job.id)).collect();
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
mod tests;
