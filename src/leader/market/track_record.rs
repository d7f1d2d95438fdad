//! Reads from the journal how attempts have ended, for [`super::usage`] and [`super::streaks`].
//!
//! All of this lives only in the leader's memory. A new leader begins with the newest events.
//!
//! This is needed to learn anything about a worker. Without it, keys that hand back every job keep winning, and a batch
//! beside them takes twenty times as long.

use ciro_domain::jobs::attempt::Vote;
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
        let (like, began) = (Likeness::of(job), award.map_or(entry.at, |line| line.at));
        let end = AttemptEnd { job, like, attempt: number, worker, prices, began, at: entry.at };
        match (cause, attempt.and_then(|it| it.vote())) {
            // The result was read when it was held, or when it voted.
            (Cause::Completed, _) if job.redundancy() > 1 || job.spec.checking().is_some_and(|it| it.lot.is_some()) => {
            }
            (Cause::Failed, Some(_)) => {}
            (Cause::Failed, _) if job.error.as_ref().is_some_and(|error| state.is_too_long(job, error)) => {}
            (Cause::Declined | Cause::LeaseExpired | Cause::WorkerLost, _) => self.unfinished(&end),
            (Cause::Retry | Cause::Failed, _) | (_, Some(Vote::Failure(_))) => {
                self.streaks.failed(like.work, worker, job, end.at.since(began), end.at);
                self.unfinished(&end);
            }
            (_, Some(Vote::Output(result))) => self.completed(&end, result.duration_ms),
            (_, None) => job.outcome.iter().for_each(|result| self.completed(&end, result.duration_ms)),
        }
    }

    /// An attempt that began at a checkpoint has done only a part of its job. The time that it has saved shows what the
    /// earlier attempts were worth.
    fn completed(&mut self, end: &AttemptEnd<'_>, reported_ms: u64) {
        let AttemptEnd { job, like, worker, .. } = *end;
        self.streaks.completed(like.work, worker, end.at);
        let ms = reported_ms.min(end.at.since(end.began));
        let earlier = job.paid_attempts().iter().filter(|paid| paid.attempt.number != end.attempt);
        let earlier_ms: u64 = earlier.clone().map(|paid| paid.used_ms).sum();
        if earlier_ms == 0 && job.spec.resume_from().is_none() {
            return self.note(end, ms, true);
        }
        let usual_ms = self.usages.size(like).map_or((earlier_ms + ms) as f64, |size| size.ms - NOISE.ms).max(1.0);
        let saved = (1.0 - ms as f64 / usual_ms).max(0.0);
        for paid in earlier {
            self.usages.credit(like, paid.attempt.award.worker, saved * paid.used_ms as f64 / earlier_ms.max(1) as f64);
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
        let (is_trusted, estimate) = (job.was_trusted(attempt), job.spec.estimated_input_tokens().max(1));
        let tokens = job.tokens_of_attempt(attempt).and_then(|tokens| tokens.answered).unwrap_or_default();
        let input = f64::from(tokens.input.unwrap_or(estimate)) / f64::from(estimate);
        let (used, [_, guess, _]) =
            (Usage { attempts: 1.0, ms: ms as f64, input, output: tokens.output.into() }, sizes(&job.spec));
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

struct AttemptEnd<'a> {
    job: &'a Job,
    like: Likeness,
    attempt: u32,
    worker: WorkerId,
    prices: Usage,
    began: Timestamp,
    at: Timestamp,
}
