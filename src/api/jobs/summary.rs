//! `GET /jobs/summary`: waiting and failed jobs in memory, counted by their reasons.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ciro_base::clock;
use ciro_domain::{Job, JobId, JobState, State, Timestamp};
use serde::Serialize;
use utoipa::ToSchema;
use warp::reply::Response;

use super::explain::Reasons;
use crate::access::{Need, Scope};
use crate::problem::Problem;
use crate::request::Request;
use crate::route::Route;
use crate::{Api, Context, json_format, respond};

/// How long the summary of all jobs is used again.
const KEPT: Duration = Duration::from_secs(2);

const GROUPS_MAX: usize = 50;

/// The last summary of all jobs. Its lock lets one request count for those that come meanwhile.
pub type Cache = tokio::sync::Mutex<Option<(Instant, Arc<Summary>)>>;

pub(super) fn route() -> Route {
    Route::get(Need::SeeJobs, "/jobs/summary", "Count waiting and failed jobs by their reasons", get)
        .answers::<Summary>(200, "The largest 50 groups of each kind, of jobs in memory. Up to 2 s old")
}

#[derive(Serialize, ToSchema)]
#[schema(as = JobSummary)]
pub struct Summary {
    /// Jobs in memory by state.
    counts: BTreeMap<&'static str, usize>,
    waiting: Vec<GroupBody>,
    failed: Vec<GroupBody>,
}

#[derive(Serialize, ToSchema)]
#[schema(as = JobGroup)]
struct GroupBody {
    r#type: String,
    /// For waiting jobs the `reason` of their explanation, or `unknown`; for failed ones the code of their error. Only
    /// the leader knows price_too_low.
    reason: String,
    exit_code: Option<i32>,
    count: usize,
    /// Since when the example waits, or when it failed.
    #[schema(format = DateTime)]
    oldest_at: String,
    /// The oldest job. Of waiting jobs, the oldest that is first in its queue.
    #[schema(format = "uuid")]
    example_id: String,
}

/// By type, reason and exit code: the number of jobs, and the oldest of them.
#[derive(Default)]
struct Groups<'a>(BTreeMap<Key<'a>, (usize, (Timestamp, JobId))>);

type Key<'a> = (&'a str, &'a str, Option<i32>);

impl<'a> Groups<'a> {
    fn add(&mut self, job: &'a Job, reason: &'a str, exit_code: Option<i32>, jobs: usize) {
        let own = (job.finished_at.unwrap_or(job.queued_at), job.id);
        let (count, oldest) = self.0.entry((&job.spec.kind, reason, exit_code)).or_insert((0, own));
        (*count, *oldest) = (*count + jobs, own.min(*oldest));
    }

    fn largest(self) -> Vec<GroupBody> {
        let mut groups = Vec::from_iter(self.0);
        groups.sort_by_key(|(_, (count, _))| std::cmp::Reverse(*count));
        let body = |((kind, reason, exit_code), (count, (at, id))): (Key<'_>, (usize, (Timestamp, JobId)))| GroupBody {
            r#type: kind.to_owned(),
            reason: reason.to_owned(),
            exit_code,
            count,
            oldest_at: json_format::time(at),
            example_id: id.to_string(),
        };
        groups.into_iter().take(GROUPS_MAX).map(body).collect()
    }
}

fn summarise(context: &Context, state: &State, scope: Scope) -> Summary {
    let (mut reasons, mut waiting, mut failed) = (Reasons::new(context, state), Groups::default(), Groups::default());
    for (job, jobs) in state.queues().filter(|(job, _)| scope.lists(job.source) && job.state == JobState::Pending) {
        waiting.add(job, reasons.of(job).unwrap_or("unknown"), None, jobs);
    }
    let mut counts = [0; JobState::ALL.len()];
    for job in state.jobs_after(None).filter(|job| scope.lists(job.source)) {
        counts[job.state as usize] += 1;
        match (job.state, &job.error) {
            (JobState::Failed, Some(error)) => failed.add(job, &error.code, error.exit_code(), 1),
            // These jobs are in no queue.
            (JobState::Pending, _) if job.next_attempt_at > state.now() || !job.needs_run() => {
                waiting.add(job, reasons.of(job).unwrap_or("unknown"), None, 1);
            }
            _ => {}
        }
    }
    let counts = JobState::ALL.into_iter().map(|state| (state.as_str(), counts[state as usize])).collect();
    Summary { counts, waiting: waiting.largest(), failed: failed.largest() }
}

async fn get(api: Api, request: Request) -> Result<Response, Problem> {
    let (context, scope) = (Arc::clone(&api.context), request.caller.scope);
    let counted = api.run_blocking(move || summarise(&context, &context.client.view(), scope));
    if scope != Scope::All {
        return respond::json(&counted.await?);
    }
    let mut cache = api.job_summary.lock().await;
    let summary = match cache.as_ref().filter(|(at, _)| at.elapsed() < KEPT) {
        Some((_, summary)) => Arc::clone(summary),
        None => Arc::clone(&cache.insert((clock::instant(), Arc::new(counted.await?))).1),
    };
    respond::json(&*summary)
}
