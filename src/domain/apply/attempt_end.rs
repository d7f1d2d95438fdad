//! Carries out what [`crate::jobs::attempt_end`] decides, and rates the worker.

use super::lots::count_waste;
use super::{Applier, cut, give_up};
use crate::basics::feature_level::Rule;
use crate::command::{Rejection, Reply};
use crate::jobs::attempt::Vote;
use crate::jobs::attempt_end::{Decision, End, Facts, FailureKind, Next, Uses, decide, interrupted_ms, metered_ms};
use crate::jobs::job::{Cause, JobError};
use crate::jobs::messages::Fail;
use crate::jobs::models::is_suspicious;
use crate::workers::matching::{fits, may_win};
use crate::workers::reputation::is_banned;
use crate::workers::worker::WorkerState;
use crate::workers::worker::state_without_load;
use crate::{Job, JobId, JobState, WorkerId};

impl Applier<'_> {
    pub(super) fn fail(&mut self, fail: &Fail, duration_ms: Option<u64>) -> Reply {
        let (job, _) = self.current_attempt(fail.job, fail.attempt, Some(fail.worker))?;
        let error = job.visible_error(fail.attempt, JobError { code: fail.code.clone(), detail: cut(&fail.detail) });
        if self.state.is_too_long(job, &error) {
            return self.refuse_long_request(fail, error);
        }
        let end = End::Failed { error, is_retryable: fail.retryable, duration_ms };
        self.forget_lost_checkpoints(fail.job)?;
        let decision = self.decide(fail.job, fail.attempt, end)?;
        self.count_failure(fail)?;
        self.carry_out(fail.job, fail.attempt, decision)
    }

    /// The worker is neither paid nor rated.
    fn refuse_long_request(&mut self, fail: &Fail, error: JobError) -> Reply {
        let moved = self.state.move_to_larger_context(self.job(fail.job)?, fail.worker);
        let decision = match moved {
            Some(_) => Decision::for_larger_context(error),
            None => {
                self.decide(fail.job, fail.attempt, End::Failed { error, is_retryable: false, duration_ms: None })?
            }
        };
        self.reconnect_attempt(fail.job, fail.attempt)?;
        if let Some(moved) = moved {
            self.change(fail.job, |job| moved.note(job))?;
        }
        self.carry_out(fail.job, fail.attempt, decision)
    }

    /// Ends an attempt of `worker` that has not failed.
    pub(super) fn end_attempt(&mut self, id: JobId, attempt: u32, worker: WorkerId, end: End) -> Reply {
        self.current_attempt(id, attempt, Some(worker))?;
        if matches!(end, End::Lost { .. } | End::Replaced) {
            self.count_lost(worker, id);
        }
        let decision = self.decide(id, attempt, end)?;
        self.carry_out(id, attempt, decision)
    }

    fn decide(&self, id: JobId, number: u32, end: End) -> Result<Decision, Rejection> {
        let (job, attempt) = self.current_attempt(id, number, None)?;
        let (now, worker) = (self.state.now, attempt.award.worker);
        let is_believed = self.state.access().is_closed() || self.state.worker(worker).is_some_and(|it| it.is_proven());
        let repeats_early_failures = self.state.follows(Rule::RepeatEarlyFailures);
        // A worker that takes no metered jobs cannot repeat one.
        let suits = if repeats_early_failures { may_win } else { fits };
        let has_other_worker = || {
            let mut others = self.state.workers().filter(|it| it.id != worker && !is_banned(it, now));
            others.any(|it| state_without_load(it) == WorkerState::Online && suits(&job.spec, it, None))
        };
        Ok(decide(
            job,
            attempt,
            end,
            &Facts { now, is_believed, repeats_early_failures, has_other_worker: &has_other_worker },
        ))
    }

    fn count_failure(&mut self, fail: &Fail) -> Result<(), Rejection> {
        let spec = &self.job(fail.job)?.spec;
        let kind = FailureKind::of(&fail.code);
        let fact = if spec.container().is_some() { kind.rating_in_container } else { kind.rating };
        let is_counted = spec.container().is_none() || fail.code != crate::jobs::container::IMAGE_UNAVAILABLE;
        let fact = fact.filter(|_| !spec.is_judge());
        let is_suspect = spec.model().is_some() && self.state.follows(Rule::WholeAnswers) && is_suspicious(fail);
        self.reconnect_attempt(fail.job, fail.attempt)?;
        if is_suspect {
            self.change(fail.job, |job| job.add_suspect(fail.worker))?;
        }
        if is_counted {
            self.change_worker(fail.worker, |worker| worker.failed = worker.failed.saturating_add(1));
        }
        if let Some(fact) = fact.filter(|_| !is_suspect) {
            self.rate(fail.worker, fail.job, fact);
        }
        Ok(())
    }

    fn carry_out(&mut self, id: JobId, attempt: u32, decision: Decision) -> Reply {
        let Decision { next, uses, error, paid_ms } = decision;
        self.record_paid_time(id, paid_ms)?;
        let now = self.state.now;
        let has_fallback = uses == Uses::StrangersAttempt && self.has_trusted_fallback(self.job(id)?);
        let record = |job: &mut Job| record_end(job, uses, error.clone(), has_fallback);
        match next {
            Next::Retry { cause, delay_ms } => {
                let reply = self.transition(id, Some(attempt), cause, |job| {
                    record(job);
                    give_up(job, attempt, now.after_ms(delay_ms));
                });
                (uses == Uses::StrangersAttempt).then(|| self.fail_if_uncheckable(id)).flatten().unwrap_or(reply)
            }
            Next::EarlierCheckpoint => self.transition(id, Some(attempt), Cause::Retry, |job| {
                record(job);
                job.spec.change_saving(|it| it.checkpoints.last_mut().into_iter().for_each(|it| it.is_suspect = true));
                give_up(job, attempt, now);
            }),
            Next::Restart { from, gives_up, cause, delay_ms } => {
                self.note_failed_start(id, attempt, from, gives_up)?;
                self.transition(id, Some(attempt), cause, |job| {
                    record(job);
                    give_up(job, attempt, now.after_ms(delay_ms));
                })
            }
            Next::Award => self.change(id, |job| {
                record(job);
                job.attempts.retain(|it| it.number != attempt);
            }),
            Next::Vote => self.vote(id, attempt, Vote::Failure(error.unwrap_or_default()), &[]),
            Next::Fail(cause) => self.finish(id, Some(attempt), JobState::Failed, cause, |job| {
                record(job);
                // Without redundancy the failed attempt stays, since it names the worker. With redundancy it is
                // removed, since remaining attempts without a vote count as cancelled.
                let is_compared = job.spec.redundancy > 1;
                job.attempts.retain(|it| it.number != attempt || !is_compared);
            }),
        }
    }

    /// Records the time of a result or a checkpoint, if the job pays for it.
    pub(super) fn meter(&mut self, id: JobId, reported_ms: u64) -> Result<(), Rejection> {
        self.record_paid_time(id, metered_ms(self.job(id)?, reported_ms, self.state.now))
    }

    /// Ends a job by a cancel or its deadline.
    pub(super) fn interrupt(&mut self, id: JobId, state: JobState, cause: Cause, error: JobError) -> Reply {
        self.record_interrupted_time(id, false)?;
        self.finish(id, None, state, cause, |job| job.error = Some(error.into()))
    }

    pub(super) fn record_interrupted_time(&mut self, id: JobId, is_cut: bool) -> Result<(), Rejection> {
        let job = self.job(id)?;
        let result = job.attempts.first().and_then(|it| self.state.files.produced_by(id, it.number));
        let term = self.state.follows(Rule::KnownTime).then_some(self.position.term);
        self.record_paid_time(id, interrupted_ms(job, result.map(|it| it.duration_ms), self.state.now, term, is_cut))
    }

    fn record_paid_time(&mut self, id: JobId, used_ms: Option<u64>) -> Result<(), Rejection> {
        used_ms.map_or(Ok(()), |ms| self.change(id, |job| job.record_paid_time(ms)).map(drop))
    }
}

fn record_end(job: &mut Job, uses: Uses, error: Option<JobError>, has_fallback: bool) {
    match uses {
        Uses::Nothing => {}
        Uses::Attempt => job.failures = job.failures.saturating_add(1),
        Uses::StrangersAttempt => job.spec.change_checking(|checking| count_waste(checking, has_fallback)),
    }
    if let Some(error) = error {
        // A stranger could answer with junk where a trusted worker has failed.
        job.spec.change_checking(|checking| checking.needs_trusted |= uses == Uses::Attempt);
        job.error = Some(error.into());
    }
}
