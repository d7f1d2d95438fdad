//! `GET /jobs/{id}/output`: the bytes of a result, or a part of them.
//!
//! Small outputs are in the replicated state. Larger ones stay on the worker that produced them, and every node can
//! fetch them part by part over the mesh. The node holds only a few parts of each download.
//!
//! Guarantees for clients: the bytes of a complete 200 response were compared with the digest that the worker signed.
//! The last part is held back until the comparison; if it fails, the connection is closed before the announced length
//! is reached. For a partial response (206) of an output on a worker, only the worker compared the part with what it
//! stored. Clients that join parts must compare the whole with the signed digest themselves.

use std::sync::Arc;

use bytes::Bytes;
use ciro_domain::job::Outcome;
use ciro_domain::run::Run;
use ciro_domain::{Digest, Job, WorkerId};
use ciro_mesh::fetch;
use futures::{StreamExt, stream};
use sha2::{Digest as _, Sha256};
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use warp::Reply;
use warp::http::{HeaderValue, StatusCode, header};
use warp::reply::Response;

use super::read::read_result;
use crate::Api;
use crate::problem::{Code, Problem};
use crate::request::Request;

/// Parts that are buffered for the client.
const WAITING: usize = 1;

/// An output and where it is stored.
struct Output {
    sha256: Digest,
    size: u64,
    /// Workers that have the output: first the one whose result counts, then those that returned the same output.
    workers: Vec<WorkerId>,
    inline: Option<Arc<[u8]>>,
}

/// The bytes from `start` to `end`, excluding `end`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Span {
    start: u64,
    end: u64,
}

/// What a client requests of an output.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wanted {
    Whole,
    Part(Span),
    /// The client already has the output.
    Nothing,
    Beyond,
}

pub async fn get(api: Api, request: Request) -> Result<Response, Problem> {
    let id = request.job()?;
    let output = read_result(&api, id, |state, job, outcome| Output {
        sha256: outcome.output_sha256,
        size: outcome.output_size,
        workers: workers_with_output(job, outcome),
        inline: state.output(id).cloned(),
    })
    .await?;
    let wanted = wanted(&request, &output);
    let mut response = match wanted {
        Wanted::Nothing => Response::default(),
        Wanted::Beyond => {
            let detail = format!("the output has {} bytes", output.size);
            let problem = Problem::new(Code::RangeBeyond, detail).field("Range");
            return Err(Problem { size: Some(output.size), ..problem });
        }
        Wanted::Whole => body(&api, &output, Span { start: 0, end: output.size }, true).await?,
        Wanted::Part(span) => body(&api, &output, span, span.start == 0 && span.end == output.size).await?,
    };
    describe(&mut response, &output, wanted);
    Ok(response)
}

fn workers_with_output(job: &Job, outcome: &Outcome) -> Vec<WorkerId> {
    let same = |run: &&Run| run.output().is_some_and(|vote| vote.output_sha256 == outcome.output_sha256);
    let others = job.runs.iter().filter(same).map(|run| run.award.worker);
    std::iter::once(outcome.worker).chain(others.filter(|worker| *worker != outcome.worker)).collect()
}

fn describe(response: &mut Response, output: &Output, wanted: Wanted) {
    let mut set = |name, text: &str| {
        if let Ok(value) = HeaderValue::from_str(text) {
            response.headers_mut().insert(name, value);
        }
    };
    set(header::ETAG, &etag(&output.sha256));
    set(header::ACCEPT_RANGES, "bytes");
    // Caches must check the ETag again, because a new or restored cluster may assign the same job ids to other jobs.
    set(header::CACHE_CONTROL, "private, no-cache");
    if wanted != Wanted::Nothing {
        set(header::CONTENT_TYPE, "application/octet-stream");
    }
    let (status, length) = match wanted {
        Wanted::Nothing => (StatusCode::NOT_MODIFIED, None),
        Wanted::Part(Span { start, end }) => {
            set(header::CONTENT_RANGE, &format!("bytes {start}-{}/{}", end - 1, output.size));
            (StatusCode::PARTIAL_CONTENT, Some(end - start))
        }
        _ => (StatusCode::OK, Some(output.size)),
    };
    if let Some(length) = length {
        set(header::CONTENT_LENGTH, &length.to_string());
    }
    *response.status_mut() = status;
}

