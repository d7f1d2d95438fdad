//! An HTTP client of the cluster, which remembers the jobs that were acknowledged.
//!
//! Every submission has an idempotency key. Without a definite answer it is repeated with the same key, as a careful
//! client would do. So in the end the client knows exactly which jobs must exist.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ciro_base::clock;
use reqwest::{Method, RequestBuilder};
use serde_json::{Value, json};

use crate::{secs, until};

/// An acknowledged job.
#[derive(Clone, Debug)]
pub struct Ticket {
    pub key: String,
    pub id: String,
    pub name: String,
    /// The state in which it must end.
    pub ends: &'static str,
    pub submitted_index: u64,
}

/// A job of type `mark`: it writes its name into the file of executions, and sleeps.
#[derive(Clone, Debug)]
pub struct Mark {
    pub name: String,
    /// The duration of the first execution, in seconds.
    pub first: f64,
    /// The duration of later executions, in seconds.
    pub later: f64,
    pub timeout_secs: u32,
    /// The number of workers that run it independently.
    pub redundancy: u8,
}

impl Mark {
    fn body(&self) -> Value {
        let line = format!("{} {} {}\n", self.name, self.first, self.later);
        json!({
            "type": "mark",
            "payload": STANDARD.encode(line),
            "tags": [self.name],
            "timeout_secs": self.timeout_secs,
            "redundancy": self.redundancy,
            "retry": {"max_attempts": 10, "initial_delay_ms": 100, "multiplier": 1, "max_delay_ms": 1000},
        })
    }
}

#[derive(Debug)]
pub struct Answer {
    pub status: u16,
    pub headers: reqwest::header::HeaderMap,
    pub body: Value,
}

impl Answer {
    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
    }

    pub fn code(&self) -> &str {
        self.body["code"].as_str().unwrap_or_default()
    }

    /// Whether a retry would get the same answer.
    fn is_final(&self) -> bool {
        !matches!(self.status, 429 | 503)
    }
}

/// Cheap to clone. All clones share the acknowledged jobs.
#[derive(Clone)]
pub struct Client {
    http: reqwest::Client,
    apis: Arc<Vec<String>>,
    ledger: Arc<Mutex<Vec<Ticket>>>,
    names: Arc<AtomicU64>,
    /// The token that every request shows. Empty: none.
    token: Arc<Mutex<String>>,
}

impl Client {
    pub fn new(ports: &[u16]) -> Self {
        let http = reqwest::Client::builder().timeout(secs(15)).connect_timeout(secs(2)).no_proxy().build().unwrap();
        let apis = ports.iter().map(|port| format!("http://127.0.0.1:{port}")).collect();
        let (ledger, names, token) = (Arc::default(), Arc::default(), Arc::default());
        Self { http, apis: Arc::new(apis), ledger, names, token }
    }

    /// The same client with another token. Empty: without one.
    pub fn with_token(&self, token: &str) -> Self {
        Self { token: Arc::new(Mutex::new(token.to_owned())), ..self.clone() }
    }

    /// Shows this token from now on. Clones that exist do the same.
    pub fn set_token(&self, token: &str) {
        *self.token.lock().unwrap_or_else(PoisonError::into_inner) = token.to_owned();
    }

