//! Delivers the answer of one job. A stream is read from the worker's log, so it needs no leader until its end.
//!
//! Invariants
//!
//! * The response begins with the first whole event. Until then another attempt may take over.
//! * All bytes of a response are of one attempt.
//! * The last event is sent only when the job has completed, and the bytes have the digest that its worker signed.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ciro_domain::command::Command;
use ciro_domain::ledger::Balance;
use ciro_domain::{Job, JobId, State};
use hyper::body::Body;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use warp::http::{HeaderValue, header};
use warp::reply::{Reply, Response};

use super::events::Events;
use super::{commit, errors};
use crate::Api;
use crate::jobs::explain::low_balance;
use crate::jobs::logs::reader::LogReader;
use crate::jobs::{output, read};
use crate::problem::{Code, Problem};
use crate::request::Request;

/// How long a request waits for a worker.
pub(super) const QUEUE_LIMIT: Duration = Duration::from_millis(ciro_domain::models::QUEUE_MS);
/// How long a request waits on a node that hears no leader.
const CUT_OFF_MS: u64 = 60_000;
/// Most bytes that wait for the end of their event.
const HELD_MAX: usize = 4 << 20;

/// The way to the client.
enum Out {
    Head(oneshot::Sender<Response>),
    Body(mpsc::Sender<Result<Bytes, Infallible>>),
    Ended,
}

pub(super) struct Answer {
    api: Api,
    request: Request,
    job: JobId,
    out: Out,
    /// The commit which says that the client has got bytes. A cancel must follow it.
    binding: Option<tokio::task::JoinHandle<()>>,
}

fn failed(detail: &str) -> Problem {
    Problem::new(Code::ModelFailed, detail)
}

fn gone() -> Problem {
    failed("the client has closed the connection")
}

fn running(job: &Job) -> Option<u32> {
    job.runs_in_force().next().map(|run| run.attempt)
}

/// Whether the balance could not pay for the job even if the client's running jobs cost nothing.
fn is_unpayable(state: &State, job: &Job) -> bool {
    let unspent = |balance: Balance| balance.available.plus(balance.reserved).0;
    state.awaits_money(job, job.queued_at)
        && state.shortage(job).is_some_and(|(it, balance)| it.needed.0 > unspent(balance))
}

/// Completes when the job has ended, or meets the condition.
async fn until(api: &Api, id: JobId, condition: impl Fn(&Job) -> bool) {
    api.client()
        .wait_until(|state: &State| state.job(id).is_none_or(|job| job.state.is_final() || condition(job)))
        .await;
}

async fn until_cut_off(api: &Api) {
    while api.client().summary().staleness_ms.is_none_or(|ms| ms < CUT_OFF_MS) {
        tokio::time::sleep(Duration::from_millis(CUT_OFF_MS / 10)).await;
    }
}

impl Out {
    /// Runs a step unless the client leaves first.
    async fn during<T>(&mut self, step: impl Future<Output = T>) -> Result<T, Problem> {
        let closed = async {
            match self {
                Self::Head(head) => head.closed().await,
                Self::Body(body) => body.closed().await,
                Self::Ended => {}
            }
        };
        tokio::select! {
            biased;
            () = closed => Err(gone()),
            done = step => Ok(done),
        }
    }
}

impl Answer {
    pub fn new(api: Api, request: Request, job: JobId, head: oneshot::Sender<Response>) -> Self {
        let request = Request { path: vec![("id", job.to_string())], headers: Arc::default(), ..request };
        Self { api, request, job, out: Out::Head(head), binding: None }
    }

    pub async fn deliver(mut self, is_stream: bool) {
        let api = self.api.clone();
        let delivered = tokio::select! {
            delivered = self.answer(is_stream) => delivered,
            () = api.tasks.token().cancelled() => Err(Problem::new(Code::Stopping, "this node is shutting down")),
            () = until_cut_off(&api) => Err(failed("this node has lost its cluster")),
        };
        let Err(problem) = delivered else { return };
        let (job, reason, binding) = (self.job, problem.detail.clone(), self.binding.take());
        let cancel = async {
            futures::future::OptionFuture::from(binding).await;
            if api.client().read(|state| state.job(job).is_some_and(|job| !job.state.is_final())) {
                commit(&api, Command::Cancel { job, reason }).await;
            }
        };
        tokio::join!(self.report(problem), cancel);
    }

    async fn report(mut self, problem: Problem) {
        if let Out::Body(body) = &self.out {
            let event = format!("data: {}\n\n", serde_json::json!({"error": errors::member(&problem)}));
            drop(body.send(Ok(event.into())).await);
        } else {
            drop(self.begin(errors::response(problem, &self.request.id), Out::Ended));
        }
    }

    async fn answer(&mut self, is_stream: bool) -> Result<(), Problem> {
        let (mut events, mut attempt) = (Events::default(), 0);
        while self.binding.is_none()
            && let Some(next) = self.next_attempt().await?
        {
            (events, attempt) = (Events::default(), next);
            if is_stream {
                self.follow(attempt, &mut events).await?;
            }
            self.out.during(until(&self.api, self.job, |job| running(job) != Some(attempt))).await?;
        }
        let signed = read::read_job(&self.api, self.job, |_, job| match &job.outcome {
            Some(outcome) if self.binding.is_none() || outcome.attempt == attempt => Ok(outcome.clone()),
            None if job.state.is_final() => Err(errors::of_job(job)),
            _ => Err(failed("the worker was lost during the answer")),
        });
        let signed = signed.await??;
        if !is_stream {
            let mut response = self.output().await?;
            response.headers_mut().remove(header::CONTENT_DISPOSITION);
            response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
            return self.begin(response, Out::Ended);
        }
        let mut events = Some(events).filter(|_| signed.attempt == attempt).unwrap_or_default();
        if events.size < signed.output_size {
            self.continue_from_output(&mut events).await?;
        }
        let rest = events
            .rest(signed.output_sha256)
            .ok_or_else(|| failed("the worker has signed another answer than it has streamed"))?;
        self.send(rest).await
    }

