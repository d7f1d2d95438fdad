//! Reads from the journal how runs have ended, for [`super::speeds`] and [`super::streaks`].
//!
//! All of this lives only in the leader's memory. A new leader begins with the newest events.

use ciro_domain::feature_level::Rule;
use ciro_domain::job::Cause;
use ciro_domain::journal::{Entry, Event};
use ciro_domain::refusal::UNEARNED_JOBS;
use ciro_domain::run::Vote;
use ciro_domain::{Job, State, Timestamp, WorkerId};

use super::likeness::Likeness;
use super::speeds::{Speeds, TimedRun};
use super::streaks::Streaks;

/// Events that are read at once. Older ones are skipped.
const EVENTS_MAX: usize = 8_192;

#[derive(Default)]
pub(crate) struct TrackRecord {
    /// The last event that was read.
    seen: u64,
    pub(super) speeds: Speeds,
    pub(super) streaks: Streaks,
}

impl TrackRecord {
    /// Reads the new events. `at` is the log's clock.
    pub fn follow(&mut self, state: &State, at: Timestamp) {
        if !state.follows(Rule::CompareBills) && !state.follows(Rule::AvoidFailingWorkers) {
            return;
        }
        let last = state.journal().last_seq();
        for entry in state.journal().after(self.seen.max(last.saturating_sub(EVENTS_MAX as u64)), EVENTS_MAX) {
            self.read(state, &entry);
        }
        self.seen = last;
        self.streaks.expire(at);
    }

    fn read(&mut self, state: &State, entry: &Entry) {
        let Event::Job { job, attempt, cause, worker: Some(worker), .. } = entry.event else { return };
        if !matches!(cause, Cause::Completed | Cause::Held | Cause::Voted | Cause::Retry | Cause::Failed) {
            return;
        }
        let Some(job) = state.job(job) else { return };
        let run = job.runs.iter().find(|run| run.attempt == attempt);
        let is_new = state.worker(worker).is_none_or(|it| !it.standing.is_trusted && it.completed <= UNEARNED_JOBS);
        let end = RunEnd { job, attempt, worker, is_new, at: entry.at };
        match (cause, run.and_then(|run| run.vote())) {
            // The result was read when it was held, or when it voted.
            (Cause::Completed, _) if job.redundancy() > 1 || job.spec.checking().is_some_and(|it| it.lot.is_some()) => {
            }
            (Cause::Failed, Some(_)) => {}
            (Cause::Retry | Cause::Failed, _) | (_, Some(Vote::Failure(_))) => self.failed(&end),
            (_, Some(Vote::Output(result))) => self.completed(&end, result.duration_ms),
            (_, None) => job.outcome.iter().for_each(|result| self.completed(&end, result.duration_ms)),
        }
    }

    fn completed(&mut self, end: &RunEnd<'_>, reported_ms: u64) {
        let like = Likeness::of(end.job);
        self.streaks.completed(like.work, end.worker, end.at);
        self.note_time(like, end, reported_ms);
    }

    /// The time of a failure counts if it is paid, or a worker could sleep until each timeout.
    fn failed(&mut self, end: &RunEnd<'_>) {
        let like = Likeness::of(end.job);
        self.streaks.failed(like.work, end.worker, end.job, end.logged_ms(), end.at);
        let line = end.job.bill().and_then(|bill| bill.lines.into_iter().find(|it| it.run.attempt == end.attempt));
        let typical_ms = self.speeds.typical_ms(like, end.at);
        if let Some(ms) = line.and_then(|line| line.used_ms).filter(|ms| typical_ms.is_some_and(|it| *ms as f64 > it)) {
            self.note_time(like, end, ms);
        }
    }

    /// A run that began at a checkpoint has done only a part of its job.
    fn note_time(&mut self, like: Likeness, end: &RunEnd<'_>, reported_ms: u64) {
        let RunEnd { job, attempt, worker, is_new, at } = *end;
        if job.paid_runs().len() <= 1 && job.spec.resume_from().is_none() {
            let ms = reported_ms.min(end.logged_ms());
            self.speeds.note(like, TimedRun { worker, is_trusted: job.was_trusted(attempt), is_new, ms, at });
        }
    }
}

struct RunEnd<'a> {
    job: &'a Job,
    attempt: u32,
    worker: WorkerId,
    /// The worker has completed no more jobs than a new one may hold.
    is_new: bool,
    at: Timestamp,
}

impl RunEnd<'_> {
    /// The time since the award.
    fn logged_ms(&self) -> u64 {
        let award = self.job.history.iter().rfind(|line| (line.cause, line.attempt) == (Cause::Awarded, self.attempt));
        award.map_or(0, |line| self.at.since(line.at))
    }
}
