//! HTTP client for the nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, bail};
use base64::Engine as _;
use reqwest::StatusCode;
use reqwest::header::{AUTHORIZATION, HeaderMap, HeaderValue};
use serde::Deserialize;
use serde_json::{Value, json};

use super::raw_http::Connection;

/// Time limit of a request. Nodes give up earlier by themselves.
const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Debug)]
pub(super) struct Cluster {
    http: reqwest::Client,
    nodes: Vec<String>,
    /// The `Authorization` header of every request.
    token: Option<HeaderValue>,
}

/// The fields of `GET /status` that benches need.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Status {
    pub version: String,
    pub environment: String,
    pub role: String,
    pub jobs: BTreeMap<String, u64>,
    pub workers: BTreeMap<String, u64>,
    pub members: Vec<Value>,
    pub jobs_submitted_total: u64,
}

impl Status {
    pub(super) fn pending(&self) -> u64 {
        self.count("pending")
    }

    /// All jobs that have ended. The counts by state would be too low, since nodes remove finished jobs after a while.
    pub(super) fn ended(&self) -> u64 {
        self.jobs_submitted_total.saturating_sub(self.open())
    }

    pub(super) fn open(&self) -> u64 {
        self.pending() + self.count("assigned") + self.count("running")
    }

    /// Finished jobs that are kept.
    pub(super) fn finished(&self) -> u64 {
        ["completed", "failed", "cancelled"].into_iter().map(|state| self.count(state)).sum()
    }

    pub(super) fn workers_online(&self) -> u64 {
        ["online", "busy"].into_iter().filter_map(|state| self.workers.get(state)).sum()
    }

    fn count(&self, state: &str) -> u64 {
        self.jobs.get(state).copied().unwrap_or(0)
    }
}

/// The fields of a job that benches need.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Job {
    pub id: String,
    pub state: String,
    pub attempt: u32,
    pub submitted_at: Option<String>,
    pub finished_at: Option<String>,
}

/// Outcome of a submission.
#[derive(Debug)]
pub(super) enum Submitted {
    Accepted(Vec<Job>),
    /// 429: the backlog is full.
    Full(String),
    Refused(String),
}

#[derive(Deserialize)]
struct BatchAnswer {
    results: Vec<BatchItem>,
}

#[derive(Deserialize)]
struct BatchItem {
    status: u16,
    #[serde(default)]
    job: Option<Job>,
    #[serde(default)]
    problem: Option<Value>,
}

impl Cluster {
    pub(super) fn new(nodes: &[String], token: Option<HeaderValue>) -> anyhow::Result<Self> {
        let nodes: Vec<String> = nodes.iter().map(|node| node.trim_end_matches('/').to_owned()).collect();
        for node in &nodes {
            reqwest::Url::parse(node).with_context(|| format!("{node} is not a URL, expected http://host:port"))?;
        }
        let headers: HeaderMap = token.iter().map(|token| (AUTHORIZATION, token.clone())).collect();
        let http = ciro_base::egress::trusting(reqwest::Client::builder(), &[])
            .default_headers(headers)
            .timeout(TIMEOUT)
            .tcp_nodelay(true)
            .pool_max_idle_per_host(4096)
            .no_proxy()
            .build()
            .context("make an HTTP client")?;
        if nodes.is_empty() {
            bail!("no node was given: set --node http://127.0.0.1:8080");
        }
        Ok(Self { http, nodes, token })
    }

    /// The same client, for other nodes.
    pub(super) fn with_nodes(&self, nodes: Vec<String>) -> Self {
        Self { http: self.http.clone(), nodes, token: self.token.clone() }
    }

    /// A minimal client for this node, which shows the same token.
    pub(super) fn connection(&self, node: &str) -> anyhow::Result<Connection> {
        Connection::new(node, self.token.as_ref())
    }

    pub(super) fn nodes(&self) -> &[String] {
        &self.nodes
    }

    /// The node that a client uses, in turn.
    pub(super) fn node(&self, client: usize) -> &str {
        &self.nodes[client % self.nodes.len()]
    }

    pub(super) async fn status(&self, node: &str) -> anyhow::Result<Status> {
        self.get_json(&format!("{node}/status")).await
    }

