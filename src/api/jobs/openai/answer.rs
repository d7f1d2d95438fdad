//! Delivers the answer of one job. A stream is read from the worker's log, so it needs no leader until its end.
//!
//! Invariants
//!
//! * The response begins with the first token. Until then another attempt may take over.
//! * All bytes of a response are of one attempt.
//! * The last event is sent only when the job has completed, and the bytes have the digest that its worker signed.

use std::sync::Arc;
use std::time::Duration;

use ciro_domain::command::Command;
use ciro_domain::files::FileCommand;
use ciro_domain::jobs::models::ModelCommand;
use ciro_domain::{JobId, State};
use hyper::body::Body;
use tokio::time::timeout;
use warp::http::{HeaderValue, header};
use warp::reply::Response;

use super::binding::Binding;
use super::events::Events;
use super::out::{self, Out};
use super::wishes::Wishes;
use super::{commit, errors, queue};
use crate::Api;
use crate::jobs::logs::reader::LogReader;
use crate::jobs::{output, read};
use crate::problem::{Code, Problem};
use crate::request::Request;

/// How long a request waits on a node that hears no leader.
const CUT_OFF_MS: u64 = 60_000;
/// How long one read of a log waits for bytes.
const LOG_WAIT: Duration = Duration::from_secs(60);
/// Most bytes that are held back.
const HELD_MAX: usize = 4 << 20;

pub(super) struct Answer {
    api: Api,
    request: Request,
    job: JobId,
    wishes: Wishes,
    out: Out,
    /// From the first token on.
    binding: Option<Binding>,
}

/// One attempt, as far as it was read.
struct Reading {
    attempt: u32,
    /// `None` if the answer is no stream, or if the log has ended or has a gap.
    log: Option<LogReader>,
    events: Events,
}

fn failed(detail: &str) -> Problem {
    Problem::new(Code::ModelFailed, detail)
}

async fn until_cut_off(api: &Api) {
    while api.client().summary().staleness_ms.is_none_or(|ms| ms < CUT_OFF_MS) {
        tokio::time::sleep(Duration::from_millis(CUT_OFF_MS / 10)).await;
    }
}

impl Answer {
    pub fn new(api: Api, request: Request, job: JobId, wishes: Wishes, out: Out) -> Self {
        let path = vec![("id", job.to_string())];
        let request =
            Request { path, headers: Arc::default(), body: Default::default(), is_for_model: true, ..request };
        Self { api, request, job, wishes, out, binding: None }
    }

    pub async fn deliver(mut self) {
        let api = self.api.clone();
        let delivered = tokio::select! {
            delivered = self.answer() => delivered,
            () = api.tasks.token().cancelled() => Err(Problem::new(Code::Stopping, "this node is shutting down")),
            () = until_cut_off(&api) => Err(failed("this node has lost its cluster")),
        };
        let Err(problem) = delivered else { return };
        let (job, reason, binding) = (self.job, problem.detail.clone(), self.binding.take());
        let is_cut = !out::is_gone(&problem);
        let end =
            if is_cut { Command::Model(ModelCommand::Cut { job, reason }) } else { Command::Cancel { job, reason } };
        let cancel = async {
            futures::future::OptionFuture::from(binding.map(Binding::finish)).await;
            if api.client().read(|state| state.job(job).is_some_and(|job| !job.state.is_final())) {
                commit(&api, end).await;
            }
        };
        tokio::join!(self.report(problem), cancel);
    }

    async fn report(mut self, problem: Problem) {
        if self.out.is_streaming() {
            drop(self.out.send(errors::event(&problem, self.wishes.path).into()).await);
        } else {
            drop(self.out.respond(errors::response(problem, &self.request.id)));
        }
    }

