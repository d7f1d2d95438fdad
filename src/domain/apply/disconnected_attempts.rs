//! Attempts whose worker went offline.
//!
//! When a worker goes offline, its jobs are open to others, after a [grace](crate::jobs::disconnect_grace). An attempt
//! that it had started stays as a disconnected attempt ([`Attempt::is_disconnected`]) until another worker is awarded
//! its place, its lease expires, or the job ends. If the worker returns before that, it continues the same attempt, and
//! its result counts. So a short network failure costs nothing if no other worker took over.
//!
//! Otherwise the attempt is lost: that counts as a failure of the job, and in the worker's reputation.

use super::Applier;
use crate::basics::ids::{JobId, WorkerId};
use crate::command::{Rejection, Reply};
use crate::jobs::attempt::Attempt;
use crate::jobs::attempt_end::{End, LOST};
use crate::jobs::job::{Cause, Job, JobError};

impl Applier<'_> {
    /// Marks an attempt as disconnected, so that its place is open to others.
    pub(super) fn disconnect_attempt(&mut self, id: JobId, number: u32, error: JobError) -> Reply {
        let now = self.state.now;
        self.transition(id, Some(number), Cause::WorkerLost, |job| {
            job.error = Some(error.into());
            if let Some(attempt) = attempt_of(job, number) {
                attempt.voting.get_or_insert_default().waits_since = Some(now);
            }
            job.state = job.state_of_attempts();
        })
    }

    /// Continues a disconnected attempt, after its worker has reported.
    pub(super) fn reconnect_attempt(&mut self, id: JobId, number: u32) -> Result<(), Rejection> {
        if !self.job(id)?.held_attempt(number).is_some_and(Attempt::is_disconnected) {
            return Ok(());
        }
        let regained = self.transition(id, Some(number), Cause::Started, |job| {
            if job.error.as_ref().is_some_and(|error| error.code == LOST) {
                job.error = None;
            }
            let is_redundant = job.spec.redundancy > 1;
            if let Some(attempt) = attempt_of(job, number) {
                attempt.voting = attempt.voting.take().filter(|_| is_redundant);
                attempt.voting.iter_mut().for_each(|voting| voting.waits_since = None);
            }
            job.state = job.state_of_attempts();
        });
        regained.map(drop)
    }

    /// Makes room for another attempt: if there is none, the oldest disconnected attempt is lost.
    pub(super) fn evict_disconnected_attempt(&mut self, id: JobId) -> Result<(), Rejection> {
        let Some(attempt) = self.job(id)?.attempt_to_replace() else { return Ok(()) };
        self.end_attempt(id, attempt.number, attempt.award.worker, End::Replaced).map(drop)
    }

    /// Counts disconnected attempts as lost when the job or a round ends. Not `speaker`, whose report ended it.
    pub(super) fn drop_disconnected(&mut self, id: JobId, speaker: Option<u32>) -> Result<(), Rejection> {
        let disconnected =
            self.job(id)?.attempts.iter().filter(|it| it.is_disconnected() && Some(it.number) != speaker);
        let lost: Vec<WorkerId> = disconnected.map(|it| it.award.worker).collect();
        lost.into_iter().for_each(|worker| self.count_lost(worker, id));
        Ok(())
    }
}

fn attempt_of(job: &mut Job, attempt: u32) -> Option<&mut Attempt> {
    job.attempts.iter_mut().find(|it| it.number == attempt)
}
