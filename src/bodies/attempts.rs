//! The outcome of each attempt, derived from the job's history.

use ciro_domain::Timestamp;
use ciro_domain::jobs::job::{Cause, Job, JobState, Transition};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::job_error::ErrorBody;
use crate::json_format;

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = Attempt)]
pub struct AttemptBody {
    pub attempt: u32,
    pub worker_id: Option<String>,
    #[schema(format = DateTime)]
    pub awarded_at: Option<String>,
    #[schema(format = DateTime)]
    pub started_at: Option<String>,
    #[schema(format = DateTime)]
    pub ended_at: Option<String>,
    /// assigned or running while the attempt is active. Then how it ended: completed, failed, declined, lease_expired,
    /// worker_lost, deadline_passed or cancelled. With redundancy also voted, except for the run whose vote decided.
    /// With a check also held and rejected.
    #[schema(
        pattern = "^(assigned|running|completed|voted|held|rejected|failed|declined|lease_expired|worker_lost|deadline_passed|cancelled)$"
    )]
    pub outcome: String,
    /// The error of the attempt that failed last, unless something else went wrong since. Errors of earlier attempts
    /// are not stored.
    pub error: Option<ErrorBody>,
}

/// Attempts that the history still has, oldest first.
pub fn of(job: &Job) -> Vec<AttemptBody> {
    let mut attempts: Vec<AttemptBody> = Vec::new();
    for line in job.history.iter().filter(|line| line.attempt > 0 && line.cause != Cause::Reopened) {
        // With redundancy, the lines of parallel runs alternate.
        match attempts.iter_mut().find(|attempt| attempt.attempt == line.attempt) {
            Some(attempt) => attempt.take(line),
            None => attempts.push(AttemptBody::of(line)),
        }
        // The end of a job or of a voting round also ends the runs that were still active, without a line for each.
        if line.state.is_final() || line.cause == Cause::NoQuorum {
            attempts.iter_mut().for_each(|attempt| attempt.end("cancelled", line.at));
        }
    }
    if let Some(line) = job.history.iter().rev().find(|line| sets_error(line.cause)) {
        let at = Some(json_format::time(line.at));
        let ended = |attempt: &&mut AttemptBody| attempt.attempt == line.attempt && attempt.ended_at == at;
        if let Some(attempt) = attempts.iter_mut().find(ended).filter(|_| line.cause != Cause::NoQuorum) {
            attempt.error = job.error.as_deref().map(ErrorBody::of);
        }
    }
    attempts
}

/// Whether a line with this cause sets the job's error. The error belongs to the last such line.
fn sets_error(cause: Cause) -> bool {
    match cause {
        Cause::Failed
        | Cause::Retry
        | Cause::LeaseExpired
        | Cause::WorkerLost
        | Cause::DeadlinePassed
        | Cause::Cancelled
        | Cause::Rejected
        | Cause::NoQuorum => true,
        Cause::Submitted
        | Cause::Awarded
        | Cause::Started
        | Cause::Completed
        | Cause::Declined
        | Cause::Reopened
        | Cause::Held
        | Cause::Voted => false,
    }
}

impl AttemptBody {
    fn of(line: &Transition) -> Self {
        let mut body = Self {
            attempt: line.attempt,
            worker_id: None,
            awarded_at: None,
            started_at: None,
            ended_at: None,
            outcome: JobState::Assigned.as_str().to_owned(),
            error: None,
        };
        body.take(line);
        body
    }

    fn take(&mut self, line: &Transition) {
        let at = json_format::time(line.at);
        if let Some(worker) = line.worker {
            self.worker_id = Some(worker.to_string());
        }
        let outcome = match line.cause {
            Cause::Awarded => return self.awarded_at = Some(at),
            Cause::Started => {
                // A worker that returns to its attempt causes this line too, so the end is cleared.
                (self.outcome, self.ended_at) = (JobState::Running.as_str().to_owned(), None);
                self.started_at.get_or_insert(at);
                return;
            }
            Cause::Completed => "completed",
            Cause::Failed | Cause::Retry => "failed",
            Cause::Declined => "declined",
            Cause::LeaseExpired => "lease_expired",
            Cause::WorkerLost => "worker_lost",
            Cause::DeadlinePassed => "deadline_passed",
            Cause::Cancelled => "cancelled",
            Cause::Voted => "voted",
            Cause::Held => "held",
            Cause::Rejected => "rejected",
            Cause::Submitted | Cause::Reopened | Cause::NoQuorum => return,
        };
        // The run ended with its vote. Whether the vote decided the job is only known from a later line.
        if matches!(self.outcome.as_str(), "voted" | "held")
            && matches!(line.cause, Cause::Completed | Cause::Failed | Cause::Rejected)
        {
            self.outcome = outcome.to_owned();
        }
        self.end(outcome, line.at);
    }

    /// Ignores what follows the end of an attempt, such as a cancellation of the job.
    fn end(&mut self, outcome: &'static str, at: Timestamp) {
        if self.ended_at.is_none() {
            self.outcome = outcome.to_owned();
            self.ended_at = Some(json_format::time(at));
        }
    }
}

