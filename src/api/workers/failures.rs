//! `GET /workers/failures`: the attempts that have failed, also those of jobs that a retry has completed.
//!
//! A failure alone does not tell a bad worker from a bad job. So a worker *fails* a job type only if another worker has
//! completed a job that failed on it, and it has completed no job of that type since.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use ciro_bodies::attempts;
use ciro_bodies::job_error::ErrorBody;
use ciro_domain::access::Right;
use ciro_domain::jobs::job::{Cause, Transition};
use ciro_domain::workers::reputation::Fact;
use ciro_domain::workers::worker::WorkerState;
use ciro_domain::{Job, JobId, JobState, State, Timestamp, Worker, WorkerId};
use serde::Serialize;
use utoipa::ToSchema;
use warp::reply::Response;

use crate::problem::Problem;
use crate::request::Request;
use crate::request::params::{Kind, Param};
use crate::route::Route;
use crate::{Api, json_format, respond};

/// Entries of each list.
const LISTED_MAX: usize = 10;

pub fn route() -> Route {
    Route::get(Right::Read, "/workers/failures", "List failing workers, and the last failed attempts", get)
        .param(Param::new("worker", Kind::PeerId, "Only those of this worker."))
        .fresh()
        .answers::<Failures>(200, "The newest 10 of each kind, from the jobs in memory")
}

#[derive(Serialize, ToSchema)]
#[schema(as = WorkerFailures)]
struct Failures {
    /// Workers that still get jobs, although they fail those that others complete.
    failing: Vec<FailingWorker>,
    attempts: Vec<FailedAttempt>,
}

#[derive(Serialize, ToSchema)]
struct FailingWorker {
    worker_id: String,
    worker_name: Option<String>,
    r#type: String,
    /// Jobs that others have completed after it, since it last completed one of this type.
    jobs: usize,
    #[schema(format = DateTime)]
    last_failed_at: String,
}

#[derive(Serialize, ToSchema)]
struct FailedAttempt {
    worker_id: String,
    #[schema(format = "uuid")]
    job_id: String,
    job_name: Option<String>,
    job_state: &'static str,
    attempt: u32,
    #[schema(format = DateTime)]
    at: String,
    /// A job keeps only its last error, and none once it has completed. The log of the attempt may tell more.
    error: Option<ErrorBody>,
}

struct Failure<'a> {
    worker: WorkerId,
    job: &'a Job,
    line: &'a Transition,
}

async fn get(api: Api, request: Request) -> Result<Response, Problem> {
    let only = request.worker_filter("worker");
    let view = api.client().view();
    respond::json(&api.run_blocking(move || failures(&view, only)).await?)
}

fn failures(state: &State, only: Option<Option<WorkerId>>) -> Failures {
    let all = state.jobs_after(None).flat_map(|job| Failure::all_of(job));
    let mut failures: Vec<_> = all.filter(|failure| only.is_none_or(|only| only == Some(failure.worker))).collect();
    failures.sort_by_key(|failure| Reverse(failure.line.at));
    Failures {
        failing: failing(state, &failures),
        attempts: failures.iter().take(LISTED_MAX).map(Failure::body).collect(),
    }
}

/// `failures` has the newest first.
fn failing(state: &State, failures: &[Failure<'_>]) -> Vec<FailingWorker> {
    let completions = last_completions(state);
    let mut groups: BTreeMap<(WorkerId, &str), (Timestamp, BTreeSet<JobId>)> = BTreeMap::new();
    for failure in failures {
        let key = (failure.worker, failure.job.spec.kind.as_str());
        let completed_at = completions.get(&key).copied().unwrap_or_default();
        let is_rated = state.worker(failure.worker).is_some_and(|worker| is_rated_as_failed(worker, completed_at));
        if failure.job.state == JobState::Completed && completed_at < failure.line.at && is_rated {
            let (_, jobs) = groups.entry(key).or_insert((failure.line.at, BTreeSet::new()));
            jobs.insert(failure.job.id);
        }
    }
    let mut groups = Vec::from_iter(groups);
    groups.sort_by_key(|(_, (at, _))| Reverse(*at));
    let body = |((id, kind), (at, jobs)): ((WorkerId, &str), (Timestamp, BTreeSet<JobId>))| {
        let worker = state.worker(id)?;
        matches!(state.worker_state(worker), WorkerState::Online | WorkerState::Busy).then(|| FailingWorker {
            worker_id: id.to_string(),
            worker_name: worker.capabilities.name().map(str::to_owned),
            r#type: kind.to_owned(),
            jobs: jobs.len(),
            last_failed_at: json_format::time(at),
        })
    };
    groups.into_iter().filter_map(body).take(LISTED_MAX).collect()
}

/// An attempt also ends as failed if it is preempted or its worker stops. That is not rated.
fn is_rated_as_failed(worker: &Worker, since: Timestamp) -> bool {
    let failures = [Fact::FailedByWorker, Fact::FailedByJob, Fact::TimedOut, Fact::WrongResult];
    worker.changes.iter().any(|change| change.at > since && failures.contains(&change.fact))
}

/// When each worker last completed a job of each type.
fn last_completions(state: &State) -> BTreeMap<(WorkerId, &str), Timestamp> {
    let mut last = BTreeMap::new();
    for job in state.jobs_after(None) {
        if let Some((outcome, at)) = job.outcome.as_ref().zip(job.finished_at) {
            let newest = last.entry((outcome.worker, job.spec.kind.as_str())).or_insert(at);
            *newest = at.max(*newest);
        }
    }
    last
}

impl<'a> Failure<'a> {
    fn all_of(job: &'a Job) -> impl Iterator<Item = Self> {
        let lines = job.history.iter();
        let failed = lines.filter(|line| matches!(line.cause, Cause::Failed | Cause::Retry | Cause::Rejected));
        failed.filter_map(move |line| Some(Self { worker: line.worker?, job, line }))
    }

    fn error(&self) -> Option<ErrorBody> {
        attempts::of(self.job).into_iter().find(|attempt| attempt.attempt == self.line.attempt)?.error
    }

    fn body(&self) -> FailedAttempt {
        FailedAttempt {
            worker_id: self.worker.to_string(),
            job_id: self.job.id.to_string(),
            job_name: self.job.spec.name().map(str::to_owned),
            job_state: self.job.state.as_str(),
            attempt: self.line.attempt,
            at: json_format::time(self.line.at),
            error: self.error(),
        }
    }
}
