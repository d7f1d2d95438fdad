//! Check of a worker's report against this node's state, before it is sent to the log.
//!
//! Anybody can register and sign reports, and every node stores each log entry, even one that is refused. So reports
//! that can not count are kept out of the log.
//!
//! This node may lag behind the log. So a report is refused only for reasons that can not change: an attempt keeps
//! the worker that it was awarded to, an attempt that has ended does not begin again, and an ended job accepts no more
//! results. What this node does not know is decided after it has caught up: [`ReportCheck::CatchUpFirst`].
//!
//! A report for an existing attempt is always passed on, even if its lease has expired or its worker is offline: the
//! log decides whether it still counts. An attempt accepts only one report, so this can not be used to fill the log
//! with refusals.

use ciro_domain::command::{Applied, Reply};
use ciro_domain::jobs::messages::{Complete, Fail};
use ciro_domain::{Command, JobId, Rejection, State, WorkerId};

/// The result of the check.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum ReportCheck {
    /// The report may count: the log decides.
    AskLog,
    /// The log's answer is certain, and will not change.
    Certain(Reply),
    /// The log would refuse the report, unless this node lags behind.
    CatchUpFirst(Rejection),
}

impl ReportCheck {
    /// Whether the worker reports an attempt that was awarded to another one. That never happens by mistake, however
    /// late a report is.
    pub fn is_forged(&self) -> bool {
        matches!(self, Self::Certain(Err(Rejection::WrongWorker { .. })))
    }

    /// The answer that is given without the log, once the node has caught up.
    pub fn answer(self) -> Option<Reply> {
        match self {
            Self::AskLog => None,
            Self::Certain(reply) => Some(reply),
            Self::CatchUpFirst(refusal) => Some(Err(refusal)),
        }
    }
}

/// Checks one report.
pub(super) fn check(state: &State, report: &Command) -> ReportCheck {
    match report {
        Command::Complete(complete) => {
            let Complete { job, attempt, worker, .. } = **complete;
            let taken = state.job(job).is_some_and(|job| job.has_taken(complete));
            if taken {
                ReportCheck::Certain(Ok(Applied::Unchanged))
            } else {
                check_attempt(state, job, attempt, worker)
            }
        }
        Command::Fail(fail) | Command::FailAfter { fail, .. } => {
            let Fail { job, attempt, worker, .. } = **fail;
            check_attempt(state, job, attempt, worker)
        }
        Command::Decline { job, attempt, worker } | Command::NotReady { job, attempt, worker } => {
            check_attempt(state, *job, *attempt, *worker)
        }
        _ => ReportCheck::AskLog,
    }
}

/// Checks what a report says about its attempt.
fn check_attempt(state: &State, id: JobId, attempt: u32, worker: WorkerId) -> ReportCheck {
    let Some(job) = state.job(id) else {
        let unknown = Rejection::UnknownJob(id);
        // A job that left memory has ended.
        return if state.remembers(id) {
            ReportCheck::Certain(Err(unknown))
        } else {
            ReportCheck::CatchUpFirst(unknown)
        };
    };
    let stale = Rejection::StaleAttempt { job: id, sent: attempt, current: job.attempt };
    if attempt > job.attempt {
        return ReportCheck::CatchUpFirst(stale);
    }
    if job.worker_of(attempt).is_some_and(|holder| holder != worker) {
        return ReportCheck::Certain(Err(Rejection::WrongWorker { job: id, worker }));
    }
    if job.state.is_final() {
        return ReportCheck::Certain(Err(Rejection::Finished { job: id, state: job.state }));
    }
    if job.held_attempt(attempt).is_some() { ReportCheck::AskLog } else { ReportCheck::Certain(Err(stale)) }
}

#[cfg(test)]
mod tests {
    use ciro_domain::apply::Position;
    use ciro_domain::command::LogEntry;
    use ciro_domain::jobs::job::Source;
    use ciro_domain::jobs::messages::Submit;
    use ciro_domain::testing::fixtures;
    use ciro_domain::workers::worker::{Capabilities, Liveness};
    use ciro_domain::{Digest, JobState, PeerId, Price, Timestamp};

    use super::*;

    const JOB: JobId = JobId([7; 16]);
    const ANN: WorkerId = PeerId([1; 32]);
    const BOB: WorkerId = PeerId([2; 32]);

    /// Applies commands one by one.
    struct Log(State);

    impl Log {
        /// A job that `ANN` runs as attempt 1, one of `redundancy`.
        fn new(redundancy: u8) -> Self {
            let mut log = Self(fixtures::empty());
            for worker in [ANN, BOB] {
                let capabilities = Capabilities {
                    cpu_cores: 1,
                    job_types: vec!["sha256".to_owned()],
                    max_parallel_jobs: 4,
                    ..Capabilities::default()
                };
                let (capabilities, version) = (Box::new(capabilities), String::new());
                log.apply(Command::RegisterWorker { worker, capabilities, location: Default::default(), version });
            }
            let spec = ciro_domain::JobSpec { redundancy, ..fixtures::spec() };
            let (payload, fingerprint) = (Some(fixtures::INPUT.to_vec()), Digest::default());
            log.apply(Command::Submit(Box::new(Submit { id: JOB, spec, payload, fingerprint, source: Source::Api })));
            log.assign(1, ANN);
            log
        }

        fn apply(&mut self, command: Command) {
            let reply = self.answer(command);
            assert!(reply.is_ok(), "{reply:?}");
        }

