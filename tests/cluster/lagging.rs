//! A follower that has missed the last changes gives every write the outcome that the leader gives it.
//!
//! The follower receives nothing from the leader while the changes are made, and until it has had time to decide on the
//! request. The routes come from the API's description, so a new one is tested with its example, or fails the test.

mod cases;

use std::collections::BTreeMap;
use std::time::Duration;

use ciro_domain::access::Invitation;
use ciro_domain::{Digest, PeerId};
use futures::future::join_all;
use rand::RngExt as _;
use reqwest::RequestBuilder;
use serde_json::Value;

use self::cases::{Case, parts};
use crate::access::id_of;
use crate::harness::client::{Answer, Client, answer};
use crate::harness::cluster::{Cluster, LONG_ELECTION_TIMEOUTS, WITH_TOKENS};
use crate::harness::links::Party;
use crate::{secs, until};

/// The time that the follower gets to decide by its old state: in each case, and in what is played only once.
const HOLD: Duration = Duration::from_millis(20);
const LONG_HOLD: Duration = Duration::from_millis(500);

/// The ends of the names of fields that differ between two plays: log indexes, durations, totals of the cluster, and the
/// addresses that a node has heard of.
const VARYING: [&str; 8] = ["index", "revision", "_ms", "position", "tokens", "free_clients", "urls", "multiaddrs"];

const RUNNER: &str = "[jobs.noop]\nbuiltin = 'noop'\n\n[jobs.fail]\ncommand = ['false']\n";

/// A cluster, and the caller and the values of the current case.
struct Stage {
    cluster: Cluster,
    leader: usize,
    follower: usize,
    caller: Client,
    values: BTreeMap<String, String>,
}

impl Stage {
    async fn start(settings: &[(&str, &str)]) -> Self {
        let settings = LONG_ELECTION_TIMEOUTS.iter().chain(settings);
        let settings = settings.map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        let mut cluster = Cluster::start_with_links_and_spares(3, 0, 0, settings).await;
        if cluster.client.token().is_empty() {
            cluster.log_in().await;
        }
        let (leader, follower) = (cluster.leader().await, cluster.follower().await);
        Self { caller: cluster.client.clone(), cluster, leader, follower, values: BTreeMap::new() }
    }

    /// Starts a worker that does not depend on the follower, and returns its id.
    async fn add_runner(&mut self) -> String {
        self.cluster.cut(Party::Worker(0), Party::Node(self.follower));
        self.cluster.add_worker_with(RUNNER);
        until(secs(30), "the worker is registered", async || {
            let listed = self.cluster.client.get(self.leader, "/workers").await?.body;
            listed["workers"][0]["id"].as_str().map(str::to_owned)
        })
        .await
    }

    /// Sends a request to the leader, and returns the body of its success.
    async fn make(&self, request: &str) -> Value {
        let made = answer(build(&self.caller, self.leader, request)).await.unwrap();
        assert!(made.status < 300, "{request}: {made:?}");
        made.body
    }

