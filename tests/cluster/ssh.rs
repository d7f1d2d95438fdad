//! The route into a job's SSH server: who may enter, the limits, and when a pipe ends. A WebSocket reads the server's
//! first lines; the tests of the Python package use OpenSSH.

use futures::{SinkExt as _, StreamExt as _};
use reqwest::{Method, RequestBuilder, Upgraded};
use serde_json::{Value, json};
use tokio::time::timeout;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::Role;

use crate::access::id_of;
use crate::harness::client::Client;
use crate::harness::cluster::{Cluster, WITH_TOKENS};
use crate::harness::links::Party;
use crate::{secs, until};

const WORKER: &str = "
[worker]
max_parallel_jobs = 8
[jobs.open]
command = ['sh', '{input}']
ssh = true
[jobs.closed]
command = ['sh', '{input}']
";

/// `sleep 600` in base64.
const SCRIPT: &str = "c2xlZXAgNjAw";

#[derive(Debug)]
struct Socket(WebSocketStream<Upgraded>);

impl Socket {
    async fn next(&mut self) -> Message {
        timeout(secs(90), self.0.next()).await.expect("a message arrives").expect("the node closes in order").unwrap()
    }

    async fn until_received(&mut self, text: &str) {
        let mut bytes = Vec::new();
        while !String::from_utf8_lossy(&bytes).contains(text) {
            let message = self.next().await;
            assert!(!message.is_close(), "{message:?} before {text}");
            bytes.extend(message.into_data());
        }
    }

    /// The server lists its algorithms only after the client's first line, so this needs both directions.
    async fn greet(&mut self) {
        self.0.send(Message::binary("SSH-2.0-test\r\n")).await.unwrap();
        self.until_received("curve25519-sha256").await;
    }

    /// The code and the reason with which the node closes.
    async fn until_closed(mut self) -> (u16, String) {
        loop {
            if let Message::Close(frame) = self.next().await {
                let frame = frame.expect("the node tells a reason");
                return (frame.code.into(), frame.reason.to_string());
            }
        }
    }
}

fn handshake(client: &Client, node: usize, id: &str) -> RequestBuilder {
    client
        .request(node, Method::GET, &format!("/jobs/{id}/ssh"))
        .header("connection", "upgrade")
        .header("upgrade", "websocket")
        .header("sec-websocket-version", "13")
        .header("sec-websocket-key", "AAAAAAAAAAAAAAAAAAAAAA==")
}

/// A socket that has got the server's first line, or the code of the refusal.
async fn connect(request: RequestBuilder) -> Result<Socket, String> {
    let response = request.send().await.expect("the node answers");
    if response.status() != 101 {
        let header: Value = serde_json::from_slice(response.headers()["x-ciro-refusal"].as_bytes()).unwrap();
        let body: Value = response.json().await.unwrap();
        assert_eq!(header, json!({"code": body["code"], "detail": body["detail"], "hint": body["hint"]}));
        println!("refused: {header}");
        return Err(body["code"].as_str().unwrap().to_owned());
    }
    let stream = response.upgrade().await.unwrap();
    let mut socket = Socket(WebSocketStream::from_raw_socket(stream, Role::Client, None).await);
    socket.until_received("SSH-2.0-").await;
    Ok(socket)
}

async fn refusal(client: &Client, id: &str) -> String {
    connect(handshake(client, 0, id)).await.expect_err("the node refuses")
}

/// Tries again while the node or the worker is not ready.
async fn enter(client: &Client, node: usize, id: &str) -> Socket {
    until(secs(60), "the job is entered", async || connect(handshake(client, node, id)).await.ok()).await
}

async fn submit(client: &Client, kind: &str, mut fields: Value) -> String {
    (fields["type"], fields["payload"]) = (json!(kind), json!(SCRIPT));
    let key = ciro_base::clock::uuid().to_string();
    client.accepted(0, &key, &fields).await.body["id"].as_str().unwrap().to_owned()
}

async fn running(client: &Client, kind: &str, fields: Value) -> String {
    let id = submit(client, kind, fields).await;
    client.in_state(0, &id, "running", secs(60)).await;
    id
}

