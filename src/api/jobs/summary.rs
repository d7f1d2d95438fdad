//! `GET /jobs/summary`: waiting and failed jobs in memory, counted by their reasons.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ciro_base::clock;
use ciro_bodies::summary::{GroupBody, Summary};
use ciro_domain::{Job, JobId, JobState, State, Timestamp};
use warp::reply::Response;

use super::explain::Reasons;
use super::filter::{self, Filter};
use super::too_low::{self, TooLow};
use crate::access::{Need, Scope};
use crate::problem::Problem;
use crate::request::Request;
use crate::route::Route;
use crate::{Api, Context, json_format, respond};
use ciro_bodies::job_error::ErrorBody;
use ciro_bodies::membership;
use ciro_bodies::totals::{Batches, Counts, Totals, by_state};

/// How long the summary of all jobs is used again.
const KEPT: Duration = Duration::from_secs(2);

const GROUPS_MAX: usize = 50;

/// The last summary of all jobs. Its lock lets one request count for those that come meanwhile.
pub type Cache = tokio::sync::Mutex<Option<(Instant, Arc<Summary>)>>;

pub(super) fn route() -> Route {
    Route::get(Need::SeeJobs, "/jobs/summary", "Count waiting and failed jobs by their reasons", get)
        .params(filter::params())
        .answers::<Summary>(
            200,
            "The largest 50 groups of each kind, of jobs in memory. Without a filter up to 2 s old",
        )
}

/// By type, reason and exit code: the number of jobs, and the oldest of them.
#[derive(Default)]
struct Groups<'a>(BTreeMap<Key<'a>, (usize, (Timestamp, JobId))>);

type Key<'a> = (&'a str, &'a str, Option<i32>);

impl<'a> Groups<'a> {
    fn add(&mut self, job: &'a Job, reason: &'a str, exit_code: Option<i32>) {
        let own = (job.finished_at.unwrap_or(job.queued_at), job.id);
        let (count, oldest) = self.0.entry((&job.spec.kind, reason, exit_code)).or_insert((0, own));
        (*count, *oldest) = (*count + 1, own.min(*oldest));
    }

    fn largest(self, state: &State) -> Vec<GroupBody> {
        let mut groups = Vec::from_iter(self.0);
        groups.sort_by_key(|(_, (count, _))| std::cmp::Reverse(*count));
        let body = |((kind, reason, exit_code), (count, (at, id))): (Key<'_>, (usize, (Timestamp, JobId)))| GroupBody {
            r#type: kind.to_owned(),
            reason: reason.to_owned(),
            exit_code,
            count,
            oldest_at: json_format::time(at),
            example_id: id.to_string(),
            example_name: state.job(id).and_then(|job| job.spec.name()).map(str::to_owned),
            example_project: state.job(id).and_then(|job| job.spec.run_labels()).map(|labels| labels.project.clone()),
            example_error: state.job(id).and_then(|job| job.error.as_deref()).map(ErrorBody::of),
        };
        groups.into_iter().take(GROUPS_MAX).map(body).collect()
    }
}

fn summarise(context: &Context, state: &State, too_low: &TooLow, request: &Request) -> Summary {
    let mut reasons = Reasons::new(context, state, too_low);
    let filter = Filter::or_all_states(request).narrowed(request, state, &mut reasons);
    let (mut waiting, mut failed, mut batches) = (Groups::default(), Groups::default(), Batches::default());
    let (mut counts, mut jobs) = (Counts::default(), Vec::new());
    let mut outdating = super::batches::outdating(&context.client);
    for job in state.jobs_after(None).filter(|job| filter.takes(job)) {
        counts[job.state as usize] += 1;
        batches.add(state, job, &mut outdating);
        jobs.push(&**job);
        match (job.state, &job.error) {
            (JobState::Failed, Some(error)) => failed.add(job, &error.code, error.exit_code()),
            (JobState::Pending, _) => waiting.add(job, reasons.of(job).unwrap_or("unknown"), None),
            _ => {}
        }
    }
    let totals = filter::is_given(request).then(|| Totals::of(state, &jobs, context.client.log_now()));
    let shown = jobs.iter().copied().filter(|_| totals.is_some());
    let outdated: Vec<_> =
        shown.filter_map(|job| outdating.of(state, job, filter.tag.as_ref().or(job.spec.tags.first())?)).collect();
    Summary {
        counts: by_state(counts),
        waiting: waiting.largest(state),
        failed: failed.largest(state),
        batches: batches.newest_tags(state),
        maps: batches.newest_maps(),
        raised_calls: jobs.iter().map(|job| u64::from(job.raised_calls())).sum(),
        outdated: outdated.len(),
        outdated_reason: outdated.first().copied().map(membership::reason),
        totals,
    }
}

async fn get(api: Api, request: Request) -> Result<Response, Problem> {
    let (context, too_low) = (Arc::clone(&api.context), too_low::jobs(&api).await);
    let is_of_all = request.caller.scope == Scope::All && !filter::is_given(&request);
    let counted = api.run_blocking(move || summarise(&context, &context.client.view(), &too_low, &request));
    if !is_of_all {
        return respond::json(&counted.await?);
    }
    let mut cache = api.job_summary.lock().await;
    let summary = match cache.as_ref().filter(|(at, _)| at.elapsed() < KEPT) {
        Some((_, summary)) => Arc::clone(summary),
        None => Arc::clone(&cache.insert((clock::instant(), Arc::new(counted.await?))).1),
    };
    respond::json(&*summary)
}
