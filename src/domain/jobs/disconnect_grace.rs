//! How long a job waits for a worker that went offline during its attempt.
//!
//! A break of the network must not cost more work than it saves time. So the grace grows with the age of the attempt,
//! and a young attempt has none. The leader keeps to it when it offers jobs and ends leases. The log does not depend on
//! it. An attempt that no other worker could take over [waits longer](crate::jobs::outage_wait).

use super::attempt::Attempt;
use super::job::Job;
use super::phase::AttemptPhase;
use crate::basics::ids::WorkerId;
use crate::basics::time::Timestamp;

/// Longest grace that a job may set, in seconds.
pub const GRACE_MAX_SECS: u32 = 86_400;

/// The default grace: none below this age of the attempt, else a share of the age within bounds.
const YOUNG_MS: u64 = 20_000;
const AGE_SHARE: u64 = 4;
const DEFAULT_MIN_MS: u64 = 15_000;
const DEFAULT_MAX_MS: u64 = 600_000;

fn default_ms(age_ms: u64) -> u64 {
    if age_ms < YOUNG_MS { 0 } else { (age_ms / AGE_SHARE).clamp(DEFAULT_MIN_MS, DEFAULT_MAX_MS) }
}

impl Job {
    /// When the grace of an attempt ends. `None` if the attempt is not disconnected.
    pub fn grace_until(&self, attempt: &Attempt) -> Option<Timestamp> {
        let AttemptPhase::Disconnected(since) = attempt.phase() else { return None };
        let age_ms = since.since(attempt.award.started_at?);
        Some(
            since
                .after_ms(self.spec.disconnect_grace_secs().map_or(default_ms(age_ms), |secs| u64::from(secs) * 1_000)),
        )
    }

    pub fn is_in_grace(&self, attempt: &Attempt, now: Timestamp) -> bool {
        self.grace_until(attempt).is_some_and(|until| now < until)
    }

    /// Whether another award could cost an attempt that is in its grace.
    ///
    /// `has_ended` is a guess from a closed connection, and a tunnel or load balancer closes connections too. So it ends
    /// only the default grace, never one that the client has set.
    pub fn waits_for_worker(&self, now: Timestamp, has_ended: &dyn Fn(WorkerId) -> bool) -> bool {
        let is_given_up =
            |attempt: &Attempt| self.spec.disconnect_grace_secs().is_none() && has_ended(attempt.award.worker);
        self.attempts.len() >= self.attempts_max()
            && self.attempts.iter().any(|it| self.is_in_grace(it, now) && !is_given_up(it))
    }
}

#[cfg(test)]
mod tests {
    use crate::apply::Position;
    use crate::jobs::extension::JobExtension;
    use crate::testing::fixtures;
    use crate::workers::worker::Liveness;
    use crate::{Command, JobId, LogEntry, PeerId, Price};

    use super::*;

    /// A job whose worker went offline after it had run for `age_secs`, and the time of that.
    fn disconnected_after(age_secs: u64) -> (Job, Timestamp) {
        let (job, worker) = (JobId([1; 16]), PeerId([1; 32]));
        let assign = Command::Assign { job, attempt: 1, worker, price: Price(0), lease_ms: 9, evidence: None };
        let mut state =
            fixtures::first_state(worker, 1, [job], vec![assign, Command::Started { job, attempt: 1, worker }]);
        assert!(!state.job(job).unwrap().waits_for_worker(state.now(), &|_| false), "the worker is online");
        let (at, offline) = (state.now().after_ms(age_secs * 1_000), Liveness::Offline);
        let commands = vec![Command::SetLiveness { worker, liveness: offline }];
        state.apply(Position { index: 2, term: 1 }, &LogEntry { at, commands });
        (Job::clone(state.job(job).unwrap()), at)
    }

    #[test]
    fn the_grace_grows_with_the_age_of_the_run() {
        let grace_secs = |age_secs| {
            let (job, at) = disconnected_after(age_secs);
            job.grace_until(&job.attempts[0]).unwrap().since(at) / 1_000
        };
        assert_eq!([0, 19, 20, 180, 3_600].map(grace_secs), [0, 0, 15, 45, 600]);
    }

    #[test]
    fn a_closed_connection_ends_the_default_grace_but_not_that_of_the_client() {
        let (job, at) = disconnected_after(60);
        assert_eq!([false, true].map(|has_ended| job.waits_for_worker(at, &|_| has_ended)), [true, false]);
        let (mut job, at) = disconnected_after(1);
        job.spec.extensions = [JobExtension::DisconnectGraceSecs(60)].into();
        let waits = |ms, has_ended| job.waits_for_worker(at.after_ms(ms), &|_| has_ended);
        assert_eq!([waits(59_999, false), waits(60_000, false), waits(0, true)], [true, false, true]);
    }
}
