//! Posts the payload to an HTTP server of the operator and returns the response.
//!
//! This is the usual way to run AI inference: a server next to the worker loads the model once. The URL comes from the
//! operator's configuration only; redirects are not followed, and no proxy is used.
//!
//! The status decides whether another attempt may succeed. 408, 425, 429 and 5xx are problems of the server, 403 and
//! 404 may be; most other errors are caused by the job. If the server refuses the operator's credentials, the worker
//! pauses, because every job would fail. While the server loads or restarts, jobs are returned ([`readiness`]).
//!
//! The answer of a [model](models) must be whole, and an error that its server reports is not repeated here.
//!
//! No connection is used twice. A server may close an idle one at any moment, and a request that meets that moment
//! cannot be told from one that has crashed the server.

mod catalogue;
mod fields;
mod models;
mod ollama;
mod ollama_library;
mod readiness;
mod requests;
mod whole;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use ciro_base::model::refusal::{ModelRequestRefusal, READ_MAX};
use ciro_base::{egress, wire};
use parking_lot::Mutex;
use reqwest::header::{CONNECTION, CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue, RETRY_AFTER};
use reqwest::{Client, Response, Url};
use tokio::sync::oneshot;

pub use self::catalogue::{ModelRules, Offer};
pub use self::models::Served;
use self::readiness::Readiness;
use super::process::asked_to_stop;
use super::{Attempt, AttemptResult, Failure};
use crate::attempts::running_attempts::Cause;
use crate::files::job_logs::{AttemptLog, Stream};

const CONNECT_LIMIT: Duration = Duration::from_secs(5);

/// The code of a failure before the request was sent.
const UNREACHABLE: &str = "http_unreachable";

/// The HTTP server for jobs of one type.
#[derive(Clone, Debug)]
pub struct Server {
    client: Client,
    url: Url,
    headers: HeaderMap,
    ready_url: Option<Url>,
    models: Option<Arc<models::ModelServer>>,
    readiness: Arc<Mutex<Readiness>>,
}

impl Server {
    /// # Errors
    ///
    /// The invalid field, and what is expected.
    pub fn new(
        url: &str,
        content_type: &str,
        headers: &BTreeMap<String, String>,
    ) -> Result<Self, (&'static str, String)> {
        let url = parse_url("url", url)?;
        let client = egress::trusting(Client::builder(), &egress::system_authorities(|name| std::env::var_os(name)))
            .connect_timeout(CONNECT_LIMIT)
            .redirect(reqwest::redirect::Policy::none())
            .no_proxy()
            .pool_max_idle_per_host(0)
            .default_headers([(CONNECTION, HeaderValue::from_static("close"))].into_iter().collect())
            .user_agent(concat!("ciro-worker/", env!("CARGO_PKG_VERSION")))
            .build()
            .map_err(|error| ("url", format!("cannot create an HTTP client: {error}")))?;
        let mut all = HeaderMap::new();
        for (name, value) in headers {
            let name =
                name.parse::<HeaderName>().map_err(|_| ("headers", format!("{name:?} is not a valid header name")))?;
            let mut value = value
                .parse::<HeaderValue>()
                .map_err(|_| ("headers", format!("the value of {name} is not a valid header value")))?;
            value.set_sensitive(true);
            all.insert(name, value);
        }
        let kind = content_type
            .parse()
            .map_err(|_| ("content_type", format!("{content_type:?} is not a valid header value")))?;
        all.insert(CONTENT_TYPE, kind);
        Ok(Self { client, url, headers: all, ready_url: None, models: None, readiness: Arc::default() })
    }

    /// # Errors
    ///
    /// As [`Self::new`].
    pub fn with_ready_url(self, url: Option<&str>) -> Result<Self, (&'static str, String)> {
        Ok(Self { ready_url: url.map(|url| parse_url("ready_url", url)).transpose()?, ..self })
    }
}

