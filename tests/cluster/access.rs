//! Tokens on whole clusters: from the first moment of a new one, on an upgraded one, through faults, and when all are
//! lost.

use std::fs;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use reqwest::Method;
use serde_json::json;

use crate::harness::client::{Answer, Client};
use crate::harness::cluster::{Cluster, LONG_ELECTION_TIMEOUTS, WITH_TOKENS};
use crate::harness::load::Counted;
use crate::harness::programs::run;
use crate::outputs::large_result;
use crate::{secs, until};

/// Size of an output that does not fit into the buffers between a node and a client.
const OUTPUT_MIB: u64 = 32;

/// Settings for stories that an election would fail, because their requests are not repeated.
const STEADY: [(&str, &str); 3] = [WITH_TOKENS, LONG_ELECTION_TIMEOUTS[0], LONG_ELECTION_TIMEOUTS[1]];

/// Callers without a token, one at each node. They keep the answers that nobody should get without one.
#[derive(Clone, Default)]
struct Strangers {
    refused: Arc<AtomicUsize>,
    served: Arc<Mutex<Vec<String>>>,
}

impl Strangers {
    fn start(cluster: &Cluster) -> Self {
        let strangers = Self::default();
        for node in 0..cluster.nodes.len() {
            let (client, seen) = (cluster.client.with_token(""), strangers.clone());
            cluster.tasks.spawn_until_stopped("stranger", async move {
                let job = json!({"type": "void", "payload": ""});
                loop {
                    let read = client.get_within(node, "/jobs", secs(2)).await;
                    let written = client.post_within(node, "/jobs", "stranger", &job, secs(2)).await;
                    read.iter().chain(&written).for_each(|answer| seen.note(node, answer));
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
            });
        }
        strangers
    }

    fn note(&self, node: usize, answer: &Answer) {
        if matches!(answer.status, 401 | 429 | 503) {
            self.refused.fetch_add(1, Ordering::Relaxed);
        } else {
            self.served.lock().unwrap_or_else(PoisonError::into_inner).push(format!("node {node}: {answer:?}"));
        }
    }

    fn got_nothing(&self) {
        let served = self.served.lock().unwrap_or_else(PoisonError::into_inner);
        assert!(served.is_empty(), "served without a token:\n{}", served.join("\n"));
        assert!(self.refused.load(Ordering::Relaxed) > 0, "no node was asked");
    }
}

/// Reads the metrics of all nodes again and again, as Prometheus does.
#[derive(Clone, Default)]
struct Scraper {
    served: Arc<AtomicUsize>,
    refused: Arc<AtomicUsize>,
}

impl Scraper {
    fn start(cluster: &Cluster, token: &str) -> Self {
        let (scraper, client) = (Self::default(), cluster.client.with_token(token));
        let counts = scraper.clone();
        cluster.tasks.spawn_until_stopped("scraper", async move {
            for turn in 0..usize::MAX {
                if let Some(answer) = client.get_within(turn % client.nodes(), "/metrics", secs(2)).await {
                    let count = if answer.status == 200 { &counts.served } else { &counts.refused };
                    count.fetch_add(1, Ordering::Relaxed);
                }
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        });
        scraper
    }

    /// Waits until every node has been read once more, and checks that none ever refused.
    async fn is_served(&self) {
        let before = self.served.load(Ordering::Relaxed);
        until(secs(20), "the metrics are read", async || {
            assert_eq!(self.refused.load(Ordering::Relaxed), 0, "metrics were refused");
            (self.served.load(Ordering::Relaxed) > before + 3).then_some(())
        })
        .await;
    }
}

/// Reads an answer until it ends or its connection is closed. Returns the number of bytes.
async fn read(mut answer: reqwest::Response) -> u64 {
    let mut bytes = 0;
    while let Ok(Some(part)) = answer.chunk().await {
        bytes += part.len() as u64;
    }
    bytes
}

/// The id in the text of a token: `ciro_t_ID_SECRET`.
pub fn id_of(token: &str) -> &str {
    token.split('_').nth(2).expect("a token has an id")
}

/// The status of an answer. A request that gets none is repeated.
async fn status(client: &Client, node: usize, path: &str) -> u16 {
    until(secs(10), &format!("node {node} answers"), async || Some(client.get(node, path).await?.status)).await
}

/// Waits until every node answers a caller without a token with this status.
async fn until_strangers_get(cluster: &Cluster, wanted: u16) {
    let stranger = cluster.client.with_token("");
    for node in cluster.running() {
        until(secs(40), &format!("node {node} answers {wanted} without a token"), async || {
            (stranger.get(node, "/jobs").await?.status == wanted).then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_upgraded_cluster_needs_no_token_until_that_is_required() {
    let cluster = Cluster::start_with(3, 2, &LONG_ELECTION_TIMEOUTS).await;
    let jobs = Counted::start(&cluster, 3);
    let early = cluster.client.submit(0, &cluster.client.mark(0.1)).await;
    let path = format!("/jobs/{}", early.id);
    let (ops, ci) = (cluster.create_token(0, "ops", "admin"), cluster.create_token(1, "ci", "submit"));
    let (old, new) = (cluster.client.with_token(""), cluster.client.with_token(&ci));
    for node in 0..3 {
        for client in [&old, &new] {
            assert_eq!(status(client, node, &path).await, 200, "on node {node}");
            client.submit(node, &client.mark(0.1)).await;
        }
    }

    let scraper = Scraper::start(&cluster, &cluster.create_token(0, "prometheus", "metrics"));
    scraper.is_served().await;
    cluster.client.set_token(&ops);
    println!("{}", cluster.cli(0, &["access", "require"]));
    until_strangers_get(&cluster, 401).await;
    scraper.is_served().await;
    for node in 0..3 {
        assert_eq!(status(&new, node, &path).await, 200, "a job from before has no client: every program finds it");
        assert_eq!(status(&old, node, "/health/ready").await, 200, "probes need no token");
    }
    let accepted = jobs.stop().await;
    println!("{accepted} jobs accepted meanwhile");
    assert!(accepted > 20, "too few jobs were accepted: {accepted}");
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside an_upgraded_cluster_needs_no_token_until_that_is_required"]
async fn tokens_stay_required_after_all_nodes_were_killed() {
    let mut cluster = Cluster::start(3, 1).await;
    cluster.log_in().await;
    cluster.cli(0, &["access", "require"]);
    until_strangers_get(&cluster, 401).await;
    (1..3).for_each(|node| cluster.kill(node));
    until(secs(30), "the last node is cut off", async || {
        let answer = cluster.client.get(0, "/jobs").await?;
        assert_eq!(answer.status, 200, "operators need reads most at that time: {answer:?}");
        (answer.header("X-Ciro-Staleness-Ms").parse::<u64>().ok()? >= 1_000).then_some(())
    })
    .await;
    assert_eq!(status(&cluster.client.with_token(""), 0, "/jobs").await, 401);
    cluster.kill(0);
    let strangers = Strangers::start(&cluster);
    (0..3).for_each(|node| cluster.launch(node));
    cluster.all_ready().await;
    cluster.client.submit(0, &cluster.client.mark(0.1)).await;
    strangers.got_nothing();
    cluster.finish().await;
}

/// Nobody writes during the trial, as after a switch that locked everybody out. The cluster itself must notice the end.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_trial_of_required_tokens_ends_by_itself() {
    let mut cluster = Cluster::start(3, 0).await;
    cluster.log_in().await;
    cluster.cli(0, &["access", "require", "--try", "5s"]);
    until_strangers_get(&cluster, 401).await;
    until_strangers_get(&cluster, 200).await;
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside a_follower_that_wakes_can_not_write_for_a_revoked_token"]
async fn a_cluster_whose_leader_dies_at_its_first_entry_is_never_open() {
    for moment in [0, 20] {
        let mut cluster = Cluster::prepare_with_tokens(3).await;
        let strangers = Strangers::start(&cluster);
        (0..3).for_each(|node| cluster.launch(node));
        let leader = until(secs(60), "a probe names the first leader", async || {
            for node in 0..3 {
                let probe = cluster.client.get_within(node, "/health/live", secs(2)).await;
                if probe.is_some_and(|probe| probe.header("X-Ciro-Role") == "leader") {
                    return Some(node);
                }
            }
            None
        })
        .await;
        tokio::time::sleep(Duration::from_millis(moment)).await;
        cluster.kill(leader);
        cluster.restart(leader).await;
        cluster.log_in().await;
        cluster.add_worker();
        cluster.workers_online(1).await;
        cluster.client.submit(leader, &cluster.client.mark(0.1)).await;
        strangers.got_nothing();
        cluster.finish().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_token_works_on_another_node_at_once() {
    let cluster = Cluster::start_with(3, 1, &STEADY).await;
    for (maker, user) in [(0, 1), (1, 2), (2, 0)] {
        let wish = json!({"name": format!("ci-{maker}"), "rights": ["submit"]});
        let made = cluster.client.post(maker, "/tokens", "new", &wish).await.expect("the node answers");
        assert_eq!(made.status, 201, "{made:?}");
        let client = cluster.client.with_token(made.body["secret"].as_str().expect("a secret"));
        let answer = client.try_submit(user, &client.mark(0.1)).await.expect("the node answers");
        assert_eq!(answer.status, 201, "made on node {maker}, used on node {user}: {answer:?}");
    }
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside a_new_token_works_on_another_node_at_once"]
async fn a_token_is_valid_on_nodes_whose_clocks_are_wrong() {
    let mut cluster = Cluster::start_with(3, 1, &STEADY).await;
    let leader = cluster.leader().await;
    let hour = 3_600_000;
    for (follower, shift) in (0..3).filter(|node| *node != leader).zip([-hour, hour]) {
        cluster.nodes[follower].machine.wall_clock(shift);
        let wish = json!({"name": "ci", "rights": ["submit"], "ttl_secs": 600});
        let made = cluster.client.post(follower, "/tokens", "new", &wish).await.expect("the node answers");
        let client = cluster.client.with_token(made.body["secret"].as_str().expect("a secret"));
        for node in 0..3 {
            until(secs(10), &format!("node {node} knows the token of node {follower}"), async || {
                (client.get(node, "/access/me").await?.status == 200).then_some(())
            })
            .await;
        }
    }
    cluster.finish().await;
}

/// The request lies in the sleeping node's queue while its token is revoked. The node wakes with its old state, in
/// which the token is valid.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_that_wakes_can_not_write_for_a_revoked_token() {
    let mut cluster = Cluster::start_with(3, 1, &[WITH_TOKENS]).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let token = cluster.create_token(leader, "ci", "submit");
    let client = cluster.client.with_token(&token);
    client.submit(follower, &client.mark(0.1)).await;

    cluster.pause(follower);
    let late = json!({"type": "void", "payload": "", "tags": ["late"]});
    let (sender, body) = (client.clone(), late.clone());
    let sent = cluster.tasks.spawn("late", async move { sender.post(follower, "/jobs", "late", &body).await });
    cluster.cli(leader, &["token", "revoke", id_of(&token)]);
    cluster.resume(follower);
    let first = sent.await.expect("the request was sent");
    println!("the waiting request got {first:?}");
    let last = until(secs(30), "the node answers for good", async || {
        client.post(follower, "/jobs", "late", &late).await.filter(|answer| answer.status != 503)
    })
    .await;
    assert_eq!((last.status, last.code()), (401, "token_revoked"), "{last:?}");
    let path = "/jobs?state=all&tag=late&consistency=linearizable";
    let listed = cluster.client.get(leader, path).await.expect("the node answers").body;
    assert_eq!(listed["jobs"], json!([]), "a job was accepted under a revoked token");
    cluster.finish().await;
}

/// The request lies in the sleeping node's queue. The node wakes with its old state, which does not have the job.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside a_follower_that_wakes_can_not_write_for_a_revoked_token"]
async fn a_follower_that_wakes_cancels_no_job_of_another_client() {
    let mut cluster = Cluster::start_with(3, 1, &[WITH_TOKENS]).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let [alice, bob] =
        ["alice", "bob"].map(|name| cluster.client.with_token(&cluster.create_token(leader, name, "submit")));
    alice.submit(follower, &alice.mark(0.1)).await;

    cluster.pause(follower);
    let job = bob.submit(leader, &bob.mark(3.0)).await;
    let (sender, path) = (alice.clone(), format!("/jobs/{}", job.id));
    let sent = cluster.tasks.spawn("late", async move { sender.delete(follower, &path).await });
    tokio::time::sleep(Duration::from_millis(200)).await;
    cluster.resume(follower);
    let first = sent.await.expect("the request was sent");
    assert!(first.as_ref().is_none_or(|answer| matches!(answer.status, 404 | 503)), "{first:?}");
    let last = alice.cancel(follower, &job.id).await;
    assert_eq!((last.status, last.code()), (404, "unknown_job"), "{last:?}");
    // The final checks see whether the job completes.
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside a_follower_that_wakes_can_not_write_for_a_revoked_token"]
async fn streams_waits_and_downloads_end_within_a_second_of_their_token() {
    let cluster = Cluster::start_with(3, 1, &[WITH_TOKENS]).await;
    let (large, _) = large_result(&cluster, 0, OUTPUT_MIB).await;
    let open = cluster.client.accepted(0, "open", &json!({"type": "void", "payload": ""})).await.body;
    let open = open["id"].as_str().expect("a job has an id");
    let token = cluster.create_token(0, "screen", "read");
    let client = cluster.client.with_token(&token);
    let (mut answers, mut waits) = (vec![], vec![]);
    for node in 0..3 {
        cluster.client.in_state(node, open, "pending", secs(20)).await;
        for path in ["/events", &format!("/jobs/{large}/output")] {
            let answer = client.request(node, Method::GET, path).timeout(secs(60)).send().await.expect("an answer");
            assert_eq!(answer.status(), 200, "{path} on node {node}");
            answers.push(answer);
        }
        let (client, path) = (client.clone(), format!("/jobs/{open}?wait=terminal&timeout_secs=12"));
        waits.push(cluster.tasks.spawn("wait", async move { client.get(node, &path).await }));
    }
    tokio::time::sleep(Duration::from_millis(200)).await;
    assert!(waits.iter().all(|wait| !wait.is_finished()), "a request did not wait");

    cluster.cli(1, &["token", "revoke", id_of(&token)]);
    tokio::time::sleep(secs(1)).await;
    assert!(waits.iter().all(|wait| wait.is_finished()), "a request still waits");
    for wait in waits {
        let answer = wait.await.expect("the request was sent");
        assert!(answer.as_ref().is_none_or(|answer| answer.status == 401), "{answer:?}");
    }
    for answer in answers {
        let path = answer.url().path().to_owned();
        let bytes = tokio::time::timeout(secs(2), read(answer)).await.unwrap_or_else(|_| panic!("{path} goes on"));
        assert!(bytes < OUTPUT_MIB << 20, "{path} was delivered as a whole");
    }
    cluster.finish().await;
}

/// A connection on which the node has answered a request.
fn answered_connection(socket: &std::path::Path) -> std::os::unix::net::UnixStream {
    use std::io::{Read as _, Write as _};
    let mut stream = std::os::unix::net::UnixStream::connect(socket).unwrap();
    stream.set_read_timeout(Some(secs(20))).unwrap();
    stream.write_all(b"GET /events HTTP/1.1\r\nhost: localhost\r\n\r\n").unwrap();
    stream.read_exact(&mut [0]).expect("an answer");
    stream
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn when_all_tokens_are_lost_the_socket_of_every_node_lets_people_in() {
    let mut cluster = Cluster::start_with(3, 1, &[WITH_TOKENS]).await;
    let (leader, lost) = (cluster.leader().await, cluster.client.token());
    let refused = cluster.cli_fails(0, &["token", "revoke", id_of(&lost)]);
    assert!(refused.contains("last token"), "{refused}");
    cluster.cli(0, &["token", "revoke", "--force", id_of(&lost)]);

    // Three commands that wait for batches hold this many connections.
    let socket = cluster.nodes[0].dir.join("data/admin.sock");
    let held: Vec<_> = (0..96).map(|_| answered_connection(&socket)).collect();
    run(&mut cluster.local(0, &["status"]));
    drop(held);

    // The leader dies as well. Until there is another one, the command may fail.
    cluster.kill(leader);
    let left = cluster.running();
    for maker in &left {
        let name = format!("ops-{maker}");
        let create = ["token", "create", "--name", &name, "--can", "admin"];
        let token = until(secs(60), &format!("node {maker} makes a token"), async || {
            let output = cluster.local(*maker, &create).output().unwrap();
            output.status.success().then(|| String::from_utf8(output.stdout).unwrap().trim().to_owned())
        })
        .await;
        let [new, old] = [&token, &lost].map(|token| cluster.client.with_token(token));
        for node in &left {
            assert_eq!(status(&new, *node, "/tokens").await, 200, "made on node {maker}, used on node {node}");
            assert_eq!(status(&old, *node, "/jobs").await, 401, "node {node} accepts a revoked token");
        }
    }
    cluster.restart(leader).await;
    cluster.client.set_token(&cluster.create_token(leader, "ops", "admin"));
    cluster.client.submit(leader, &cluster.client.mark(0.1)).await;
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside when_all_tokens_are_lost_the_socket_of_every_node_lets_people_in"]
async fn a_restore_brings_back_the_tokens_of_the_backup() {
    let mut cluster = Cluster::start_with(3, 1, &[WITH_TOKENS]).await;
    let token = cluster.create_token(0, "ci", "submit");
    let file = cluster.file("tokens.ciro-backup", b"ciro-bak, as an older backup begins");
    cluster.cli(0, &["cluster", "backup", &file]);
    cluster.cli(0, &["token", "revoke", id_of(&token)]);
    (0..3).for_each(|node| cluster.kill(node));
    cluster.kill_worker(0);

    cluster.replace_nodes();
    for node in 0..3 {
        let (code, _, why) = cluster.cli_on_stopped(node, &["cluster", "restore", &file]);
        assert_eq!(code, Some(0), "{why}");
    }
    let strangers = Strangers::start(&cluster);
    (0..3).for_each(|node| cluster.launch(node));
    cluster.all_ready().await;
    cluster.launch_worker(0);
    let client = cluster.client.with_token(&token);
    client.submit(1, &client.mark(0.1)).await;
    strangers.got_nothing();
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside a_follower_that_wakes_can_not_write_for_a_revoked_token"]
async fn a_node_that_is_cut_off_answers_only_probes_metrics_and_its_socket() {
    let mut cluster = Cluster::start_with(3, 1, &[WITH_TOKENS, ("CIRO__API__CUT_OFF_SECS", "3")]).await;
    let alone = cluster.follower().await;
    let client = cluster.client.clone();
    let events = client.request(alone, Method::GET, "/events").timeout(secs(60)).send().await.expect("an answer");
    (0..3).filter(|node| *node != alone).for_each(|node| cluster.kill(node));
    until(secs(30), "the node serves no reads any more", async || {
        let answer = client.get(alone, "/jobs").await?;
        ((answer.status, answer.code()) == (503, "cut_off")).then_some(())
    })
    .await;
    tokio::time::timeout(secs(10), read(events)).await.expect("open streams end, too");
    for path in ["/health/live", "/metrics"] {
        assert_eq!(status(&client, alone, path).await, 200, "{path}");
    }
    run(&mut cluster.local(alone, &["status"]));
    cluster.finish().await;
}

/// Workers need no token. In a closed cluster they need to be admitted, by an invitation or by an operator.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_closed_cluster_takes_only_admitted_workers() {
    let mut cluster = Cluster::start_with(3, 1, &STEADY).await;
    cluster.cli(0, &["worker", "admission", "closed"]);
    let stranger = cluster.add_worker();
    cluster.until_worker_logged(stranger, "has not admitted this worker").await;

    let invitation = cluster.file("invitation", cluster.cli(1, &["worker", "invite"]).as_bytes());
    cluster.add_invited_worker(&invitation);
    cluster.workers_online(2).await;
    for node in 0..3 {
        let job = cluster.client.submit(node, &cluster.client.mark(0.1)).await;
        cluster.client.ended(node, &job.id, secs(30)).await;
    }

    let log = fs::read_to_string(cluster.workers[stranger].dir.join("log")).expect("the worker has a log");
    let id = log.split("worker admit ").nth(1).and_then(|rest| rest.split('`').next()).expect("the log names the id");
    cluster.cli(2, &["worker", "admit", id]);
    cluster.workers_online(3).await;
    cluster.finish().await;
}
