//! How long a job waits for its offline worker if no other worker could take it over.
//!
//! Giving such an attempt up cannot help, and would discard its result. So it stays while no other worker that could
//! run the job is online, or if the job may not start again. After an outage, workers return one by one: when the first
//! is back, the attempt gets its [grace](crate::jobs::disconnect_grace) from then on, and at least a minute.
//!
//! Invariants
//!
//! * A wait follows from the state alone, so a change of leader neither ends nor extends it. The log does not depend on it.
//! * No wait lasts longer than a day after the attempt's timeout.
//! * If another worker has been online since before the attempt's worker went offline, the job is offered after the
//!   grace.

use std::cell::RefCell;
use std::collections::BTreeMap;

use crate::jobs::attempt::Attempt;
use crate::jobs::job::Cause;
use crate::jobs::phase::AttemptPhase;
use crate::workers::matching::{Class, class, may_win};
use crate::workers::reputation::is_banned;
use crate::workers::worker::WorkerState;
use crate::workers::worker::state_without_load;
use crate::{Job, State, Timestamp};

/// The least time that an attempt waits after another worker has returned.
const AFTER_RETURN_MIN_MS: u64 = 60_000;

/// How long after its timeout an attempt waits at most.
const AFTER_TIMEOUT_MS: u64 = 86_400_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OutageWait {
    pub until: Timestamp,
    /// Whether a worker that could run the job has come online meanwhile. Otherwise its arrival shortens the wait.
    pub has_other_worker: bool,
}

/// Finds the waits in one state at one time. Jobs with the same requirements are compared with all workers once.
#[derive(Default)]
pub struct OutageWaits(RefCell<BTreeMap<Class, Option<Timestamp>>>);

impl OutageWaits {
    /// `None` if the attempt is not disconnected, has only its grace, or has waited long enough.
    pub fn of(&self, state: &State, job: &Job, attempt: &Attempt, now: Timestamp) -> Option<OutageWait> {
        let AttemptPhase::Disconnected(since) = attempt.phase() else { return None };
        let limit = job.outage_limit(attempt)?;
        let other_since = job.may_start_again().then(|| self.other_worker_since(state, job, since, now));
        let wait = match other_since.flatten() {
            None => OutageWait { until: limit, has_other_worker: false },
            Some(online) if online <= since => return None,
            Some(online) => {
                let grace_ms = job.grace_until(attempt)?.since(since).max(AFTER_RETURN_MIN_MS);
                OutageWait { until: online.after_ms(grace_ms).min(limit), has_other_worker: true }
            }
        };
        (now < wait.until).then_some(wait)
    }

    /// Whether any attempt of the job has a wait.
    pub fn any(&self, state: &State, job: &Job, now: Timestamp) -> bool {
        job.held_attempts().any(|it| self.of(state, job, it, now).is_some())
    }

    /// Since when a worker that could take the job over has been online. The search ends at one that was online at `enough`.
    fn other_worker_since(&self, state: &State, job: &Job, enough: Timestamp, now: Timestamp) -> Option<Timestamp> {
        // A job with several attempts excludes their workers, unlike the others of its class.
        let class = (job.attempts.len() == 1).then(|| class(&job.spec));
        if let Some(known) = class.and_then(|class| self.0.borrow().get(&class).copied()) {
            return known;
        }
        let online = state.workers().filter(|it| state_without_load(it) == WorkerState::Online && !is_banned(it, now));
        let mut earliest: Option<Timestamp> = None;
        for worker in online.filter(|it| !job.has_worker(it.id) && may_win(&job.spec, it, None)) {
            if worker.verdict_at <= enough {
                return Some(worker.verdict_at);
            }
            earliest = Some(earliest.map_or(worker.verdict_at, |at| at.min(worker.verdict_at)));
        }
        self.0.borrow_mut().extend(class.map(|class| (class, earliest)));
        earliest
    }
}

impl Job {
    /// The client of a stream cannot wait, a lot waits for its checked jobs and their checks, and a grace that the client
    /// has set is exact.
    pub fn waits_out_outages(&self) -> bool {
        let is_checked = self.spec.check().is_some() || self.spec.check_of().is_some();
        !self.spec.is_streamed() && !is_checked && self.spec.disconnect_grace_secs().is_none()
    }

    /// Whether a disconnected attempt stays until another worker has won the job, which may be much later if all are
    /// busy. Ending it sooner would not help, and its worker may still return with the result.
    pub fn awaits_takeover(&self, attempt: &Attempt, now: Timestamp) -> bool {
        let is_offered = attempt.is_disconnected() && self.redundancy() == 1 && self.needs_attempt();
        is_offered && self.outage_limit(attempt).is_some_and(|limit| now < limit)
    }

    fn outage_limit(&self, attempt: &Attempt) -> Option<Timestamp> {
        let started_at = attempt.award.started_at.filter(|_| self.waits_out_outages())?;
        let limit = started_at.after_ms(self.spec.timeout_ms()).after_ms(AFTER_TIMEOUT_MS);
        Some(self.spec.deadline.map_or(limit, |deadline| deadline.min(limit)))
    }

    /// The time up to `end` in which an attempt was disconnected, as far as the history has it.
    pub(crate) fn disconnected_ms(&self, attempt: u32, end: Timestamp) -> u64 {
        let mut lines = self.history.iter().filter(|line| line.attempt == attempt).peekable();
        let mut total = 0;
        while let Some(line) = lines.next() {
            if line.cause == Cause::WorkerLost {
                total += lines.peek().map_or(end, |next| next.at.min(end)).since(line.at);
            }
        }
        total
    }
}

#[cfg(test)]
mod tests;
