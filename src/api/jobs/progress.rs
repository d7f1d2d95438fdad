//! The progress of a job and its use of resources, as reported by its worker.
//!
//! Neither is replicated: every node receives them with the worker's heartbeats and does not store them. Only those
//! of the current attempt are shown.

use ciro_base::clock;
use ciro_base::soft_state::{Heartbeats, Progress};
use ciro_bodies::logs::ProgressEvent;
use ciro_bodies::utilization::UtilizationBody;
use ciro_domain::jobs::attempt::Attempt;
use ciro_domain::{Job, JobId};

use crate::access::Scope;
use crate::{Api, json_format};

/// The latest report of the worker that has the current attempt. With several runs, the newest report that contains any
/// progress.
pub fn of(heartbeats: &Heartbeats, job: &Job) -> Option<Progress> {
    said(heartbeats, job).map(|(_, progress)| progress)
}

fn said(heartbeats: &Heartbeats, job: &Job) -> Option<(u32, Progress)> {
    let attempts: Vec<_> = job.attempts_in_force().collect();
    let of = |attempt: &&Attempt| {
        Some((attempt.number, heartbeats.progress(attempt.award.worker, (job.id, attempt.number))?))
    };
    let (number, mut progress) = attempts.iter().rev().find_map(of).filter(|_| !job.spec.is_judge())?;
    if job.hides_attempt(number) {
        progress.message.clear();
    }
    Some((number, progress))
}

/// `None` unless the job runs, and was measured a moment ago.
pub(super) fn utilization(heartbeats: &Heartbeats, job: &Job) -> Option<UtilizationBody> {
    job.spec.resources()?;
    let attempt = job.attempts_in_force().last().filter(|_| !job.state.is_final())?;
    let measured = heartbeats.utilization(attempt.award.worker, (job.id, attempt.number), clock::instant())?;
    Some(UtilizationBody {
        cpus: json_format::fraction(measured.millicpus),
        memory_mb: measured.memory_mb,
        gpu_percent: measured.gpu_percent,
        gpu_memory_mb: measured.gpu_memory_mb,
        gpu_idle_secs: measured.gpu_idle_secs,
    })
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
