//! Submissions with `Prefer: await-result`, whose answer goes on until their jobs have ended.
//!
//! The first line is the usual answer, and is sent when the jobs are committed. One line follows for each accepted job.
//!
//! Invariants
//!
//! * Waiting changes nothing about a job. A client whose connection breaks continues with the id, or repeats its
//!   submission with the same key.
//! * A submission is never refused because it cannot wait. Then its jobs' lines come at once, and name the cause.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use ciro_base::clock;
use ciro_domain::{Job, JobId, JobState, State};
use hyper::body::Body;
use serde::Serialize;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use utoipa::ToSchema;
use warp::Reply as _;
use warp::http::{HeaderValue, header};
use warp::reply::Response;

use super::read::{WAIT_DEFAULT_SECS, WAIT_MAX_SECS, read_job, wait_terminal};
use crate::Api;
use crate::access::Authorized;
use crate::consistency::session;
use crate::problem::{self, Code, Problem};
use crate::request::Request;
use crate::route::{Header, Route};
use ciro_bodies::job::JobBody;
use ciro_bodies::job_result::ResultBody;

const MEDIA_TYPE: &str = "application/x-ndjson";

/// A proxy closes a connection that is silent for a minute. A space before the next line's JSON prevents that.
const SPACE_EVERY: Duration = Duration::from_secs(15);

const PREFER: Header = Header {
    name: "Prefer",
    pattern: ".*",
    about: "With await-result or await-result=SECONDS, the answer is followed by one line for each accepted job, when \
            that has ended or after 30 s by default. With return=minimal, those lines and the items of a batch have \
            only the id and the state in place of the job. Other preferences are ignored.",
};

/// Declares the header, and the further form of the answers so far.
pub(super) fn declare(mut route: Route) -> Route {
    route.component::<EndLine>();
    let lines = serde_json::json!({"type": "string", "description": "The usual answer, then a JobEnd in each line."});
    route.answers.iter_mut().for_each(|answer| answer.content.push((MEDIA_TYPE, lines.clone())));
    route.header(PREFER)
}

/// A job at its end, or when the wait is over.
#[derive(Default, Serialize, ToSchema)]
#[schema(as = JobEnd)]
struct EndLine {
    #[schema(format = "uuid")]
    id: String,
    /// Null if the job cannot be read.
    #[schema(pattern = "^(pending|assigned|running|completed|failed|cancelled)$")]
    state: Option<&'static str>,
    applied_index: u64,
    /// The value of X-Ciro-Session for requests that must see this state.
    session: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    job: Option<JobBody>,
    /// Only of a completed job.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    result: Option<ResultBody>,
    /// Why the node has not waited, or cannot read the job.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    problem: Option<problem::Body>,
}

/// The wish of one request to wait.
pub(super) struct Wait {
    api: Api,
    limit: Duration,
    is_minimal: bool,
    caller: Authorized,
    request_id: String,
}

pub(super) fn prefers_minimal(request: &Request) -> bool {
    preferences(request).any(|preference| preference == "return=minimal")
}

fn preferences(request: &Request) -> impl Iterator<Item = &str> {
    let lists = request.headers.get_all("prefer").iter().filter_map(|value| value.to_str().ok());
    // A preference may have parameters after a semicolon.
    lists.flat_map(|list| list.split(',')).filter_map(|preference| preference.split(';').next()).map(str::trim)
}

/// `None` for another preference.
fn seconds_of(preference: &str) -> Option<Result<u64, Problem>> {
    let (name, value) = preference.split_once('=').map_or((preference, None), |(name, value)| (name, Some(value)));
    let secs = value.map_or(Some(WAIT_DEFAULT_SECS), |value| value.trim().trim_matches('"').parse().ok());
    let detail = || format!("await-result takes from 0 to {WAIT_MAX_SECS} seconds, such as await-result=60");
    let refusal = || Problem::new(Code::InvalidHeader, detail()).field("Prefer");
    let is_meant = name.trim().eq_ignore_ascii_case("await-result");
    is_meant.then(|| secs.filter(|secs| *secs <= WAIT_MAX_SECS).ok_or_else(refusal))
}

