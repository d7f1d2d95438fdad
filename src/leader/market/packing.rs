//! Keeps idle machines whole for jobs that need several GPUs.
//!
//! The auction prefers the lowest load, so two small jobs would take one GPU on each of two machines. No job for two GPUs
//! could then start, or make room by a preemption.
//!
//! Invariant: only a trusted or admitted worker keeps bids out, and never a cheaper or a much faster one.

use std::collections::BTreeMap;

use ciro_domain::market::auction::let_down;
use ciro_domain::market::refusal::AwardRefusal;
use ciro_domain::{Job, Timestamp, WorkerId};

use super::job_bids::{Candidate, JobBids};
use super::room::FreeWorker;

/// While a machine with GPUs in use has room for a job, leaves out the idle machines that the job would split.
pub(super) fn prefer_used_machines(all: &mut [JobBids<'_>], at: Timestamp) {
    let mut rooms = BTreeMap::<WorkerId, FreeWorker>::new();
    for bids in all.iter_mut().filter(|bids| is_packed(bids.job)) {
        let job = bids.job;
        let has_room = |it: &Candidate<'_>| rooms.get(&it.bid.worker).unwrap_or(it.free).has_room_for(job, at);
        let used = bids.kept.iter().filter(|it| !is_idle(it) && has_room(it) && is_vouched_for(it, job));
        let Some(best) = used.min_by_key(|it| (it.bid.price, it.bid.bills.expected)) else { continue };
        rooms.entry(best.bid.worker).or_insert_with(|| best.free.clone()).take(job, at);
        let (price, bill) = (best.bid.price, best.bid.bills.expected);
        let is_better = |it: &Candidate<'_>| it.bid.price < price || it.bid.bills.expected < bill / 2;
        let would_split = |it: &Candidate<'_>| is_idle(it) && it.free.resources.gpus > gpus(job);
        bids.refuse_if(AwardRefusal::NoResources, |it| would_split(it) && !is_better(it));
    }
}

/// The workers of redundant and checked jobs are chosen for independence.
fn is_packed(job: &Job) -> bool {
    gpus(job) > 0 && job.redundancy() == 1 && job.spec.check().is_none()
}

fn gpus(job: &Job) -> u32 {
    job.spec.resources().map_or(0, |resources| resources.gpus)
}

fn is_idle(it: &Candidate<'_>) -> bool {
    it.free.resources.gpus == it.free.worker.capabilities.gpu_count
}

fn is_vouched_for(it: &Candidate<'_>, job: &Job) -> bool {
    let standing = &it.free.worker.standing;
    let is_known = standing.is_trusted || (standing.is_in_closed_cluster && !standing.is_outsider);
    is_known && it.is_valid(job) && !let_down(job, it.bid.worker)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use ciro_domain::jobs::extension::{JobExtension, WorkerExtension};
    use ciro_domain::jobs::resources::{FEATURE, Resources, Room};
    use ciro_domain::testing::fixtures;
    use ciro_domain::{JobId, Price, Worker};

    use super::*;
    use crate::market::round::parse_bid;

    const JOB: JobId = JobId([1; 16]);

    /// Worker 1 has one of its two GPUs in use, and bids 5. Worker 2 is idle. Returns for how many of two equal jobs it
    /// is left out.
    fn left_out(is_trusted: bool, idle_gpus: u32, idle_price: u128) -> usize {
        let state = fixtures::state(1.into(), 1, [JOB], vec![]);
        let mut job = Job::clone(state.job(JOB).unwrap());
        job.spec.set_extension(JobExtension::Resources(Resources { gpus: 1, ..Resources::default() }));
        let machine = |id: u64, gpu_count: u32, used: u32| {
            let mut worker = Worker { id: id.into(), ..Worker::clone(state.worker(1.into()).unwrap()) };
            (worker.standing.is_trusted, worker.capabilities.gpu_count) = (is_trusted, gpu_count);
            worker.capabilities.extensions = [WorkerExtension::Features(vec![FEATURE.to_owned()])].into();
            let resources = Resources { gpus: used, ..Resources::default() };
            FreeWorker::of(&state, &Arc::new(worker), Room { slots: 0, resources })
        };
        let (job, machines) = (Arc::new(job), [(machine(1, 2, 1), 5), (machine(2, idle_gpus, 0), idle_price)]);
        let sent =
            ciro_base::wire::proto::mesh::v1::Bid { job: JOB.0.to_vec().into(), attempt: 1, ..Default::default() };
        let bids = || {
            let kept = machines.iter().map(|(free, price)| {
                let mut bid = parse_bid(&sent, free.worker.id, 0, None).unwrap();
                bid.price = Price(*price);
                Candidate { bid, free, bills: Default::default() }
            });
            JobBids { job: &job, kept: kept.collect(), refused: vec![] }
        };
        let mut all = [bids(), bids()];
        prefer_used_machines(&mut all, state.now());
        all.iter().filter(|bids| !bids.has(2.into())).count()
    }

    #[test]
    fn an_idle_machine_stays_whole_while_a_used_one_has_room() {
        assert_eq!(left_out(true, 2, 5), 1);
        assert_eq!(left_out(true, 1, 5), 0, "the job would fill it");
        assert_eq!(left_out(true, 2, 4), 0, "it is cheaper");
        assert_eq!(left_out(false, 2, 5), 0, "a stranger keeps nobody out");
    }
}
