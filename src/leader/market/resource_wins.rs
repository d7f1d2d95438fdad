//! Drops the wins of a round for which the worker has too few CPUs, GPUs or too little memory.
//!
//! The auction counts only slots. So it can give two jobs that each need a GPU to a worker with two slots and one GPU.
//! The job that is earlier in the queue keeps its win, and the later one waits for the next round.
//!
//! Until then, the dropped job must not lose its place to another client. So it blocks the resources that it needs on
//! one of the other workers that have bid for it, and no later job of this round can win those.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use ciro_domain::market::auction::{Bid, Win};
use ciro_domain::market::refusal::AwardRefusal;
use ciro_domain::{Job, JobId, Timestamp, WorkerId};

use super::awards::Awards;
use super::room::FreeWorker;

/// The wins are in the order of `jobs`, which is that of the queue.
pub(super) fn keep_within_resources(
    jobs: &[Arc<Job>],
    workers: &BTreeMap<WorkerId, FreeWorker>,
    bids: &[Bid],
    at: Timestamp,
    awards: &mut Awards,
) {
    // Among the jobs of one client, it does not matter which one starts first.
    let bidders = if has_several_clients(jobs) { bidders_by_job(bids, &awards.wins) } else { BTreeMap::new() };
    let mut resources = FreeResources { at_start: workers, changed: BTreeMap::new(), at };
    let mut later_jobs = jobs.iter();

    awards.drop_by(|win| {
        let Some(job) = later_jobs.find(|job| job.id == win.job) else { return Some(AwardRefusal::NoRoom) };
        if resources.try_take(job, win.worker) {
            return None;
        }
        if let Some(bidders) = bidders.get(&job.id) {
            resources.block_on_first(job, bidders);
        }
        Some(AwardRefusal::NoResources)
    });
}

/// What the workers have left after the round's earlier jobs.
struct FreeResources<'a> {
    at_start: &'a BTreeMap<WorkerId, FreeWorker>,
    /// A worker is copied into this map when a job first asks for its resources.
    changed: BTreeMap<WorkerId, FreeWorker>,
    at: Timestamp,
}

impl FreeResources<'_> {
    /// Takes the job's resources from the worker. Returns false, and takes nothing, if the worker has too few.
    fn try_take(&mut self, job: &Job, worker: WorkerId) -> bool {
        let Some(at_start) = self.at_start.get(&worker) else { return false };
        let free = self.changed.entry(worker).or_insert_with(|| at_start.clone());
        let fits = free.has_room_for(job, self.at);
        if fits {
            free.take(job, self.at);
        }
        fits
    }

    /// Takes the job's resources from the first of these workers that has them.
    fn block_on_first(&mut self, job: &Job, workers: &[WorkerId]) {
        for worker in workers {
            if self.try_take(job, *worker) {
                return;
            }
        }
    }
}

/// Whether the jobs that reserve resources belong to more than one client.
fn has_several_clients(jobs: &[Arc<Job>]) -> bool {
    let reserving = jobs.iter().filter(|job| job.spec.claim().is_some());
    let mut clients = reserving.map(|job| (job.source, &job.spec.client_address));
    let Some(first) = clients.next() else { return false };
    clients.any(|other| other != first)
}

/// The workers that have bid for each job, in the order in which blocking them harms least: first those that have won
/// nothing, and then those whose first win is furthest back in the queue.
fn bidders_by_job(bids: &[Bid], wins: &[Win]) -> BTreeMap<JobId, Vec<WorkerId>> {
    let mut position_of_first_win = BTreeMap::new();
    for (position, win) in wins.iter().enumerate() {
        position_of_first_win.entry(win.worker).or_insert(position);
    }

    let mut bidders = BTreeMap::<JobId, Vec<WorkerId>>::new();
    for bid in bids {
        bidders.entry(bid.job).or_default().push(bid.worker);
    }
    for workers in bidders.values_mut() {
        workers.sort_by_key(|worker| Reverse(position_of_first_win.get(worker).copied().unwrap_or(usize::MAX)));
    }
    bidders
}

#[cfg(test)]
mod tests {
    use ciro_domain::jobs::extension::JobExtension;
    use ciro_domain::jobs::resources::{Resources, Room};
    use ciro_domain::testing::fixtures;
    use ciro_domain::{PeerId, Price};

    use super::*;
    use crate::market::awards::Dropped;

    /// Two workers have room for one job each. The auction has given the first two jobs to the first worker.
    fn winners(clients: [&str; 3]) -> Vec<u8> {
        let state = fixtures::state(PeerId([0; 32]), 2, [JobId([0; 16])], vec![]);
        let free = FreeWorker::of(&state, state.workers().next().unwrap(), Room::default());
        let workers = [0, 1].map(|worker| (PeerId([worker; 32]), free.clone())).into();
        let job = |number: u8| {
            let mut job = Job { id: JobId([number; 16]), ..Job::clone(state.job(JobId([0; 16])).unwrap()) };
            job.spec.set_extension(JobExtension::Resources(Resources { millicpus: 1_000, ..Resources::default() }));
            job.spec.client_address = Some(clients[usize::from(number)].into());
            Arc::new(job)
        };
        let win = |job: u8| {
            let (worker, price, evidence) = (PeerId([job / 2; 32]), Price(0), Default::default());
            Win { job: JobId([job; 16]), attempt: 1, worker, price, hourly_part: price, evidence }
        };
        let bid = crate::market::round::parse_bid;
        let of_second = ciro_base::wire::proto::mesh::v1::Bid { job: vec![1; 16].into(), ..Default::default() };
        let bids = [0, 1].map(|worker| bid(&of_second, PeerId([worker; 32]), 0, None).unwrap());
        let mut awards = Awards { wins: [0, 1, 2].map(win).into(), dropped: Dropped::default() };
        keep_within_resources(&[0, 1, 2].map(job), &workers, &bids, state.now(), &mut awards);
        awards.wins.iter().map(|win| win.job.0[0]).collect()
    }

    #[test]
    fn a_job_whose_worker_is_full_loses_no_other_worker_to_a_later_client() {
        assert_eq!(winners(["eva", "ben", "sweep"]), [0]);
        assert_eq!(winners(["sweep"; 3]), [0, 2]);
    }
}