async fn until_open_pipes(cluster: &Cluster, count: usize) {
    until(secs(90), &format!("the gauge shows {count} pipes"), async || {
        let metrics = cluster.client.request(0, Method::GET, "/metrics").send().await.ok()?.text().await.ok()?;
        metrics.contains(&format!("\nciro_pipes {count}.0\n")).then_some(())
    })
    .await;
}

fn client_with(cluster: &Cluster, name: &str, rights: &str) -> Client {
    cluster.client.with_token(&cluster.create_token(0, name, rights))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_its_own_client_enters_a_job_and_only_if_job_and_owner_agree() {
    let mut cluster = Cluster::start_with(1, 0, &[WITH_TOKENS]).await;
    cluster.add_worker_with(WORKER);
    cluster.workers_online(1).await;
    let alice = client_with(&cluster, "alice", "submit");
    let id = running(&alice, "open", json!({"ssh": "required"})).await;
    assert_eq!(refusal(&client_with(&cluster, "bob", "submit"), &id).await, "unknown_job");
    assert_eq!(refusal(&client_with(&cluster, "screen", "read"), &id).await, "not_allowed");
    assert_eq!(refusal(&cluster.client, &id).await, "not_own_job", "an administrator");
    assert_eq!(refusal(&alice.with_token(""), &id).await, "token_missing");
    let from_page = handshake(&alice, 0, &id).header("origin", "https://example.org");
    assert_eq!(connect(from_page).await.unwrap_err(), "cross_origin");
    assert_eq!(alice.get(0, &format!("/jobs/{id}/ssh")).await.unwrap().code(), "invalid_header");

    let checked = json!({"type": "open", "payload": "", "ssh": "allowed", "check": true});
    assert_eq!(alice.post(0, "/jobs", "checked", &checked).await.unwrap().body["field"], "ssh");
    assert_eq!(refusal(&alice, &running(&alice, "open", json!({"metered": true})).await).await, "ssh_not_permitted");
    let waiting = submit(&alice, "closed", json!({"ssh": "required"})).await;
    assert_eq!(refusal(&alice, &running(&alice, "closed", json!({"ssh": "allowed"})).await).await, "ssh_not_allowed");
    assert_eq!(refusal(&alice, &waiting).await, "not_running");
    assert!(cluster.cli(0, &["job", "explain", &waiting]).contains("ssh = true"));

    let mut socket = enter(&alice, 0, &id).await;
    socket.greet().await;
    let audit = cluster.client.get(0, "/audit").await.unwrap().body;
    let entered: Vec<_> = audit["entries"].as_array().unwrap().iter().filter(|it| it["action"] == "job_ssh").collect();
    assert!(matches!(entered[..], [entry] if entry["target"] == format!("{id} attempt 1")), "{audit}");

    cluster.cli(0, &["token", "revoke", id_of(&alice.token())]);
    let (code, reason) = socket.until_closed().await;
    assert!(code == 1008 && reason.contains("was revoked"), "{code} {reason}");
    assert_eq!(refusal(&alice, &id).await, "token_revoked");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pipes_are_limited_and_end_with_their_input_their_attempt_their_worker_and_their_node() {
    let mut cluster = Cluster::start(1, 0).await;
    cluster.add_worker_with(WORKER);
    cluster.workers_online(1).await;
    let client = cluster.client.clone();
    let id = running(&client, "open", json!({"ssh": "allowed"})).await;
    let mut sockets = futures::future::join_all((0..16).map(|_| enter(&client, 0, &id))).await;
    assert_eq!(refusal(&client, &id).await, "too_many_pipes");
    until_open_pipes(&cluster, 16).await;

    for (message, code) in [(Message::binary(""), 1000), (Message::text("ls"), 1003)] {
        let mut socket = sockets.remove(0);
        socket.0.send(message).await.unwrap();
        assert_eq!(socket.until_closed().await.0, code);
    }
    // The node may close before it has read all of it.
    let _ = sockets[0].0.send(Message::binary(vec![0; (256 << 10) + 1])).await;
    drop(sockets.pop());
    until_open_pipes(&cluster, 12).await;
    sockets.push(enter(&client, 0, &id).await);

    client.cancel(0, &id).await;
    assert_eq!(sockets.pop().unwrap().until_closed().await.0, 1000, "the worker ends the pipe");
    until_open_pipes(&cluster, 0).await;
    assert_eq!(refusal(&client, &id).await, "not_running");

    let id = running(&client, "open", json!({"ssh": "allowed"})).await;
    let socket = enter(&client, 0, &id).await;
    cluster.stop(0).await;
    assert_eq!(socket.until_closed().await.0, 1001);
    cluster.restart(0).await;
    let socket = enter(&client, 0, &id).await;
    cluster.kill_worker(0);
    assert_ne!(socket.until_closed().await.0, 1001);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_clients_job_always_needs_its_token_and_other_jobs_close_when_tokens_become_required() {
    let mut cluster = Cluster::start(1, 0).await;
    cluster.add_worker_with(WORKER);
    cluster.log_in().await;
    let (alice, nobody) = (client_with(&cluster, "alice", "submit"), cluster.client.with_token(""));
    let own = running(&alice, "open", json!({"ssh": "allowed"})).await;
    assert_eq!(refusal(&nobody, &own).await, "not_own_job");
    let socket = enter(&alice, 0, &own).await;
    cluster.cli(0, &["token", "rotate", id_of(&alice.token()), "--grace", "0s"]);
    assert!(socket.until_closed().await.1.contains("another secret"));

    let unowned = running(&nobody, "open", json!({"ssh": "allowed"})).await;
    let socket = enter(&nobody, 0, &unowned).await;
    cluster.cli(0, &["access", "require"]);
    assert!(socket.until_closed().await.1.contains("requires tokens"));
    assert_eq!(refusal(&cluster.client, &unowned).await, "not_own_job");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pipe_through_a_follower_outlives_the_leader() {
    let mut cluster = Cluster::start(3, 0).await;
    cluster.add_worker_with(WORKER);
    cluster.workers_online(1).await;
    let id = running(&cluster.client, "open", json!({"ssh": "required"})).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let mut socket = enter(&cluster.client, follower, &id).await;
    cluster.kill(leader);
    assert_ne!(cluster.leader().await, leader);
    enter(&cluster.client, 3 - leader - follower, &id).await.greet().await;
    socket.greet().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: it waits for two limits of 30 and 60 s"]
async fn a_node_that_is_cut_off_and_a_client_that_is_silent_lose_their_pipes() {
    let tokens = vec![(WITH_TOKENS.0.to_owned(), WITH_TOKENS.1.to_owned())];
    let mut cluster = Cluster::start_with_links_and_spares(3, 0, 0, tokens).await;
    cluster.add_worker_with(WORKER);
    cluster.workers_online(1).await;
    let alice = client_with(&cluster, "alice", "submit");
    let id = running(&cluster.client, "open", json!({"ssh": "required"})).await;
    let own = running(&alice, "open", json!({"ssh": "required"})).await;
    let (mut answering, _silent) = (enter(&cluster.client, 0, &id).await, enter(&cluster.client, 0, &id).await);
    let socket = enter(&alice, 2, &own).await;

    [0, 1].into_iter().for_each(|node| cluster.cut(Party::Node(2), Party::Node(node)));
    let path = format!("/tokens/{}", id_of(&alice.token()));
    until(secs(60), "the token is revoked", async || {
        cluster.client.delete(0, &path).await.filter(|it| it.status < 300)
    })
    .await;
    let scenario = async {
        assert_eq!(connect(handshake(&alice, 2, &own)).await.unwrap_err(), "no_leader");
        assert!(socket.until_closed().await.1.contains("cut off"));
        until_open_pipes(&cluster, 1).await;
    };
    let answer_pings = async { while answering.next().await.is_ping() {} };
    tokio::select! {
        () = scenario => {}
        () = answer_pings => panic!("a client that answers pings has lost its pipe"),
    }
    answering.greet().await;
}
