//! The worker and the times of the attempt that a job shows.

use ciro_domain::WorkerId;
use ciro_domain::jobs::job::{Cause, Job};

use crate::json_format;

/// When an attempt ran and on which worker, as far as the job still records it.
pub(super) struct NewestAttempt {
    pub worker: Option<WorkerId>,
    pub assigned_at: Option<String>,
    pub started_at: Option<String>,
}

impl NewestAttempt {
    pub fn of(job: &Job) -> Self {
        if let Some(award) = job.leading_attempt().map(|it| &it.award) {
            return Self {
                worker: Some(award.worker),
                assigned_at: Some(json_format::time(award.assigned_at)),
                started_at: award.started_at.map(json_format::time),
            };
        }
        let when = |cause| {
            let mut lines = job.history.iter().rev();
            let line = lines.find(|line| line.cause == cause && line.attempt == job.attempt)?;
            Some(json_format::time(line.at))
        };
        if !job.state.is_final() {
            return Self { worker: None, assigned_at: None, started_at: None };
        }
        Self { worker: worker_of(job), assigned_at: when(Cause::Awarded), started_at: when(Cause::Started) }
    }
}

/// The worker that runs the job, or ran it last.
pub fn worker_of(job: &Job) -> Option<WorkerId> {
    if let Some(attempt) = job.leading_attempt() {
        return Some(attempt.award.worker);
    }
    // A pending job has no worker, even if an attempt failed before.
    if !job.state.is_final() {
        return None;
    }
    let worker = job.outcome.as_ref().map(|outcome| outcome.worker);
    worker.or_else(|| job.history.iter().rev().find_map(|line| line.worker))
}
