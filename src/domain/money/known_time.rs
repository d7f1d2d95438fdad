//! The time for which a run is known to have run. A run that a cancel or the deadline ends has no report, and is paid
//! for this time.
//!
//! The start of a run and each renewal of its lease are confirmations: the leader has just heard that it runs. The time
//! since the last one counts only if the cluster has followed the run throughout. It has not if the term has changed,
//! or if more than half of the lease is gone, since a renewal is due after a third.
//!
//! Invariants
//!
//! * The known time never includes a change of leader, nor time after the deadline.

use serde::{Deserialize, Serialize};

use crate::jobs::extension::JobExtension;
use crate::jobs::job::Cause;
use crate::jobs::attempt::Run;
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
    /// Whether an end without a report may be paid by the known time of this run.
    pub fn needs_known_time(&self, run: &Run) -> bool {
        let is_paid_by_time = self.spec.is_metered() || self.hourly_part(run).is_some();
        is_paid_by_time && self.spec.redundancy == 1 && run.award.started_at.is_some()
    }

    fn last_confirmation(&self, run: &Run) -> Option<Confirmation> {
        let renewal = self.spec.confirmation().filter(|last| last.attempt == run.attempt);
        renewal.copied().or_else(|| {
            let start = self.history.iter().find(|line| (line.cause, line.attempt) == (Cause::Started, run.attempt))?;
            Some(Confirmation { attempt: run.attempt, at: start.at, term: start.term, known_ms: 0 })
        })
    }

    /// `term` is that of the log entry at `now`.
    pub(crate) fn known_ms(&self, run: &Run, now: Timestamp, term: u64) -> u64 {
        let Some(last) = self.last_confirmation(run) else { return 0 };
        let was_followed = last.term == term && now.since(last.at) <= run.award.lease_until.since(last.at) / 2;
        let end = self.spec.deadline.map_or(now, |deadline| deadline.min(now));
        last.known_ms.saturating_add(if was_followed { end.since(last.at) } else { 0 })
    }

    /// Records a confirmation of the job's run, with the time that `known_ms` gives for it.
    pub(crate) fn confirm_attempt(&mut self, at: Timestamp, term: u64, known_ms: impl FnOnce(&Self, &Run) -> u64) {
        let Some(run) = self.held_attempts().find(|run| self.needs_known_time(run)) else { return };
        let confirmation = Confirmation { attempt: run.attempt, at, term, known_ms: known_ms(self, run) };
        self.spec.set_extension(JobExtension::Confirmed(confirmation.into()));
    }
}
