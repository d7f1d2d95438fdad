//! The progress of a job, as reported by its worker.
//!
//! Progress is not replicated: every node receives it with the worker's heartbeats and does not store it. Only the
//! progress of the current attempt is shown.

use ciro_base::soft_state::{Heartbeats, Progress};
use ciro_bodies::logs::ProgressEvent;
use ciro_domain::jobs::run::Run;
use ciro_domain::{Job, JobId};

use crate::access::Scope;
use crate::{Api, json_format};

/// The latest report of the worker that has the current attempt. With several runs, the newest report that contains any
/// progress.
pub fn of(heartbeats: &Heartbeats, job: &Job) -> Option<Progress> {
    said(heartbeats, job).map(|(_, progress)| progress)
}

fn said(heartbeats: &Heartbeats, job: &Job) -> Option<(u32, Progress)> {
    let runs: Vec<_> = job.runs_in_force().collect();
    let of = |run: &&Run| Some((run.attempt, heartbeats.progress(run.award.worker, (job.id, run.attempt))?));
    let (attempt, mut progress) = runs.iter().rev().find_map(of).filter(|_| !job.spec.is_judge())?;
    if job.hides_attempt(attempt) {
        progress.message.clear();
    }
    Some((attempt, progress))
}

/// `None`: nothing is reported, or the caller may not see the job.
pub fn event(api: &Api, id: JobId, scope: Scope) -> Option<ProgressEvent> {
    let look = |job: &Job| said(&api.context.heartbeats, job).filter(|_| scope.finds(job.source));
    let (attempt, said) = api.client().read(|state| state.job(id).and_then(|job| look(job)))?;
    Some(ProgressEvent {
        job_id: id.to_string(),
        attempt,
        progress: said.permille.map(json_format::fraction),
        message: said.message,
    })
}
