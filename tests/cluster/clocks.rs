//! Wall clocks are wrong. Other nodes, jobs, files, bills and callbacks must not be affected.

use std::time::Duration;

use ciro_base::clock;
use ciro_base::tasks::Tasks;
use ciro_domain::Timestamp;
use ciro_submission::json_format;
use serde_json::json;

use crate::files::{get, name, put};
use crate::harness::cluster::{Cluster, LONG_ELECTION_TIMEOUTS};
use crate::harness::receiver::Receiver;
use crate::owners::bills::by_the_hour;
use crate::{secs, until};

const HOUR_MS: i64 = 3_600_000;
const MONTH_MS: i64 = 720 * HOUR_MS;

impl Cluster {
    /// Stops all nodes, and starts them with clocks that are `ms` ahead.
    async fn restart_with_clocks(&mut self, ms: i64) {
        for node in 0..self.nodes.len() {
            self.kill(node);
            self.nodes[node].machine.wall_clock(ms);
        }
        (0..self.nodes.len()).for_each(|node| self.launch(node));
        self.all_ready().await;
    }

    async fn until_degraded(&self, node: usize, words: &str) {
        until(secs(30), &format!("node {node} says: {words}"), async || {
            let raft = self.client.get(node, "/health").await?.body["components"]["raft"].take();
            (raft["status"] == "degraded" && raft["detail"].as_str()?.contains(words)).then_some(())
        })
        .await;
    }
}