    /// Creates a token with these further fields, and returns a client that sends it.
    async fn new_caller(&self, name: &str, fields: &str) -> Client {
        let made = self.make(&format!(r#"POST /tokens {{"name": "{name}", {fields}}}"#)).await;
        self.caller.with_token(made["secret"].as_str().unwrap())
    }

    /// Replaces the placeholders, and makes the values that are still missing.
    async fn fill(&mut self, request: &str) -> String {
        for definition in cases::definitions() {
            if request.contains(&definition.placeholder) && !self.values.contains_key(&definition.placeholder) {
                let making = Box::pin(self.fill(&definition.request)).await;
                let made = self.make(&making).await;
                let value = made
                    .pointer(&definition.pointer)
                    .and_then(Value::as_str)
                    .unwrap_or_else(|| panic!("{making}: {made}"));
                let secret = value.parse::<Invitation>().ok().and_then(|invitation| invitation.client);
                self.values.insert(definition.placeholder, secret.map_or(value.to_owned(), |it| hex::encode(it.0)));
            }
        }
        self.values.iter().fold(request.to_owned(), |text, (placeholder, value)| text.replace(placeholder, value))
    }

    async fn make_all(&mut self, requests: &[String]) {
        for request in requests {
            let request = self.fill(request).await;
            self.make(&request).await;
        }
    }

    /// From now on, the follower misses all changes.
    async fn hold(&self) {
        let current = self.cluster.client.get(self.follower, "/status?consistency=linearizable").await.unwrap();
        assert_eq!(current.status, 200, "{current:?}");
        self.cluster.cut_one_way(Party::Node(self.leader), Party::Node(self.follower));
    }

    /// Lets the follower catch up `hold` after `requests` have begun.
    async fn release_during<T>(&self, hold: Duration, requests: impl Future<Output = T>) -> T {
        let release = async {
            tokio::time::sleep(hold).await;
            self.cluster.mend_link(Party::Node(self.leader), Party::Node(self.follower));
        };
        tokio::join!(requests, release).0
    }

    async fn ask_follower(&self, caller: &Client, request: &str) -> Answer {
        self.release_during(HOLD, answer(build(caller, self.follower, request))).await.unwrap()
    }

    /// Plays a case with new values. Returns its request, and the answer of `node`.
    async fn play(&mut self, case: &Case, node: usize, runner: &str) -> (String, Answer) {
        let name = format!("n{:07}", self.cluster.rng.random_range(0..10_000_000));
        let values = [
            ("{sha256}", hex::encode(Digest::of(name.as_bytes()).0)),
            ("{peer}", PeerId(self.cluster.rng.random()).to_string()),
            ("{leader}", self.cluster.nodes[self.leader].id.clone()),
            ("{runner}", runner.to_owned()),
            ("{name}", name.clone()),
        ];
        self.values = values.map(|(placeholder, value)| (placeholder.to_owned(), value)).into();
        self.caller = self.new_caller(&name, r#""rights": ["admin"]"#).await;
        self.make_all(&case.seen).await;
        if node == self.follower {
            self.hold().await;
        }
        self.make_all(&case.missed).await;
        let request = self.fill(&case.request).await;
        let answered = match node == self.follower {
            true => self.ask_follower(&self.caller, &request).await,
            false => answer(build(&self.caller, node, &request)).await.unwrap(),
        };
        (request, answered)
    }
}

fn build(client: &Client, node: usize, request: &str) -> RequestBuilder {
    let [method, path, body] = parts(request);
    let request = client.request(node, method.parse().unwrap(), path);
    if body.is_empty() { request } else { request.header("Content-Type", "application/json").body(body.to_owned()) }
}

/// An answer's status, flags, counts, amounts and words, without its ids and times.
fn outcome(answer: &Answer) -> (u16, Value) {
    fn lasting(value: &Value) -> Value {
        let is_word = |text: &str| text.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_');
        let varies = |key: &str| VARYING.iter().any(|end| key.ends_with(end));
        match value {
            Value::String(text) if !is_word(text) && text.parse::<u16>().is_err() => "…".into(),
            Value::Array(items) => items.iter().map(lasting).collect(),
            Value::Object(fields) => fields.iter().filter(|it| !varies(it.0)).map(|it| (it.0, lasting(it.1))).collect(),
            other => other.clone(),
        }
    }
    (answer.status, lasting(&answer.body))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_writing_route_has_the_leaders_outcome_on_a_follower_that_has_missed_changes() {
    let mut stage = Stage::start(&[WITH_TOKENS]).await;
    let runner = stage.add_runner().await;
    let (mut requests, mut faults) = (vec![], vec![]);
    for case in cases::all(&stage.make("GET /openapi.json").await) {
        let (_, by_leader) = stage.play(&case, stage.leader, &runner).await;
        let (request, by_follower) = stage.play(&case, stage.follower, &runner).await;
        if by_leader.code() != case.code {
            faults.push(format!("{} needs another case: {}", case.request, by_leader.body));
        } else if outcome(&by_leader) != outcome(&by_follower) {
            faults.push(format!("{}\n  leader:   {}\n  follower: {}", case.request, by_leader.body, by_follower.body));
        }
        requests.push(request);
    }

    requests.retain(|request| !request.starts_with("POST /access/login"));
    stage.hold().await;
    stage.make(&format!(r#"POST /tokens/{}/rotate {{"grace_secs": 0}}"#, id_of(&stage.caller.token()))).await;
    let with_old_secret = requests.iter().map(|request| answer(build(&stage.caller, stage.follower, request)));
    for (request, answer) in requests.iter().zip(stage.release_during(LONG_HOLD, join_all(with_old_secret)).await) {
        // A node also limits wrong secrets, and closes the connections of a secret that has ended.
        if let Some(answer) = answer.filter(|answer| !["token_unknown", "rate_limited"].contains(&answer.code())) {
            faults.push(format!("{request} with a rotated secret: {} {}", answer.status, answer.code()));
        }
    }
    assert!(faults.is_empty(), "{} faults in {} cases:\n{}", faults.len(), requests.len(), faults.join("\n"));
    stage.cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_neither_refuses_nor_misfiles_a_submission_by_old_terms() {
    let stage = Stage::start(&[]).await;
    let job = r#"{"type": "idle", "payload": ""}"#;
    for (name, request, price) in [
        ("one", format!("POST /jobs {job}"), "/max_price"),
        ("many", format!("POST /jobs/batch [{job}]"), "/results/0/job/max_price"),
    ] {
        // No token is required, so one that is unknown would count as none.
        stage.hold().await;
        let new = stage.new_caller(name, r#""rights": ["submit"], "prepaid": true, "max_price": "7""#).await;
        let accepted = stage.ask_follower(&new, &request).await.body;
        assert_eq!(accepted.pointer(price), Some(&"7".into()), "{accepted}");

        let without_price = stage.new_caller(name, r#""rights": ["submit"], "prepaid": true"#).await;
        stage.hold().await;
        stage.make(&format!(r#"POST /balances/bind {{"client": "{name}", "max_price": "5"}}"#)).await;
        let accepted = stage.ask_follower(&without_price, &request).await.body;
        assert_eq!(accepted.pointer(price), Some(&"5".into()), "{accepted}");
    }
    assert_eq!(stage.make("GET /jobs?state=all").await["jobs"].as_array().unwrap().len(), 4);

    stage.make(r#"POST /access {"required": true}"#).await;
    stage.hold().await;
    stage.make(r#"POST /access {"required": false}"#).await;
    assert_eq!(stage.ask_follower(&stage.caller.with_token(""), &format!("POST /jobs {job}")).await.status, 201);
    stage.cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_payment_that_waits_at_a_follower_is_not_booked_after_its_retry_was_refused() {
    let stage = Stage::start(&[]).await;
    let payment = r#"POST /payouts/payments {"payee": "0x1", "amount": "9"}"#;
    let pay = |node| answer(build(&stage.caller, node, payment).header("Idempotency-Key", "january"));
    stage.hold().await;
    stage.cluster.cut(Party::Node(stage.leader), Party::Node(stage.follower));
    let meanwhile = async {
        assert_eq!(pay(stage.leader).await.unwrap().status, 422, "nothing is owed yet");
        stage.make(r#"POST /payouts/corrections {"payee": "0x1", "amount": "9", "note": "test"}"#).await;
        stage.release_during(LONG_HOLD, async {}).await;
    };
    let (first_try, ()) = tokio::join!(pay(stage.follower), meanwhile);
    assert_eq!(first_try.unwrap().code(), "not_caught_up");
    assert_eq!(stage.make("GET /payouts").await["payees"][0]["paid"], "0");
    assert_eq!(pay(stage.follower).await.unwrap().status, 200, "the refusal has not used up the key");
    stage.cluster.finish().await;
}
