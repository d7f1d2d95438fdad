//! Tokens on a single node: from when on they are needed, whom they let in, and when they end.

use std::process::Command;
use std::time::Duration;

use ciro_base::clock;
use ciro_domain::JobId;
use ciro_domain::access::{ClientId, TokenId, TokenSecret};
use futures::FutureExt as _;
use futures::future::{BoxFuture, join, join_all};
use serde_json::{Value, json};
use tokio::net::TcpStream;

use crate::harness::ports;
use crate::node::Node;

/// The setting with which a new cluster requires tokens.
const WITH_TOKENS: (&str, &str) = ("CIRO__CLUSTER__TOKENS", "required");

const fn secs(n: u64) -> Duration {
    Duration::from_secs(n)
}

fn job() -> Value {
    json!({"type": "nobody", "payload": ""})
}

/// A node that requires tokens, and the token of its first administrator.
pub async fn node_with_tokens(settings: &[(&str, &str)]) -> (Node, String) {
    let node = Node::start_with(&[&[WITH_TOKENS][..], settings].concat()).await;
    until_tokens_required(&node.api).await;
    let admin = first_token(&node);
    (node, admin)
}

/// Sends jobs without a token until the answer is that one is required. Before that, only probes may be open.
async fn until_tokens_required(api: &str) {
    let http = reqwest::Client::builder().no_proxy().timeout(secs(10)).build().unwrap();
    let begun = clock::instant();
    loop {
        assert!(begun.elapsed() < secs(60), "the node does not require a token");
        if let Ok(answer) = http.post(format!("{api}/jobs")).json(&job()).send().await {
            let (status, body) = (answer.status().as_u16(), answer.json::<Value>().await.unwrap());
            match (status, body["code"].as_str()) {
                (401, Some("token_missing")) => return,
                (503, Some("undecided")) => {}
                _ => panic!("served without a token: {status} {body}"),
            }
            let probe = http.get(format!("{api}/health/live")).send().await.unwrap();
            assert_eq!(probe.status(), 200, "probes need no token");
        }
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

/// Creates an administrator's token.
fn first_token(node: &Node) -> String {
    local(node, &["token", "create", "--name", "ops", "--can", "admin"])
}

/// Runs a command as a user of the node's machine, and returns its output.
fn local(node: &Node, arguments: &[&str]) -> String {
    let output = Command::new(env!("CARGO_BIN_EXE_ciro-coordinator"))
        .arg(format!("--local={}", node.dir().join("data").display()))
        .args(arguments)
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

/// Creates a token, and returns its text and its id.
pub async fn create(node: &Node, admin: &str, wish: Value) -> (String, String) {
    let made = node.ask("POST", "/tokens").token(admin).json(&wish).send().await;
    assert_eq!(made.status, 201, "{}", made.text);
    (text(&made.body["secret"]), text(&made.body["token"]["id"]))
}

/// The operations in the API's description: method, path and the right that each needs.
async fn operations(node: &Node) -> Vec<(String, String, String)> {
    let document = node.get("/openapi.json").await.body;
    let mut found = vec![];
    for (path, methods) in document["paths"].as_object().unwrap() {
        for (method, operation) in methods.as_object().unwrap() {
            found.push((method.to_uppercase(), path.clone(), text(&operation["x-ciro-right"])));
        }
    }
    assert!(found.len() > 50, "the description has only {} operations", found.len());
    found
}

/// Whether a token with one right, which is not `admin`, may use an operation.
fn may_use(right: &str, needed: &str) -> bool {
    let rank = |right: &str| ["metrics", "read", "operate", "admin"].iter().position(|known| *known == right);
    let includes = |needed: &str| right == needed || rank(right).zip(rank(needed)).is_some_and(|(own, it)| own >= it);
    matches!(needed, "open" | "any") || needed.split(" or ").any(includes)
}

pub fn text(value: &Value) -> String {
    value.as_str().unwrap().to_owned()
}

async fn submit(node: &Node, token: &str) -> String {
    let made = node.ask("POST", "/jobs").token(token).header("idempotency-key", "same").json(&job()).send().await;
    assert_eq!(made.status, 201, "{}", made.text);
    text(&made.body["id"])
}

#[tokio::test]
async fn a_new_cluster_requires_tokens_from_its_first_answer_on() {
    let address = format!("127.0.0.1:{}", ports::free());
    let (settings, api) = ([WITH_TOKENS, ("CIRO__API__BIND", address.as_str())], format!("http://{address}"));
    let (node, ()) = tokio::join!(Node::start_with(&settings), until_tokens_required(&api));
    for path in ["/health", "/health/live", "/health/ready", "/openapi.json", "/docs", "/"] {
        assert_eq!(node.get(path).await.status, 200, "{path}");
    }
    let refused = node.get("/jobs").await;
    assert_eq!((refused.status, refused.code()), (401, "token_missing"), "{}", refused.text);
    assert_eq!(refused.header("www-authenticate"), "Bearer");

    let admin = first_token(&node);
    let me = node.ask("GET", "/access/me").token(&admin).send().await;
    assert_eq!((&me.body["rights"], &me.body["required"]), (&json!(["admin"]), &json!(true)), "{}", me.text);
    submit(&node, &admin).await;
}

#[tokio::test]
async fn a_retry_with_a_token_finds_the_job_that_was_submitted_without_one() {
    let node = Node::start().await;
    let early = node.ask("POST", "/jobs").header("idempotency-key", "early").json(&job()).send().await;
    assert_eq!(early.status, 201, "{}", early.text);
    let token = first_token(&node);
    let retry = node.ask("POST", "/jobs").token(&token).header("idempotency-key", "early").json(&job()).send().await;
    assert_eq!((retry.status, &retry.body["id"]), (200, &early.body["id"]), "{}", retry.text);
    // Retries go on across upgrades, so the id of a client's key never changes.
    let scope = format!("api {}", hex::encode(ClientId::of("ops").0));
    assert_eq!(submit(&node, &token).await, JobId::from_key(&scope, "same").to_string());
}

#[tokio::test]
async fn clients_reach_only_their_own_jobs() {
    let (node, admin) = node_with_tokens(&[]).await;
    let (alice, _) = create(&node, &admin, json!({"name": "alice", "rights": ["submit"]})).await;
    let (bob, _) = create(&node, &admin, json!({"name": "bob", "rights": ["submit"]})).await;
    let (own, other) = (submit(&node, &alice).await, submit(&node, &bob).await);
    assert_ne!(own, other, "both clients used the same idempotency key, but each has its own keys");

    let mut operations = operations(&node).await;
    operations.retain(|(_, path, needed)| path.contains("{id}") && needed.contains("submit"));
    assert!(operations.len() >= 10, "{operations:?}");
    for (method, path, _) in operations {
        let asked = node.ask(&method, &path.replace("{id}", &other)).token(&alice);
        let asked = match path.rsplit('/').next() {
            Some("compare") => asked.json(&job()),
            Some("fetched") => asked.json(&json!({"sha256": []})),
            _ => asked,
        };
        let answer = asked.send().await;
        assert_eq!((answer.status, answer.code()), (404, "unknown_job"), "{method} {path}: {}", answer.text);
    }
    let replaced = node.ask("POST", "/jobs/replace").token(&alice).json(&json!({"ids": [other]})).send().await;
    assert_eq!((replaced.status, replaced.code()), (404, "unknown_job"), "{}", replaced.text);
    let detail = async |id: &str| {
        let answer = node.ask("GET", &format!("/jobs/{id}")).token(&alice).send().await;
        text(&answer.body["detail"]).replace(id, "ID")
    };
    let nowhere = "00000000-0000-4000-8000-000000000000";
    assert_eq!(detail(&other).await, detail(nowhere).await, "the answer tells whether there is such a job");
    let listed = node.ask("GET", "/jobs?state=all").token(&alice).send().await.body;
    let ids: Vec<&Value> = listed["jobs"].as_array().unwrap().iter().map(|job| &job["id"]).collect();
    assert_eq!(ids, [&json!(own)]);

    let mut events = node.http.get(format!("{}/events?after=0", node.api)).bearer_auth(&alice).send().await.unwrap();
    let cancelled = node.ask("DELETE", &format!("/jobs/{own}")).token(&alice).send().await;
    assert_eq!(cancelled.status, 200, "{}", cancelled.text);
    let mut seen = String::new();
    let read = async {
        while !seen.contains("cancelled") {
            let chunk = events.chunk().await.unwrap().expect("the stream goes on");
            seen += std::str::from_utf8(&chunk).unwrap();
        }
    };
    tokio::time::timeout(secs(20), read).await.expect("events in time");
    assert!(seen.contains(&own) && !seen.contains(&other), "{seen}");
}

#[tokio::test]
async fn the_query_of_an_input_is_for_its_client_and_administrators() {
    let (node, admin) = node_with_tokens(&[]).await;
    let (alice, _) = create(&node, &admin, json!({"name": "alice", "rights": ["submit"]})).await;
    let (reader, _) = create(&node, &admin, json!({"name": "reader", "rights": ["operate"]})).await;
    let input = json!({"uri": "https://example.org/data?signature=secret", "sha256": "00".repeat(32), "size": 1});
    let made = node.ask("POST", "/jobs").token(&alice).json(&json!({"type": "nobody", "input": input})).send().await;
    let job = format!("/jobs/{}", text(&made.body["id"]));
    for (token, query) in [(&alice, "?signature=secret"), (&admin, "?signature=secret"), (&reader, "?hidden")] {
        for path in [job.as_str(), "/jobs"] {
            assert!(node.ask("GET", path).token(token).send().await.text.contains(query), "{path}: {query}");
        }
    }
}

#[tokio::test]
async fn a_right_allows_no_more_than_its_routes() {
    let (node, admin) = node_with_tokens(&[]).await;
    let id = submit(&node, &admin).await;
    let path = format!("/jobs/{id}");
    for (right, allowed) in [
        ("metrics", [200u16, 403, 403, 403, 403]),
        ("submit", [403, 403, 404, 201, 403]),
        ("read", [200, 200, 200, 403, 403]),
        ("operate", [200, 200, 200, 403, 403]),
        ("admin", [200, 200, 200, 201, 200]),
    ] {
        let (token, _) = create(&node, &admin, json!({"name": right, "rights": [right]})).await;
        let get = async |path: &str| node.ask("GET", path).token(&token).send().await.status;
        let submitted = node.ask("POST", "/jobs").token(&token).json(&job()).send().await;
        let statuses =
            [get("/metrics").await, get("/workers").await, get(&path).await, submitted.status, get("/tokens").await];
        assert_eq!(statuses, allowed, "{right}");
        if submitted.status == 403 {
            assert_eq!((submitted.code(), &submitted.body["field"]), ("not_allowed", &json!("submit")));
        }
    }
}

#[tokio::test]
async fn no_operation_serves_a_caller_without_its_right() {
    let (node, admin) = node_with_tokens(&[("CIRO__API__RATE_WITHOUT_TOKEN", "0")]).await;
    let operations = operations(&node).await;
    for right in ["metrics", "read", "operate", "submit", "spend"] {
        let (token, _) = create(&node, &admin, json!({"name": right, "rights": [right]})).await;
        for (method, path, _) in operations.iter().filter(|(.., needed)| !may_use(right, needed)) {
            let refused = node.ask(method, path).token(&token).send().await;
            assert_eq!((refused.status, refused.code()), (403, "not_allowed"), "{right}: {method} {path}");
        }
    }
    for (method, path, _) in operations.iter().filter(|(.., needed)| needed != "open") {
        let refused = node.ask(method, path).send().await;
        assert_eq!((refused.status, refused.code()), (401, "token_missing"), "{method} {path}");
    }
}

#[tokio::test]
async fn the_log_names_programs_without_a_token() {
    let (node, _) = node_with_tokens(&[]).await;
    let begun = clock::instant();
    // One line a second is written for each address, and the first one was about another program.
    while !node.log().contains("old-program/1.2") {
        assert!(begun.elapsed() < secs(20), "the log does not name the program");
        let refused = node.ask("GET", "/jobs").header("user-agent", "old-program/1.2").send().await;
        assert_eq!(refused.status, 401, "{}", refused.text);
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// An event stream and a waiting request of one token.
struct Open {
    events: reqwest::Response,
    wait: BoxFuture<'static, reqwest::Result<reqwest::Response>>,
}

impl Open {
    async fn start(node: &Node, token: &str, job: &str) -> Self {
        let ask = |path: &str| node.http.get(format!("{}{path}", node.api)).bearer_auth(token).send();
        let events = ask("/events").await.unwrap();
        assert_eq!(events.status(), 200);
        let mut wait = ask(&format!("/jobs/{job}?wait=terminal&timeout_secs=60")).boxed();
        let early = tokio::time::timeout(Duration::from_millis(300), &mut wait).await;
        assert!(early.is_err(), "the request did not wait: {early:?}");
        Self { events, wait }
    }

    /// Waits until both have ended. The request may get an error instead of an answer.
    async fn ended(self, limit: Duration) {
        let Self { mut events, wait } = self;
        let stream = async { while let Ok(Some(_)) = events.chunk().await {} };
        let ((), waited) = tokio::time::timeout(limit, join(stream, wait)).await.expect("answers end with their token");
        let answered = waited.is_ok_and(|answer| answer.status() == 200);
        assert!(!answered, "the request was answered after its token's end");
    }
}

#[tokio::test]
async fn streams_and_waits_end_with_their_token() {
    let (node, admin) = node_with_tokens(&[]).await;
    let id = submit(&node, &admin).await;
    let (revoked, named) = create(&node, &admin, json!({"name": "revoked", "rights": ["read"]})).await;
    let (expired, _) = create(&node, &admin, json!({"name": "expired", "rights": ["read"], "ttl_secs": 5})).await;
    let (first, second) = (Open::start(&node, &revoked, &id).await, Open::start(&node, &expired, &id).await);
    let gone = node.ask("DELETE", &format!("/tokens/{named}")).token(&admin).send().await;
    assert_eq!(gone.status, 204, "{}", gone.text);
    first.ended(secs(10)).await;
    // Nobody writes meanwhile. The leader looks every ten seconds for tokens that have expired.
    second.ended(secs(30)).await;
    for (token, code) in [(revoked, "token_revoked"), (expired, "token_expired")] {
        let refused = node.ask("GET", "/jobs").token(&token).send().await;
        assert_eq!((refused.status, refused.code()), (401, code), "{}", refused.text);
    }
}

/// Sends a request on an open connection, and returns the first line of the answer.
async fn ask_on(connection: &mut TcpStream, token: &str) -> String {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    let request = format!("HEAD /jobs HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {token}\r\n\r\n");
    connection.write_all(request.as_bytes()).await.expect("the connection is open");
    let mut head = vec![];
    while !head.ends_with(b"\r\n\r\n") {
        head.push(connection.read_u8().await.expect("the connection is open"));
    }
    String::from_utf8(head).unwrap().lines().next().unwrap().to_owned()
}

#[tokio::test]
async fn a_connection_outlives_the_tokens_that_were_shown_on_it() {
    let (node, admin) = node_with_tokens(&[]).await;
    let (reader, id) = create(&node, &admin, json!({"name": "reader", "rights": ["read"]})).await;
    let mut connection = TcpStream::connect(node.api.trim_start_matches("http://")).await.unwrap();
    assert_eq!(ask_on(&mut connection, &reader).await, "HTTP/1.1 200 OK");
    let gone = node.ask("DELETE", &format!("/tokens/{id}")).token(&admin).send().await;
    assert_eq!(gone.status, 204, "{}", gone.text);
    // The node looks twice a second for callers that have lost access.
    tokio::time::sleep(secs(2)).await;
    assert_eq!(ask_on(&mut connection, &reader).await, "HTTP/1.1 401 Unauthorized");
    assert_eq!(ask_on(&mut connection, &admin).await, "HTTP/1.1 200 OK", "a proxy sends requests of several callers");
}

#[tokio::test]
async fn a_wrong_or_foreign_header_harms_nobody_while_tokens_are_optional() {
    let unknown = TokenSecret { id: TokenId([1; 8]), secret: [2; 32] };
    let headers = [
        "Basic dXNlcjpwYXNzd29yZA==".to_owned(),
        "Bearer eyJhbGciOiJIUzI1NiJ9.e30.c2lnbmF0dXJl".to_owned(),
        "Bearer".to_owned(),
        format!("Bearer {unknown}"),
    ];
    let node = Node::start().await;
    for header in &headers {
        let ask = |method: &str, path: &str| node.ask(method, path).header("authorization", header);
        assert_eq!(ask("GET", "/jobs").send().await.status, 200, "{header}");
        assert_eq!(ask("POST", "/jobs").json(&job()).send().await.status, 201, "{header}");
        assert_eq!(ask("GET", "/tokens").send().await.status, 401, "{header}: tokens are for administrators only");
    }
}

#[tokio::test]
async fn a_caller_beyond_its_rate_is_told_when_to_return() {
    let (node, admin) = node_with_tokens(&[("CIRO__API__RATE_WITHOUT_TOKEN", "5")]).await;
    let (slow, _) = create(&node, &admin, json!({"name": "slow", "rights": ["read"], "rate": 5})).await;
    let wrong = TokenSecret { id: TokenId([1; 8]), secret: [2; 32] }.to_string();
    for (token, usual) in [(Some(&slow), 200), (None, 401), (Some(&wrong), 401)] {
        let ask = || token.into_iter().fold(node.ask("GET", "/jobs"), |ask, token| ask.token(token)).send();
        let answers = join_all((0..40).map(|_| ask())).await;
        let refused: Vec<_> = answers.iter().filter(|answer| answer.status != usual).collect();
        assert!((1..40).contains(&refused.len()), "{} of 40 calls were refused", refused.len());
        let mut pause = 0;
        for answer in refused {
            assert_eq!((answer.status, answer.code()), (429, "rate_limited"), "{}", answer.text);
            pause = answer.header("retry-after").parse().unwrap();
        }
        let other = node.ask("GET", "/jobs").token(&admin).send().await;
        assert_eq!(other.status, 200, "the limit is for that caller only");
        tokio::time::sleep(secs(pause)).await;
        assert_eq!(ask().await.status, usual, "after the time in Retry-After");
    }
}

#[tokio::test]
async fn the_audit_names_callers() {
    let (node, admin) = node_with_tokens(&[]).await;
    let own = admin.split('_').nth(2).unwrap();
    let (token, ci) = create(&node, &admin, json!({"name": "ci", "rights": ["submit"]})).await;
    let job = submit(&node, &token).await;
    for (method, path) in [("DELETE", format!("/jobs/{job}")), ("GET", "/cluster/backup".to_owned())] {
        assert_eq!(node.ask(method, &path).token(&admin).send().await.status, 200, "{method} {path}");
    }
    let revoke = async |id: &str| node.ask("DELETE", &format!("/tokens/{id}")).token(&admin).send().await;
    assert_eq!(revoke(&ci).await.status, 204);
    let refused = revoke(own).await;
    assert_eq!((refused.status, refused.code()), (409, "needs_admin_token"), "{}", refused.text);

    let status = node.ask("GET", "/status").token(&admin).send().await;
    let local = format!("local user {} on {}", nix::unistd::geteuid(), text(&status.body["node_id"]));
    let audit = node.ask("GET", "/audit").token(&admin).send().await;
    let entries = audit.body["entries"].as_array().unwrap();
    let shown: Vec<Value> = entries
        .iter()
        .map(|entry| json!([entry["action"], entry["caller"], entry["address"], entry["outcome"]]))
        .collect();
    let expected = [
        json!(["token_create", local, null, "done"]),
        json!(["token_create", own, "127.0.0.1", "done"]),
        json!(["job_cancel", own, "127.0.0.1", "done"]),
        json!(["backup", own, "127.0.0.1", "done"]),
        json!(["token_revoke", own, "127.0.0.1", "done"]),
        json!(["token_revoke", own, "127.0.0.1", "last_admin"]),
    ];
    assert_eq!(shown, expected, "{}", audit.text);
}

#[cfg(feature = "chain")]
#[tokio::test]
async fn a_job_spends_only_money_that_its_token_may_spend() {
    let (node, admin) = node_with_tokens(&[
        ("CIRO__BLOCKCHAIN__ENABLED", "true"),
        // Nobody answers there.
        ("CIRO__BLOCKCHAIN__RPC_URL", "http://127.0.0.1:1"),
        ("CIRO__BLOCKCHAIN__JOB_MANAGER_ADDRESS", "0xc0"),
        ("CIRO__BLOCKCHAIN__ACCOUNT_ADDRESS", "0xacc"),
        ("CIRO__BLOCKCHAIN__INSECURE_DEV_KEY", "0x1234"),
        ("CIRO__BLOCKCHAIN__CHARGE_CLIENTS", "true"),
    ])
    .await;
    for (name, rights, accounts, expected) in [
        ("a", json!(["submit"]), json!([]), ["may_not_spend", "not_your_account"]),
        ("b", json!(["submit", "spend"]), json!([]), ["", "not_your_account"]),
        ("c", json!(["submit"]), json!(["0xbb"]), ["may_not_spend", ""]),
    ] {
        let (token, _) = create(&node, &admin, json!({"name": name, "rights": rights, "accounts": accounts})).await;
        for (payer, code) in [Value::Null, json!("0xbb")].into_iter().zip(expected) {
            let job = json!({"type": "nobody", "payload": "", "settlement": "settle_later", "max_price": "9",
                "client_address": payer});
            let answer = node.ask("POST", "/jobs").token(&token).json(&job).send().await;
            let status = if code.is_empty() { 201 } else { 403 };
            assert_eq!((answer.status, answer.code()), (status, code), "{name}, {payer}: {}", answer.text);
        }
    }
}
