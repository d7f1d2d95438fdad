//! Responses with bytes that are named by their digest: conditions, ranges, and streaming.
//!
//! If the source of a whole response does not check its bytes, the last part is held back until they were compared with
//! the digest. If that fails, the connection is closed before the announced length is reached.

use std::ops::Range;

use bytes::Bytes;
use ciro_base::hash::Hasher;
use ciro_base::tasks::Tasks;
use ciro_domain::Digest;
use ciro_domain::files::FileRef;
use futures::{Stream, StreamExt as _};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use warp::Reply as _;
use warp::http::{HeaderValue, StatusCode, header};
use warp::reply::Response;

use crate::Api;
use crate::problem::{Code, Problem};
use crate::request::Request;
use crate::route::Header;
use crate::server::pools::Permit;

/// Parts that are buffered for the client.
const WAITING: usize = 1;

/// Accepts any text, because a server must ignore a `Range` that it does not understand (RFC 9110, 14.2).
pub const RANGE: Header = Header {
    name: "Range",
    pattern: "^.*$",
    about: "A part of the bytes: `bytes=FIRST-LAST`, `bytes=FIRST-` or `bytes=-LENGTH`. Other forms are ignored.",
};
pub const IF_NONE_MATCH: Header = Header {
    name: "If-None-Match",
    pattern: "^.*$",
    about: "ETag that the client already has. If it is current, the answer is 304. The ETag is the output's SHA-256.",
};
pub const IF_RANGE: Header = Header {
    name: "If-Range",
    pattern: "^.*$",
    about: "ETag for which Range is valid. If the output has another one, the whole output is sent.",
};

/// The bytes that a client requests.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Wanted {
    Whole,
    Part(Range<u64>),
    /// The client already has the bytes.
    Nothing,
    Beyond,
}

/// Answers a request for `content`. `body` makes the response with a range of it.
pub async fn answer(
    request: &Request,
    content: FileRef,
    body: impl AsyncFnOnce(Range<u64>) -> Result<Response, Problem>,
) -> Result<Response, Problem> {
    let wanted = wanted(request, content);
    let mut response = match &wanted {
        Wanted::Nothing => Response::default(),
        Wanted::Beyond => {
            let problem = Problem::new(Code::RangeBeyond, format!("there are {} bytes", content.size)).field("Range");
            return Err(Problem { size: Some(content.size), ..problem });
        }
        Wanted::Whole => body(0..content.size).await?,
        Wanted::Part(range) => body(range.clone()).await?,
    };
    describe(&mut response, content, &wanted);
    Ok(response)
}

/// Sends `parts`, and compares them with `check`. When the node stops, the download is aborted.
pub fn stream<E: ToString>(
    api: &Api,
    parts: impl Stream<Item = Result<Bytes, E>> + Send + Unpin + 'static,
    check: Option<FileRef>,
    permit: Permit,
) -> Response {
    let (out, bytes) = mpsc::channel(WAITING);
    let mut parts = parts.map(|part| part.map_err(|error| error.to_string()));
    api.tasks.spawn_until_stopped("download", async move {
        let mut check = check.map(|file| Check { file, hasher: Hasher::default(), sent: 0 });
        while let Some(mut part) = parts.next().await {
            if let (Ok(bytes), Some(check)) = (&part, &mut check) {
                part = check.pass(bytes.clone()).await;
            }
            let is_broken = part.as_ref().inspect_err(|error| tracing::warn!(error, "a download failed")).is_err();
            if out.send(part.map_err(std::io::Error::other)).await.is_err() || is_broken {
                break;
            }
        }
        drop(permit);
    });
    warp::reply::stream(ReceiverStream::new(bytes)).into_response()
}

/// Holds back the last part of a download whose bytes are not those of the file.
struct Check {
    file: FileRef,
    hasher: Hasher,
    sent: u64,
}

impl Check {
    async fn pass(&mut self, bytes: Bytes) -> Result<Bytes, String> {
        let (mut hasher, part) = (self.hasher.clone(), bytes.clone());
        let hashed = Tasks::new().spawn_blocking(move || {
            hasher.update(&part);
            hasher
        });
        self.hasher = hashed.await.map_err(|error| error.to_string())?;
        self.sent += bytes.len() as u64;
        if self.sent == self.file.size && self.hasher.digest() != self.file.sha256 {
            return Err(format!("the bytes do not have the digest {}", self.file.sha256));
        }
        Ok(bytes)
    }
}

