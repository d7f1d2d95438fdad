//! Keeps the wins of a round within the resources of their workers.
//!
//! The auction counts only slots, so a job's resources may have gone to an earlier one of the round. Such a job waits for
//! the next round. If the round has several clients, it keeps the room of another of its bidders until then. Otherwise a
//! later job of another client could take the last free GPU.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use ciro_domain::market::auction::Bid;
use ciro_domain::market::refusal::AwardRefusal;
use ciro_domain::{Job, JobId, Timestamp, WorkerId};

use super::awards::Awards;
use super::room::FreeWorker;

/// The wins are in the order of `jobs`.
pub(super) fn keep_within_resources(
    jobs: &[Arc<Job>],
    workers: &BTreeMap<WorkerId, FreeWorker>,
    bids: &[Bid],
    at: Timestamp,
    awards: &mut Awards,
) {
    let bidders = if has_rivals(jobs) { bidders_by_need(bids, awards) } else { BTreeMap::new() };
    let mut changed = BTreeMap::new();
    let mut take = |job: &Job, worker: WorkerId| {
        let Some(free) = workers.get(&worker) else { return false };
        let free: &mut FreeWorker = changed.entry(worker).or_insert_with(|| free.clone());
        free.has_room_for(job, at).then(|| free.take(job, at)).is_some()
    };
    let mut jobs = jobs.iter();
    awards.drop_by(|win| {
        let Some(job) = jobs.find(|job| job.id == win.job) else { return Some(AwardRefusal::NoRoom) };
        if take(job, win.worker) {
            return None;
        }
        for worker in bidders.get(&job.id).into_iter().flatten() {
            if take(job, *worker) {
                break;
            }
        }
        Some(AwardRefusal::NoResources)
    });
}

/// Whether the jobs that reserve resources belong to more than one client.
fn has_rivals(jobs: &[Arc<Job>]) -> bool {
    let claiming = jobs.iter().filter(|job| job.spec.claim().is_some());
    let mut clients = claiming.map(|job| (job.source, &job.spec.client_address));
    clients.next().is_some_and(|first| clients.any(|other| other != first))
}

/// The bidders of each job. Those come first that have won nothing, or only jobs at the end of the round.
fn bidders_by_need(bids: &[Bid], awards: &Awards) -> BTreeMap<JobId, Vec<WorkerId>> {
    let first_wins: BTreeMap<WorkerId, usize> =
        awards.wins.iter().enumerate().rev().map(|(n, win)| (win.worker, n)).collect();
    let mut bidders = BTreeMap::<_, Vec<_>>::new();
    for bid in bids {
        bidders.entry(bid.job).or_default().push(bid.worker);
    }
    for workers in bidders.values_mut() {
        workers.sort_by_key(|worker| Reverse(first_wins.get(worker).copied().unwrap_or(usize::MAX)));
    }
    bidders
}

#[cfg(test)]
mod tests {
    use ciro_domain::jobs::extension::JobExtension;
    use ciro_domain::jobs::resources::{Resources, Room};
    use ciro_domain::market::auction::Win;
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
