//! Reads of one job.

use std::sync::Arc;
use std::time::Duration;

use ciro_consensus as consensus;
use ciro_domain::jobs::job::{Outcome, Source};
use ciro_domain::{Job, JobId, State};
use warp::reply::Response;

use super::{ended, progress};
use crate::consistency::{self, ReadAt};
use crate::problem::{Code, Problem};
use crate::request::Request;
use crate::{Api, history, respond};
use ciro_bodies::job::JobBody;
use ciro_bodies::job_events::{JobEvents, TransitionBody};
use ciro_bodies::job_result::ResultBody;
use ciro_bodies::job_status::JobStatus;

/// How long a request waits for the end of a job.
pub(super) const WAIT_DEFAULT_SECS: u64 = 30;
pub(super) const WAIT_MAX_SECS: u64 = 300;

pub async fn get(api: Api, request: Request) -> Result<Response, Problem> {
    let id = request.job()?;
    if request.text("wait").is_none() {
        let mut job = job_body(&api, id).await?.for_caller(&request.caller);
        if let Some(callback) = &mut job.callback {
            super::callback::add_tries(callback, &api).await;
        }
        return respond::json(&job);
    }
    let secs = request.integer("timeout_secs").unwrap_or(WAIT_DEFAULT_SECS);
    let _permit = api.waits.take(request.caller.holder())?;
    wait_terminal(&api, id, Duration::from_secs(secs)).await?;
    // This node may not have heard a leader since the wait began.
    consistency::check_staleness(&api, &request)?;
    let index = api.client().read(State::applied);
    let mut response = respond::json(&job_body(&api, id).await?.for_caller(&request.caller))?;
    response.extensions_mut().insert(ReadAt(index));
    Ok(response)
}

async fn job_body(api: &Api, id: JobId) -> Result<JobBody, Problem> {
    let body = |state: &State, job: &Job| {
        let mut body = JobBody::of(state, job);
        body.utilization = progress::utilization(&api.context.heartbeats, job);
        body
    };
    read_any_job(api, id, body).await.map(|(body, is_old)| body.old_if(is_old))
}

/// Returns when the job has ended, when the time is up, or if the job is unknown. Fails when the node stops.
pub(super) async fn wait_terminal(api: &Api, id: JobId, limit: Duration) -> Result<(), Problem> {
    let ended = api.client().wait_until(|state| state.job(id).is_none_or(|job| job.state.is_final()));
    tokio::select! {
        _ = tokio::time::timeout(limit, ended) => Ok(()),
        () = api.tasks.token().cancelled() => Err(Problem::new(Code::Stopping, "this node is shutting down")),
    }
}

pub async fn status(api: Api, request: Request) -> Result<Response, Problem> {
    let (body, _) = read_any_job(&api, request.job()?, |state, job| {
        JobStatus::of(state, job, progress::of(&api.context.heartbeats, job))
    })
    .await?;
    respond::json(&body)
}

pub async fn result(api: Api, request: Request) -> Result<Response, Problem> {
    let id = request.job()?;
    respond::json(&read_result(&api, id, ResultBody::of).await?)
}

/// Reads a completed job with its outcome. The error says so if only the history has the job.
pub async fn read_result<R>(
    api: &Api,
    id: JobId,
    look: impl FnOnce(&State, &Job, &Outcome) -> R,
) -> Result<R, Problem> {
    let unknown =
        match read_job(api, id, |state, job| final_outcome(job).map(|outcome| look(state, job, outcome))).await {
            Err(problem) if problem.code == Code::UnknownJob => problem,
            found => return found?,
        };
    let Ok((state, true)) = read_any_job(api, id, |_, job| job.state.as_str()).await else { return Err(unknown) };
    let detail = format!("job {id} is {state}, and only the history still has it, which keeps no results");
    Err(Problem::new(Code::UnknownJob, detail).hint("GET /jobs/{id} and its /explain show what the history has."))
}

/// The outcome of a completed job.
///
/// # Errors
///
/// The job has no result, or none yet.
fn final_outcome(job: &Job) -> Result<&Outcome, Problem> {
    let (id, state) = (job.id, job.state.as_str());
    match &job.outcome {
        Some(outcome) if job.state.is_final() => Ok(outcome),
        _ if job.state.is_final() => {
            let reason =
                job.error.as_ref().map_or(String::new(), |error| format!(": {} ({})", error.detail, error.code));
            Err(Problem::new(Code::NoResult, format!("job {id} is {state}{reason}")))
        }
        _ => Err(Problem::new(Code::NotFinished, format!("job {id} is {state}"))),
    }
}

pub async fn events(api: Api, request: Request) -> Result<Response, Problem> {
    let (body, _) = read_any_job(&api, request.job()?, |state, job| JobEvents {
        job_id: job.id.to_string(),
        events: job.history.iter().map(TransitionBody::of).collect(),
        applied_index: state.applied(),
    })
    .await?;
    respond::json(&body)
}

/// Reads a job from this node's state, or from its archive.
pub async fn read_job<R>(api: &Api, id: JobId, look: impl FnOnce(&State, &Job) -> R) -> Result<R, Problem> {
    let mut look = Some(look);
    let mut look_once = |state: &State| state.job(id).and_then(|job| look.take().map(|look| look(state, job)));
    if let Some(found) = api.client().read(&mut look_once) {
        return Ok(found);
    }
    let recalled = api.client().load_archived(id).await?;
    recalled.as_ref().and_then(look_once).ok_or_else(|| unknown(id))
}

/// As [`read_job`], but also from the history. Also returns whether only the history has the job.
pub async fn read_any_job<R>(api: &Api, id: JobId, look: impl Fn(&State, &Job) -> R) -> Result<(R, bool), Problem> {
    match read_job(api, id, &look).await {
        Err(problem) if problem.code == Code::UnknownJob && ended::may_have_more(api) => {}
        found => return found.map(|found| (found, false)),
    }
    // Boxed, or the future of every request would have room for a connection to the database.
    let from_history = Box::pin(async { Ok::<_, Problem>(history::reader(api).await?.0.job(id).await?) });
    let archived = from_history.await?.ok_or_else(|| unknown(id))?;
    let job = Arc::clone(&archived.job);
    Ok((look(&api.client().read(|state| state.with_archived_job(archived)), &job), true))
}

/// How the job was submitted; `None`: the job is unknown.
pub async fn source_of(api: &Api, id: JobId) -> Result<Option<Source>, Problem> {
    let source = |state: &State| state.job(id).map(|job| job.source);
    if let Some(known) = api.client().read(source) {
        return Ok(Some(known));
    }
    Ok(api.client().load_archived(id).await?.as_ref().and_then(source))
}

/// As [`source_of`], also if only other members know the job yet.
pub async fn newest_source_of(api: &Api, id: JobId) -> Result<Option<Source>, Problem> {
    if let Some(known) = source_of(api, id).await? {
        return Ok(Some(known));
    }
    api.client().wait_linearizable(api.limits().read_deadline).await?;
    source_of(api, id).await
}

/// The state that contains the job: `view`, or `view` with the job from the archive. Blocking.
pub fn with_job(view: &Arc<State>, client: &consensus::Handle, id: JobId) -> Result<Arc<State>, Problem> {
    if view.job(id).is_some() {
        return Ok(Arc::clone(view));
    }
    client.load_archived_blocking(id)?.map(Arc::new).ok_or_else(|| unknown(id))
}

pub fn unknown(id: JobId) -> Problem {
    Problem::new(Code::UnknownJob, format!("job {id} is not known to this node"))
}
