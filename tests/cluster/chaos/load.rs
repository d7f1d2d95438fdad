//! The clients of a chaos test.
//!
//! All clients share a growing pool of jobs and ask any node about any of them, so each job has many clients. Most jobs
//! end at once, some fail and are retried, some run for a moment, and some have a type that no worker runs and wait
//! until they are cancelled. A job's id follows from its idempotency key, so clients can ask for jobs that do not exist
//! yet.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use ciro_domain::JobId;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};
use tokio::sync::{Semaphore, SemaphorePermit};

use super::CLIENTS;
use super::recorder::{Ask, PartialOp, Recorder, Session, certain, observed};
use crate::harness::client::Answer as Reply;
use crate::harness::history::model::{Answer, Call, Observed, Phase};
use crate::harness::history::{Consistency, phase};

/// The number of jobs in a batch.
const BATCH: usize = 8;

/// Most requests are about one of this many newest jobs.
const RECENT: usize = 40;

/// The number of jobs on a page of a list.
const PAGE: usize = 100;

/// A client's timeouts for reads and writes, slightly above those of the nodes.
const READ: Duration = Duration::from_secs(6);
const WRITE: Duration = Duration::from_secs(11);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sort {
    /// Ends at once.
    Noop,
    /// Fails at once.
    Flop,
    /// Runs for 0.3 seconds.
    Nap,
    /// No worker runs it.
    Orphan,
}

pub struct Key {
    pub number: usize,
    pub id: String,
    /// The job's idempotency key, or its batch's.
    name: String,
    /// The number of the first job of its batch, if it is part of one.
    batch: Option<usize>,
    pub sort: Sort,
}

#[derive(Default)]
struct Pool {
    keys: Vec<Arc<Key>>,
    by_id: BTreeMap<String, usize>,
}

#[derive(Clone)]
pub struct Load {
    pub recorder: Recorder,
    pool: Arc<Mutex<Pool>>,
    /// The prefix of this run's idempotency keys.
    name: String,
    /// Permits per node, for half of the clients: a node that hangs can not block all of them.
    places: Arc<[Semaphore]>,
    lease_reads: bool,
    stopping: Arc<AtomicBool>,
}

impl Load {
    /// The clients ask the first `nodes` nodes.
    pub fn new(recorder: Recorder, name: String, nodes: usize, lease_reads: bool) -> Self {
        let places = (0..nodes).map(|_| Semaphore::new(CLIENTS / 2)).collect();
        Self { recorder, pool: Arc::default(), name, places, lease_reads, stopping: Arc::default() }
    }

    /// Tells every client to stop.
    pub fn stop(&self) {
        self.stopping.store(true, Ordering::SeqCst);
    }

    pub fn stopped(&self) -> bool {
        self.stopping.load(Ordering::SeqCst)
    }

    /// Runs one client until [`Self::stop`].
    pub async fn client(self, number: usize, seed: u64) {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut session = Session::new(number);
        while !self.stopped() {
            let (node, _place) = self.node(&mut rng);
            self.one(&mut session, node, &mut rng).await;
        }
    }

    /// A random node with a free permit. There are more permits than clients.
    fn node(&self, rng: &mut StdRng) -> (usize, SemaphorePermit<'_>) {
        loop {
            let node = rng.random_range(0..self.places.len());
            if let Ok(place) = self.places[node].try_acquire() {
                return (node, place);
            }
        }
    }

    async fn one(&self, session: &mut Session, node: usize, rng: &mut StdRng) {
        let dice = rng.random_range(0..1_000);
        let consistency = match rng.random_range(0..10) {
            2 if self.lease_reads => Consistency::Lease,
            0..=2 => Consistency::Linearizable,
            3..=6 => Consistency::Session,
            _ => Consistency::Stale,
        };
        if dice < 10 {
            let key = self.fresh_key(rng);
            return self.submit(session, node, &key, 0).await;
        }
        if dice < 12 {
            let key = self.fresh_batch(rng);
            return self.submit(session, node, &key, 0).await;
        }
        let Some(key) = self.any(rng) else { return };
        match dice {
            12..25 => self.submit(session, node, &key, u8::from(rng.random_range(0..8) == 0)).await,
            25..37 => self.change(session, node, &key, Call::Cancel).await,
            37..50 => self.change(session, node, &key, Call::Retry).await,
            50..80 => self.result(session, node, &key, consistency).await,
            80..82 => self.wait(session, node, &key, consistency).await,
            82..100 => self.list(session, node, rng.random(), consistency).await,
            100..600 => drop(self.look(session, node, &key, "/status", consistency).await),
            _ => drop(self.look(session, node, &key, "", consistency).await),
        }
    }

