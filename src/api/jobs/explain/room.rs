//! Why a job waits although workers meet its requirements: other jobs use their resources, or its timeout is long.
//!
//! No sentence promises a time, since later jobs of other clients can overtake this one.

use ciro_base::soft_state::Heartbeats;
use ciro_domain::basics::plural::counted_as;
use ciro_domain::jobs::job::DAY_SECS;
use ciro_domain::jobs::resources::Resources;
use ciro_domain::market::queue_position::QueuePosition;
use ciro_domain::workers::matching::may_win;
use ciro_domain::workers::worker::WorkerState;
use ciro_domain::{Job, State, Worker, WorkerId};

use super::candidates::{RankedWorker, takes};
use super::occupancy::Occupancy;

/// Whether other jobs have reserved the job's resources on every suitable worker.
pub fn is_short(state: &State, job: &Job) -> bool {
    if job.spec.resources().is_none() {
        return false;
    }
    let has_room = |worker: &Worker| {
        let free = state.free_resources(worker);
        let needed = job.spec.room_needed(&worker.capabilities, free.gpus);
        let lacks_only_kept_slot = needed.slots > 1 && (1..needed.slots).contains(&state.free_slots(worker));
        free.covers(needed.resources) && !lacks_only_kept_slot
    };
    let suits = |worker: &Worker| takes(state.worker_state(worker)) && may_win(&job.spec, worker, None);
    let mut suitable = state.workers().filter(|it| suits(it)).peekable();
    suitable.peek().is_some() && !suitable.any(|it| has_room(it))
}

/// Says what a job waits for, unless a worker that takes it has room now.
pub fn sentence(occupancy: &Occupancy, job: &Job, workers: &[RankedWorker], heartbeats: &Heartbeats) -> Option<String> {
    let is_usable = |(worker, state): &&RankedWorker| {
        takes(*state)
            && may_win(&job.spec, worker, None)
            && !job.has_worker(worker.id)
            && heartbeats.unavailable(worker.id, |it| it.covers(&job.spec)).is_none()
    };
    let usable: Vec<&RankedWorker> = workers.iter().filter(is_usable).collect();
    if let Some(cause) = about_reserve(occupancy, job, &usable) {
        return Some(occupancy.turn.iter().fold(cause, |cause, turn| format!("{cause}, and {}", describe(*turn))));
    }
    let turn = occupancy.turn?;
    let (nearest, state) = usable.iter().min_by_key(|(worker, state)| {
        let lacking = occupancy.lacking(job, worker);
        (lacking.gpus, lacking.millicpus, lacking.ram_mb, *state == WorkerState::Busy)
    })?;
    let lack = occupancy.lack(job, nearest, *state)?;
    let gpus = job.spec.claim()?.gpus;
    if gpus == 0 && occupancy.lacking(job, nearest) == Resources::default() {
        // The job waits for a slot, for which jobs without a claim compete too.
        return None;
    }
    let cause = if gpus == 0 {
        format!("no worker has room for this job: the nearest one lacks {lack}")
    } else if occupancy.lacking(job, nearest).gpus == 0 {
        format!("a worker has the {} for this job, but lacks {lack}", if gpus == 1 { "GPU" } else { "GPUs" })
    } else if usable.iter().any(|(worker, _)| occupancy.unreserved(worker).gpus > 0) {
        format!("no suitable worker has {lack}")
    } else {
        let present = workers.iter().filter(|(_, state)| *state != WorkerState::Offline);
        all_in_use(count_gpus(usable.iter().copied()), count_gpus(present))
    };
    // A smaller job needs fewer preemptible jobs to give way.
    let may_be_overtaken = gpus > 1 && turn.ahead == 0 && turn.exact && occupancy.has_limits;
    let caveat = if may_be_overtaken { ", unless a smaller job makes room for itself by a preemption" } else { "" };
    Some(format!("{cause}, and {}{caveat}", describe(turn)))
}

/// `None` unless only a reserve keeps the job from starting.
fn about_reserve(occupancy: &Occupancy, job: &Job, usable: &[&RankedWorker]) -> Option<String> {
    if usable.iter().any(|(worker, _)| occupancy.has_room(job, worker)) {
        return None;
    }
    let (worker, _) = usable.iter().find(|(worker, _)| occupancy.is_kept_out_by_reserve(job, worker))?;
    Some(format!("no worker has room for a job without a GPU: {} keeps the rest for its free GPUs", worker.id))
}

fn count_gpus<'a>(workers: impl Iterator<Item = &'a RankedWorker>) -> u64 {
    workers.map(|(worker, _)| u64::from(worker.capabilities.gpu_count)).sum()
}

fn all_in_use(usable: u64, in_cluster: u64) -> String {
    let which = if usable < in_cluster { " that could run this job now" } else { "" };
    match usable {
        1 => format!("the only GPU{which} is in use"),
        2 => format!("both GPUs{which} are in use"),
        _ => format!("all {usable} GPUs{which} are in use"),
    }
}

fn describe(QueuePosition { ahead, exact }: QueuePosition) -> String {
    let jobs = counted_as(ahead, "job is", "jobs are");
    match (ahead, exact) {
        (0, true) => "this job is next".to_owned(),
        (0, false) => "this job waits for its turn".to_owned(),
        (_, true) => format!("{jobs} ahead of this one"),
        (_, false) => format!("at least {jobs} ahead of this one"),
    }
}

/// Only the leader knows that worker.
pub fn being_made(worker: WorkerId) -> String {
    format!("preemptible jobs on worker {worker} are saving their work, to make room for this job")
}

/// Further clauses for the explanation of a pending job. `set_aside` is known only to the leader.
pub fn notes(job: &Job, set_aside: Option<WorkerId>) -> String {
    let kept =
        set_aside.map(|worker| format!("; worker {worker} is set aside for it: later jobs cannot delay it there"));
    let long = "; only workers that have raised limits.max_run_secs bid for a timeout of more than a day";
    kept.unwrap_or_default() + if job.spec.timeout_secs > DAY_SECS { long } else { "" }
}