async fn a_short_start_a_month_ahead_changes_nothing(nodes: usize) {
    let mut cluster = Cluster::start_with(nodes, 0, &[("CIRO__CLUSTER__CLOCK_SETTLE_SECS", "600")]).await;
    cluster.log_in().await;
    let wish = json!({"name": "ci", "rights": ["submit"], "ttl_secs": 86_400});
    let token = cluster.client.post(0, "/tokens", "new", &wish).await.unwrap().body;
    let for_a_day = cluster.client.with_token(token["secret"].as_str().unwrap());
    cluster.cli(0, &["access", "require"]);
    assert_eq!(put(&cluster.client, 0, b"kept").await.status, 201);
    let job = json!({"type": "noop", "payload": ""});

    cluster.restart_with_clocks(MONTH_MS).await;
    for node in 0..nodes {
        cluster.until_degraded(node, "30 days ahead of the last write").await;
        until(secs(30), "the node says why it refuses a job", async || {
            let refused = cluster.client.post(node, "/jobs", "early", &job).await?;
            assert_eq!(refused.status, 503, "{refused:?}");
            refused.body["detail"].as_str()?.contains("writes wait").then_some(())
        })
        .await;
        let doubted = for_a_day.get(node, "/jobs").await.unwrap();
        assert_eq!((doubted.status, doubted.code()), (503, "undecided"));
        assert!(doubted.body["detail"].as_str().unwrap().contains("clock"), "{doubted:?}");
    }

    cluster.restart_with_clocks(0).await;
    let accepted = for_a_day.accepted(0, "late", &job).await.body;
    assert!(accepted["submitted_at"].as_str().unwrap() <= json_format::time(clock::now()).as_str(), "{accepted}");
    assert_eq!(get(&cluster.client, 0, &name(b"kept")).await, Some((200, b"kept".to_vec())));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lone_node_loses_nothing_by_a_short_start_with_a_wrong_clock() {
    a_short_start_a_month_ahead_changes_nothing(1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside a_lone_node_loses_nothing_by_a_short_start_with_a_wrong_clock"]
async fn three_nodes_lose_nothing_by_a_short_start_with_wrong_clocks() {
    a_short_start_a_month_ahead_changes_nothing(3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lasting_time_is_accepted_and_bills_are_exact_if_it_was_wrong() {
    let mut cluster = Cluster::start_with(1, 0, &[("CIRO__CLUSTER__CLOCK_SETTLE_SECS", "1")]).await;
    assert_eq!(put(&cluster.client, 0, b"a write with the right time").await.status, 201);
    cluster.restart_with_clocks(MONTH_MS).await;
    let job = cluster.client.accepted(0, "first", &json!({"type": "other", "payload": ""})).await.body;
    let in_a_month = json_format::time(clock::now().after_ms((MONTH_MS - HOUR_MS).unsigned_abs()));
    assert!(job["submitted_at"].as_str().unwrap() > in_a_month.as_str(), "{job}");

    cluster.restart_with_clocks(0).await;
    cluster.until_degraded(0, "the log's clock is 30 days ahead").await;
    cluster.trusted(1, &by_the_hour(1, "sleep 3")).await;
    let job = cluster.run_batch("metered", 1, json!({"metered": true})).await.remove(0);
    assert!(job["used_ms"].as_u64().unwrap() >= 3_000, "{job}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_with_a_wrong_clock_fails_no_job_before_its_deadline() {
    let mut cluster = Cluster::start_with(3, 1, &[("CIRO__CLUSTER__SLOW_DISK_FOR_SECS", "1")]).await;
    let leader = cluster.leader().await;
    until(secs(30), "the nodes know each other's clocks", async || {
        cluster.nodes[leader].machine.wall_clock(HOUR_MS);
        let health = cluster.client.get(leader, "/health").await?.body;
        health["components"]["raft"]["detail"].as_str()?.contains("clock is 3600 s ahead").then_some(())
    })
    .await;
    for turn in 0..3 {
        let deadline = json_format::time(Timestamp(clock::now().0 + 1_800_000));
        let body = json!({"type": "steps", "payload": "YQ==", "deadline": deadline});
        let node = (leader + turn) % 3;
        let job = cluster.client.accepted(node, &format!("clock-{turn}"), &body).await.body;
        let job = cluster.client.ended(node, job["id"].as_str().unwrap(), secs(30)).await;
        assert_eq!(job["state"], "completed", "{job}");
        let submitted = job["submitted_at"].as_str().unwrap();
        assert!(
            submitted < json_format::time(Timestamp(clock::now().0 + 60_000)).as_str(),
            "the log's clock is wrong: {job}"
        );
    }
    until(secs(30), "another node leads", async || {
        let status = cluster.client.get(leader, "/status").await?.body;
        (status["role"] != "leader").then_some(())
    })
    .await;
    cluster.nodes[leader].machine.wall_clock(0);
    cluster.finish().await;
}

/// The log's clock never goes back, so it stays an hour ahead after this.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_a_clock_was_set_right_no_job_fails_before_its_deadline() {
    let mut cluster = Cluster::start(1, 1).await;
    cluster.stop(0).await;
    cluster.nodes[0].machine.wall_clock(HOUR_MS);
    cluster.restart(0).await;
    let run = async |cluster: &Cluster, key: &str| {
        let deadline = json_format::time(Timestamp(clock::now().0 + 1_800_000));
        // The payload is "0": a short job without output.
        let body = json!({"type": "large", "payload": "MAo=", "deadline": deadline});
        let job = cluster.client.post(0, "/jobs", key, &body).await.unwrap();
        if job.status != 201 {
            return job.body;
        }
        cluster.client.ended(0, job.body["id"].as_str().unwrap(), secs(30)).await
    };
    let refused = run(&cluster, "wrong").await;
    assert_eq!(refused["field"], "deadline", "the log has the wrong time: {refused}");
    cluster.nodes[0].machine.wall_clock(0);
    let job = run(&cluster, "right").await;
    assert_eq!(job["state"], "completed", "{job}");
    cluster.finish().await;
}

/// Callbacks are given up ten minutes after the end of their job, and after at least three tries.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside a_leader_with_a_wrong_clock_fails_no_job_before_its_deadline"]
async fn a_leader_with_a_wrong_clock_gives_up_no_callback_early() {
    let tasks = Tasks::new();
    let receiver = Receiver::start(u32::MAX, &tasks).await;
    let settings = [
        ("CIRO__CALLBACKS__MAX_AGE_SECS", "600"),
        ("CIRO__CLUSTER__SLOW_DISK_MS", "100"),
        ("CIRO__CLUSTER__SLOW_DISK_FOR_SECS", "3600"),
    ];
    let settings = [&settings[..], &LONG_ELECTION_TIMEOUTS].concat();
    let mut cluster = Cluster::start_with(3, 0, &settings).await;
    let leader = cluster.leader().await;
    // With slow disks, no other node takes over from the one with the wrong clock.
    let others = (0..3).filter(|node| *node != leader);
    others.for_each(|node| cluster.nodes[node].machine.slow_disk(Duration::from_millis(80)));

    let body = json!({"type": "none", "payload": "", "callback_url": receiver.url("/flaky")});
    let id = cluster.client.accepted(0, "told", &body).await.body["id"].as_str().unwrap().to_owned();
    cluster.client.cancel(0, &id).await;
    cluster.nodes[leader].machine.wall_clock(HOUR_MS);
    cluster.until_logged(leader, "no other voter is in a clearly better condition").await;
    let tries = receiver.received().len().max(3);
    until(secs(60), "the callback is tried again", async || (receiver.received().len() > tries).then_some(())).await;
    receiver.recover();
    until(secs(60), "the callback is delivered", async || {
        let job = cluster.client.get(leader, &format!("/jobs/{id}")).await?.body;
        (job["callback"]["state"] == "delivered").then_some(())
    })
    .await;
    assert_eq!(cluster.leader().await, leader, "another node has delivered it");
    cluster.finish().await;
    tasks.cancel();
}
