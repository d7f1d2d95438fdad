//! Retry of a failed job by command.
//!
//! The job is pending again with a new set of attempts. Attempt numbers continue, so that messages about earlier
//! attempts stay stale. The history continues as well, so that workers which failed the job are still known. The
//! command is idempotent: an unfinished job stays as it is.
//!
//! A job whose deadline has passed cannot be retried, nor can a metered job that has paid for its failure, or one that
//! has saved and is not resumable. The other failed jobs ([`Job::is_dead`]) are listed by `dead=true`.

use super::Applier;
use crate::basics::ids::JobId;
use crate::command::{Applied, Rejection, Reply};
use crate::jobs::job::{Cause, Job, JobState};
use crate::state::index::{keeps_payload, text_bytes};

impl Job {
    /// Whether the job failed for another reason than its deadline, and was not billed.
    pub fn is_dead(&self) -> bool {
        self.state == JobState::Failed
            && !self.is_billed()
            && self.may_start_again()
            && self.history.last().is_none_or(|line| line.cause != Cause::DeadlinePassed)
    }
}

impl Applier<'_> {
    pub(super) fn retry(&mut self, id: JobId) -> Reply {
        let now = self.state.now;
        let job = self.job(id)?;
        match job.state {
            JobState::Failed if !job.is_billed() && job.may_start_again() => {}
            JobState::Pending | JobState::Assigned | JobState::Running => return Ok(Applied::Unchanged),
            state => return Err(Rejection::Finished { job: id, state }),
        }
        if job.spec.check_of().is_some() {
            return Err(Rejection::IsCheck(id));
        }
        if self.is_refunded(id) {
            return Err(Rejection::Refunded { job: id });
        }
        if job.spec.deadline.is_some_and(|deadline| deadline <= now) {
            return Err(Rejection::Overdue { job: id });
        }
        let Some(awaits_chain) = self.awaits_registration(job) else {
            return Err(Rejection::NotPlanned(format!(
                "the registration of job {id} was dropped: submit it again as a new job"
            )));
        };
        let payload = if keeps_payload(job) { usize::try_from(job.spec.input.size).unwrap_or(usize::MAX) } else { 0 };
        let (source, mut spec) = (job.source, self.restarted(job));
        let backing = self.state.backing();
        spec.set_backing(backing.clone());
        self.check_files(source, &spec)?;
        self.room_for(source, &spec, payload.saturating_add(text_bytes(&spec)))?;
        self.room_for_client(source, &spec)?;
        let reply = self.transition(id, None, Cause::Reopened, |job| {
            job.state = JobState::Pending;
            job.failures = 0;
            if spec.saves() {
                job.spec = spec;
            }
            job.clear_round();
            job.spec.set_backing(backing);
            job.finished_at = None;
            job.queued_at = now;
            job.next_attempt_at = now;
            job.awaits_chain = awaits_chain;
        })?;
        self.join_batch(id)?;
        self.state.reopened_total = self.state.reopened_total.saturating_add(1);
        Ok(reply)
    }
}