    // ------------------------------------------------------------------ jobs

    fn with<T>(&self, look: impl FnOnce(&mut Pool) -> T) -> T {
        look(&mut self.pool.lock().unwrap_or_else(PoisonError::into_inner))
    }

    pub fn keys(&self) -> Vec<Arc<Key>> {
        self.with(|pool| pool.keys.clone())
    }

    fn any(&self, rng: &mut StdRng) -> Option<Arc<Key>> {
        self.with(|pool| {
            let all = pool.keys.len();
            let first = if rng.random_range(0..4) == 0 { 0 } else { all.saturating_sub(RECENT) };
            (all > 0).then(|| Arc::clone(&pool.keys[rng.random_range(first..all)]))
        })
    }

    fn fresh_key(&self, rng: &mut StdRng) -> Arc<Key> {
        let sort = match rng.random_range(0..20) {
            0..12 => Sort::Noop,
            12..14 => Sort::Flop,
            14..15 => Sort::Nap,
            _ => Sort::Orphan,
        };
        self.add(1, false, sort, |number, _| (JobId::from_key("api", &self.key(number)), self.key(number)))
    }

    fn fresh_batch(&self, rng: &mut StdRng) -> Arc<Key> {
        let sort = if rng.random_range(0..4) == 0 { Sort::Orphan } else { Sort::Noop };
        let item = |first: usize, index: usize| {
            let name = self.key(first);
            (JobId::from_key("api batch", &format!("{name}#{index}")), name)
        };
        self.add(BATCH, true, sort, item)
    }

    fn key(&self, number: usize) -> String {
        format!("{}-{number}", self.name)
    }

    /// Adds `count` jobs with consecutive numbers, and returns the first. `name` gets the first number and a job's
    /// index, and returns the job's id and key.
    fn add(&self, count: usize, batch: bool, sort: Sort, name: impl Fn(usize, usize) -> (JobId, String)) -> Arc<Key> {
        // Locked before the pool: a client that finds the job there may record something about it, so its name must be
        // known.
        let mut history = self.recorder.lock();
        self.with(|pool| {
            let first = pool.keys.len();
            for place in 0..count {
                let (id, name) = name(first, place);
                let (number, batch) = (first + place, batch.then_some(first));
                let key = Arc::new(Key { number, id: id.to_string(), name, batch, sort });
                history.names.push(format!("job {} ({:?})", key.id, key.sort));
                pool.by_id.insert(key.id.clone(), number);
                pool.keys.push(key);
            }
            Arc::clone(&pool.keys[first])
        })
    }

    // ------------------------------------------------------------ operations

    async fn submit(&self, session: &mut Session, node: usize, key: &Key, body: u8) {
        let Some(first) = key.batch else {
            let ask = Ask::write(reqwest::Method::POST, "/jobs".to_owned(), WRITE);
            let ask = Ask { key: Some(key.name.clone()), body: Some(key.sort.body(body)), ..ask };
            let number = key.number;
            self.recorder
                .ask(session, node, ask, |reply| {
                    vec![submitted(number, body, reply, |reply| (reply.status, reply.code().to_owned(), &reply.body))]
                })
                .await;
            return;
        };
        let ask = Ask::write(reqwest::Method::POST, "/jobs/batch".to_owned(), WRITE);
        let ask = Ask { key: Some(key.name.clone()), body: Some(json!(vec![key.sort.body(body); BATCH])), ..ask };
        let items = |reply: Option<&Reply>| {
            let whole = reply.filter(|reply| reply.status != 200);
            let item = |index: usize| {
                submitted(first + index, body, reply, |reply| match whole {
                    Some(reply) => (reply.status, reply.code().to_owned(), &reply.body),
                    None => {
                        let item = &reply.body["results"][index];
                        let code = item["problem"]["code"].as_str().unwrap_or_default().to_owned();
                        (u16::try_from(item["status"].as_u64().unwrap_or(0)).unwrap_or(0), code, &item["job"])
                    }
                })
            };
            (0..BATCH).map(item).collect()
        };
        self.recorder.ask(session, node, ask, items).await;
    }

