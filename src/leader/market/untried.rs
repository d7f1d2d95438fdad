//! A job that has failed waits for a worker that has not failed it, while one could run it.
//!
//! A broken machine fails at once, so it is always idle. If its bids only cost more, it would get every attempt while
//! the others are busy. So they do not count while an *untried* worker is there: one that accepts jobs, busy or not,
//! meets the job's requirements, and has not failed it.
//!
//! The leader does not know a worker's prices and limits. So a worker that had room for the job and did not take it
//! [`PASSES_MAX`] times is not waited for any more. A new leader counts again.

use std::collections::BTreeMap;
use std::sync::Arc;

use ciro_base::wire::proto::mesh::v1 as proto;
use ciro_domain::auction::{Bid, Win};
use ciro_domain::matching::may_win;
use ciro_domain::worker::Worker;
use ciro_domain::{Job, JobId, State, WorkerId};

use super::room::FreeWorker;
use super::round::Round;

/// More than one, because a worker bids for only some of many jobs, and may be ending a cancelled one.
const PASSES_MAX: u8 = 4;

/// A job that more workers than this have passed over waits for none.
const PASSERS_MAX: usize = 64;

/// For each job and its last attempt: how often each worker has passed it over.
#[derive(Default)]
pub(super) struct UntriedWorkers(BTreeMap<(JobId, u32), BTreeMap<WorkerId, u8>>);

impl UntriedWorkers {
    /// Whether the job waits for one of the `able` workers that has not failed it.
    pub fn are_awaited(&self, job: &Job, able: &[&Arc<Worker>]) -> bool {
        job.failed_attempts().next().is_some() && able.iter().any(|worker| self.is_untried(job, worker))
    }

    /// Whether a round could place the job. Otherwise it stays in the queue, without a back-off.
    pub fn have_room(&self, job: &Job, able: &[&Arc<Worker>], free: &BTreeMap<WorkerId, FreeWorker>) -> bool {
        !self.are_awaited(job, able)
            || free.values().any(|free| free.fits_now(job) && self.is_untried(job, &free.worker))
    }

    fn is_untried(&self, job: &Job, worker: &Worker) -> bool {
        let has_passed = |passes: &BTreeMap<WorkerId, u8>| {
            passes.len() > PASSERS_MAX || passes.get(&worker.id).is_some_and(|passes| *passes >= PASSES_MAX)
        };
        may_win(&job.spec, worker, None)
            && !job.has_worker(worker.id)
            && !job.has_failed_on(worker.id)
            && !self.0.get(&(job.id, job.attempt)).is_some_and(has_passed)
    }

    /// Counts the workers that answered a round and left a job that waits for them.
    pub fn count_passes(&mut self, round: &Round, answers: &BTreeMap<WorkerId, proto::Bids>, wins: &[Win]) {
        if round.awaiting_untried.is_empty() {
            return;
        }
        let winners: BTreeMap<JobId, WorkerId> = wins.iter().map(|win| (win.job, win.worker)).collect();
        let mut won_before: BTreeMap<WorkerId, u32> = BTreeMap::new();
        for job in &round.jobs {
            if let Some(winner) = winners.get(&job.id) {
                *won_before.entry(*winner).or_default() += 1;
            } else if round.awaiting_untried.contains(&job.id) {
                for free in answers.keys().filter_map(|worker| round.free_workers.get(worker)) {
                    let is_filled = won_before.get(&free.worker.id).is_some_and(|won| *won >= free.room);
                    if !is_filled && free.has_room_for(job, round.at) && self.is_untried(job, &free.worker) {
                        *self.0.entry((job.id, job.attempt)).or_default().entry(free.worker.id).or_default() += 1;
                    }
                }
            }
        }
    }

    /// Forgets the jobs that wait no more.
    pub fn forget(&mut self, state: &State) {
        self.0.retain(|(id, attempt), _| state.job(*id).is_some_and(|job| job.attempt == *attempt && job.needs_run()));
    }
}

/// Removes the bids of workers that have failed a job which waits for another.
pub(super) fn drop_bids_of_failed(round: &Round, bids: &mut Vec<Bid>) {
    for job in round.jobs.iter().filter(|job| round.awaiting_untried.contains(&job.id)) {
        bids.retain(|bid| bid.job != job.id || !job.has_failed_on(bid.worker));
    }
}
