//! Callbacks: creation when a job ends, and their outcome.
//!
//! A callback is created by the record that ends the job, so none is missing. The runs of a
//! [sweep](crate::jobs::project_run::sweep) share one. It is removed when the leader reports its outcome, or when too many
//! are waiting.

use std::sync::Arc;

use super::{Applier, cut_to};
use crate::basics::feature_level::LEVEL_9;
use crate::basics::ids::JobId;
use crate::command::{Applied, Reply};
use crate::jobs::callback::{
    Callback, CallbackOutcome, DETAIL_MAX, OUTPUT_MAX, OVERFLOW, PendingCallback, ResultSummary, Subject,
};
use crate::jobs::job::{Job, JobError, JobState};
use crate::jobs::project_run::sweep::Tally;
use crate::journal::Event;

impl Applier<'_> {
    /// Creates the callback of a job that has just ended, if it has a callback URL.
    pub(super) fn create_callback(&mut self, id: JobId) {
        let Some(mut notice) = self.notice(id) else { return };
        if self.state.level >= LEVEL_9 {
            let Some(subject) = self.subject(id) else { return };
            notice.subject = Some(subject);
        }
        let notice = Arc::new(notice);
        let (event, at) = (notice.event, notice.ended_at);
        let noted = self.change(id, |job| job.callback = Some(Box::new(Callback { event, at, called: None })));
        if noted.is_err() {
            return;
        }
        self.touched.notices.insert(event);
        self.state.callbacks.add(Arc::clone(&notice));
        self.displace(&notice);
    }

    /// `None` if the job has left its callback to another run of its sweep.
    fn subject(&mut self, id: JobId) -> Option<Subject> {
        let job = Arc::clone(self.state.job(id)?);
        let Some((sweep, group)) = job.spec.sweep().zip(job.callback_group()) else {
            return Some(if job.spec.is_run() { Subject::Run(job.label()) } else { Subject::Job(job.label()) });
        };
        let mut tally = Tally::of_one(job.state);
        self.change(id, |job| tally = tally.plus(job.spec.take_tally())).ok()?;
        let Some(other) = self.state.unfinished_run_of(group) else {
            return Some(Subject::Sweep(sweep.name.clone(), tally));
        };
        self.change(other, |job| job.spec.add_tally(tally)).ok()?;
        None
    }

    fn notice(&self, id: JobId) -> Option<PendingCallback> {
        let job = self.state.jobs.get(&id)?;
        let url = job.spec.callback_url.clone()?;
        let event = self.state.journal.last_seq();
        let entry = self.state.journal.newest()?;
        let Event::Job { worker, attempt, .. } = entry.event else { return None };
        let outcome = job.outcome.as_ref();
        Some(PendingCallback {
            event,
            url,
            job: id,
            kind: job.spec.kind.clone(),
            tags: job.spec.tags.clone(),
            state: job.state,
            attempt: outcome.map_or(attempt, |outcome| outcome.attempt),
            worker: outcome.map(|outcome| outcome.worker).or(worker),
            submitted_at: job.submitted_at,
            ended_at: self.state.now,
            result: self.result_summary(job),
            error: error(job),
            subject: None,
        })
    }

    fn result_summary(&self, job: &Job) -> Option<ResultSummary> {
        let outcome = job.outcome.as_ref()?;
        let output = self.state.outputs.get(&job.id).filter(|output| output.len() <= OUTPUT_MAX);
        Some(ResultSummary {
            output_sha256: outcome.output_sha256,
            output_size: outcome.output_size,
            output: output.map(|output| output.to_vec()),
            exit_code: outcome.exit_code,
            duration_ms: outcome.duration_ms,
        })
    }

    /// Gives up the oldest callbacks beyond the limits, for the receiver of `newest` and in total.
    fn displace(&mut self, newest: &PendingCallback) {
        loop {
            let (limits, callbacks) = (&self.state.limits, &self.state.callbacks);
            let too_many =
                callbacks.len() > limits.callbacks || callbacks.bytes() > limits.callback_bytes && callbacks.len() > 1;
            let surplus = match callbacks.line_of(newest) {
                (oldest, count) if count > limits.callbacks_of_one => oldest,
                _ if too_many => callbacks.oldest(),
                _ => return,
            };
            let Some(event) = surplus else { return };
            self.end_callback(event, CallbackOutcome::GivenUp { tries: 0, code: OVERFLOW.into() });
        }
    }

    /// Records the outcome that the leader reports.
    pub(super) fn called_back(&mut self, event: u64, called: &CallbackOutcome) -> Reply {
        if self.end_callback(event, called.clone()) {
            Ok(Applied::CalledBack { event })
        } else {
            Ok(Applied::Unchanged)
        }
    }

    /// Removes a callback; `false` if it is not waiting any more.
    fn end_callback(&mut self, event: u64, called: CallbackOutcome) -> bool {
        let Some(notice) = self.state.callbacks.remove(event) else { return false };
        self.touched.notices.insert(event);
        let at = self.state.now;
        let about = |job: &Arc<Job>| job.callback.as_ref().is_some_and(|callback| callback.event == event);
        if self.state.jobs.get(&notice.job).is_some_and(about) {
            // The job may have been removed, or have ended again: then the outcome is not recorded.
            let _ = self.change(notice.job, |job| {
                job.callback = Some(Box::new(Callback { event, at, called: Some(called) }));
            });
        }
        true
    }
}

fn error(job: &Job) -> Option<JobError> {
    let error = job.error.as_deref().filter(|_| job.state != JobState::Completed)?;
    Some(JobError { code: error.code.clone(), detail: cut_to(&error.detail, DETAIL_MAX) })
}