/// The ETag is the digest of the bytes.
fn etag(digest: &Digest) -> String {
    format!("\"{}\"", hex::encode(digest.0))
}

fn wanted(request: &Request, output: &Output) -> Wanted {
    let text = |name: header::HeaderName| request.headers.get(name).and_then(|value| value.to_str().ok());
    let etag = etag(&output.sha256);
    let has_it =
        |list: &str| list.split(',').any(|tag| ["*", etag.as_str()].contains(&tag.trim().trim_start_matches("W/")));
    if text(header::IF_NONE_MATCH).is_some_and(has_it) {
        return Wanted::Nothing;
    }
    let same = text(header::IF_RANGE).is_none_or(|tag| tag.trim() == etag);
    match text(header::RANGE).filter(|_| same).and_then(|range| span(range, output.size)) {
        None => Wanted::Whole,
        Some(Some(span)) => Wanted::Part(span),
        Some(None) => Wanted::Beyond,
    }
}

/// The only range in a `Range` header. `None` if the header is to be ignored, for example because it has several
/// ranges; `Some(None)` if the range lies beyond the end.
fn span(range: &str, size: u64) -> Option<Option<Span>> {
    let (first, last) = range.trim().strip_prefix("bytes=")?.split_once('-')?;
    let (first, last) = (first.trim(), last.trim());
    let number =
        |text: &str| if text.bytes().all(|byte| byte.is_ascii_digit()) { text.parse::<u64>().ok() } else { None };
    let span = match (first.is_empty(), last.is_empty()) {
        (true, true) => return None,
        (true, false) => Span { start: size.saturating_sub(number(last)?), end: size },
        (false, true) => Span { start: number(first)?, end: size },
        (false, false) => {
            let (first, last) = (number(first)?, number(last)?);
            if last < first {
                return None;
            }
            Span { start: first, end: last.saturating_add(1).min(size) }
        }
    };
    Some((span.start < span.end).then_some(span))
}

/// The bytes of `span`. With `whole`, they are compared with the digest.
async fn body(api: &Api, output: &Output, span: Span, whole: bool) -> Result<Response, Problem> {
    if let Some(bytes) = &output.inline {
        let (Ok(start), Ok(end)) = (usize::try_from(span.start), usize::try_from(span.end)) else {
            return Err(Problem::new(Code::Internal, "the output is larger than this node can address"));
        };
        let bytes = bytes.get(start..end).unwrap_or_default();
        return Ok(Response::new(Bytes::copy_from_slice(bytes).into()));
    }
    let crowded = || Problem::new(Code::Overloaded, "too many outputs are being downloaded through this node");
    let permit = Arc::clone(&api.downloads).try_acquire_owned().map_err(|_| crowded())?;
    // The first part is fetched before the response begins, while an error can still be returned.
    let (worker, fetched) = begin(api, output, span).await.map_err(missed)?;
    let parts = Parts { worker, sha256: output.sha256, span, check: whole.then(Sha256::new) };
    let (out, bytes) = mpsc::channel(WAITING);
    api.tasks.spawn_until_stopped("output", parts.feed(fetched, out, permit));
    Ok(warp::reply::stream(ReceiverStream::new(bytes)).into_response())
}