    async fn answer(&mut self) -> Result<(), Problem> {
        let mut last = None;
        while self.binding.is_none()
            && let Some(attempt) =
                self.out.during(queue::next_attempt(&self.api, self.job, self.wishes.queue)).await??
        {
            last = Some(self.read_attempt(attempt).await?);
        }
        let bound = last.as_ref().filter(|_| self.binding.is_some()).map(|reading| reading.attempt);
        let signed = read::read_job(&self.api, self.job, |_, job| match &job.outcome {
            Some(outcome) if bound.is_none_or(|attempt| attempt == outcome.attempt) => Ok(outcome.clone()),
            None if job.state.is_final() => Err(errors::of_job(job)),
            _ => Err(failed("the worker was lost during the answer")),
        });
        let signed = signed.await??;
        if !self.wishes.is_stream {
            let mut response = self.output().await?;
            response.headers_mut().remove(header::CONTENT_DISPOSITION);
            response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
            return self.out.respond(response);
        }
        let known = last.filter(|reading| reading.attempt == signed.attempt);
        let mut events = known.map_or_else(|| self.events_of(signed.attempt), |reading| reading.events);
        if events.size < signed.output_size {
            self.continue_from_output(&mut events).await?;
        }
        let rest = events.rest(signed.output_sha256);
        self.out.send(rest.ok_or_else(|| failed("the worker has signed another answer than it has streamed"))?).await?;
        self.release_output().await;
        Ok(())
    }

    fn events_of(&self, attempt: u32) -> Events {
        let of = |state: &State| Some(Events::of(state.job(self.job)?, attempt, self.wishes.wants_usage));
        self.api.client().read(of).unwrap_or_default()
    }

    /// Passes on the attempt's log, and completes when the attempt has ended.
    async fn read_attempt(&mut self, attempt: u32) -> Result<Reading, Problem> {
        let (api, job) = (self.api.clone(), self.job);
        let log =
            LogReader { api, job, attempt: Some(attempt), stream: "stdout", offset: 0, follow: true, payer: None };
        let mut reading =
            Reading { attempt, log: self.wishes.is_stream.then_some(log), events: self.events_of(attempt) };
        if let Some(patience) = self.wishes.first_token {
            match timeout(patience.time, self.follow(&mut reading, true)).await {
                Ok(followed) => followed?,
                Err(_) => queue::end_silence(&self.api, job, attempt, patience).await,
            }
        }
        self.follow(&mut reading, false).await?;
        Ok(reading)
    }

    /// Cancel-safe before the first token, at which it completes with `until_token`.
    async fn follow(&mut self, reading: &mut Reading, until_token: bool) -> Result<(), Problem> {
        let (api, Reading { attempt, log, events }) = (self.api.clone(), reading);
        let mut ended = std::pin::pin!(queue::until_ended(&api, self.job, *attempt));
        while let Some(reader) = log {
            let part = tokio::select! {
                biased;
                () = &mut ended => return Ok(()),
                part = self.out.during(reader.next(LOG_WAIT)) => part?,
            };
            let Some(part) = part.ok().filter(|part| part.dropped == 0) else { break };
            if self.pass_on(events, &part.data).await? {
                let begin = || Binding::begin(&api, self.job, *attempt, events.delivered());
                self.binding.get_or_insert_with(begin).note(events.delivered());
            }
            if part.ended {
                break;
            } else if until_token && self.binding.is_some() {
                return Ok(());
            }
        }
        *log = None;
        if until_token && self.binding.is_some() { Ok(()) } else { self.out.during(ended).await }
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

    /// Returns whether anything was sent.
    async fn pass_on(&mut self, events: &mut Events, bytes: &[u8]) -> Result<bool, Problem> {
        let ready = events.push(bytes);
        if events.held_bytes() > HELD_MAX {
            return Err(failed("the answer is no stream of events"));
        }
        if ready.is_empty() { Ok(false) } else { self.out.send(ready).await.map(|()| true) }
    }

    /// Ends the response, and lets the store drop the answer as soon as it needs the room.
    async fn release_output(&mut self) {
        self.out.end();
        let stored = |state: &State| state.stored_output(state.job(self.job)?);
        if let Some((key, _)) = self.api.client().read(stored) {
            commit(&self.api, FileCommand::Delivered(key).into()).await;
        }
    }
}