    /// A node's metrics, as OpenMetrics text.
    pub(super) async fn metrics(&self, node: &str) -> anyhow::Result<String> {
        let url = format!("{node}/metrics?format=openmetrics");
        let (status, body) = bytes(self.http.get(&url)).await.map_err(|e| anyhow::anyhow!("{url}: {e}"))?;
        if !status.is_success() {
            bail!("{url}: {}", problem(status, &body));
        }
        String::from_utf8(body).with_context(|| format!("{url}: the answer is not text"))
    }

    /// The state of a worker: `online`, `offline`, …
    pub(super) async fn worker_state(&self, node: &str, id: &str) -> anyhow::Result<String> {
        #[derive(Deserialize)]
        struct Worker {
            state: String,
        }
        let worker: Worker = self.get_json(&format!("{node}/workers/{id}")).await?;
        Ok(worker.state)
    }

    /// Events after `since`, up to and including `through`.
    pub(super) async fn events(
        &self,
        node: &str,
        since: u64,
        through: u64,
        limit: Duration,
    ) -> anyhow::Result<Vec<Value>> {
        let mut events = Vec::new();
        if through <= since {
            return Ok(events);
        }
        let mut answer = self.http.get(format!("{node}/events?after={since}")).timeout(limit).send().await?;
        let mut text = String::new();
        while let Some(chunk) = answer.chunk().await.context("the stream of events ended early")? {
            text.push_str(&String::from_utf8_lossy(&chunk));
            let whole = text.rfind('\n').map_or(0, |end| end + 1);
            let rest = text.split_off(whole);
            for data in text.lines().filter_map(|line| line.strip_prefix("data:")) {
                let event: Value = serde_json::from_str(data.trim()).context("an event is not JSON")?;
                let seq = event["seq"].as_u64().unwrap_or(0);
                events.push(event);
                if seq >= through {
                    return Ok(events);
                }
            }
            text = rest;
        }
        bail!("{node}: the stream of events ended before event {through}")
    }

    /// The JSON answer to `GET path`.
    pub(super) async fn get<T: serde::de::DeserializeOwned>(&self, node: &str, path: &str) -> anyhow::Result<T> {
        self.get_json(&format!("{node}{path}")).await
    }

    pub(super) async fn is_ready(&self, node: &str) -> bool {
        let answer = self.http.get(format!("{node}/health/ready")).timeout(Duration::from_secs(2)).send().await;
        answer.is_ok_and(|answer| answer.status().is_success())
    }

    pub(super) async fn job(&self, node: &str, id: &str) -> anyhow::Result<Job> {
        self.get_json(&format!("{node}/jobs/{id}?consistency=linearizable")).await
    }

    /// Reads a job and discards the answer.
    pub(super) async fn read(&self, node: &str, id: &str, consistency: &str) -> Result<(), String> {
        let answer = self.http.get(format!("{node}/jobs/{id}?consistency={consistency}")).send().await;
        let answer = answer.map_err(|error| describe(&error))?;
        let status = answer.status();
        let body = answer.bytes().await.map_err(|error| describe(&error))?;
        if status.is_success() { Ok(()) } else { Err(problem(status, &body)) }
    }

    /// Cancels a job through any node. This is only clean-up, so a failure is ignored.
    pub(super) async fn cancel(&self, id: &str) {
        for node in &self.nodes {
            if self.cancel_at(node, id).await {
                return;
            }
        }
    }

    /// Whether this node cancelled the job.
    pub(super) async fn cancel_at(&self, node: &str, id: &str) -> bool {
        let answer = self.http.delete(format!("{node}/jobs/{id}")).send().await;
        answer.is_ok_and(|answer| answer.status().is_success())
    }

    /// Submits one job; `key` is its idempotency key.
    pub(super) async fn submit(&self, node: &str, key: &str, job: &Value) -> Submitted {
        let request = self.http.post(format!("{node}/jobs")).header("Idempotency-Key", key).json(job);
        match bytes(request).await {
            Ok((status, body)) if status.is_success() => match serde_json::from_slice(&body) {
                Ok(job) => Submitted::Accepted(vec![job]),
                Err(error) => Submitted::Refused(format!("the answer is not a job: {error}")),
            },
            Ok((StatusCode::TOO_MANY_REQUESTS, body)) => Submitted::Full(problem(StatusCode::TOO_MANY_REQUESTS, &body)),
            Ok((status, body)) => Submitted::Refused(problem(status, &body)),
            Err(error) => Submitted::Refused(error),
        }
    }

