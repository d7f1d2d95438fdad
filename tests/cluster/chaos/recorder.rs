//! Clients that record their requests and the answers.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use ciro_api::is_older_session;
use ciro_base::clock;
use reqwest::header::HeaderMap;
use reqwest::{Method, RequestBuilder};
use serde_json::{Value, json};

use crate::harness::client::{Answer as Reply, Client, answer};
use crate::harness::history::model::{Answer, Call, Observed};
use crate::harness::history::{Consistency, History, Micros, NEVER, Op, Request, phase};
use crate::harness::observer::Observer;

/// The header with a session's token, in answers and requests.
const SESSION: &str = "X-Ciro-Session";

/// Cheap to clone. All clones write into the same history.
#[derive(Clone)]
pub struct Recorder {
    pub client: Client,
    observer: Observer,
    history: Arc<Mutex<History>>,
    begun: Instant,
}

/// A client that makes one request at a time and remembers the session.
pub struct Session {
    pub number: usize,
    /// The highest applied index in an answer.
    highest_index: u64,
    /// The session's token. Without one, the client asks for the applied index.
    token: Option<String>,
}

/// What an answer shows about one job. The recorder adds the request.
pub struct PartialOp {
    pub key: usize,
    pub call: Call,
    pub answer: Answer,
    pub index: Option<u64>,
    pub submitted: Option<u64>,
    pub body: Option<Observed>,
}

impl PartialOp {
    pub fn new(key: usize, call: Call, answer: Answer) -> Self {
        Self { key, call, answer, index: None, submitted: None, body: None }
    }
}

/// A request to make.
pub struct Ask {
    pub method: Method,
    pub path: String,
    pub consistency: Consistency,
    pub limit: Duration,
    pub key: Option<String>,
    pub body: Option<Value>,
}

impl Ask {
    pub fn get(path: String, consistency: Consistency, limit: Duration) -> Self {
        Self { method: Method::GET, path, consistency, limit, key: None, body: None }
    }

    pub fn write(method: Method, path: String, limit: Duration) -> Self {
        Self { method, path, consistency: Consistency::Linearizable, limit, key: None, body: None }
    }
}

impl Session {
    pub fn new(number: usize) -> Self {
        Self { number, highest_index: 0, token: None }
    }

    /// Adds the session to a request: its token, or else the applied index.
    fn carried(&self, request: RequestBuilder) -> RequestBuilder {
        match &self.token {
            Some(token) => request.header(SESSION, token),
            None => request.query(&[("min_index", self.highest_index)]),
        }
    }

    fn learn(&mut self, reply: &Reply) {
        let applied = reply.header("X-Ciro-Applied-Index").parse().unwrap_or(0);
        let token = reply.header(SESSION);
        // A request without a token gets that of the node's state, which may be older than what the session saw.
        let older = self.token.as_ref().is_some_and(|known| is_older_session(token, known));
        if !token.is_empty() && !older {
            self.token = Some(token.to_owned());
        }
        self.highest_index = self.highest_index.max(applied);
    }
}

impl Recorder {
    pub fn new(client: &Client, observer: &Observer) -> Self {
        Self { client: client.clone(), observer: observer.clone(), history: Arc::default(), begun: clock::instant() }
    }

    /// Microseconds since the history began.
    pub fn now(&self) -> Micros {
        u64::try_from(self.begun.elapsed().as_micros()).unwrap_or(NEVER - 1)
    }

    pub fn lock(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends a request to `node` and records what `read` finds in the answer. `None` means no answer.
    pub async fn ask(
        &self,
        session: &mut Session,
        node: usize,
        ask: Ask,
        read: impl FnOnce(Option<&Reply>) -> Vec<PartialOp>,
    ) -> Option<Reply> {
        let mut request = self.client.request(node, ask.method.clone(), &ask.path).timeout(ask.limit);
        if ask.method == Method::GET {
            request = match ask.consistency {
                Consistency::Linearizable => request.query(&[("consistency", "linearizable")]),
                Consistency::Lease => request.query(&[("consistency", "lease")]),
                Consistency::Session => session.carried(request),
                Consistency::Stale => request,
            };
        }
        request = ask.key.iter().fold(request, |request, key| request.header("Idempotency-Key", key));
        request = ask.body.iter().fold(request, RequestBuilder::json);
        let (incarnation, start) = (self.observer.incarnation(node), self.now());
        let reply = answer(request).await;
        let end = if reply.is_some() { self.now() } else { NEVER };
        let same = self.observer.incarnation(node) == incarnation && reply.is_some();
        if let Some(reply) = &reply {
            session.learn(reply);
        }
        let header = |name| reply.as_ref().and_then(|reply| reply.header(name).parse().ok());
        let record = Request {
            session: session.number,
            node,
            incarnation: same.then_some(incarnation),
            consistency: ask.consistency,
            start,
            end,
            applied: header("X-Ciro-Applied-Index"),
            term: header("X-Ciro-Term"),
            staleness: header("X-Ciro-Staleness-Ms"),
            status: reply.as_ref().map_or(0, |reply| reply.status),
            code: reply.as_ref().map_or(String::new(), |reply| reply.code().to_owned()),
            failure: reply.as_ref().and_then(failure),
        };
        let ops = read(reply.as_ref());
        let mut history = self.lock();
        let request = history.requests.len();
        history.requests.push(record);
        history.ops.extend(ops.into_iter().map(|op| Op {
            request,
            key: op.key,
            call: op.call,
            answer: op.answer,
            index: op.index,
            submitted: op.submitted,
            body: op.body,
        }));
        drop(history);
        reply
    }
}

/// A job's state and attempt, from any body that contains them.
pub fn observed(job: &Value) -> Option<Observed> {
    Some(Observed::new(phase(job["state"].as_str()?)?, u32::try_from(job["attempt"].as_u64()?).ok()?))
}

/// Whether an error with this status and code guarantees that nothing was changed.
pub fn certain(status: u16, code: &str) -> bool {
    status < 500 || matches!(code, "no_leader" | "not_caught_up" | "storage_full" | "not_ready")
}

/// The answer's body if the node failed at the request or at one item of a batch. Faults may only cause 503. Other
/// statuses from 500 on mean defects, or damage that no fault here does.
fn failure(reply: &Reply) -> Option<String> {
    let items = reply.body["results"].as_array().into_iter().flatten();
    let mut statuses = items.filter_map(|item| item["status"].as_u64()).chain([u64::from(reply.status)]);
    statuses.any(|status| status >= 500 && status != 503).then(|| reply.body.to_string())
}

#[test]
fn only_internal_errors_count_as_failures() {
    let fails = |status, body| failure(&Reply { status, headers: HeaderMap::new(), body }).is_some();
    for status in [200, 404, 409, 429, 503] {
        assert!(!fails(status, json!({"code": "any"})), "{status}");
        assert!(!fails(200, json!({"results": [{"status": 201}, {"status": status}]})), "{status} for an item");
    }
    assert!(fails(500, json!({"code": "internal"})) && fails(500, Value::Null));
    assert!(fails(200, json!({"results": [{"status": 201}, {"status": 500}]})));
}
