//! Why a job waits although workers meet its requirements: for reserved resources, or for a long timeout.

use ciro_domain::job::DAY_SECS;
use ciro_domain::matching::may_win;
use ciro_domain::{Job, State, Worker, WorkerId};

use super::candidates::takes;

/// Describes the wait if other jobs have reserved the resources on every suitable worker.
pub fn shortage(state: &State, job: &Job) -> Option<String> {
    let wanted = job.spec.resources()?;
    let suits = |worker: &Worker| takes(state.worker_state(worker)) && may_win(&job.spec, worker, None);
    let free: Vec<_> = state.workers().filter(|it| suits(it)).map(|it| (it.id, state.free_resources(it))).collect();
    let (worker, nearest) = free.iter().min_by_key(|(_, free)| {
        let lacking = wanted.minus(*free);
        (lacking.gpus, lacking.ram_mb, lacking.millicpus)
    })?;
    (!nearest.covers(wanted)).then(|| {
        format!(
            "the job needs {wanted}; other jobs have reserved a part of that on every worker that has it, and the \
             nearest is {worker} with {nearest} free"
        )
    })
}

/// Further clauses for the explanation of a pending job. `set_aside` is known only to the leader.
pub fn notes(job: &Job, set_aside: Option<WorkerId>) -> String {
    let kept =
        set_aside.map(|worker| format!("; worker {worker} is set aside for it: later jobs cannot delay it there"));
    let long = "; only workers that have raised limits.max_run_secs bid for a timeout of more than a day";
    kept.unwrap_or_default() + if job.spec.timeout_secs > DAY_SECS { long } else { "" }
}
