//! Commands on requests to [models](crate::jobs::models), and on their [tokens](crate::money::model_tokens).

use super::{Applier, cut};
use crate::command::{Applied, Rejection, Reply};
use crate::jobs::extension::JobExtension;
use crate::jobs::job::{Cause, JobError};
use crate::jobs::models::ModelCommand;
use crate::money::model_tokens::Delivered;
use crate::{JobId, JobState};

impl Applier<'_> {
    pub(super) fn model(&mut self, command: &ModelCommand) -> Reply {
        match *command {
            ModelCommand::Delivered { job, attempt, delivered } => self.note_delivered(job, attempt, delivered),
            ModelCommand::Answered { job, attempt, usage } => {
                self.ensure_request(job, attempt)?;
                self.change(job, |job| job.change_tokens(attempt, |it| it.answered = Some(usage)))
            }
            ModelCommand::Cut { job, ref reason } => self.cut_stream(job, reason),
            ModelCommand::Excuse { job } if self.job(job)?.state.is_final() => Ok(Applied::Unchanged),
            ModelCommand::Excuse { job } => {
                self.change(job, |job| job.spec.remove_extensions(|it| matches!(it, JobExtension::Suspects(_))))
            }
        }
    }

    fn ensure_request(&self, id: JobId, attempt: u32) -> Result<(), Rejection> {
        let (job, _) = self.current_attempt(id, attempt, None)?;
        job.spec.model().map(drop).ok_or_else(|| Rejection::Invalid(format!("job {id} names no model")))
    }

    /// Binds a streamed job to the attempt that its client reads.
    pub(super) fn note_streamed(&mut self, id: JobId, number: u32) -> Reply {
        let (job, attempt) = self.current_attempt(id, number, None)?;
        if !job.spec.can_be_streamed() {
            return Err(Rejection::Invalid(format!("job {id} cannot be streamed")));
        }
        self.started(id, number, attempt.award.worker)?;
        self.change(id, |job| job.spec.set_extension(JobExtension::Streamed))
    }

    /// A note that comes late changes nothing.
    fn note_delivered(&mut self, id: JobId, attempt: u32, new: Delivered) -> Reply {
        self.ensure_request(id, attempt)?;
        self.note_streamed(id, attempt)?;
        let later = |old: Delivered| if new.tokens > old.tokens { new } else { old };
        self.change(id, |job| job.change_tokens(attempt, |it| it.delivered = later(it.delivered)))
    }

    fn cut_stream(&mut self, id: JobId, reason: &str) -> Reply {
        let job = self.job(id)?;
        if job.state.is_final() || !job.spec.is_streamed() {
            return self.cancel(id, reason);
        }
        let error = JobError { code: "cancelled".to_owned(), detail: cut(reason) };
        self.record_interrupted_time(id, true)?;
        self.finish(id, None, JobState::Cancelled, Cause::Cancelled, |job| job.error = Some(error.into()))
    }
}
