//! The parallel attempts of a job with redundancy, as clients see them. The API calls them `runs`.

use ciro_domain::Job;
use ciro_domain::jobs::attempt::{Attempt, Vote};
use ciro_domain::jobs::phase::AttemptPhase;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::job_error::ErrorBody;
use crate::json_format;

/// One of the runs of a job with redundancy.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = Run)]
pub struct RunBody {
    pub attempt: u32,
    pub worker_id: String,
    /// Whether the worker was trusted. Its vote then outweighs those of strangers.
    pub trusted: bool,
    /// assigned and running: the run is active. voted: it returned a result or failed permanently, and waits for the
    /// other runs. agreed: its result is the job's. outvoted: the majority returned another result. failed: the worker
    /// reports that the job cannot be run. cancelled: the job ended without this run. silent: the worker is offline;
    /// the run continues if the worker returns before another one takes its place and before the lease ends.
    #[schema(pattern = "^(assigned|running|silent|voted|agreed|outvoted|failed|cancelled)$")]
    pub state: String,
    /// The worker's declared region at the time of the award.
    pub region: String,
    pub country: String,
    /// Price of the worker's bid, in the smallest unit of the token.
    pub price: String,
    /// The part of `price` that is paid only for the time used.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub hourly_part: Option<String>,
    /// The amount owed to the worker, which is 0 unless its result is the job's. Null until that is decided.
    pub owed: Option<String>,
    #[schema(format = DateTime)]
    pub assigned_at: String,
    #[schema(format = DateTime)]
    pub started_at: Option<String>,
    /// End of the lease, while the worker has one.
    #[schema(format = DateTime)]
    pub lease_until: Option<String>,
    #[schema(format = DateTime)]
    pub voted_at: Option<String>,
    /// Shown only after the job has ended, because workers that still run it could copy the result.
    pub output_sha256: Option<String>,
    /// Shown only after the job has ended.
    pub error: Option<ErrorBody>,
}

impl RunBody {
    /// `None` for a job without redundancy, whose only attempt is described by the job itself.
    pub fn all(job: &Job, is_free: bool) -> Option<Vec<Self>> {
        (job.spec.redundancy > 1).then(|| job.attempts.iter().map(|it| Self::of(job, it, is_free)).collect())
    }

    fn of(job: &Job, attempt: &Attempt, is_free: bool) -> Self {
        let (award, voting) = (&attempt.award, attempt.voting.as_deref());
        let told = attempt.vote().filter(|_| job.state.is_final());
        let (output, error) = match told {
            Some(Vote::Output(outcome)) => (Some(outcome.output_sha256.to_string()), None),
            Some(Vote::Failure(error)) => (None, Some(ErrorBody::of(error))),
            None => (None, None),
        };
        let held = job.held_attempt(attempt.number).is_some();
        Self {
            attempt: attempt.number,
            worker_id: award.worker.to_string(),
            trusted: job.was_trusted(attempt.number),
            state: state(job, attempt).to_owned(),
            region: voting.map_or_else(String::new, |voting| voting.region.clone()),
            country: voting.map_or_else(String::new, |voting| voting.country.clone()),
            price: award.price.to_string(),
            hourly_part: job.hourly_part(attempt).map(|part| part.amount.to_string()),
            owed: job.owed(attempt).map(|price| if is_free { "0".to_owned() } else { price.to_string() }),
            assigned_at: json_format::time(award.assigned_at),
            started_at: award.started_at.map(json_format::time),
            lease_until: held.then(|| json_format::time(award.lease_until)),
            voted_at: attempt.voted_at().map(json_format::time),
            output_sha256: output,
            error,
        }
    }
}

fn state(job: &Job, attempt: &Attempt) -> &'static str {
    let ended = job.state.is_final();
    match attempt.phase() {
        AttemptPhase::Voted(Vote::Failure(_)) if ended => "failed",
        AttemptPhase::Voted(Vote::Output(_)) if job.counts(attempt) => "agreed",
        AttemptPhase::Voted(Vote::Output(_)) if job.outcome.is_some() => "outvoted",
        AttemptPhase::Voted(_) => "voted",
        _ if ended => "cancelled",
        AttemptPhase::Disconnected(_) => "silent",
        AttemptPhase::Running => "running",
        AttemptPhase::Assigned => "assigned",
    }
}

/// The progress of the attempts of a job with redundancy, as text; empty for other jobs.
pub fn progress(job: &Job) -> String {
    if job.spec.redundancy <= 1 || job.state.is_final() {
        return String::new();
    }
    let (asked, quorum) = (job.attempts_max(), job.quorum());
    let (votes, going) =
        (job.attempts.iter().filter(|it| it.vote().is_some()).count(), job.attempts_in_force().count());
    let missing = asked.saturating_sub(votes + going);
    format!(
        "; {quorum} of {asked} runs must agree: {votes} have a result, {going} are running, {missing} wait for a worker"
    )
}
