//! A JSON-RPC proxy between the nodes and the chain, with faults by method.
//!
//! The proxy drops, delays, repeats, refuses and holds requests. It never changes an answer, so everything that a
//! leader hears is true, and it has to find out the rest.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ciro_base::tasks::Tasks;
use ciro_base::test_http::{Connection, Listener, Request, response};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::Value;
use tokio::sync::watch;

use crate::{secs, until};

pub const SEND: &str = "starknet_addInvokeTransaction";
/// Methods that ask for the state of a transaction.
pub const STATUS: &[&str] = &["starknet_getTransactionStatus", "starknet_getTransactionReceipt"];

const JSON: &str = "content-type: application/json";

#[derive(Clone)]
pub enum Fault {
    /// The connection ends. The request is not forwarded.
    Refuse,
    /// The request is forwarded. The connection ends without an answer.
    DropAnswer,
    /// The request is forwarded after this time.
    Delay(Duration),
    /// The request is forwarded after a random time up to this one.
    DelayUpTo(Duration),
    /// The request is forwarded twice. The first answer is returned.
    Twice,
    /// The request is not forwarded. Answer: 429 with this `Retry-After` in seconds.
    TooMany(u64),
    /// The request is not forwarded. Answer: 503.
    Unavailable,
    /// The request is forwarded when the gate opens.
    HoldRequest(Gate),
    /// The request is forwarded. Its answer is returned when the gate opens.
    HoldAnswer(Gate),
}

/// A fault, and the requests that it applies to.
#[derive(Clone)]
pub struct Rule {
    /// Empty: every method.
    methods: &'static [&'static str],
    fault: Fault,
    percent: u32,
    /// The number of requests that it still applies to.
    left: usize,
}

impl Rule {
    /// Applies to every request of these methods. Empty: every method.
    pub fn all(methods: &'static [&'static str], fault: Fault) -> Self {
        Self { methods, fault, percent: 100, left: usize::MAX }
    }

    /// Applies to the next `left` requests.
    pub fn next(left: usize, methods: &'static [&'static str], fault: Fault) -> Self {
        Self { left, ..Self::all(methods, fault) }
    }

    /// Holds the next request before it reaches the chain.
    pub fn hold_request(methods: &'static [&'static str]) -> Self {
        Self::next(1, methods, Fault::HoldRequest(Gate::default()))
    }

    /// Holds the answer to the next request.
    pub fn hold_answer(methods: &'static [&'static str]) -> Self {
        Self::next(1, methods, Fault::HoldAnswer(Gate::default()))
    }

    /// Applies to this percentage of the requests.
    pub fn some(percent: u32, methods: &'static [&'static str], fault: Fault) -> Self {
        Self { percent, ..Self::all(methods, fault) }
    }
}

/// Holds requests or answers until it is opened, or closed for good.
#[derive(Clone, Default)]
pub struct Gate {
    waiting: watch::Sender<usize>,
    /// `Some(false)`: held connections end.
    verdict: watch::Sender<Option<bool>>,
}

impl Gate {
    /// Waits until a request or an answer is held.
    pub async fn reached(&self, limit: Duration, what: &str) {
        until(limit, what, async || (*self.waiting.borrow() > 0).then_some(())).await;
    }

    pub fn open(&self) {
        self.verdict.send_replace(Some(true));
    }

    /// Ends held connections. Nothing is forwarded.
    pub fn shut(&self) {
        self.verdict.send_replace(Some(false));
    }

    /// Returns whether the request or answer may continue.
    async fn wait(&self) -> bool {
        self.waiting.send_modify(|waiting| *waiting += 1);
        let mut verdict = self.verdict.subscribe();
        verdict.wait_for(Option::is_some).await.ok().and_then(|verdict| *verdict).unwrap_or(false)
    }
}

#[derive(Clone)]
pub struct Proxy {
    pub url: String,
    shared: Arc<Shared>,
}

struct Shared {
    upstream: String,
    http: reqwest::Client,
    rules: Mutex<Vec<Rule>>,
    rng: Mutex<StdRng>,
    /// The number of requests by method, with and without faults.
    seen: Mutex<BTreeMap<String, usize>>,
    /// The number of requests that met a fault.
    faults: Mutex<usize>,
}

impl Proxy {
    pub async fn start(upstream: &str, seed: u64, tasks: &Tasks) -> Self {
        let listener = Listener::bind().await;
        let url = format!("http://{}", listener.address());
        let shared = Arc::new(Shared {
            upstream: upstream.to_owned(),
            http: reqwest::Client::builder().timeout(secs(60)).no_proxy().build().unwrap(),
            rules: Mutex::default(),
            rng: Mutex::new(StdRng::seed_from_u64(seed)),
            seen: Mutex::default(),
            faults: Mutex::default(),
        });
        let serving = Arc::clone(&shared);
        listener.serve(tasks, move |connection| Arc::clone(&serving).serve(connection));
        Self { url, shared }
    }

