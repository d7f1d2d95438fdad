//! The way to the client of one request: first a response's head, then its stream.

use bytes::Bytes;
use ciro_domain::JobId;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use warp::http::{HeaderValue, header};
use warp::reply::{Reply, Response};

use crate::problem::{Code, Problem};

const GONE: &str = "the client has closed the connection";

pub(super) struct Out {
    job: JobId,
    stage: Stage,
}

enum Stage {
    Head(oneshot::Sender<Response>),
    Body(mpsc::Sender<Result<Bytes, !>>),
    Ended,
}

fn gone() -> Problem {
    Problem::new(Code::ModelFailed, GONE)
}

pub(super) fn is_gone(problem: &Problem) -> bool {
    problem.detail == GONE
}

impl Out {
    pub fn new(job: JobId, head: oneshot::Sender<Response>) -> Self {
        Self { job, stage: Stage::Head(head) }
    }

    pub fn is_streaming(&self) -> bool {
        matches!(self.stage, Stage::Body(_))
    }

    /// Runs a step unless the client leaves first.
    pub async fn during<T>(&mut self, step: impl Future<Output = T>) -> Result<T, Problem> {
        let closed = async {
            match &mut self.stage {
                Stage::Head(head) => head.closed().await,
                Stage::Body(body) => body.closed().await,
                Stage::Ended => {}
            }
        };
        tokio::select! {
            biased;
            () = closed => Err(gone()),
            done = step => Ok(done),
        }
    }

    /// Sends a part of the stream. The first part begins the response, and never waits.
    pub async fn send(&mut self, bytes: Bytes) -> Result<(), Problem> {
        if let Stage::Body(body) = &self.stage {
            return body.send(Ok(bytes)).await.map_err(|_| gone());
        }
        let (body, parts) = mpsc::channel(1);
        body.try_send(Ok(bytes)).map_err(|_| gone())?;
        let mut response = warp::reply::stream(ReceiverStream::new(parts)).into_response();
        response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("text/event-stream"));
        // Without this header, nginx buffers the events.
        response.headers_mut().insert("x-accel-buffering", HeaderValue::from_static("no"));
        self.begin(response, Stage::Body(body))
    }

    /// Sends a response that is no stream.
    pub fn respond(&mut self, response: Response) -> Result<(), Problem> {
        self.begin(response, Stage::Ended)
    }

    pub fn end(&mut self) {
        self.stage = Stage::Ended;
    }

    fn begin(&mut self, mut response: Response, then: Stage) -> Result<(), Problem> {
        let Stage::Head(head) = std::mem::replace(&mut self.stage, then) else { return Err(gone()) };
        response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        if let Ok(job) = HeaderValue::from_str(&self.job.to_string()) {
            response.headers_mut().insert("x-ciro-job", job);
        }
        head.send(response).map_err(|_| gone())
    }
}
