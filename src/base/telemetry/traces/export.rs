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
use crate::telemetry::metrics;

/// Spans in one request, and the pause in which they are collected.
const BATCH_MAX: usize = 1_000;
const LINGER: Duration = Duration::from_millis(200);

const REQUEST_LIMIT: Duration = Duration::from_secs(10);
const LONGEST_PAUSE: Duration = Duration::from_secs(10);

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

struct Failure {
    reason: String,
    is_temporary: bool,
}

pub(super) async fn run(options: Options, http: reqwest::Client, mut waiting: mpsc::Receiver<Span>) {
    let (mut spans, mut backoff) = (Vec::new(), Backoff::new(LINGER, LONGEST_PAUSE));
    while !spans.is_empty() || waiting.recv_many(&mut spans, BATCH_MAX).await > 0 {
        match post(&options, &http, &spans).await {
            Ok(()) => {
                if backoff.failures() > 0 {
                    info!("the collector accepts traces again");
                }
                backoff.reset();
                metrics::spans("sent", std::mem::take(&mut spans).len());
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

async fn post(options: &Options, http: &reqwest::Client, spans: &[Span]) -> Result<(), Failure> {
    let request = http.post(options.endpoint.clone()).headers(options.headers.clone()).timeout(REQUEST_LIMIT);
    // The URL may contain a key.
    let silent = |error: reqwest::Error| Failure { reason: error.without_url().to_string(), is_temporary: true };
    let status = request.json(&document(options, spans)).send().await.map_err(silent)?.status();
    if status.is_success() {
        return Ok(());
    }
    Err(Failure { reason: format!("status {status}"), is_temporary: matches!(status.as_u16(), 429 | 502..=504) })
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