        fn answer(&mut self, command: Command) -> Reply {
            let position = Position { index: self.0.applied() + 1, term: 1 };
            // Later than any pause between attempts.
            let record = LogEntry { at: Timestamp(position.index * 1_000_000), commands: vec![command] };
            self.0.apply(position, &record).remove(0)
        }

        fn assign(&mut self, attempt: u32, worker: WorkerId) {
            self.apply(Command::Assign { job: JOB, attempt, worker, price: Price(1), lease_ms: 1_000, evidence: None });
        }

        fn expire(&mut self, attempt: u32) {
            self.apply(Command::Expire { job: JOB, attempt });
        }

        fn check(&self, report: &Command) -> ReportCheck {
            check(&self.0, report)
        }
    }

    fn result(job: JobId, attempt: u32, worker: WorkerId) -> Command {
        Command::Complete(Box::new(Complete {
            job,
            attempt,
            worker,
            output: b"out".to_vec(),
            kept_size: 0,
            output_sha256: Digest::of(b"out"),
            exit_code: 0,
            duration_ms: 1,
            signature: vec![7; 64],
        }))
    }

    fn failure(attempt: u32, worker: WorkerId) -> Command {
        let (code, detail) = ("exit_code".to_owned(), String::new());
        Command::Fail(Box::new(Fail { job: JOB, attempt, worker, code, detail, retryable: true }))
    }

    fn stale(sent: u32, current: u32) -> Rejection {
        Rejection::StaleAttempt { job: JOB, sent, current }
    }

    #[test]
    fn a_report_about_another_workers_run_is_forged() {
        let mut log = Log::new(1);
        for report in [result(JOB, 1, BOB), failure(1, BOB)] {
            let check = log.check(&report);
            assert_eq!(check, ReportCheck::Certain(Err(Rejection::WrongWorker { job: JOB, worker: BOB })));
            assert!(check.is_forged());
        }
        assert_eq!(log.check(&result(JOB, 1, ANN)), ReportCheck::AskLog);
        log.expire(1);
        assert!(log.check(&result(JOB, 1, BOB)).is_forged(), "an expired run still belongs to its worker");
        log.assign(2, BOB);
        log.apply(result(JOB, 2, BOB));
        assert!(log.check(&result(JOB, 2, ANN)).is_forged(), "also after the job has ended");
    }

    #[test]
    fn a_late_result_is_refused_without_an_offence() {
        let mut log = Log::new(1);
        assert_eq!(log.check(&result(JOB, 1, ANN)), ReportCheck::AskLog, "the run exists");
        log.expire(1);
        for late in [result(JOB, 1, ANN), failure(1, ANN)] {
            let check = log.check(&late);
            assert_eq!(check, ReportCheck::Certain(Err(stale(1, 1))));
            assert!(!check.is_forged());
            let answer = log.answer(late);
            assert!(
                matches!(answer, Err(Rejection::StaleAttempt { .. })),
                "the log must give the same answer: {answer:?}"
            );
        }
        log.assign(2, BOB);
        assert_eq!(log.check(&result(JOB, 1, ANN)), ReportCheck::Certain(Err(stale(1, 2))));
        log.apply(result(JOB, 2, BOB));
        let ended = Rejection::Finished { job: JOB, state: JobState::Completed };
        assert_eq!(log.check(&failure(1, ANN)), ReportCheck::Certain(Err(ended)));
    }

    #[test]
    fn results_of_a_worker_that_was_offline_may_still_count() {
        let mut log = Log::new(1);
        log.apply(Command::Started { job: JOB, attempt: 1, worker: ANN });
        log.apply(Command::SetLiveness { worker: ANN, liveness: Liveness::Offline });
        assert_eq!(log.check(&result(JOB, 1, ANN)), ReportCheck::AskLog);
        log.apply(result(JOB, 1, ANN));
    }

    #[test]
    fn a_repeated_result_is_accepted_again() {
        let mut log = Log::new(1);
        log.apply(result(JOB, 1, ANN));
        assert_eq!(log.check(&result(JOB, 1, ANN)), ReportCheck::Certain(Ok(Applied::Unchanged)));
    }

    #[test]
    fn reports_about_unknown_attempts_are_decided_after_catching_up() {
        let log = Log::new(1);
        let other = JobId([8; 16]);
        assert_eq!(log.check(&result(other, 1, ANN)), ReportCheck::CatchUpFirst(Rejection::UnknownJob(other)));
        let ahead = log.check(&result(JOB, 2, BOB));
        assert_eq!(ahead, ReportCheck::CatchUpFirst(stale(2, 1)), "the award may not have been applied here yet");
        assert_eq!(ahead.answer(), Some(Err(stale(2, 1))));
        assert_eq!(log.check(&result(JOB, 0, ANN)), ReportCheck::Certain(Err(stale(0, 1))), "attempt 0 does not exist");
    }

    #[test]
    fn reports_of_redundant_runs_are_all_passed_on() {
        let mut log = Log::new(3);
        log.assign(2, BOB);
        for (attempt, worker) in [(1, ANN), (2, BOB)] {
            assert_eq!(log.check(&result(JOB, attempt, worker)), ReportCheck::AskLog);
        }
        log.apply(result(JOB, 1, ANN));
        assert_eq!(
            log.check(&result(JOB, 1, ANN)),
            ReportCheck::Certain(Ok(Applied::Unchanged)),
            "the worker's vote is recorded"
        );
    }
}
