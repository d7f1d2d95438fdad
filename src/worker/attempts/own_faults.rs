//! Finds the job types that fail because of this machine, although their failures look like the job's.
//!
//! The evidence is that other workers complete the jobs that failed here, which the leader reports. After
//! [`EVIDENCE_MIN`] such jobs the type is paused. From then on it is suspect: each failure pauses it for a moment, and
//! each further job that others complete for twice as long as before. The first job that completes here ends all that.
//!
//! Pure: the caller keeps the pauses.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use ciro_base::wire;
use ciro_domain::jobs::attempt_end::FailureKind;

use super::failure_pause::FAILURE_PAUSE;
use super::running_attempts::Key;
use crate::executor::Failure;

const EVIDENCE_MIN: u32 = 3;

const PAUSE_FIRST: Duration = Duration::from_secs(30);
const PAUSE_MAX: Duration = Duration::from_secs(600);

/// Failed attempts that are remembered of each type. The first are kept, since others complete those first.
const FAILED_MAX: usize = 1_024;

/// A job type that is to be paused.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Verdict {
    pub kind: String,
    pub length: Duration,
    /// The reason for people. It has no text of a job, because all nodes show it.
    pub reason: String,
}

/// The failures of each job type since its last completed job.
#[derive(Debug, Default)]
pub(crate) struct OwnFaults(BTreeMap<String, Failures>);

#[derive(Debug, Default)]
struct Failures {
    /// Those since the last verdict, with their summaries.
    attempts: VecDeque<(Key, String)>,
    completed_elsewhere: u32,
    last_pause: Option<Duration>,
}

impl OwnFaults {
    pub fn completed(&mut self, kind: &str) {
        self.0.remove(kind);
    }

    pub fn failed(&mut self, key: Key, kind: &str, failure: &Failure) -> Option<Verdict> {
        if failure.code == wire::NOT_READY || FailureKind::of(failure.code).is_blameless {
            return None;
        }
        let failures = self.0.entry(kind.to_owned()).or_default();
        let summary = match failure.exit_code {
            0 => failure.code.to_owned(),
            exit_code => format!("exit code {exit_code}"),
        };
        let reason = format!("jobs still fail here ({summary})");
        if failures.attempts.len() >= FAILED_MAX {
            failures.attempts.remove(FAILED_MAX / 2);
        }
        failures.attempts.push_back((key, summary));
        failures.last_pause.map(|_| Verdict { kind: kind.to_owned(), length: FAILURE_PAUSE, reason })
    }

    pub fn completed_elsewhere(&mut self, key: Key) -> Option<Verdict> {
        let (kind, failures, (_, summary)) = self.0.iter_mut().find_map(|(kind, failures)| {
            let place = failures.attempts.iter().position(|(failed, _)| *failed == key)?;
            failures.attempts.remove(place).map(|attempt| (kind, failures, attempt))
        })?;
        failures.completed_elsewhere += 1;
        if failures.completed_elsewhere < EVIDENCE_MIN {
            return None;
        }
        failures.attempts.clear();
        let length = failures.last_pause.map_or(PAUSE_FIRST, |last| (last * 2).min(PAUSE_MAX));
        failures.last_pause = Some(length);
        let reason = format!("other workers complete jobs that fail here ({summary}), such as {}", key.0);
        Some(Verdict { kind: kind.clone(), length, reason })
    }
}

#[cfg(test)]
mod tests {
    use ciro_domain::JobId;

    use super::*;

    fn key(job: u8) -> Key {
        (JobId([job; 16]), 1)
    }

    fn fail(faults: &mut OwnFaults, job: u8) -> Option<Duration> {
        let failure = Failure { exit_code: 1, ..Failure::retryable("exit_code", "a client's secret") };
        faults.failed(key(job), "render", &failure).map(|verdict| verdict.length)
    }

    #[test]
    fn a_type_is_paused_when_others_complete_its_failures_and_longer_while_that_goes_on() {
        let mut faults = OwnFaults::default();
        assert!((1..=9).all(|job| fail(&mut faults, job).is_none()), "the jobs may be bad");
        assert!([1, 1, 2, 77].into_iter().all(|job| faults.completed_elsewhere(key(job)).is_none()));
        let verdict = faults.completed_elsewhere(key(3)).unwrap();
        assert_eq!((verdict.kind.as_str(), verdict.length), ("render", PAUSE_FIRST));
        assert!(verdict.reason.contains("exit code 1") && !verdict.reason.contains("secret"), "{}", verdict.reason);
        assert_eq!(faults.completed_elsewhere(key(4)), None, "it failed before the pause");

        assert_eq!(fail(&mut faults, 10), Some(FAILURE_PAUSE));
        assert_eq!(faults.completed_elsewhere(key(10)).map(|verdict| verdict.length), Some(2 * PAUSE_FIRST));
        faults.completed("render");
        assert_eq!(fail(&mut faults, 11), None, "the machine was mended");
    }

    #[test]
    fn jobs_that_fail_by_chance_pause_nothing() {
        let mut faults = OwnFaults::default();
        for job in 1..=9 {
            fail(&mut faults, job);
            assert_eq!(faults.completed_elsewhere(key(job)), None);
            faults.completed("render");
        }
    }
}