    /// `None` if the job has ended.
    async fn next_attempt(&mut self) -> Result<Option<u32>, Problem> {
        loop {
            let (api, id) = (self.api.clone(), self.job);
            let is_decided = |state: &State| {
                state
                    .job(id)
                    .is_none_or(|job| job.state.is_final() || running(job).is_some() || is_unpayable(state, job))
            };
            let is_late = self.out.during(timeout(QUEUE_LIMIT, api.client().wait_until(is_decided))).await?.is_err();
            let about_money =
                |state: &State| low_balance(state, state.job(id).filter(|job| is_late || is_unpayable(state, job))?);
            if let Some(detail) = api.client().read(about_money) {
                return Err(Problem::new(Code::InsufficientQuota, detail));
            }
            if is_late {
                let detail = format!(
                    "no worker has taken the request within {} s: all are busy, or ask for more",
                    QUEUE_LIMIT.as_secs()
                );
                return Err(Problem::new(Code::ModelUnavailable, detail));
            }
            let found = self
                .api
                .client()
                .read(|state| state.job(self.job).filter(|job| !job.state.is_final()).map(|job| running(job)));
            if found != Some(None) {
                return Ok(found.flatten());
            }
        }
    }

    /// Passes on the attempt's log, until the attempt ends or the log has a gap.
    async fn follow(&mut self, attempt: u32, events: &mut Events) -> Result<(), Problem> {
        let (api, job) = (self.api.clone(), self.job);
        let mut reader =
            LogReader { api: api.clone(), job, attempt: Some(attempt), stream: "stdout", offset: 0, follow: true };
        let mut ended = std::pin::pin!(until(&api, job, |job| running(job) != Some(attempt)));
        loop {
            let part = tokio::select! {
                biased;
                () = &mut ended => return Ok(()),
                part = self.out.during(reader.next(QUEUE_LIMIT)) => part?,
            };
            let Some(part) = part.ok().filter(|part| part.dropped == 0) else { return Ok(()) };
            self.pass_on(events, &part.data).await?;
            if matches!(self.out, Out::Body(_)) && self.binding.is_none() {
                let api = api.clone();
                let bind = async move { commit(&api, Command::Streamed { job, attempt }).await };
                self.binding = Some(self.api.tasks.spawn("stream", bind));
            }
            if part.ended {
                return Ok(());
            }
        }
    }

    async fn continue_from_output(&mut self, events: &mut Events) -> Result<(), Problem> {
        let mut body = std::pin::pin!(self.output().await?.into_body());
        let mut known = usize::try_from(events.size).unwrap_or(usize::MAX);
        while let Some(frame) = std::future::poll_fn(|context| body.as_mut().poll_frame(context)).await {
            let data = frame.map_err(|_| failed("the output cannot be read"))?.into_data().unwrap_or_default();
            self.pass_on(events, data.get(known..).unwrap_or_default()).await?;
            known = known.saturating_sub(data.len());
        }
        Ok(())
    }

    /// The answer is paid for, so it waits for its turn among the downloads.
    async fn output(&mut self) -> Result<Response, Problem> {
        loop {
            match output::get(self.api.clone(), self.request.clone()).await {
                Err(problem) if problem.code == Code::Overloaded || problem.code.status() == 429 => {
                    self.out.during(tokio::time::sleep(super::PAUSE)).await?
                }
                response => return response.map_err(|problem| failed(&problem.detail)),
            }
        }
    }

    async fn pass_on(&mut self, events: &mut Events, bytes: &[u8]) -> Result<(), Problem> {
        let whole = events.push(bytes);
        if events.held_bytes() > HELD_MAX {
            return Err(failed("the answer is no stream of events"));
        }
        if whole.is_empty() { Ok(()) } else { self.send(whole).await }
    }

    async fn send(&mut self, bytes: Bytes) -> Result<(), Problem> {
        if let Out::Body(body) = &self.out {
            return body.send(Ok(bytes)).await.map_err(|_| gone());
        }
        let (body, parts) = mpsc::channel(1);
        body.try_send(Ok(bytes)).map_err(|_| gone())?;
        let mut response = warp::reply::stream(ReceiverStream::new(parts)).into_response();
        response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("text/event-stream"));
        // Without this header, nginx buffers the events.
        response.headers_mut().insert("x-accel-buffering", HeaderValue::from_static("no"));
        self.begin(response, Out::Body(body))
    }

    fn begin(&mut self, mut response: Response, then: Out) -> Result<(), Problem> {
        let Out::Head(head) = std::mem::replace(&mut self.out, then) else { return Err(gone()) };
        response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        if let Ok(job) = HeaderValue::from_str(&self.job.to_string()) {
            response.headers_mut().insert("x-ciro-job", job);
        }
        head.send(response).map_err(|_| gone())
    }
}