    /// Submits many jobs as one request; returns those that were accepted.
    pub(super) async fn submit_batch(&self, node: &str, key: &str, jobs: &[Value]) -> Submitted {
        let request = self.http.post(format!("{node}/jobs/batch")).header("Idempotency-Key", key).json(&jobs);
        match bytes(request).await {
            Ok((StatusCode::TOO_MANY_REQUESTS, body)) => Submitted::Full(problem(StatusCode::TOO_MANY_REQUESTS, &body)),
            Ok((status, body)) if status.is_success() => batch_answer(&body),
            Ok((status, body)) => Submitted::Refused(problem(status, &body)),
            Err(error) => Submitted::Refused(error),
        }
    }

    /// Hands leadership to the fittest member; returns the new leader's id.
    pub(super) async fn hand_over(&self, node: &str) -> anyhow::Result<String> {
        self.transfer(node, &json!({})).await
    }

    /// Hands leadership to member `id`; returns the new leader's id.
    pub(super) async fn hand_over_to(&self, node: &str, id: &str) -> anyhow::Result<String> {
        self.transfer(node, &json!({ "to": id })).await
    }

    async fn transfer(&self, node: &str, body: &Value) -> anyhow::Result<String> {
        let url = format!("{node}/cluster/transfer-leadership");
        let answer: Value = answer(&url, self.http.post(&url).json(body)).await?;
        Ok(answer["leader_id"].as_str().unwrap_or_default().to_owned())
    }

    /// Creates an invitation; returns its token.
    pub(super) async fn invite(&self) -> anyhow::Result<String> {
        let url = format!("{}/cluster/invitations", self.node(0));
        let answer: Value = answer(&url, self.http.post(&url)).await?;
        Ok(answer["token"].as_str().with_context(|| format!("{url}: the answer has no token"))?.to_owned())
    }

    /// Starts to remove a member, even if the cluster tolerates fewer failures then.
    pub(super) async fn remove(&self, id: &str) -> anyhow::Result<()> {
        let url = format!("{}/cluster/members/{id}?force=true", self.node(0));
        answer::<Value>(&url, self.http.delete(&url)).await.map(drop)
    }

    /// Takes a backup and discards it; returns its size in bytes.
    pub(super) async fn backup(&self, node: &str, limit: Duration) -> anyhow::Result<u64> {
        let answer = self.http.get(format!("{node}/cluster/backup")).timeout(limit).send().await?;
        let mut answer = answer.error_for_status()?;
        let mut bytes = 0;
        while let Some(part) = answer.chunk().await.context("the backup was interrupted")? {
            bytes += part.len() as u64;
        }
        Ok(bytes)
    }

    async fn get_json<T: serde::de::DeserializeOwned>(&self, url: &str) -> anyhow::Result<T> {
        answer(url, self.http.get(url)).await
    }
}

async fn answer<T: serde::de::DeserializeOwned>(url: &str, request: reqwest::RequestBuilder) -> anyhow::Result<T> {
    let (status, body) = bytes(request).await.map_err(|e| anyhow::anyhow!("{url}: {e}"))?;
    if !status.is_success() {
        bail!("{url}: {}", problem(status, &body));
    }
    serde_json::from_slice(&body).with_context(|| format!("{url}: unexpected answer"))
}

async fn bytes(request: reqwest::RequestBuilder) -> Result<(StatusCode, Vec<u8>), String> {
    let answer = request.send().await.map_err(|error| describe(&error))?;
    let status = answer.status();
    let body = answer.bytes().await.map_err(|error| describe(&error))?;
    Ok((status, body.to_vec()))
}

/// A batch in which no job was accepted counts as refused.
fn batch_answer(body: &[u8]) -> Submitted {
    let answer: BatchAnswer = match serde_json::from_slice(body) {
        Ok(answer) => answer,
        Err(error) => return Submitted::Refused(format!("the answer is not that of a batch: {error}")),
    };
    let refused = answer.results.iter().find(|item| item.status >= 400);
    let why = refused.map(|item| (item.status, detail(item.problem.as_ref())));
    let jobs: Vec<Job> = answer.results.into_iter().filter_map(|item| item.job).collect();
    match why {
        Some((429, why)) if jobs.is_empty() => Submitted::Full(why),
        Some((status, why)) if jobs.is_empty() => Submitted::Refused(format!("{status}: {why}")),
        _ => Submitted::Accepted(jobs),
    }
}