impl Wait {
    pub fn of(api: &Api, request: &Request) -> Result<Option<Self>, Problem> {
        let secs = preferences(request).find_map(seconds_of).transpose()?;
        Ok(secs.map(|secs| Self {
            api: api.clone(),
            limit: Duration::from_secs(secs),
            is_minimal: prefers_minimal(request),
            caller: request.caller.clone(),
            request_id: request.id.clone(),
        }))
    }

    /// Continues the usual answer with the ends of these jobs, in their order.
    pub fn continue_answer(self, answer: Response, jobs: Vec<JobId>) -> Response {
        let ((mut head, usual), (out, lines)) = (answer.into_parts(), mpsc::channel(1));
        self.api.tasks.clone().spawn("awaited results", async move {
            let send = async {
                out.send(Ok(line_of(bytes_of(usual).await))).await?;
                self.send_ends(&jobs, &out).await
            };
            tokio::select! {
                _ = send => {}
                () = out.closed() => {}
                () = send_spaces(&out) => {}
            }
        });
        head.headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(MEDIA_TYPE));
        // Without this header, nginx holds the first line back.
        head.headers.insert("x-accel-buffering", HeaderValue::from_static("no"));
        Response::from_parts(head, warp::reply::stream(ReceiverStream::new(lines)).into_response().into_body())
    }

    async fn send_ends(&self, jobs: &[JobId], out: &mpsc::Sender<Line>) -> Result<(), mpsc::error::SendError<Line>> {
        let (permit, began) = (self.api.waits.take(self.caller.holder()), clock::instant());
        for id in jobs {
            let waited = match &permit {
                Ok(_) => wait_terminal(&self.api, *id, self.limit.saturating_sub(began.elapsed())).await,
                Err(problem) => Err(problem.clone()),
            };
            let end = self.end_of(*id, waited.err()).await;
            out.send(Ok(line_of(serde_json::to_vec(&end).unwrap_or_default()))).await?;
        }
        Ok(())
    }

    async fn end_of(&self, id: JobId, problem: Option<Problem>) -> EndLine {
        let (line, problem) = match read_job(&self.api, id, |state, job| self.show(state, job)).await {
            Ok(line) => (line, problem),
            Err(unreadable) => (EndLine::default(), Some(unreadable)),
        };
        let here = self.api.client().read(session::Token::of);
        let problem = problem.map(|problem| problem.body(&self.request_id));
        EndLine { id: id.to_string(), applied_index: here.index, session: here.to_string(), problem, ..line }
    }

    fn show(&self, state: &State, job: &Job) -> EndLine {
        let outcome = job.outcome.as_ref().filter(|_| job.state == JobState::Completed);
        EndLine {
            state: Some(job.state.as_str()),
            job: (!self.is_minimal).then(|| JobBody::of(state, job).for_caller(&self.caller)),
            result: outcome.map(|outcome| ResultBody::of(state, job, outcome)),
            ..EndLine::default()
        }
    }
}

type Line = Result<Bytes, !>;

async fn send_spaces(out: &mpsc::Sender<Line>) {
    loop {
        tokio::time::sleep(SPACE_EVERY).await;
        // A full queue has something to send.
        drop(out.try_send(Ok(Bytes::from_static(b" "))));
    }
}

fn line_of(mut json: Vec<u8>) -> Bytes {
    json.push(b'\n');
    json.into()
}

/// The body is in memory, so this does not wait.
async fn bytes_of(body: impl Body<Data = Bytes>) -> Vec<u8> {
    let (mut body, mut bytes) = (pin!(body), Vec::new());
    while let Some(frame) = std::future::poll_fn(|context| body.as_mut().poll_frame(context).map(|it| it?.ok())).await {
        bytes.extend_from_slice(frame.data_ref().map_or(&[], AsRef::as_ref));
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_preference_has_a_default_and_a_limit_and_others_are_ignored() {
        let read = |text| seconds_of(text).map(Result::ok);
        let valid = ["await-result", "Await-Result = 0", "await-result=\"300\""];
        assert_eq!(valid.map(read), [30, 0, 300].map(|secs| Some(Some(secs))));
        assert_eq!(["await-result=301", "await-result=", "await-result=1m"].map(read), [Some(None); 3]);
        assert_eq!(["wait=10", "return=minimal", "await-results", ""].map(read), [None; 4]);
    }
}
