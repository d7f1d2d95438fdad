//! The resources that other jobs use on each worker, and the turn of one waiting job.

use std::collections::BTreeMap;

use ciro_domain::basics::plural::counted;
use ciro_domain::jobs::resources::{Resources, Room};
use ciro_domain::market::queue_position::QueuePosition;
use ciro_domain::workers::worker::WorkerState;
use ciro_domain::{Job, State, Timestamp, Worker, WorkerId};

use crate::fair_shares::turns;

const BESIDE_RESERVE: &str = "room beside its reserve for free GPUs";

#[derive(Default)]
pub struct Occupancy {
    /// The rest of each worker that holds a job.
    rests: BTreeMap<WorkerId, Room>,
    /// Only for a job with a claim that is offered to workers now.
    pub turn: Option<QueuePosition>,
    /// A cluster without limits preempts nothing.
    pub has_limits: bool,
}

impl Occupancy {
    pub fn of(state: &State, job: &Job, is_offered: bool, now: Timestamp) -> Self {
        let rest = |worker: &Worker| Room { slots: state.free_slots(worker), resources: state.free_resources(worker) };
        let in_use = state.workers().filter(|worker| state.held_count(worker) > 0);
        Self {
            rests: in_use.map(|worker| (worker.id, rest(worker))).collect(),
            turn: (is_offered && job.spec.claim().is_some()).then(|| turns::of(state, job, now)),
            has_limits: state.share_rules().has_limits(),
        }
    }

    pub fn unreserved(&self, worker: &Worker) -> Resources {
        self.free(worker).resources
    }

    fn free(&self, worker: &Worker) -> Room {
        let whole = Room { slots: worker.capabilities.max_parallel_jobs, resources: worker.capabilities.resources() };
        self.rests.get(&worker.id).copied().unwrap_or(whole)
    }

    /// The first thing that the job needs and other jobs use on this worker, such as `2 free GPUs`.
    pub fn lack(&self, job: &Job, worker: &Worker, state: WorkerState) -> Option<String> {
        let needed = job.spec.room_needed(&worker.capabilities, 0).resources;
        let lacking = self.lacking(job, worker);
        if !worker.capabilities.resources().covers(needed) {
            None
        } else if lacking.gpus > 0 {
            Some(counted(needed.gpus, "free GPU"))
        } else if lacking.millicpus > 0 {
            Some(counted(needed.millicpus as f64 / 1_000.0, "free CPU"))
        } else if lacking.ram_mb > 0 {
            Some(format!("{} MiB of free memory", needed.ram_mb))
        } else if state == WorkerState::Busy {
            Some("a free slot".to_owned())
        } else {
            self.is_kept_out_by_reserve(job, worker).then(|| BESIDE_RESERVE.to_owned())
        }
    }

    /// Whether the job would have room now, if the worker kept none for its free GPUs.
    pub fn is_kept_out_by_reserve(&self, job: &Job, worker: &Worker) -> bool {
        let (has, free) = (&worker.capabilities, self.free(worker));
        free.covers(job.spec.room_needed(has, 0)) && !free.covers(job.spec.room_needed(has, free.resources.gpus))
    }

    pub fn has_room(&self, job: &Job, worker: &Worker) -> bool {
        let free = self.free(worker);
        free.covers(job.spec.room_needed(&worker.capabilities, free.resources.gpus))
    }

    pub fn lacking(&self, job: &Job, worker: &Worker) -> Resources {
        job.spec.room_needed(&worker.capabilities, 0).resources.minus(self.unreserved(worker))
    }
}