fn parse_url(field: &'static str, url: &str) -> Result<Url, (&'static str, String)> {
    let parsed = Url::parse(url).ok().filter(|url| matches!(url.scheme(), "http" | "https") && url.has_host());
    parsed.ok_or_else(|| (field, format!("{url:?} is not an http:// or https:// URL")))
}

/// Sends the request. The connection is closed at the timeout, or if the attempt must stop.
pub(super) async fn run(
    server: &Server,
    work: &Attempt,
    output_max: u64,
    stop: oneshot::Receiver<Cause>,
) -> AttemptResult {
    tokio::select! {
        answer = ask(server, work, output_max) => match answer {
            Ok(bytes) => AttemptResult::Output { bytes, exit_code: 0 },
            Err(failure) => AttemptResult::Failed(failure),
        },
        () = tokio::time::sleep(work.timeout) => {
            AttemptResult::Failed(Failure::retryable("timeout", format!("after {} s", work.timeout.as_secs())))
        }
        cause = asked_to_stop(stop) => AttemptResult::stopped(cause),
    }
}

impl Server {
    /// Posts a request for this job. Returns the response if its status is a success.
    async fn send(&self, work: &Attempt, url: Url, body: Bytes) -> Result<Response, Failure> {
        let (job, attempt) = work.key;
        let request = self.client.post(url).headers(self.headers.clone()).body(body);
        let request = request.header("X-Ciro-Job-Id", job.to_string()).header("X-Ciro-Attempt", attempt);
        let request = work.trace.iter().fold(request, |request, id| request.header("traceparent", id.to_string()));
        let response = match request.send().await {
            Ok(response) if response.status().is_success() => return Ok(response),
            Ok(response) => response,
            Err(error) => return Err(self.unless_restarting(lost(&error), attempt).await),
        };
        let (status, is_held) = (response.status(), self.hold_if_asked(&response, attempt));
        let failure = refused(response, self.models.is_some()).await;
        Err(match status.as_u16() {
            _ if is_held => Failure::retryable(wire::NOT_READY, failure.detail),
            401 if self.models.is_some() => self.doubt_key(failure),
            500 if self.models.is_some() => self.unless_restarting(failure, attempt).await,
            502..=504 => self.unless_restarting(failure, attempt).await,
            _ => failure,
        })
    }
}

async fn ask(server: &Server, work: &Attempt, output_max: u64) -> Result<Bytes, Failure> {
    let (url, body) = server.request_for(work).await?;
    let response = server.send(work, url, body).await?;
    let limit = usize::try_from(output_max).unwrap_or(usize::MAX);
    let too_large = || Failure::permanent("output_too_large", format!("the output has more than {output_max} bytes"));
    if response.content_length().is_some_and(|length| length > output_max) {
        return Err(too_large());
    }
    let whole = match read(response, limit, &work.log).await {
        Ok(None) => return Err(too_large()),
        Ok(Some(body)) if server.models.is_some() => whole::check(body, server.counts_every_prompt(work)),
        Ok(Some(body)) => Ok(body),
        Err(failure) => Err(failure),
    };
    match whole {
        Ok(body) => Ok(body),
        Err(failure) => Err(server.unless_restarting(failure, work.key.1).await),
    }
}

/// Reads the body, and copies it to the log as it arrives. `None` if it is longer than `limit`.
async fn read(mut response: Response, limit: usize, log: &AttemptLog) -> Result<Option<Bytes>, Failure> {
    let mut body = BytesMut::new();
    while let Some(chunk) = response.chunk().await.map_err(|error| lost(&error))? {
        if body.len() + chunk.len() > limit {
            return Ok(None);
        }
        log.append(Stream::Stdout, &chunk);
        body.extend_from_slice(&chunk);
    }
    Ok(Some(body.freeze()))
}