/// A job of type `kind` with this payload.
pub(super) fn submission(kind: &str, payload: &[u8]) -> Value {
    json!({ "type": kind, "payload": base64::engine::general_purpose::STANDARD.encode(payload) })
}

fn problem(status: StatusCode, body: &[u8]) -> String {
    let problem: Option<Value> = serde_json::from_slice(body).ok();
    format!("{}: {}", status.as_u16(), detail(problem.as_ref()))
}

fn detail(problem: Option<&Value>) -> String {
    let field = |name| problem.and_then(|problem| problem.get(name)).and_then(Value::as_str);
    match (field("code"), field("detail")) {
        (Some(code), Some(detail)) => format!("{code}: {detail}"),
        (one, other) => one.or(other).unwrap_or("the answer is not a problem document").to_owned(),
    }
}

/// Appends the error's sources, in which reqwest hides the cause.
fn describe(error: &reqwest::Error) -> String {
    let mut text = error.to_string();
    let mut source = std::error::Error::source(error);
    while let Some(cause) = source {
        text = format!("{text}: {cause}");
        source = cause.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt as _;
    use tokio::net::TcpListener;

    use super::*;

    /// The head of the next request, which gets no answer.
    async fn next_head(listener: &TcpListener) -> String {
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut head = vec![];
        while !head.ends_with(b"\r\n\r\n") {
            head.push(stream.read_u8().await.unwrap());
        }
        String::from_utf8(head).unwrap()
    }

    #[tokio::test]
    async fn every_request_shows_the_token() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let node = format!("http://{}", listener.local_addr().unwrap());
        let cluster = Cluster::new(std::slice::from_ref(&node), Some(HeaderValue::from_static("Bearer t"))).unwrap();
        let mut reader = cluster.connection(&node).unwrap();
        let (usual, _) = tokio::join!(next_head(&listener), cluster.is_ready(&node));
        let (read, _) = tokio::join!(next_head(&listener), reader.read("/"));
        for head in [usual, read] {
            assert!(head.contains("\r\nauthorization: Bearer t\r\n"), "{head}");
        }
    }

    #[test]
    fn ended_jobs_are_those_no_longer_open() {
        let status: Status = serde_json::from_str(
            r#"{"role":"leader","jobs":{"pending":10,"assigned":2,"running":3,"completed":50,"failed":1},"jobs_submitted_total":1000}"#,
        )
        .unwrap();
        assert_eq!((status.pending(), status.ended()), (10, 985));
    }

    #[test]
    fn accepted_batches_are_distinguished_from_a_full_backlog() {
        let accepted = br#"{"results":[{"status":201,"job":{"id":"a","state":"pending","attempt":0}},{"status":422,"problem":{"code":"invalid_field"}}]}"#;
        assert!(matches!(batch_answer(accepted), Submitted::Accepted(jobs) if jobs.len() == 1 && jobs[0].id == "a"));
        let full = br#"{"results":[{"status":429,"problem":{"code":"backlog_full","detail":"200000 jobs wait"}}]}"#;
        assert!(matches!(batch_answer(full), Submitted::Full(why) if why == "backlog_full: 200000 jobs wait"));
        let bad = br#"{"results":[{"status":422,"problem":{"code":"invalid_field"}}]}"#;
        assert!(matches!(batch_answer(bad), Submitted::Refused(why) if why == "422: invalid_field"));
        assert!(matches!(batch_answer(b"<html>"), Submitted::Refused(_)));
    }

    #[test]
    fn an_invalid_node_url_is_refused() {
        let error = Cluster::new(&["localhost".to_owned()], None).unwrap_err();
        assert!(error.to_string().contains("expected http://"), "{error}");
        let cluster = Cluster::new(&["http://a:1/".to_owned(), "http://b:2".to_owned()], None).unwrap();
        assert_eq!((cluster.node(0), cluster.node(1), cluster.node(2)), ("http://a:1", "http://b:2", "http://a:1"));
    }
}