#[cfg(test)]
mod tests {
    use ciro_domain::jobs::job::{JobError, Source};
    use ciro_domain::{Digest, JobId};
    use ciro_submission::{Submission, decode};

    use super::*;

    /// A job with this history, one line per second.
    fn job(state: JobState, lines: &[(Cause, u32, JobState)]) -> Job {
        let submission: Submission = decode::json(br#"{"type":"sha256","payload":""}"#).unwrap();
        let line = |(second, &(cause, attempt, state)): (usize, &(Cause, u32, JobState))| {
            let at = Timestamp::default().after_ms(second as u64 * 1_000);
            Transition { index: 1, term: 1, at, state, attempt, cause, worker: None }
        };
        Job {
            id: JobId([1; 16]),
            spec: submission.check(16).unwrap().spec,
            fingerprint: Digest::default(),
            source: Source::Api,
            state,
            attempt: lines.iter().map(|line| line.1).max().unwrap_or_default(),
            failures: 0,
            attempts: vec![],
            outcome: None,
            error: Some(Box::new(JobError { code: "x".to_owned(), detail: String::new() })),
            submitted_at: Timestamp::default(),
            queued_at: Timestamp::default(),
            submitted_index: 1,
            finished_at: None,
            awaits_chain: false,
            next_attempt_at: Timestamp::default(),
            callback: None,
            history: lines.iter().enumerate().map(line).collect(),
        }
    }

    fn told(job: &Job) -> Vec<(String, Option<String>, bool)> {
        let second = |time: String| time["1970-01-01T00:00:".len()..][..2].to_owned();
        of(job).into_iter().map(|a| (a.outcome, a.ended_at.map(second), a.error.is_some())).collect()
    }

    fn is(outcome: &str, ended: &str, error: bool) -> (String, Option<String>, bool) {
        (outcome.to_owned(), Some(ended.to_owned()), error)
    }

    #[test]
    fn the_end_of_a_job_sets_the_outcome_of_all_its_runs() {
        use Cause::{Awarded, Cancelled, Completed, Failed, Started, Voted};
        use JobState::Running;
        let begun = [(Awarded, 1, Running), (Awarded, 2, Running), (Awarded, 3, Running), (Started, 3, Running)];
        let votes = [(Voted, 2, Running), (Voted, 1, Running)];
        let ended = |cause, attempt, state| {
            let last = [(cause, attempt, state)];
            told(&job(state, &[&begun[..], &votes[..], &last[..]].concat()))
        };
        let completed = ended(Completed, 2, JobState::Completed);
        assert_eq!(completed, [is("voted", "05", false), is("completed", "04", false), is("cancelled", "06", false)]);
        let failed = ended(Failed, 1, JobState::Failed);
        assert_eq!(failed[1..], [is("voted", "04", false), is("cancelled", "06", false)]);
        assert_eq!(failed[0].0, "failed");
        let cancelled = ended(Cancelled, 3, JobState::Cancelled);
        assert_eq!(cancelled, [is("voted", "05", false), is("voted", "04", false), is("cancelled", "06", true)]);
    }

    #[test]
    fn a_voting_round_without_majority_ends_its_runs_without_an_error() {
        use JobState::{Assigned, Pending};
        let lines = [
            (Cause::Awarded, 1, Assigned),
            (Cause::Awarded, 2, Assigned),
            (Cause::Voted, 1, Assigned),
            (Cause::NoQuorum, 2, Pending),
            (Cause::Awarded, 3, Assigned),
        ];
        let ends = [is("voted", "02", false), is("cancelled", "03", false), ("assigned".into(), None, false)];
        assert_eq!(told(&job(Assigned, &lines)), ends);
    }

    #[test]
    fn an_attempt_continues_when_its_worker_returns() {
        use Cause::{Awarded, Completed, Started, WorkerLost};
        use JobState::{Pending, Running};
        let begun = [(Awarded, 1, Running), (Started, 1, Running), (WorkerLost, 1, Pending)];
        assert_eq!(told(&job(Pending, &begun)), [is("worker_lost", "02", true)]);
        let back = [&begun[..], &[(Started, 1, Running)]].concat();
        assert_eq!(told(&job(Running, &back)), [("running".into(), None, false)]);
        assert_eq!(of(&job(Running, &back))[0].started_at.as_deref(), Some("1970-01-01T00:00:01.000Z"));
        let ended = [&back[..], &[(Completed, 1, JobState::Completed)]].concat();
        assert_eq!(told(&job(JobState::Completed, &ended)), [is("completed", "04", false)]);
    }

    #[test]
    fn an_error_belongs_to_the_attempt_that_it_ended() {
        use JobState::{Assigned, Cancelled, Pending};
        let retried = [(Cause::Awarded, 1, Assigned), (Cause::Retry, 1, Pending), (Cause::Awarded, 2, Assigned)];
        assert_eq!(told(&job(Assigned, &retried)), [is("failed", "01", true), ("assigned".into(), None, false)]);
        let cancelled = [&retried[..2], &[(Cause::Cancelled, 1, Cancelled)][..]].concat();
        assert_eq!(
            told(&job(Cancelled, &cancelled)),
            [is("failed", "01", false)],
            "the job's error now belongs to the cancellation"
        );
    }
}
