//! The time for which an attempt is known to have run. An attempt that a cancel or the deadline ends has no report, and
//! is paid for this time.
//!
//! The start of an attempt and each renewal of its lease are confirmations: the leader has just heard that it runs. The
//! time since the last one counts only if the cluster has followed the attempt throughout. It has not if the term has
//! changed, or if more than half of the lease is gone, since a renewal is due after a third.
//!
//! Invariants
//!
//! * The known time never includes a change of leader, nor time after the deadline.

use serde::{Deserialize, Serialize};

use crate::jobs::attempt::Attempt;
use crate::jobs::extension::JobExtension;
use crate::jobs::job::Cause;
use crate::{Job, Timestamp};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Confirmation {
    pub attempt: u32,
    pub at: Timestamp,
    pub term: u64,
    /// The known time up to then.
    pub known_ms: u64,
}

impl Job {
    /// Whether an end without a report may be paid by the known time of this attempt.
    pub fn needs_known_time(&self, attempt: &Attempt) -> bool {
        let is_paid_by_time = self.spec.is_metered() || self.hourly_part(attempt).is_some();
        is_paid_by_time && self.spec.redundancy == 1 && attempt.award.started_at.is_some()
    }

    fn last_confirmation(&self, attempt: &Attempt) -> Option<Confirmation> {
        let renewal = self.spec.confirmation().filter(|last| last.attempt == attempt.number);
        renewal.copied().or_else(|| {
            let start =
                self.history.iter().find(|line| (line.cause, line.attempt) == (Cause::Started, attempt.number))?;
            Some(Confirmation { attempt: attempt.number, at: start.at, term: start.term, known_ms: 0 })
        })
    }

    /// `term` is that of the log entry at `now`.
    pub(crate) fn known_ms(&self, attempt: &Attempt, now: Timestamp, term: u64) -> u64 {
        let Some(last) = self.last_confirmation(attempt) else { return 0 };
        let was_followed = last.term == term && now.since(last.at) <= attempt.award.lease_until.since(last.at) / 2;
        let end = self.spec.deadline.map_or(now, |deadline| deadline.min(now));
        last.known_ms.saturating_add(if was_followed { end.since(last.at) } else { 0 })
    }

    /// Records a confirmation of the job's attempt, with the time that `known_ms` gives for it.
    pub(crate) fn confirm_attempt(&mut self, at: Timestamp, term: u64, known_ms: impl FnOnce(&Self, &Attempt) -> u64) {
        let Some(attempt) = self.held_attempts().find(|it| self.needs_known_time(it)) else { return };
        let confirmation = Confirmation { attempt: attempt.number, at, term, known_ms: known_ms(self, attempt) };
        self.spec.set_extension(JobExtension::Confirmed(confirmation.into()));
    }
}
