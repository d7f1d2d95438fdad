//! Records the time that a [metered](crate::metering) job has used, right before the job ends.
//!
//! A stranger's run of a checked job is paid only for a result that passes, so its other ends are not metered.

use super::{Applier, cut};
use crate::command::{Fail, Reply};
use crate::extension::JobExtension;
use crate::job::{Cause, JobError};
use crate::metering::is_paid_failure;
use crate::{JobId, Rejection};

impl Applier<'_> {
    /// Records the smaller of the worker's and the log's run time. Does nothing for other jobs.
    pub(super) fn meter(&mut self, id: JobId, reported_ms: u64) -> Result<(), Rejection> {
        let job = self.job(id)?;
        let Some(run) = job.runs.first().filter(|_| job.spec.is_metered()) else { return Ok(()) };
        let logged_ms = run.voted_at().unwrap_or(self.state.now).since(run.award.assigned_at);
        let used_ms = reported_ms.min(logged_ms).min(job.time_limit_ms(run));
        if job.spec.saves() {
            return self.note_paid_time(id, used_ms).map(drop);
        }
        self.change(id, |job| job.spec.set_extension(JobExtension::UsedMs(used_ms))).map(drop)
    }

    /// Meters a run that a cancel or the deadline ends. It is free if its worker has not started it, or is offline.
    pub(super) fn meter_interrupted(&mut self, id: JobId) -> Result<(), Rejection> {
        self.bill_stream(id)?;
        let job = self.job(id)?;
        let Some(run) = job.runs_in_force().next().filter(|_| job.lot().is_none()) else { return Ok(()) };
        let Some(started_at) = run.award.started_at else { return Ok(()) };
        let reported_ms = self.state.files.produced_by(id, run.attempt).map(|result| result.duration_ms);
        self.meter(id, reported_ms.unwrap_or(self.state.now.since(started_at)))
    }

    /// Ends the job if it pays for this failure. Any other failure is treated as usual.
    pub(super) fn fail_after(&mut self, fail: &Fail, duration_ms: u64) -> Reply {
        let (job, run) = self.current_run(fail.job, fail.attempt, Some(fail.worker))?;
        if !job.spec.is_metered() || job.lot().is_some() || !is_paid_failure(&fail.code) {
            return self.fail(fail);
        }
        let error = job.visible_error(fail.attempt, JobError { code: fail.code.clone(), detail: cut(&fail.detail) });
        let is_shortened = job.time_limit_ms(run) < u64::from(job.spec.timeout_secs) * 1_000;
        self.count_failure(fail)?;
        self.meter(fail.job, duration_ms)?;
        if fail.code == "timeout" && is_shortened {
            return self.fail_for_budget(fail.job, fail.attempt, "the attempts have used up max_price");
        }
        if fail.code != "timeout"
            && let Some(reply) = self.fall_back(fail.job, fail.attempt, &error)
        {
            return reply;
        }
        self.attempt_failed(fail.job, fail.attempt, Cause::Failed, error, None)
    }
}