/// The parts from the first worker that delivers one. If none does, one of the errors, see [`prefer_temporary`].
async fn begin(api: &Api, output: &Output, span: Span) -> Result<(WorkerId, fetch::Parts), fetch::Missed> {
    let mut failed = None;
    for &worker in &output.workers {
        let mut parts = fetch::output(&api.context.mesh, worker, output.sha256, span.start..span.end);
        match parts.next().await.transpose() {
            Ok(first) => return Ok((worker, stream::iter(first.map(Ok)).chain(parts).boxed())),
            Err(missed) => {
                failed = Some(match failed {
                    Some(earlier) => prefer_temporary(earlier, missed),
                    None => missed,
                });
            }
        }
    }
    Err(failed.unwrap_or_else(|| fetch::Missed::Gone(WorkerId::default())))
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

/// Why a download is aborted.
#[derive(Debug, thiserror::Error)]
enum DownloadError {
    #[error("fetch part of output")]
    Missed(#[from] fetch::Missed),
    #[error("the output from worker {0} does not have the digest that the worker signed")]
    Digest(WorkerId),
}

/// The parts of an output that are sent from its worker to a client.
struct Parts {
    worker: WorkerId,
    sha256: Digest,
    span: Span,
    check: Option<Sha256>,
}

impl Parts {
    /// Sends all parts in order. When the node stops, this future is dropped, which aborts the download.
    async fn feed(
        mut self,
        mut parts: fetch::Parts,
        out: mpsc::Sender<Result<Bytes, DownloadError>>,
        permit: OwnedSemaphorePermit,
    ) {
        let mut sent = self.span.start;
        while let Some(part) = parts.next().await {
            let part = part.map_err(DownloadError::from).and_then(|part| {
                sent += part.len() as u64;
                self.compare(&part, sent)?;
                Ok(part)
            });
            let broken = part.as_ref().err().map(ToString::to_string);
            if let Some(error) = &broken {
                tracing::warn!(worker = %self.worker, sha256 = %self.sha256, error, "download of an output failed");
            }
            if out.send(part).await.is_err() || broken.is_some() {
                break;
            }
        }
        drop(permit);
    }

    /// Adds a part to the digest. After the last part, the digest must be the signed one.
    fn compare(&mut self, part: &[u8], sent: u64) -> Result<(), DownloadError> {
        let Some(check) = &mut self.check else { return Ok(()) };
        check.update(part);
        if sent < self.span.end || check.clone().finalize().as_slice() == self.sha256.0 {
            return Ok(());
        }
        Err(DownloadError::Digest(self.worker))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_parsed_ignored_or_refused() {
        let is = |start, end| Some(Some(Span { start, end }));
        for (range, expected) in [
            ("bytes=0-0", is(0, 1)),
            ("bytes=0-99", is(0, 100)),
            ("bytes=10-1000", is(10, 100)),
            ("bytes=90-", is(90, 100)),
            ("bytes=-10", is(90, 100)),
            ("bytes=-1000", is(0, 100)),
            ("bytes=100-", Some(None)),
            ("bytes=-0", Some(None)),
            ("bytes=100-200", Some(None)),
            ("bytes=5-4", None),
            ("bytes=-", None),
            ("bytes=0-1,5-6", None),
            ("bytes=+1-2", None),
            ("lines=0-1", None),
            ("bytes=99999999999999999999-", None),
        ] {
            assert_eq!(span(range, 100), expected, "{range}");
        }
        assert_eq!(span("bytes=0-", 0), Some(None), "no range of an empty output is valid");
    }

    #[test]
    fn conditional_requests_depend_on_the_etag() {
        let output = Output { sha256: Digest([7; 32]), size: 100, workers: vec![], inline: None };
        let tag = etag(&output.sha256);
        let asked = |headers: &[(&'static str, &str)]| {
            let mut request = Request::with_query(vec![]);
            for (name, value) in headers {
                Arc::make_mut(&mut request.headers).insert(*name, value.parse().unwrap());
            }
            wanted(&request, &output)
        };
        let part = Wanted::Part(Span { start: 0, end: 10 });
        assert_eq!(asked(&[]), Wanted::Whole);
        assert_eq!(asked(&[("if-none-match", &tag)]), Wanted::Nothing);
        assert_eq!(asked(&[("if-none-match", "\"other\", *")]), Wanted::Nothing);
        assert_eq!(asked(&[("if-none-match", "\"other\"")]), Wanted::Whole);
        assert_eq!(asked(&[("range", "bytes=0-9")]), part);
        assert_eq!(asked(&[("range", "bytes=0-9"), ("if-range", &tag)]), part);
        assert_eq!(asked(&[("range", "bytes=0-9"), ("if-range", "\"other\"")]), Wanted::Whole);
    }
}