async fn refused(mut response: Response, is_of_model: bool) -> Failure {
    let mut body = Vec::new();
    while body.len() < READ_MAX
        && let Ok(Some(chunk)) = response.chunk().await
    {
        body.extend_from_slice(&chunk);
    }
    let asked = response.headers().get(RETRY_AFTER).filter(|_| is_of_model);
    let retry_after_secs = asked.and_then(|secs| secs.to_str().ok()?.parse().ok());
    let refusal =
        ModelRequestRefusal { retry_after_secs, ..ModelRequestRefusal::new(response.status().as_u16(), &body) };
    let detail = refusal.detail();
    match refusal.status {
        401 | 402 | 407 => Failure::of_job_type("http_status", detail),
        // llama.cpp answers 500 to many faults of a request.
        500 if is_of_model && refusal.error().is_some() => Failure::permanent("http_status", detail),
        // 403 and 404 can be caused by the operator's credentials or URL, or by a payload that names an unavailable
        // model. So other workers try the job, but this one does not pause: otherwise a client could pause every
        // worker.
        403 | 404 | 408 | 425 | 429 | 500..=599 => Failure::retryable("http_status", detail),
        _ => Failure::permanent("http_status", detail),
    }
}

/// The error if the response is missing or incomplete.
fn lost(error: &reqwest::Error) -> Failure {
    if error.is_connect() {
        Failure::of_job_type(UNREACHABLE, cause(error))
    } else {
        Failure::retryable("http_lost", cause(error))
    }
}

/// The root cause of an error. It does not contain the URL, which may hold secrets.
fn cause(error: &reqwest::Error) -> String {
    let mut reason: &dyn std::error::Error = error;
    while let Some(source) = reason.source() {
        reason = source;
    }
    if reason.downcast_ref::<reqwest::Error>().is_some() {
        "the connection was lost".to_owned()
    } else {
        egress::innermost(reason)
    }
}

#[cfg(test)]
mod tests {
    use ciro_base::clock;
    use ciro_base::model::refusal::BODY_MAX;
    use ciro_domain::{Digest, JobId};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;
    use crate::executor::FailureScope;

    const OUTPUT_MAX: u64 = 1_000;

    fn work(timeout: Duration) -> Attempt {
        let input = Bytes::from_static(b"{\"prompt\":\"why\"}");
        Attempt {
            trace: None,
            log: Default::default(),
            extras: Default::default(),
            key: (JobId([7; 16]), 3),
            kind: "ai_inference".to_owned(),
            input_sha256: Some(Digest::of(&input)),
            input,
            input_source: crate::executor::InputSource::Inline,
            input_file: None,
            timeout,
        }
    }

    fn server(url: &str) -> Server {
        let headers = BTreeMap::from([("Authorization".to_owned(), "Bearer secret".to_owned())]);
        Server::new(url, "application/json", &headers).unwrap()
    }

