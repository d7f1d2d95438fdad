//! `GET /jobs/{id}/output`: the bytes of a result, or a part of them.
//!
//! Small outputs are in the replicated state, and larger ones are stored files. One that is not stored, or not any more,
//! is fetched from the worker that produced it.
//!
//! Clients pay for a job again if its output is gone. So a node says that only from the newest state, and not while a
//! member or a worker on which the cluster counts is out of reach.
//!
//! The bytes of a complete 200 response have the digest that the worker signed. A partial response (206) from a worker
//! or a bucket is not verified, so clients that join parts must compare the whole themselves.
//!
//! `GET /jobs/{id}/kept` sends the last save of a run in the same way, if only its worker has that.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use ciro_domain::files::{File, FileKey, FileRef, Owner};
use ciro_domain::jobs::attempt::Attempt;
use ciro_domain::jobs::job::Outcome;
use ciro_domain::workers::worker::Liveness;
use ciro_domain::{Job, State, WorkerId};
use ciro_mesh::fetch;
use futures::{StreamExt, stream};
use warp::reply::Response;

use super::read::{read_any_job, read_result};
use crate::problem::{Code, Problem};
use crate::request::Request;
use crate::respond::download;
use crate::{Api, files};

const REPAIR: &str = "Submit the job again. For a batch, `job submit --update` runs the jobs whose outputs are gone.";

/// An output and where it is.
struct Output {
    content: FileRef,
    inline: Option<Arc<[u8]>>,
    stored: Option<(FileKey, File)>,
    /// Workers that have the output: first the one whose result counts, then those that returned the same output.
    workers: Vec<WorkerId>,
    /// One of them is online, or the cluster still waits for its copy.
    counts_on_workers: bool,
}

pub async fn get(api: Api, request: Request) -> Result<Response, Problem> {
    let is_gone = |problem: &Problem| matches!(problem.code, Code::OutputGone | Code::FileLost);
    match send(&api, &request).await {
        Err(problem) if is_gone(&problem) => api.client().wait_linearizable(api.limits().read_deadline).await?,
        sent => return sent,
    };
    send(&api, &request).await.map_err(|problem| if is_gone(&problem) { problem.hint(REPAIR) } else { problem })
}

async fn send(api: &Api, request: &Request) -> Result<Response, Problem> {
    let output = read_result(api, request.job()?, Output::of).await?;
    download::answer(request, output.content, async |range| body(api, request, &output, range).await).await
}

impl Output {
    fn of(state: &State, job: &Job, outcome: &Outcome) -> Self {
        let workers = workers_with_output(job, outcome);
        let is_online = |id: &WorkerId| state.worker(*id).is_some_and(|worker| worker.verdict != Liveness::Offline);
        let is_awaited = state.files().is_unstored(&FileKey::of(job.source, outcome.output_sha256));
        Self {
            content: FileRef { sha256: outcome.output_sha256, size: outcome.output_size },
            inline: state.output(job.id).cloned(),
            stored: state.stored_output(job),
            counts_on_workers: is_awaited || workers.iter().any(is_online),
            workers,
        }
    }
}

/// Like a checkpoint, it is only for the job's client.
pub async fn get_kept(api: Api, request: Request) -> Result<Response, Problem> {
    let id = request.job()?;
    let attempt = request.integer("attempt").and_then(|attempt| u32::try_from(attempt).ok());
    let kept = |_: &State, job: &Job| {
        let is_own = Owner::of(job.source) == Owner::of(request.caller.source);
        let (content, worker) = kept_save(job, attempt).filter(|_| is_own)?;
        Some(Output { content, inline: None, stored: None, workers: vec![worker], counts_on_workers: true })
    };
    let unknown = || Problem::new(Code::UnknownFile, format!("no worker keeps a save of job {id} for this client"));
    let output = read_any_job(&api, id, kept).await?.0.ok_or_else(unknown)?;
    download::answer(&request, output.content, async |range| from_workers(&api, &request, &output, range).await).await
}

