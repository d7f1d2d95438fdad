//! Invitations and changes of members, on clusters with one node.

use std::fs::{self, File};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use ciro_base::clock;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};
use tokio::process::{Child, Command};

use crate::harness::ports;
use crate::node::Node;

const COORDINATOR: &str = env!("CARGO_BIN_EXE_ciro-coordinator");

#[tokio::test]
async fn invitations_are_created_listed_without_tokens_and_revoked() {
    let node = Node::start().await;
    let made = node.post("/cluster/invitations", &json!({"learner": true, "ttl_secs": 60})).await;
    assert_eq!((made.status, &made.body["voter"]), (201, &json!(false)), "{}", made.text);
    let (id, token) = (made.body["id"].as_str().unwrap(), made.body["token"].as_str().unwrap());
    let shown = node.get("/cluster/invitations").await;
    assert!(!shown.text.contains(token), "{}", shown.text);
    let one = &shown.body["invitations"][0];
    assert_eq!((&one["id"], &one["state"], &one["used_by"]), (&json!(id), &json!("open"), &json!(null)));
    let path = format!("/cluster/invitations/{id}");
    assert_eq!(node.ask("DELETE", &path).send().await.status, 204);
    assert_eq!(node.ask("DELETE", &path).send().await.code(), "unknown_invitation");
    assert_eq!(node.get("/cluster/invitations").await.body["invitations"], json!([]));

    for (body, field) in [(json!({"ttl_secs": 0}), "ttl_secs"), (json!({"ttl_secs": 9e9 as u64}), "ttl_secs")] {
        let refused = node.post("/cluster/invitations", &body).await;
        assert_eq!((refused.status, refused.body["field"].as_str()), (422, Some(field)), "{}", refused.text);
    }
    let plain = node.ask("POST", "/cluster/invitations").send().await;
    assert_eq!((plain.status, &plain.body["voter"]), (201, &json!(true)), "{}", plain.text);
    assert!(plain.body["warnings"][0].as_str().unwrap().contains("two voters"), "{}", plain.text);
}

#[tokio::test]
async fn the_last_voter_stays_and_a_pending_member_can_be_removed() {
    let node = Node::start().await;
    let own = node.get("/status").await.body["node_id"].as_str().unwrap().to_owned();
    let remove = node.ask("DELETE", &format!("/cluster/members/{own}?force=true")).send().await;
    assert_eq!((remove.status, remove.code()), (409, "last_voter"), "{}", remove.text);
    let demote = node.post("/cluster/members", &json!({"node_id": own, "voter": false, "force": true})).await;
    assert_eq!((demote.status, demote.code()), (409, "last_voter"), "{}", demote.text);
    let already = node.post("/cluster/members", &json!({"node_id": own})).await;
    assert_eq!((already.status, &already.body["state"]), (200, &json!("done")), "{}", already.text);

    let other = "12D3KooWDpJ7As7BWAwRMfu1VU2WCqNjvq387JEYKDBj4kx6nXTN";
    let address = format!("/ip4/127.0.0.1/tcp/9/p2p/{other}");
    let add = node.post("/cluster/members", &json!({"address": address})).await;
    assert_eq!((add.status, &add.body["state"]), (202, &json!("in_progress")), "{}", add.text);
    let shown = node.get("/cluster").await;
    assert!(shown.body["change_in_flight"].as_str().unwrap().contains(other), "{}", shown.text);
    let path = format!("/cluster/members/{other}");
    let gone = node.ask("DELETE", &path).send().await;
    assert_eq!((gone.status, &gone.body["state"]), (200, &json!("done")), "{}", gone.text);
    assert_eq!(node.get("/cluster").await.body["change_in_flight"], json!(null));
    assert_eq!(node.get("/cluster").await.body["dead_voters"], json!([]));
}

/// A member list with the node whose key is in `data`, and one that does not exist.
async fn two(data: &Path) -> String {
    let identity = Command::new(COORDINATOR).args(["identity", "--data-dir"]).arg(data).output().await.unwrap();
    assert!(identity.status.success(), "{identity:?}");
    let own = String::from_utf8(identity.stdout).unwrap();
    let other = "12D3KooWDpJ7As7BWAwRMfu1VU2WCqNjvq387JEYKDBj4kx6nXTN";
    format!("/ip4/127.0.0.1/tcp/1/p2p/{},/ip4/127.0.0.1/tcp/9/p2p/{other}", own.trim())
}

