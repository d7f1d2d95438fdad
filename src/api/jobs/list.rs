//! `GET /jobs`: chooses the source of a page by its order and filter.

use std::sync::Arc;

use ciro_domain::state::ends::Order;
use ciro_domain::{Job, JobId, State};
use warp::reply::Response;

use super::explain::Reasons;
use super::filter::Filter;
use super::too_low::{self, TooLow};
use super::{archived, ended, newest};
use crate::lists::end_cursor;
use crate::lists::pagination::{Page, after};
use crate::problem::{Code, Problem};
use crate::request::Request;
use crate::{Api, Context, respond};
use ciro_bodies::job::{JobBody, JobList};

pub async fn get(api: Api, request: Request) -> Result<Response, Problem> {
    let is_by_end = request.text("order") == Some("ended");
    if request.text("cursor").is_some() && is_by_end != end_cursor::position(&request).is_some() {
        let problem = Problem::new(Code::InvalidField, "cursor is that of a list in another order");
        return Err(problem.field("cursor").hint("Repeat the parameters of the first page."));
    }
    if is_by_end && request.text("pipeline").is_some() {
        return Err(Problem::new(Code::InvalidField, "a pipeline cannot be listed in this order").field("order"));
    }
    if is_by_end {
        return respond::json(&ended::list(&api, &request).await?.for_caller(&request.caller));
    }
    let too_low = too_low::jobs(&api).await;
    let (view, context) = (api.client().view(), Arc::clone(&api.context));
    // The filter may have to check every job before it finds a match.
    api.run_blocking(move || respond::json(&page(&view, &context, &too_low, &request)?.for_caller(&request.caller)))
        .await?
}

fn page(view: &State, context: &Context, too_low: &TooLow, request: &Request) -> Result<JobList, Problem> {
    let mut reasons = Reasons::new(context, view, too_low);
    let filter = Filter::of(request).with_archive(&context.client).narrowed(request, view, &mut reasons);
    let mut page = Page::of(request);
    let start = after(request).map(JobId);
    match request.text("order") {
        Some("newest") => newest::fill(&mut page, view, &filter, after(request), Order::NewestFirst),
        Some("oldest") => newest::fill(&mut page, view, &filter, after(request), Order::OldestFirst),
        _ if filter.wants_finished() => archived::fill(&mut page, view, &context.client, &filter, start)?,
        _ => fill(&mut page, view, &filter, view.active_jobs_after(start)),
    }
    let (mut jobs, next_cursor) = page.finish();

    for body in &mut jobs {
        let Some(job) = body.id.parse().ok().and_then(|id| view.job(id)) else { continue };
        body.reason = reasons.of(job).map(str::to_owned);
        body.utilization = super::progress::utilization(&context.heartbeats, job);
        body.check_reason = reasons.of_check(job).map(str::to_owned);
    }
    Ok(JobList { jobs, next_cursor, applied_index: view.applied() })
}

fn fill<'a>(page: &mut Page<JobBody, 16>, view: &State, filter: &Filter, jobs: impl Iterator<Item = &'a Arc<Job>>) {
    for job in jobs.filter(|job| filter.takes(job)) {
        if !page.push(job.id.0, || filter.body(view, job)) {
            return;
        }
    }
}
