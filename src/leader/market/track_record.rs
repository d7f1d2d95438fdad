//! Reads from the journal how attempts have ended, for [`super::usage`] and [`super::streaks`].
//!
//! All of this lives only in the leader's memory. A new leader begins with the newest events.
//!
//! This is needed to learn anything about a worker. Without it, keys that hand back every job keep winning, and a batch
//! beside them takes twenty times as long.

use ciro_domain::jobs::attempt::Vote;
use ciro_domain::jobs::checkpoints;
use ciro_domain::jobs::job::Cause;
use ciro_domain::journal::{Entry, Event};
use ciro_domain::{Job, State, Timestamp, WorkerId};

use super::likeness::Likeness;
use super::parts::Usage;
use super::price_memory::{Terms, sizes};
use super::streaks::Streaks;
use super::usage::{NOISE, PaidAttempt, Usages};

/// Events that are read at once. Older ones are skipped.
const EVENTS_MAX: usize = 8_192;

#[derive(Default)]
pub(crate) struct TrackRecord {
    /// The last event that was read.
    seen: u64,
    pub(super) usages: Usages,
    pub(super) streaks: Streaks,
}

impl TrackRecord {
    /// Reads the new events. `at` is the log's clock.
    pub fn follow(&mut self, state: &State, at: Timestamp) {
        let last = state.journal().last_seq();
        for entry in state.journal().after(self.seen.max(last.saturating_sub(EVENTS_MAX as u64)), EVENTS_MAX) {
            self.read(state, &entry);
        }
        self.seen = last;
        self.streaks.expire(at);
    }

    fn read(&mut self, state: &State, entry: &Entry) {
        let Event::Job { job, attempt: number, cause, worker: Some(worker), .. } = entry.event else { return };
        if !matches!(cause, Cause::Completed | Cause::Held) && !cause.counts_against_worker() {
            return;
        }
        let Some(job) = state.job(job) else { return };
        let award = job.history.iter().rfind(|line| (line.cause, line.attempt) == (Cause::Awarded, number));
        let attempt = job.attempts.iter().find(|it| it.number == number);
        let terms = attempt.zip(state.worker(worker)).map(|(attempt, worker)| Terms::of_attempt(job, attempt, worker));
        let prices = terms.map(|terms| terms.per_unit).unwrap_or_default();
        let like = Likeness::of(job);
        let began = award.map_or(entry.at, |line| line.at);
        let end = AttemptEnd { job, like, attempt: number, worker, prices, began, at: entry.at };
        match Ending::of(state, job, cause, attempt.and_then(|it| it.vote())) {
            Ending::Result { reported_ms } => self.completed(&end, reported_ms),
            Ending::Failure => {
                self.streaks.failed(like.work, worker, job, end.at.since(began), end.at);
                self.unfinished(&end);
            }
            Ending::GivenUp => self.unfinished(&end),
            Ending::NoNews => {}
        }
    }

    fn completed(&mut self, end: &AttemptEnd<'_>, reported_ms: u64) {
        self.streaks.completed(end.like.work, end.worker, end.at);
        let ms = reported_ms.min(end.at.since(end.began));
        let earlier_ms: u64 = end.earlier_attempts().map(|paid| paid.used_ms).sum();
        let began_at_checkpoint = earlier_ms > 0 || end.job.spec.resume_from().is_some();
        if began_at_checkpoint {
            self.credit_earlier_attempts(end, ms, earlier_ms);
        } else {
            self.note(end, ms, true);
        }
    }

    /// An attempt that began at a checkpoint has done only a part of its job, so its time says nothing about its worker.
    /// But it shows what the checkpoint was worth. If such jobs take 10 s and it has needed 3 s, the earlier attempts have
    /// done 0.7 of a job. They share that by their times.
    fn credit_earlier_attempts(&mut self, end: &AttemptEnd<'_>, ms: u64, earlier_ms: u64) {
        let usual_ms = self.usages.size(end.like).map_or((earlier_ms + ms) as f64, |size| size.ms - NOISE.ms);
        let done_before = (1.0 - ms as f64 / usual_ms.max(1.0)).max(0.0);
        for paid in end.earlier_attempts() {
            let done = done_before * paid.used_ms as f64 / earlier_ms.max(1) as f64;
            self.usages.credit(end.like, paid.attempt.award.worker, done);
        }
    }

    /// An attempt without a result counts if it is paid.
    fn unfinished(&mut self, end: &AttemptEnd<'_>) {
        if let Some(ms) = end.job.paid_line(end.attempt).and_then(|line| line.used_ms) {
            self.note(end, ms, false);
        }
    }

    fn note(&mut self, end: &AttemptEnd<'_>, ms: u64, is_completed: bool) {
        let AttemptEnd { job, like, attempt, worker, prices, began, at: ended } = *end;
        let is_trusted = job.was_trusted(attempt);
        let estimate = job.spec.estimated_input_tokens().max(1);
        let tokens = job.tokens_of_attempt(attempt).and_then(|tokens| tokens.answered).unwrap_or_default();
        let input = f64::from(tokens.input.unwrap_or(estimate)) / f64::from(estimate);
        let used = Usage { attempts: 1.0, ms: ms as f64, input, output: tokens.output.into() };
        let [_, guess, _] = sizes(&job.spec);
        let bill = job.paid_line(attempt).map_or(0.0, |line| line.amount.0 as f64);
        self.usages.note(&PaidAttempt {
            like,
            worker,
            is_trusted,
            prices,
            used,
            bill,
            guess,
            is_completed,
            began,
            ended,
        });
    }
}

/// What an event says about the worker of an attempt.
enum Ending {
    Result {
        reported_ms: u64,
    },
    Failure,
    /// The worker has returned the job, or was lost.
    GivenUp,
    /// An earlier event has told it, or the worker is not at fault.
    NoNews,
}

impl Ending {
    fn of(state: &State, job: &Job, cause: Cause, vote: Option<&Vote>) -> Self {
        // Such a result was read when it was held, or when it voted.
        let was_compared = job.redundancy() > 1 || job.spec.checking().is_some_and(|it| it.lot.is_some());
        let is_prompt_too_long = || job.error.as_ref().is_some_and(|error| state.is_too_long(job, error));
        match cause {
            Cause::Completed if was_compared => Self::NoNews,
            Cause::Failed if vote.is_some() || is_prompt_too_long() => Self::NoNews,
            Cause::Declined | Cause::LeaseExpired | Cause::WorkerLost => Self::GivenUp,
            Cause::Retry | Cause::Failed => Self::Failure,
            // The causes that are left are `Completed`, `Held` and `Voted`.
            _ => match (vote, &job.outcome) {
                (Some(Vote::Failure(_)), _) => Self::Failure,
                (Some(Vote::Output(result)), _) => Self::Result { reported_ms: result.duration_ms },
                (None, Some(result)) => Self::Result { reported_ms: result.duration_ms },
                (None, None) => Self::NoNews,
            },
        }
    }
}

/// An attempt that has ended.
struct AttemptEnd<'a> {
    job: &'a Job,
    like: Likeness,
    attempt: u32,
    worker: WorkerId,
    prices: Usage,
    began: Timestamp,
    at: Timestamp,
}

impl AttemptEnd<'_> {
    /// The job's other attempts that were paid for their checkpoints.
    fn earlier_attempts(&self) -> impl Iterator<Item = &checkpoints::PaidAttempt> {
        self.job.paid_attempts().iter().filter(|paid| paid.attempt.number != self.attempt)
    }
}