    /// Cancels or retries a job.
    pub async fn change(&self, session: &mut Session, node: usize, key: &Key, call: Call) {
        let ask = match call {
            Call::Retry => Ask::write(reqwest::Method::POST, format!("/jobs/{}/retry", key.id), WRITE),
            _ => Ask::write(reqwest::Method::DELETE, format!("/jobs/{}", key.id), WRITE),
        };
        self.recorder.ask(session, node, ask, |reply| vec![changed(key.number, call, reply)]).await;
    }

    pub async fn look(
        &self,
        session: &mut Session,
        node: usize,
        key: &Key,
        part: &str,
        consistency: Consistency,
    ) -> Option<Reply> {
        let ask = Ask::get(format!("/jobs/{}{part}", key.id), consistency, READ);
        self.recorder.ask(session, node, ask, |reply| vec![looked(key.number, reply)]).await
    }

    async fn wait(&self, session: &mut Session, node: usize, key: &Key, consistency: Consistency) {
        let ask = Ask::get(format!("/jobs/{}?wait=terminal&timeout_secs=1", key.id), consistency, READ);
        self.recorder.ask(session, node, ask, |reply| vec![looked(key.number, reply)]).await;
    }

    async fn result(&self, session: &mut Session, node: usize, key: &Key, consistency: Consistency) {
        let ask = Ask::get(format!("/jobs/{}/result", key.id), consistency, READ);
        self.recorder.ask(session, node, ask, |reply| vec![result(key.number, reply)]).await;
    }

    /// Lists a page of all jobs from a random id on. It shows the jobs on it, and that no others exist between them.
    async fn list(&self, session: &mut Session, node: usize, from: [u8; 16], consistency: Consistency) {
        let cursor = hex::encode(from);
        let from = JobId(from).to_string();
        let known = self.with(|pool| pool.keys.len());
        let ask = Ask::get(format!("/jobs?state=all&limit={PAGE}&cursor={cursor}"), consistency, READ);
        self.recorder
            .ask(session, node, ask, |reply| {
                let Some(reply) = reply.filter(|reply| reply.status == 200) else { return vec![] };
                self.with(|pool| page(pool, known, &from, &reply.body))
            })
            .await;
    }
}

impl Sort {
    /// Another `number` gives another body.
    fn body(self, number: u8) -> Value {
        let (kind, payload) = match self {
            Self::Noop => ("noop", ""),
            Self::Flop => ("flop", ""),
            // "0.3" and a line end, in base64.
            Self::Nap => ("nap", "MC4zCg=="),
            Self::Orphan => ("orphan", ""),
        };
        // `orphan` jobs never time out. `flop` jobs fail after two attempts.
        let retry = json!({"max_attempts": 10, "initial_delay_ms": 100, "multiplier": 1, "max_delay_ms": 1000});
        let mut body = json!({"type": kind, "payload": payload, "priority": 5 + number, "retry": retry});
        if self == Self::Flop {
            body["retry"]["max_attempts"] = json!(2);
        }
        body
    }
}