#[tokio::test]
async fn founding_or_restoring_a_cluster_of_two_gives_a_warning() {
    const WARNING: &str = "a cluster with two voters stops when one of them fails";
    let node = Node::start().await;
    let (file, restored, founded) =
        (node.dir().join("a.ciro-backup"), node.dir().join("restored"), node.dir().join("founded"));
    let taken = Command::new(COORDINATOR).args(["--node", &node.api, "cluster", "backup"]).arg(&file).output().await;
    assert!(taken.as_ref().unwrap().status.success(), "{taken:?}");
    let members = two(&restored).await;
    let mut restore = Command::new(COORDINATOR);
    restore.args(["cluster", "restore", "--other-network", "--members", &members, "--data-dir"]).arg(&restored);
    let output = restore.arg(&file).output().await.unwrap();
    assert!(output.status.success(), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains(WARNING), "{output:?}");

    let log = node.dir().join("founded.log");
    let _founder = start(&founded, &log, &two(&founded).await);
    until(|| log_text(&log).contains(WARNING), &log).await;
}

/// Starts another node on `data`, with `members` configured.
fn start(data: &Path, log: &Path, members: &str) -> Child {
    start_connected_to(data, log, members, "")
}

/// Like [`start`], connected to `peer`, which belongs to another cluster.
fn start_connected_to(data: &Path, log: &Path, members: &str, peer: &str) -> Child {
    start_with(data, log, &[("CIRO__CLUSTER__INITIAL_MEMBERS", members), ("CIRO__NETWORK__PERSISTENT_PEERS", peer)])
}

fn start_with(data: &Path, log: &Path, variables: &[(&str, &str)]) -> Child {
    start_in("test", data, log, variables)
}

fn start_in(environment: &str, data: &Path, log: &Path, variables: &[(&str, &str)]) -> Child {
    let to = File::create(log).unwrap();
    Command::new(COORDINATOR)
        .args(["start", "--environment", environment, "--data-dir"])
        .arg(data)
        .env("CIRO__API__BIND", "127.0.0.1:0")
        .env("CIRO__NETWORK__P2P_PORT", "0")
        .envs(variables.iter().copied())
        .stdin(Stdio::null())
        .stdout(to.try_clone().unwrap())
        .stderr(to)
        .kill_on_drop(true)
        .spawn()
        .unwrap()
}

fn log_text(log: &Path) -> String {
    fs::read_to_string(log).unwrap()
}