fn describe(response: &mut Response, content: FileRef, wanted: &Wanted) {
    let mut set = |name, text: &str| {
        if let Ok(value) = HeaderValue::from_str(text) {
            response.headers_mut().insert(name, value);
        }
    };
    set(header::ETAG, &etag(&content.sha256));
    set(header::ACCEPT_RANGES, "bytes");
    // Caches must check the ETag again, because a new or restored cluster may assign the same job ids to other jobs.
    set(header::CACHE_CONTROL, "private, no-cache");
    if *wanted != Wanted::Nothing {
        set(header::CONTENT_TYPE, "application/octet-stream");
    }
    let (status, length) = match wanted {
        Wanted::Nothing => (StatusCode::NOT_MODIFIED, None),
        Wanted::Part(Range { start, end }) => {
            set(header::CONTENT_RANGE, &format!("bytes {start}-{}/{}", end - 1, content.size));
            (StatusCode::PARTIAL_CONTENT, Some(end - start))
        }
        _ => (StatusCode::OK, Some(content.size)),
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

fn wanted(request: &Request, content: FileRef) -> Wanted {
    let text = |name: header::HeaderName| request.headers.get(name).and_then(|value| value.to_str().ok());
    let etag = etag(&content.sha256);
    let has_it =
        |list: &str| list.split(',').any(|tag| ["*", etag.as_str()].contains(&tag.trim().trim_start_matches("W/")));
    if text(header::IF_NONE_MATCH).is_some_and(has_it) {
        return Wanted::Nothing;
    }
    let same = text(header::IF_RANGE).is_none_or(|tag| tag.trim() == etag);
    match text(header::RANGE).filter(|_| same).and_then(|range| span(range, content.size)) {
        None => Wanted::Whole,
        Some(Some(span)) => Wanted::Part(span),
        Some(None) => Wanted::Beyond,
    }
}

/// The only range in a `Range` header. `None` if the header is to be ignored, for example because it has several
/// ranges; `Some(None)` if the range lies beyond the end.
fn span(range: &str, size: u64) -> Option<Option<Range<u64>>> {
    let (first, last) = range.trim().strip_prefix("bytes=")?.split_once('-')?;
    let (first, last) = (first.trim(), last.trim());
    let number =
        |text: &str| if text.bytes().all(|byte| byte.is_ascii_digit()) { text.parse::<u64>().ok() } else { None };
    let span = match (first.is_empty(), last.is_empty()) {
        (true, true) => return None,
        (true, false) => Range { start: size.saturating_sub(number(last)?), end: size },
        (false, true) => Range { start: number(first)?, end: size },
        (false, false) => {
            let (first, last) = (number(first)?, number(last)?);
            if last < first {
                return None;
            }
            Range { start: first, end: last.saturating_add(1).min(size) }
        }
    };
    Some((span.start < span.end).then_some(span))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_parsed_ignored_or_refused() {
        let is = |start, end| Some(Some(Range { start, end }));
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
        let output = FileRef { sha256: Digest([7; 32]), size: 100 };
        let tag = etag(&output.sha256);
        let asked = |headers: &[(&'static str, &str)]| {
            let mut request = Request::with_query(vec![]);
            for (name, value) in headers {
                std::sync::Arc::make_mut(&mut request.headers).insert(*name, value.parse().unwrap());
            }
            wanted(&request, output)
        };
        let part = Wanted::Part(Range { start: 0, end: 10 });
        assert_eq!(asked(&[]), Wanted::Whole);
        assert_eq!(asked(&[("if-none-match", &tag)]), Wanted::Nothing);
        assert_eq!(asked(&[("if-none-match", "\"other\", *")]), Wanted::Nothing);
        assert_eq!(asked(&[("if-none-match", "\"other\"")]), Wanted::Whole);
        assert_eq!(asked(&[("range", "bytes=0-9")]), part);
        assert_eq!(asked(&[("range", "bytes=0-9"), ("if-range", &tag)]), part);
        assert_eq!(asked(&[("range", "bytes=0-9"), ("if-range", "\"other\"")]), Wanted::Whole);
    }
}