/// Reads one job's part of the answer to a submission. `part` returns its status, code and job.
fn submitted<'a>(
    key: usize,
    body: u8,
    reply: Option<&'a Reply>,
    part: impl FnOnce(&'a Reply) -> (u16, String, &'a Value),
) -> PartialOp {
    let op = |answer| PartialOp::new(key, Call::Submit { body }, answer);
    let Some(reply) = reply else { return op(Answer::Unknown) };
    let (status, code, job) = part(reply);
    let answer = match (status, code.as_str()) {
        (201, _) => Answer::Created,
        (200, _) => Answer::Existing,
        (_, "idempotency_conflict") => Answer::Conflict,
        (status, code) if status > 0 && certain(status, code) => Answer::Refused,
        _ => Answer::Unknown,
    };
    PartialOp { submitted: job["submitted_index"].as_u64(), body: observed(job), ..op(answer) }
}

fn changed(key: usize, call: Call, reply: Option<&Reply>) -> PartialOp {
    let op = |answer| PartialOp::new(key, call, answer);
    let Some(reply) = reply else { return op(Answer::Unknown) };
    // For example: "job … is already completed", sometimes followed by more.
    let ended = || reply.body["detail"].as_str()?.split([' ', ',']).find_map(phase);
    let answer = match (reply.status, reply.code()) {
        (200, _) => Answer::Done,
        (_, "unknown_job") => Answer::Absent,
        (_, "already_finished") => ended().map_or(Answer::Refused, Answer::Ended),
        (status, code) if certain(status, code) => Answer::Refused,
        _ => Answer::Unknown,
    };
    PartialOp { submitted: reply.body["submitted_index"].as_u64(), body: observed(&reply.body), ..op(answer) }
}

fn looked(key: usize, reply: Option<&Reply>) -> PartialOp {
    let op = |answer| PartialOp::new(key, Call::Look, answer);
    let Some(reply) = reply else { return op(Answer::Unknown) };
    match (reply.status, reply.code(), observed(&reply.body)) {
        (200, _, Some(observed)) => PartialOp {
            index: reply.body["applied_index"].as_u64(),
            submitted: reply.body["submitted_index"].as_u64(),
            ..op(Answer::Seen(observed))
        },
        (_, "unknown_job", _) => op(Answer::Absent),
        _ => op(Answer::Refused),
    }
}

fn result(key: usize, reply: Option<&Reply>) -> PartialOp {
    let op = |answer| PartialOp::new(key, Call::Look, answer);
    let Some(reply) = reply else { return op(Answer::Unknown) };
    let attempt = reply.body["attempt"].as_u64().and_then(|attempt| u32::try_from(attempt).ok());
    match (reply.status, reply.code(), attempt) {
        (200, _, Some(attempt)) => op(Answer::Seen(Observed::new(Phase::Completed, attempt))),
        (_, "not_finished", _) => op(Answer::Open),
        (_, "no_result", _) => op(Answer::NoResult),
        (_, "unknown_job", _) => op(Answer::Absent),
        _ => op(Answer::Refused),
    }
}

/// All known jobs on the page, and those of the first `known` jobs that should be on it and are missing.
fn page(pool: &Pool, known: usize, from: &str, body: &Value) -> Vec<PartialOp> {
    let index = body["applied_index"].as_u64();
    let jobs = body["jobs"].as_array().map(Vec::as_slice).unwrap_or_default();
    let mut found = BTreeMap::new();
    for job in jobs {
        let (Some(id), Some(observed)) = (job["id"].as_str(), observed(job)) else { continue };
        if let Some(key) = pool.by_id.get(id) {
            let seen =
                PartialOp { index, submitted: job["submitted_index"].as_u64(), ..look(*key, Answer::Seen(observed)) };
            found.insert(*key, seen);
        }
    }
    let last = jobs.last().and_then(|job| job["id"].as_str()).filter(|_| !body["next_cursor"].is_null());
    let after = pool.by_id.range::<str, _>((std::ops::Bound::Excluded(from), std::ops::Bound::Unbounded));
    for (_, key) in after.take_while(|(id, _)| last.is_none_or(|last| id.as_str() <= last)) {
        if *key < known {
            found.entry(*key).or_insert_with(|| PartialOp { index, ..look(*key, Answer::Absent) });
        }
    }
    found.into_values().collect()
}

fn look(key: usize, answer: Answer) -> PartialOp {
    PartialOp::new(key, Call::Look, answer)
}