    pub fn token(&self) -> String {
        self.token.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub fn nodes(&self) -> usize {
        self.apis.len()
    }

    /// A request to `node`, for cases that the other methods do not cover.
    pub fn request(&self, node: usize, method: Method, path: &str) -> RequestBuilder {
        let request = self.http.request(method, format!("{}{path}", self.apis[node]));
        let token = self.token();
        if token.is_empty() { request } else { request.bearer_auth(token) }
    }

    /// A job with a unique name whose first execution takes `first` seconds.
    pub fn mark(&self, first: f64) -> Mark {
        let number = self.names.fetch_add(1, Ordering::Relaxed);
        Mark { name: format!("job-{number:05}"), first, later: 0.1, timeout_secs: 60, redundancy: 1 }
    }

    pub async fn get(&self, node: usize, path: &str) -> Option<Answer> {
        answer(self.request(node, Method::GET, path)).await
    }

    /// Like [`Self::get`], in the session of an earlier answer. Empty: without a session.
    pub async fn get_in(&self, session: &str, node: usize, path: &str) -> Option<Answer> {
        answer(in_session(self.request(node, Method::GET, path), session)).await
    }

    /// Like [`Self::get`], with a time limit.
    pub async fn get_within(&self, node: usize, path: &str, limit: Duration) -> Option<Answer> {
        answer(self.request(node, Method::GET, path).timeout(limit)).await
    }

    /// Status and bytes of an output, or of a `range` of it. `None`: the connection ended early.
    pub async fn output(&self, node: usize, id: &str, range: Option<&str>) -> Option<(u16, Vec<u8>)> {
        let request = self.request(node, Method::GET, &format!("/jobs/{id}/output"));
        let request = range.into_iter().fold(request, |request, range| request.header("Range", range));
        let response = request.send().await.ok()?;
        let status = response.status().as_u16();
        Some((status, response.bytes().await.ok()?.to_vec()))
    }

    pub async fn delete(&self, node: usize, path: &str) -> Option<Answer> {
        answer(self.request(node, Method::DELETE, path)).await
    }

    pub async fn post(&self, node: usize, path: &str, key: &str, body: &Value) -> Option<Answer> {
        answer(self.request(node, Method::POST, path).header("Idempotency-Key", key).json(body)).await
    }

    /// Like [`Self::post`], with a time limit.
    pub async fn post_within(
        &self,
        node: usize,
        path: &str,
        key: &str,
        body: &Value,
        limit: Duration,
    ) -> Option<Answer> {
        let request = self.request(node, Method::POST, path).timeout(limit);
        answer(request.header("Idempotency-Key", key).json(body)).await
    }

    /// Submits a job that the final checks do not count. Repeats the request with the same key until `node` gives a
    /// definite answer.
    pub async fn accepted(&self, node: usize, key: &str, body: &Value) -> Answer {
        let what = format!("{key} is answered for good");
        let answer =
            until(secs(30), &what, async || self.post(node, "/jobs", key, body).await.filter(Answer::is_final)).await;
        assert!(matches!(answer.status, 200 | 201), "{key} refused: {answer:?}");
        answer
    }

    /// Cancels a job. A repeated cancellation changes nothing.
    pub async fn cancel(&self, node: usize, id: &str) -> Answer {
        let (what, path) = (format!("the cancellation of {id} has a definite answer"), format!("/jobs/{id}"));
        until(secs(30), &what, async || self.delete(node, &path).await.filter(Answer::is_final)).await
    }

    /// Submits to one node, once. An acknowledged job is remembered.
    pub async fn try_submit(&self, node: usize, mark: &Mark) -> Option<Answer> {
        let answer = self.post(node, "/jobs", &mark.name, &mark.body()).await?;
        self.note(mark, &answer);
        Some(answer)
    }

    /// Like [`Self::try_submit`], with the request id `id`.
    pub async fn try_submit_as(&self, id: &str, node: usize, mark: &Mark) -> Option<Answer> {
        let request = self.request(node, Method::POST, "/jobs").header("X-Request-Id", id);
        let answer = answer(request.header("Idempotency-Key", &mark.name).json(&mark.body())).await?;
        self.note(mark, &answer);
        Some(answer)
    }

    /// Like [`Self::try_submit`], in the session of an earlier answer. Empty: without a session.
    pub async fn try_submit_in(&self, session: &str, node: usize, mark: &Mark) -> Option<Answer> {
        let request = self.request(node, Method::POST, "/jobs").header("Idempotency-Key", &mark.name);
        let answer = answer(in_session(request, session).json(&mark.body())).await?;
        self.note(mark, &answer);
        Some(answer)
    }

    fn note(&self, mark: &Mark, answer: &Answer) {
        if matches!(answer.status, 200 | 201) {
            self.enter(Ticket {
                key: mark.name.clone(),
                id: answer.body["id"].as_str().expect("a job has an id").to_owned(),
                name: mark.name.clone(),
                ends: "completed",
                submitted_index: answer.body["submitted_index"].as_u64().unwrap_or(0),
            });
        }
    }

    /// Tries one node after the other, beginning with `node`, until one acknowledges the job.
    pub async fn submit(&self, node: usize, mark: &Mark) -> Ticket {
        // `until` can not be used here, because this future must be `Send`.
        let start = clock::instant();
        for turn in node.. {
            if let Some(answer) = self.try_submit(turn % self.nodes(), mark).await {
                let retry = matches!(answer.status, 429 | 503);
                assert!(retry || matches!(answer.status, 200 | 201), "{} refused: {answer:?}", mark.name);
            }
            if let Some(ticket) = self.ticket(&mark.name) {
                return ticket;
            }
            // A request to a paused or disconnected node takes until the client's timeout.
            assert!(start.elapsed() < secs(60), "{} is not accepted anywhere", mark.name);
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        unreachable!("the loop has no end")
    }

    /// Waits until any node shows the job in a final state.
    pub async fn ended(&self, node: usize, id: &str, limit: Duration) -> Value {
        let mut turn = node;
        until(limit, &format!("{id} ends"), async || {
            let path = format!("/jobs/{id}?wait=terminal&timeout_secs=2");
            let answer = self.get_within(turn % self.nodes(), &path, secs(4)).await;
            turn += 1;
            let job = answer.filter(|answer| answer.status == 200)?.body;
            matches!(job["state"].as_str()?, "completed" | "failed" | "cancelled").then_some(job)
        })
        .await
    }

    /// The result of a job that has ended. Waits until `node` has it, because another node may have reported the end.
    pub async fn result(&self, node: usize, id: &str) -> Value {
        until(secs(20), &format!("node {node} has the result of {id}"), async || {
            let answer = self.get(node, &format!("/jobs/{id}/result")).await?;
            (answer.status == 200).then_some(answer.body)
        })
        .await
    }

    /// Waits until `node` shows the job in `state`.
    pub async fn in_state(&self, node: usize, id: &str, state: &str, limit: Duration) -> Value {
        until(limit, &format!("{id} is {state}"), async || {
            let job = self.get(node, &format!("/jobs/{id}")).await?.body;
            (job["state"] == state).then_some(job)
        })
        .await
    }

    /// Remembers a job that a test submitted itself, so that the final checks count it.
    pub fn promise(&self, mark: &Mark, id: &str, ends: &'static str) {
        let (key, name) = (mark.name.clone(), mark.name.clone());
        self.enter(Ticket { key, id: id.to_owned(), name, ends, submitted_index: 0 });
    }

    pub fn expect_end(&self, id: &str, ends: &'static str) {
        let mut ledger = self.ledger.lock().unwrap_or_else(PoisonError::into_inner);
        ledger.iter_mut().filter(|ticket| ticket.id == id).for_each(|ticket| ticket.ends = ends);
    }

    pub fn tickets(&self) -> Vec<Ticket> {
        self.ledger.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn ticket(&self, key: &str) -> Option<Ticket> {
        self.tickets().into_iter().rev().find(|ticket| ticket.key == key)
    }

    fn enter(&self, ticket: Ticket) {
        let mut ledger = self.ledger.lock().unwrap_or_else(PoisonError::into_inner);
        match ledger.iter().find(|known| known.key == ticket.key) {
            Some(known) => assert_eq!(known.id, ticket.id, "key {} gave two jobs", ticket.key),
            None => ledger.push(ticket),
        }
    }
}

fn in_session(request: RequestBuilder, session: &str) -> RequestBuilder {
    if session.is_empty() { request } else { request.header("X-Ciro-Session", session) }
}

/// `None`: there was no answer, so the outcome of the request is unknown.
pub async fn answer(request: RequestBuilder) -> Option<Answer> {
    let response = request.send().await.ok()?;
    let (status, headers) = (response.status().as_u16(), response.headers().clone());
    let bytes = response.bytes().await.ok()?;
    let body = serde_json::from_slice(&bytes).unwrap_or(Value::Null);
    Some(Answer { status, headers, body })
}
