//! Binds a [streamed](crate::models) job to the attempt that its client reads.

use super::Applier;
use crate::JobId;
use crate::command::{Rejection, Reply};
use crate::extension::JobExtension;
use crate::job::{Cause, JobError};

impl Applier<'_> {
    pub(super) fn note_streamed(&mut self, id: JobId, attempt: u32) -> Reply {
        let (job, run) = self.current_run(id, attempt, None)?;
        if job.spec.redundancy > 1 || job.spec.check().is_some() || job.spec.saves() {
            return Err(Rejection::Invalid(format!("job {id} cannot be streamed")));
        }
        self.started(id, attempt, run.award.worker)?;
        self.change(id, |job| job.spec.set_extension(JobExtension::Streamed))
    }

    /// Right before the end of a streamed job whose worker is not at fault: it pays for its whole timeout.
    pub(super) fn bill_stream(&mut self, id: JobId) -> Result<(), Rejection> {
        let job = self.job(id)?;
        if job.spec.is_streamed() && !job.spec.is_metered() && job.runs_in_force().next().is_some() {
            let whole_ms = u64::from(job.spec.timeout_secs) * 1_000;
            self.change(id, |job| job.spec.set_extension(JobExtension::UsedMs(whole_ms)))?;
        }
        Ok(())
    }

    /// Fails a job that would otherwise go to another worker, if it is streamed.
    pub(super) fn end_if_streamed(&mut self, id: JobId, attempt: u32) -> Option<Reply> {
        self.state.job(id).filter(|job| job.spec.is_streamed())?;
        let detail = "the worker or its server stopped during the answer".to_owned();
        let error = JobError { code: super::disconnected_runs::LOST.to_owned(), detail };
        Some(self.attempt_failed(id, attempt, Cause::WorkerLost, error, None))
    }
}
