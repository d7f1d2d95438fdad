//! Posts spans to a collector, as OTLP over HTTP in JSON.
//!
//! One request at a time. While the collector is away or asks for patience, the same spans are sent again, and new ones
//! wait in their bounded queue.

use std::time::Duration;

use ciro_domain::Timestamp;
use reqwest::header::HeaderMap;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tracing::{info, warn};

use super::span::{Parent, Span};
use crate::clock::Backoff;
use crate::egress;
use crate::telemetry::metrics;

/// Spans in one request, and the pause in which they are collected.
const BATCH_MAX: usize = 1_000;
const LINGER: Duration = Duration::from_millis(200);

const REQUEST_LIMIT: Duration = Duration::from_secs(10);
const LONGEST_PAUSE: Duration = Duration::from_secs(10);

/// The path below the base URL of a collector.
const PATH: &str = "/v1/traces";

/// Numbers that OTLP defines.
const KIND_INTERNAL: u8 = 1;
const KIND_SERVER: u8 = 2;
const STATUS_ERROR: u8 = 2;

pub struct Options {
    pub endpoint: reqwest::Url,
    pub headers: HeaderMap,
    /// The share of jobs that are traced.
    pub percent: u64,
    pub network: String,
    pub node: String,
}

/// The spans of an accepted request that the collector has not taken.
struct Rejected {
    spans: usize,
    reason: String,
}

struct Failure {
    reason: String,
    is_temporary: bool,
}

pub(super) async fn run(mut options: Options, http: reqwest::Client, mut waiting: mpsc::Receiver<Span>) {
    let (mut spans, mut backoff) = (Vec::new(), Backoff::new(LINGER, LONGEST_PAUSE));
    let mut has_rejected = false;
    while !spans.is_empty() || waiting.recv_many(&mut spans, BATCH_MAX).await > 0 {
        match post(&mut options, &http, &spans).await {
            Ok(Rejected { spans: rejected, reason }) => {
                if rejected > 0 && !std::mem::replace(&mut has_rejected, true) {
                    warn!(reason, "the collector rejects some spans");
                }
                if backoff.failures() > 0 {
                    info!("the collector accepts traces again");
                }
                backoff.reset();
                metrics::spans("sent", std::mem::take(&mut spans).len() - rejected);
                if rejected > 0 {
                    metrics::spans("dropped", rejected);
                }
                if waiting.len() < BATCH_MAX {
                    tokio::time::sleep(LINGER).await;
                }
            }
            Err(Failure { reason, is_temporary }) => {
                if backoff.failures() == 0 {
                    warn!(reason, "the collector accepts no traces; check traces.endpoint and traces.headers");
                }
                if !is_temporary {
                    metrics::spans("dropped", std::mem::take(&mut spans).len());
                }
                backoff.pause().await;
            }
        }
    }
}

/// Vendors give a base URL such as `…/otlp`, which looks like a whole one. So [`PATH`] is added after a 404.
async fn post(options: &mut Options, http: &reqwest::Client, spans: &[Span]) -> Result<Rejected, Failure> {
    // The URL may contain a key.
    let silent =
        |error: reqwest::Error| Failure { reason: egress::innermost(&error.without_url()), is_temporary: true };
    loop {
        let request = http.post(options.endpoint.clone()).headers(options.headers.clone()).timeout(REQUEST_LIMIT);
        let mut answer = request.json(&document(options, spans)).send().await.map_err(silent)?;
        let (status, path) = (answer.status(), options.endpoint.path());
        if status == 404 && !path.ends_with(PATH) {
            options.endpoint.set_path(&format!("{}{PATH}", path.trim_end_matches('/')));
        } else if status.is_success() {
            // The answer is short, so only its first part is read.
            return Ok(rejected(&answer.chunk().await.ok().flatten().unwrap_or_default(), spans.len()));
        } else {
            let is_temporary = matches!(status.as_u16(), 429 | 502..=504);
            return Err(Failure { reason: format!("status {status}"), is_temporary });
        }
    }
}

/// Reads `partialSuccess`, whose number may be a text.
fn rejected(answer: &[u8], sent: usize) -> Rejected {
    let partial = &serde_json::from_slice::<Value>(answer).unwrap_or_default()["partialSuccess"];
    let spans = partial["rejectedSpans"].to_string().trim_matches('"').parse().unwrap_or(0);
    let reason = partial["errorMessage"].as_str().unwrap_or_default().chars().take(200).collect();
    Rejected { spans: sent.min(spans), reason }
}

fn document(options: &Options, spans: &[Span]) -> Value {
    let resource = [
        attribute("service.name", "ciro-coordinator"),
        attribute("service.namespace", &options.network),
        attribute("service.instance.id", &options.node),
        attribute("service.version", env!("CARGO_PKG_VERSION")),
    ];
    let scope = json!({"scope": {"name": "ciro"}, "spans": spans.iter().map(span).collect::<Vec<_>>()});
    json!({"resourceSpans": [{"resource": {"attributes": resource}, "scopeSpans": [scope]}]})
}

fn span(span: &Span) -> Value {
    let ids = |id: &Parent| json!({"traceId": hex::encode(id.trace), "spanId": format!("{:016x}", id.span)});
    let nanos = |at: Timestamp| json!(format!("{}000000", at.0));
    let mut fields = ids(&span.id);
    fields["name"] = json!(span.name);
    fields["kind"] = json!(if span.name == "submit" { KIND_SERVER } else { KIND_INTERNAL });
    fields["startTimeUnixNano"] = nanos(span.time.start);
    fields["endTimeUnixNano"] = nanos(span.time.end.max(span.time.start));
    fields["attributes"] = span.attributes.iter().map(|(key, value)| attribute(key, value)).collect();
    fields["links"] = span.links.iter().map(ids).collect();
    if let Some(parent) = span.parent {
        fields["parentSpanId"] = json!(format!("{parent:016x}"));
    }
    if let Some(error) = &span.error {
        fields["status"] = json!({"code": STATUS_ERROR, "message": error});
    }
    fields
}

fn attribute(key: &str, value: &str) -> Value {
    json!({"key": key, "value": {"stringValue": value}})
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;
    use crate::telemetry::traces::span::of_submission;

    #[tokio::test]
    async fn a_vendors_base_url_is_completed_and_its_rejections_are_read() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = format!("http://{}/otlp", listener.local_addr().unwrap()).parse().unwrap();
        let collector = async {
            let partly = r#"{"partialSuccess":{"rejectedSpans":"1","errorMessage":"too old"}}"#;
            for (path, status, body) in [("/otlp", 404, ""), ("/otlp/v1/traces", 200, partly)] {
                let (mut stream, mut request) = (listener.accept().await.unwrap().0, vec![]);
                while !request.ends_with(b"}]}]}]}") {
                    assert_ne!(stream.read_buf(&mut request).await.unwrap(), 0);
                }
                assert!(request.starts_with(format!("POST {path} ").as_bytes()));
                let head = format!("HTTP/1.1 {status} X\r\nConnection: close\r\nContent-Length: {}", body.len());
                stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).await.unwrap();
            }
        };
        let (headers, network, node) = Default::default();
        let mut options = Options { endpoint, headers, percent: 100, network, node };
        let spans =
            [of_submission(Parent { trace: [1; 16], span: 1, is_sampled: true }, &[], Timestamp(1)..Timestamp(2))];
        let http = reqwest::Client::builder().no_proxy().build().unwrap();
        let (posted, ()) = tokio::join!(post(&mut options, &http, &spans), collector);
        assert!(matches!(posted, Ok(Rejected { spans: 1, reason }) if reason == "too old"));
    }
}