async fn until(happened: impl Fn() -> bool, log: &Path) {
    let begun = clock::instant();
    while !happened() {
        assert!(begun.elapsed() < Duration::from_secs(60), "{}", log_text(log));
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Asks a node to stop. All of its log is written when this returns.
async fn stop(mut node: Child) {
    let pid = Pid::from_raw(i32::try_from(node.id().unwrap()).unwrap());
    kill(pid, Signal::SIGTERM).unwrap();
    let status = node.wait().await.unwrap();
    assert!(status.success(), "{status}");
}

#[tokio::test]
async fn a_new_data_directory_gives_a_warning_in_staging_and_production() {
    const WARNING: &str = "the data directory is new";
    for (environment, is_warned) in [("staging", true), ("production", true), ("test", false)] {
        let dir = tempfile::tempdir().unwrap();
        let (data, log) = (dir.path().join("data"), dir.path().join("log"));
        // Port 0 is refused in these environments.
        let (api, p2p) = (format!("127.0.0.1:{}", ports::free()), ports::free().to_string());
        let variables = [
            ("CIRO__API__BIND", api.as_str()),
            ("CIRO__NETWORK__P2P_PORT", p2p.as_str()),
            ("CIRO__NETWORK__LISTEN_ADDRESS", "127.0.0.1"),
        ];
        for is_new in [true, false] {
            let node = start_in(environment, &data, &log, &variables);
            until(|| data.join("node.json").exists(), &log).await;
            stop(node).await;
            assert_eq!(log_text(&log).contains(WARNING), is_warned && is_new, "{environment}: {}", log_text(&log));
        }
    }
}

#[tokio::test]
async fn a_founded_node_warns_about_a_later_list_of_members() {
    const WARNING: &str = "is a cluster of its own";
    let dir = tempfile::tempdir().unwrap();
    let (data, log) = (dir.path().join("data"), dir.path().join("log"));
    let members = two(&data).await;
    let mut alone = start(&data, &log, "");
    until(|| data.join("node.json").exists(), &log).await;
    assert!(!log_text(&log).contains(WARNING), "{}", log_text(&log));
    alone.kill().await.unwrap();
    let _late = start(&data, &log, &members);
    until(|| log_text(&log).contains(WARNING), &log).await;
}

#[tokio::test]
async fn a_founded_node_warns_that_an_invitation_has_no_effect() {
    const WARNING: &str = "its invitation has no effect";
    let node = Node::start().await;
    let dir = tempfile::tempdir().unwrap();
    let (data, log) = (dir.path().join("data"), dir.path().join("log"));
    let mut alone = start(&data, &log, "");
    until(|| data.join("node.json").exists(), &log).await;
    alone.kill().await.unwrap();

    let invitation = node.ask("POST", "/cluster/invitations").send().await.body;
    let (address, token) = (node.p2p(), invitation["token"].as_str().unwrap());
    let joining = [("CIRO__CLUSTER__JOIN", address.as_str()), ("CIRO_INVITATION", token)];
    fs::remove_file(data.join("node.json")).unwrap();
    let _late = start_with(&data, &log, &joining);
    until(|| log_text(&log).contains(WARNING) && data.join("node.json").exists(), &log).await;
    let card: Value = serde_json::from_slice(&fs::read(data.join("node.json")).unwrap()).unwrap();
    let api = card["api"].as_str().unwrap();
    let health: Value = node.http.get(format!("{api}/health")).send().await.unwrap().json().await.unwrap();
    assert_eq!(health["status"], "degraded", "{health}");
    assert!(health["components"]["raft"]["detail"].as_str().unwrap().contains(WARNING), "{health}");
    let job = json!({"type": "sha256", "payload": "YQ=="});
    let submitted = node.http.post(format!("{api}/jobs")).json(&job).send().await.unwrap();
    assert!(submitted.headers()["x-ciro-warning"].to_str().unwrap().contains(WARNING), "{submitted:?}");
    assert_eq!(node.get("/cluster").await.body["members"].as_array().map(Vec::len), Some(1), "{}", log_text(&log));
}

#[tokio::test]
async fn a_peer_with_another_network_name_gives_one_warning() {
    const DISCONNECTED: &str = "because it has another network name";
    const WARNING: &str = "network.name (--network) must be the same";
    let node = Node::start().await;
    let dir = tempfile::tempdir().unwrap();
    let (data, log, peer) = (dir.path().join("data"), dir.path().join("log"), node.p2p());
    let variables = [
        ("CIRO__NETWORK__NAME", "other"),
        ("CIRO__NETWORK__PERSISTENT_PEERS", peer.as_str()),
        ("RUST_LOG", "info,ciro::mesh=debug"),
    ];
    let _other = start_with(&data, &log, &variables);
    until(|| log_text(&log).matches(DISCONNECTED).count() >= 3, &log).await;
    assert_eq!(log_text(&log).matches(WARNING).count(), 1, "{}", log_text(&log));
}

#[tokio::test]
async fn submitting_with_two_clusters_in_a_network_gives_a_warning() {
    let dir = tempfile::tempdir().unwrap();
    let (data, log) = (["first", "second"].map(|name| dir.path().join(name)), dir.path().join("log"));
    let card = |data: &Path| -> Value { serde_json::from_slice(&fs::read(data.join("node.json")).unwrap()).unwrap() };
    let _first = start(&data[0], &log, "");
    until(|| data[0].join("node.json").exists(), &log).await;
    let _second = start_connected_to(&data[1], &log, "", card(&data[0])["p2p"][0].as_str().unwrap());
    until(|| data[1].join("node.json").exists(), &log).await;
    let api = card(&data[1])["api"].as_str().unwrap().to_owned();
    let submit = || {
        Command::new(COORDINATOR).args(["--node", &api, "job", "submit", "--type", "sha256", "--payload", "a"]).output()
    };
    let begun = clock::instant();
    loop {
        let output = submit().await.unwrap();
        assert!(output.status.success(), "{output:?}");
        if String::from_utf8_lossy(&output.stderr).contains("other coordinators of network") {
            return;
        }
        assert!(begun.elapsed() < Duration::from_secs(60), "{output:?}");
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}