fn kept_save(job: &Job, attempt: Option<u32>) -> Option<(FileRef, WorkerId)> {
    if let Some(save) = job.spec.last_save(attempt.unwrap_or(job.attempt)) {
        return save.is_on_worker().then_some((save.offer.file, save.offer.worker));
    }
    let unsaved = job.spec.unsaved().filter(|unsaved| attempt.is_none_or(|attempt| attempt == unsaved.of.0))?;
    Some((unsaved.kept?, unsaved.worker))
}

fn workers_with_output(job: &Job, outcome: &Outcome) -> Vec<WorkerId> {
    let same = |attempt: &&Attempt| attempt.output().is_some_and(|vote| vote.output_sha256 == outcome.output_sha256);
    let others = job.attempts.iter().filter(same).map(|it| it.award.worker);
    std::iter::once(outcome.worker).chain(others.filter(|worker| *worker != outcome.worker)).collect()
}

async fn body(api: &Api, request: &Request, output: &Output, range: Range<u64>) -> Result<Response, Problem> {
    if let Some(bytes) = &output.inline {
        let (Ok(start), Ok(end)) = (usize::try_from(range.start), usize::try_from(range.end)) else {
            return Err(Problem::new(Code::Internal, "the output is larger than this node can address"));
        };
        let bytes = bytes.get(start..end).unwrap_or_default();
        return Ok(Response::new(Bytes::copy_from_slice(bytes).into()));
    }
    let Some((key, file)) = output.stored else { return from_workers(api, request, output, range).await };
    match files::body(api, request, key, file, range.clone()).await {
        Err(problem) => from_workers(api, request, output, range).await.map_err(|of_workers| {
            let may_pass = matches!(of_workers.code, Code::OutputUnreachable | Code::Overloaded);
            if problem.code == Code::FileLost && may_pass { of_workers } else { problem }
        }),
        sent => sent,
    }
}

/// The first part is fetched before the response begins, while an error can still be returned. If no worker delivers
/// one, the error is one of theirs, see [`prefer_temporary`].
async fn from_workers(api: &Api, request: &Request, output: &Output, range: Range<u64>) -> Result<Response, Problem> {
    let (permit, mut failed) = (api.downloads.take(request.caller.holder())?, None);
    let check = (range == (0..output.content.size)).then_some(output.content);
    for &worker in &output.workers {
        let mut parts = fetch::output(&api.context.mesh, worker, output.content.sha256, range.clone());
        match parts.next().await.transpose() {
            Ok(first) => return Ok(download::stream(api, stream::iter(first.map(Ok)).chain(parts), check, permit)),
            Err(missed) => failed = failed.into_iter().chain([missed]).reduce(prefer_temporary),
        }
    }
    Err(match failed.unwrap_or_else(|| fetch::Missed::Gone(WorkerId::default())) {
        fetch::Missed::Unreachable(worker) if !output.counts_on_workers => Problem::new(
            Code::OutputGone,
            format!("the cluster no longer stores the output, and worker {worker} is offline"),
        ),
        failed => missed(failed),
    })
}

/// Prefers a temporary error to a permanent one, and otherwise the earlier error.
fn prefer_temporary(earlier: fetch::Missed, later: fetch::Missed) -> fetch::Missed {
    let passes = |missed: &fetch::Missed| matches!(missed, fetch::Missed::Unreachable(_) | fetch::Missed::Busy(_));
    if passes(&later) && !passes(&earlier) { later } else { earlier }
}

fn missed(missed: fetch::Missed) -> Problem {
    let code = match missed {
        fetch::Missed::Unreachable(_) => Code::OutputUnreachable,
        fetch::Missed::Busy(_) => Code::Overloaded,
        fetch::Missed::Gone(_) => Code::OutputGone,
        fetch::Missed::Damaged(_) | fetch::Missed::Malformed(_) => Code::OutputDamaged,
    };
    Problem::new(code, missed.to_string())
}