    /// Adds a rule. The first rule that matches a request applies.
    pub fn rule(&self, rule: Rule) {
        lock(&self.shared.rules).push(rule);
    }

    /// Adds a rule before all others. The rule must hold requests or answers.
    pub fn first(&self, rule: Rule) -> Gate {
        let (Fault::HoldRequest(gate) | Fault::HoldAnswer(gate)) = &rule.fault else {
            panic!("a rule that holds nothing")
        };
        let gate = gate.clone();
        lock(&self.shared.rules).insert(0, rule);
        gate
    }

    /// Removes all rules, and opens their gates unless they were closed.
    pub fn heal(&self) {
        for rule in lock(&self.shared.rules).drain(..) {
            if let Fault::HoldRequest(gate) | Fault::HoldAnswer(gate) = rule.fault {
                gate.verdict.send_if_modified(|verdict| verdict.replace(verdict.unwrap_or(true)).is_none());
            }
        }
    }

    /// The number of requests of a method so far, with and without faults.
    pub fn seen(&self, method: &str) -> usize {
        lock(&self.shared.seen).get(method).copied().unwrap_or(0)
    }

    pub fn seen_in_all(&self) -> usize {
        lock(&self.shared.seen).values().sum()
    }

    /// The number of requests that met a fault so far.
    pub fn faults(&self) -> usize {
        *lock(&self.shared.faults)
    }
}

impl Shared {
    /// Serves one connection, request by request, until either side closes it.
    async fn serve(self: Arc<Self>, mut connection: Connection) -> std::io::Result<()> {
        while let Some(answer) = self.answer(connection.request().await?).await {
            connection.send(answer).await?;
        }
        Ok(())
    }

    /// The answer's bytes. `None`: the connection ends.
    async fn answer(&self, request: Request) -> Option<Vec<u8>> {
        match self.fault(&methods(&request)) {
            None => self.pass_on(&request).await,
            Some(Fault::Refuse) => None,
            Some(Fault::DropAnswer) => {
                self.pass_on(&request).await;
                None
            }
            Some(Fault::Delay(time)) => {
                tokio::time::sleep(time).await;
                self.pass_on(&request).await
            }
            Some(Fault::DelayUpTo(time)) => {
                let time = time.mul_f64(lock(&self.rng).random());
                tokio::time::sleep(time).await;
                self.pass_on(&request).await
            }
            Some(Fault::Twice) => {
                let first = self.pass_on(&request).await;
                self.pass_on(&request).await;
                first
            }
            Some(Fault::TooMany(secs)) => Some(response(429, &[JSON, &format!("retry-after: {secs}")], "")),
            Some(Fault::Unavailable) => Some(response(503, &[JSON], "")),
            Some(Fault::HoldRequest(gate)) => {
                if !gate.wait().await {
                    return None;
                }
                self.pass_on(&request).await
            }
            Some(Fault::HoldAnswer(gate)) => {
                let answer = self.pass_on(&request).await;
                if gate.wait().await { answer } else { None }
            }
        }
    }

    fn fault(&self, methods: &[String]) -> Option<Fault> {
        for method in methods {
            *lock(&self.seen).entry(method.clone()).or_default() += 1;
        }
        let chance = lock(&self.rng).random_range(0..100);
        let mut rules = lock(&self.rules);
        let fits =
            |rule: &Rule| rule.methods.is_empty() || methods.iter().any(|it| rule.methods.contains(&it.as_str()));
        let at = rules.iter().position(|rule| rule.left > 0 && fits(rule) && chance < rule.percent)?;
        let rule = &mut rules[at];
        if rule.left != usize::MAX {
            rule.left -= 1;
        }
        *lock(&self.faults) += 1;
        Some(rule.fault.clone())
    }

    /// The answer of the chain with its body unchanged. `None`: there was none.
    async fn pass_on(&self, request: &Request) -> Option<Vec<u8>> {
        let sent = self.http.post(&self.upstream).header("content-type", "application/json");
        let answer = sent.body(request.body.clone()).send().await.ok()?;
        let status = answer.status();
        let body = answer.bytes().await.ok()?;
        Some(response(status.as_u16(), &[JSON], body))
    }
}

/// The methods that a request calls. A batch has several.
fn methods(request: &Request) -> Vec<String> {
    let named = |call: &Value| call["method"].as_str().unwrap_or_default().to_owned();
    match request.json() {
        Value::Array(calls) => calls.iter().map(named).collect(),
        Value::Null => vec![],
        call => vec![named(&call)],
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