    async fn listen() -> (TcpListener, Server) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/v1/completions?n=1", listener.local_addr().unwrap());
        (listener, server(&url))
    }

    /// Reads one request to the end of its body.
    async fn take(listener: &TcpListener) -> (TcpStream, String) {
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut request = Vec::new();
        while !request.ends_with(b"\"why\"}") {
            assert_ne!(stream.read_buf(&mut request).await.unwrap(), 0, "the request is cut off");
        }
        (stream, String::from_utf8(request).unwrap())
    }

    /// The result of an attempt if the server responds with `answer`, and the request that the server received.
    async fn answered(answer: String) -> (AttemptResult, String) {
        let (listener, server) = listen().await;
        let (_stop, stopped) = oneshot::channel();
        let work = work(Duration::from_secs(20));
        let (ended, request) = tokio::join!(run(&server, &work, OUTPUT_MAX, stopped), async {
            let (mut stream, request) = take(&listener).await;
            stream.write_all(answer.as_bytes()).await.unwrap();
            request
        });
        (ended, request)
    }

    fn whole(status: &str, body: &str) -> String {
        format!("HTTP/1.1 {status}\r\nContent-Length: {}\r\n\r\n{body}", body.len())
    }

    async fn failure(answer: String) -> Failure {
        match answered(answer).await.0 {
            AttemptResult::Failed(failure) => failure,
            other => panic!("no failure: {other:?}"),
        }
    }

    #[tokio::test]
    async fn the_payload_is_posted_and_the_response_is_the_output() {
        let (ended, request) = answered(whole("200 OK", "because")).await;
        assert_eq!(ended, AttemptResult::Output { bytes: Bytes::from_static(b"because"), exit_code: 0 });
        let lower = request.to_lowercase();
        assert!(request.starts_with("POST /v1/completions?n=1 HTTP/1.1\r\n"), "{request}");
        assert!(lower.contains("content-type: application/json\r\n"), "{request}");
        assert!(lower.contains("authorization: bearer secret\r\n"), "{request}");
        assert!(lower.contains(&format!("x-ciro-job-id: {}\r\nx-ciro-attempt: 3\r\n", JobId([7; 16]))), "{request}");
    }

    #[tokio::test]
    async fn the_http_status_decides_whether_a_failure_is_retryable() {
        let cases = [
            ("400 Bad Request", false),
            ("403 Forbidden", true),
            ("404 Not Found", true),
            ("408 Request Timeout", true),
            ("422 Unprocessable Content", false),
            ("429 Too Many Requests", true),
            ("500 Internal Server Error", true),
            ("503 Service Unavailable", true),
        ];
        for (status, retryable) in cases {
            let failed = failure(whole(status, "the reason")).await;
            assert_eq!(
                (failed.code, failed.retryable, failed.scope),
                ("http_status", retryable, FailureScope::Job),
                "{status}"
            );
            assert_eq!(failed.detail, format!("the server answered {}\nthe reason", &status[..3]));
        }
    }

    #[tokio::test]
    async fn refused_credentials_pause_the_job_type() {
        for status in ["401 Unauthorized", "402 Payment Required", "407 Proxy Authentication Required"] {
            let failed = failure(whole(status, "the key has expired")).await;
            assert_eq!(
                (failed.code, failed.retryable, failed.scope),
                ("http_status", true, FailureScope::JobType),
                "{status}"
            );
        }
    }

    #[tokio::test]
    async fn a_redirect_is_not_followed() {
        let elsewhere = "HTTP/1.1 302 Found\r\nLocation: http://127.0.0.1:1/\r\nContent-Length: 0\r\n\r\n";
        let failed = failure(elsewhere.to_owned()).await;
        assert_eq!((failed.code, failed.retryable), ("http_status", false));
    }

    #[tokio::test]
    async fn a_response_that_is_too_long_is_refused_with_or_without_its_length() {
        let long = "x".repeat(1_001);
        let chunked = format!("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3e9\r\n{long}\r\n0\r\n\r\n");
        for answer in [whole("200 OK", &long), chunked] {
            let failed = failure(answer).await;
            assert_eq!((failed.code, failed.retryable), ("output_too_large", false));
        }
        let refusal = failure(whole("400 Bad Request", &"x".repeat(1 << 20))).await;
        assert!(refusal.detail.len() < BODY_MAX + 100);
    }

    #[tokio::test]
    async fn an_incomplete_response_is_a_failure() {
        let failed = failure("HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\nhalf".to_owned()).await;
        assert_eq!((failed.code, failed.retryable, failed.scope), ("http_lost", true, FailureScope::Job));
        let failed = failure("this is no HTTP\r\n\r\n".to_owned()).await;
        assert_eq!((failed.code, failed.retryable), ("http_lost", true));
    }

    #[tokio::test]
    async fn an_unreachable_server_returns_the_job() {
        let (listener, server) = listen().await;
        drop(listener);
        let (_stop, stopped) = oneshot::channel();
        let AttemptResult::Failed(failed) = run(&server, &work(Duration::from_secs(20)), OUTPUT_MAX, stopped).await
        else {
            panic!("the server must not be reached")
        };
        assert_eq!((failed.code, failed.retryable, failed.scope), ("not_ready", true, FailureScope::Job));
        assert!(server.why_not_ready().is_some_and(|why| why.contains("refused")));
        assert!(!failed.detail.contains("http://"), "{}", failed.detail);
    }

    #[tokio::test]
    async fn a_job_is_returned_when_its_server_ends_unless_that_keeps_happening() {
        for (attempt, code) in [(1, "not_ready"), (6, "http_lost")] {
            let (listener, server) = listen().await;
            let work = Attempt { key: (JobId([7; 16]), attempt), ..work(Duration::from_secs(20)) };
            let (_stop, stopped) = oneshot::channel();
            let (ended, ()) = tokio::join!(run(&server, &work, OUTPUT_MAX, stopped), async move {
                let request = take(&listener).await;
                drop((listener, request));
            });
            assert!(matches!(&ended, AttemptResult::Failed(failed) if failed.code == code), "{ended:?}");
        }
    }

    #[tokio::test]
    async fn a_server_without_a_ready_url_can_say_when_it_will_be_ready() {
        let loading = "HTTP/1.1 503 Service Unavailable\r\nRetry-After: 30\r\nContent-Length: 0\r\n\r\n";
        assert_eq!(failure(loading.to_owned()).await.code, "not_ready");
    }

    #[tokio::test]
    async fn a_stop_and_the_timeout_close_the_connection() {
        for cause in [Some(Cause::Cancelled), None] {
            let (listener, server) = listen().await;
            let (stop, stopped) = oneshot::channel();
            let work = work(if cause.is_some() { Duration::from_secs(60) } else { Duration::from_secs(5) });
            let start = clock::instant();
            let ended = tokio::join!(run(&server, &work, OUTPUT_MAX, stopped), async {
                let (mut stream, _) = take(&listener).await;
                let _kept = match cause {
                    Some(cause) => {
                        stop.send(cause).unwrap();
                        None
                    }
                    None => Some(stop),
                };
                // The stream ends or is reset.
                assert!(matches!(stream.read(&mut [0; 8]).await, Ok(0) | Err(_)), "the connection is closed");
            });
            let AttemptResult::Failed(failed) = ended.0 else { panic!("there was no answer") };
            assert_eq!(failed.code, if cause.is_some() { "cancelled" } else { "timeout" });
            assert!(start.elapsed() < Duration::from_secs(15), "took {:?}", start.elapsed());
        }
    }

    #[tokio::test]
    async fn a_server_that_closes_idle_connections_at_the_next_request_passes_1000_probes() {
        let (listener, server) = listen().await;
        let server = server.clone().with_ready_url(Some(server.url.as_str())).unwrap();
        let serve = async {
            let mut idle: Option<TcpStream> = None;
            loop {
                let reused = futures::future::OptionFuture::from(idle.as_ref().map(TcpStream::readable));
                let mut stream = tokio::select! {
                    Some(_) = reused => { idle = None; continue }
                    accepted = listener.accept() => accepted.unwrap().0,
                };
                assert_ne!(stream.read(&mut [0; 1_000]).await.unwrap(), 0);
                stream.write_all(whole("200 OK", "").as_bytes()).await.unwrap();
                // This clears the readiness that the request has left.
                drop(stream.try_read(&mut [0]));
                idle = Some(stream);
            }
        };
        let probe = async {
            for _ in 0..1_000 {
                assert_eq!(server.probe().await, Ok(()));
            }
        };
        tokio::select! { () = serve => {}, () = probe => {} }
    }

    #[test]
    fn an_invalid_server_configuration_is_refused_with_its_field() {
        let field = |url: &str, kind: &str, headers: &[(&str, &str)]| {
            let headers = headers.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
            Server::new(url, kind, &headers).err().map(|(field, _)| field)
        };
        assert_eq!(field("http://127.0.0.1:1", "text/plain", &[("X-A", "b")]), None);
        for url in ["", "127.0.0.1:1", "ftp://127.0.0.1", "file:///etc/passwd"] {
            assert_eq!(field(url, "text/plain", &[]), Some("url"), "{url}");
        }
        assert_eq!(field("http://127.0.0.1", "text\nplain", &[]), Some("content_type"));
        assert_eq!(field("http://127.0.0.1", "text/plain", &[("a b", "c")]), Some("headers"));
        assert_eq!(field("http://127.0.0.1", "text/plain", &[("a", "c\r\nd: e")]), Some("headers"));
    }
}
