//! `POST /jobs/cancel` and `POST /jobs/retry`: one change to the jobs that are named, or that match a filter.

use ciro_base::clock;
use ciro_bodies::batches::Changed;
use ciro_domain::access::Right;
use ciro_domain::{Command, Job, JobId, State};
use serde::Deserialize;
use utoipa::ToSchema;
use warp::reply::Response;

use super::children;
use super::explain::Reasons;
use super::filter::{self, Filter};
use super::submit::CANCEL_REASON;
use crate::access::{Need, Payer};
use crate::lists::pagination::after;
use crate::problem::{Code, Problem};
use crate::request::Request;
use crate::request::params::{Kind, Param};
use crate::route::Route;
use crate::{Api, decode, respond};

/// Jobs that one request changes.
const JOBS_MAX: usize = 1_000;

const BODY_MAX: usize = 64 << 10;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Change {
    Cancel,
    Retry,
}

pub(super) fn routes() -> Vec<Route> {
    let route = |path, summary, change| {
        Route::post(Need::ChangeJobs, path, summary, move |api, request| run(api, request, change))
            .params(filter::params())
            .param(Param::new("dry_run", Kind::Choice(vec!["true", "false"]), "true: only count the jobs."))
            .param(Param::new("cursor", Kind::Cursor(&[16]), "The next_cursor of the previous answer."))
            .takes::<Named>(false, BODY_MAX)
            .fresh()
            .answers::<Changed>(
                200,
                "Up to 1000 jobs are changed. Repeat the request with next_cursor until it is null",
            )
            .write()
            .problems(&[Code::MayNotSpend])
    };
    vec![
        route("/jobs/cancel", "Cancel up to 1000 jobs that are named or match a filter", Change::Cancel),
        route("/jobs/retry", "Retry up to 1000 failed jobs, by their ids or a filter", Change::Retry),
    ]
}

/// Needed unless there is a filter.
#[derive(Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = JobIds)]
struct Named {
    /// Only jobs with these ids.
    ids: Option<Vec<String>>,
}

fn named(request: &Request) -> Result<Option<Vec<JobId>>, Problem> {
    let Named { ids } = if request.body.is_empty() { Named::default() } else { decode::json(&request.body)? };
    if ids.is_none() && !filter::is_given(request) {
        let problem = Problem::new(Code::MissingField, "neither ids nor a filter is given").field("ids");
        return Err(problem.hint("For all jobs, add state=all."));
    }
    let invalid = |_| Problem::new(Code::InvalidField, "ids must be UUIDs").field("ids");
    ids.map(|ids| ids.iter().map(|id| id.parse().map_err(invalid)).collect()).transpose()
}

/// The jobs that the request would change, in the order in which it does.
fn matching(
    state: &State,
    mut reasons: Reasons<'_>,
    request: &Request,
    change: Change,
    ids: Option<Vec<JobId>>,
) -> Vec<JobId> {
    let (filter, now) = (Filter::or_all_states(request).narrowed(request, state, &mut reasons), clock::now());
    let ids = ids.map(std::collections::BTreeSet::from_iter);
    let applies = |job: &Job| match change {
        _ if job.spec.check_of().is_some() => false,
        Change::Cancel => !job.state.is_final(),
        Change::Retry if state.batches().has_left(job, filter.tag.as_deref()) => false,
        Change::Retry => job.is_dead() && job.spec.deadline.is_none_or(|deadline| deadline > now),
    };
    let jobs = state.jobs_after(after(request).map(JobId)).filter(|job| applies(job) && filter.takes(job));
    let jobs: Vec<JobId> =
        jobs.map(|job| job.id).filter(|id| ids.as_ref().is_none_or(|ids| ids.contains(id))).collect();
    if change == Change::Cancel { children::children_first(state, &jobs) } else { jobs }
}

/// The cursor from which the next request finds all of these jobs.
fn cursor_before(left: &[JobId]) -> Option<String> {
    let first = u128::from_be_bytes(left.iter().min()?.0);
    Some(hex::encode(first.saturating_sub(1).to_be_bytes()))
}

async fn run(api: Api, request: Request, change: Change) -> Result<Response, Problem> {
    let ids = named(&request)?;
    let (view, caller) = (api.client().view(), request.caller.clone());
    let is_dry = request.text("dry_run") == Some("true");
    let filter: Vec<String> = request.query.iter().map(|(name, value)| format!("{name}={value}")).collect();
    let (context, too_low) = (std::sync::Arc::clone(&api.context), super::too_low::jobs(&api).await);
    let mut jobs = api
        .run_blocking(move || matching(&view, Reasons::new(&context, &view, &too_low), &request, change, ids))
        .await?;
    let mut answer = Changed { matched: jobs.len(), changed: 0, refused: 0, first_refusal: None, next_cursor: None };
    if is_dry || jobs.is_empty() {
        return respond::json(&answer);
    }
    answer.next_cursor = cursor_before(jobs.get(JOBS_MAX..).unwrap_or_default());
    jobs.truncate(JOBS_MAX);
    if let Some(payer) = Payer::of(&api, &caller).filter(|_| change == Change::Retry) {
        let check =
            |state: &State| jobs.iter().filter_map(|id| state.job(*id)).try_for_each(|job| payer.check_retry(job));
        api.client().read(check).map_err(|refused| {
            let hint = match refused.field {
                "prepaid" => {
                    "Nothing was changed. Retry the prepaid jobs by their ids, and submit the others as new jobs."
                }
                _ => "Nothing was changed. Use a token with the right spend.",
            };
            Problem::from(refused).hint(hint)
        })?;
    }
    if caller.has(Right::Operate) {
        let target = format!("{} jobs {}", jobs.len(), filter.join(" "));
        api.note(
            if change == Change::Cancel { "jobs_cancel" } else { "jobs_retry" },
            target.chars().take(120).collect(),
        )
        .await?;
    }
    let command = |job| match change {
        Change::Cancel => Command::Cancel { job, reason: CANCEL_REASON.to_owned() },
        Change::Retry => Command::Retry { job },
    };
    let replies = api
        .client()
        .submit_many(jobs.iter().copied().map(command).collect(), api.limits().write_deadline)
        .await?
        .replies;
    if change == Change::Retry {
        children::await_retried(&api, jobs).await;
    }
    let refusals = || replies.iter().filter_map(|reply| reply.as_ref().err());
    answer.refused = refusals().count();
    answer.first_refusal = refusals().next().map(ToString::to_string);
    respond::json(&Changed { changed: replies.len() - answer.refused, ..answer })
}
