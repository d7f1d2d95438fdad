//! The resources that other jobs use on each worker, and the turn of one waiting job.

use std::collections::BTreeMap;

use ciro_domain::basics::plural::counted;
use ciro_domain::jobs::resources::Resources;
use ciro_domain::market::queue_position::QueuePosition;
use ciro_domain::workers::worker::WorkerState;
use ciro_domain::{Job, State, Timestamp, Worker, WorkerId};

use crate::fair_shares::turns;

#[derive(Default)]
pub struct Occupancy {
    /// The rest of each worker on which something is reserved.
    unreserved: BTreeMap<WorkerId, Resources>,
    /// Only for a job with a claim that is offered to workers now.
    pub turn: Option<QueuePosition>,
    /// A cluster without limits preempts nothing.
    pub has_limits: bool,
}

impl Occupancy {
    pub fn of(state: &State, job: &Job, is_offered: bool, now: Timestamp) -> Self {
        let rests = state.workers().map(|worker| (worker, state.free_resources(worker)));
        let in_use = rests.filter(|(worker, rest)| *rest != worker.capabilities.resources());
        Self {
            unreserved: in_use.map(|(worker, rest)| (worker.id, rest)).collect(),
            turn: (is_offered && job.spec.claim().is_some()).then(|| turns::of(state, job, now)),
            has_limits: state.share_rules().has_limits(),
        }
    }

    pub fn unreserved(&self, worker: &Worker) -> Resources {
        self.unreserved.get(&worker.id).copied().unwrap_or(worker.capabilities.resources())
    }

    /// The first thing that the job needs and other jobs use on this worker, such as `2 free GPUs`.
    pub fn lack(&self, job: &Job, worker: &Worker, state: WorkerState) -> Option<String> {
        let (needed, lacking) = (job.spec.room_needed(&worker.capabilities).resources, self.lacking(job, worker));
        if !worker.capabilities.resources().covers(needed) {
            None
        } else if lacking.gpus > 0 {
            Some(counted(needed.gpus, "free GPU"))
        } else if lacking.millicpus > 0 {
            Some(counted(needed.millicpus as f64 / 1_000.0, "free CPU"))
        } else if lacking.ram_mb > 0 {
            Some(format!("{} MiB of free memory", needed.ram_mb))
        } else {
            (state == WorkerState::Busy).then(|| "a free slot".to_owned())
        }
    }

    pub fn lacking(&self, job: &Job, worker: &Worker) -> Resources {
        job.spec.room_needed(&worker.capabilities).resources.minus(self.unreserved(worker))
    }
}
