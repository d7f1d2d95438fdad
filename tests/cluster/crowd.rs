//! Enough workers that each sends its heartbeats to one node, and that rounds ask only some of them.

use serde_json::{Value, json};

use crate::harness::cluster::Cluster;
use crate::{secs, until};

const SIMULATED: usize = 70;

/// The workers as a node shows them.
async fn workers(cluster: &Cluster, node: usize) -> Option<Vec<Value>> {
    cluster.client.get(node, "/workers?state=all&limit=1000").await?.body["workers"].as_array().cloned()
}

async fn health(cluster: &Cluster, node: usize, worker: &Value) -> Value {
    cluster.client.get(node, &format!("/workers/{}/health", worker["id"].as_str().unwrap())).await.unwrap().body
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_resting_crowd_stays_online_when_the_leader_dies_and_a_dead_worker_loses_its_job() {
    let mut cluster = Cluster::start(3, 0).await;
    cluster.add_worker_through(&["/bin/sh", "-c", &format!("exec \"$@\" --simulate {SIMULATED}"), "sh"], "");
    until(secs(180), "the crowd has joined", async || (workers(&cluster, 0).await?.len() == SIMULATED).then_some(()))
        .await;
    let sleeper = cluster.add_worker_with("[jobs.sleep]\ncommand = ['sleep', '60']");
    let (leader, node) = (cluster.leader().await, cluster.follower().await);
    let first = workers(&cluster, node).await.unwrap().remove(0);
    until(secs(120), "a worker rests for longer than the limit of silence", async || {
        (health(&cluster, node, &first).await["heartbeat"]["silence_ms"].as_u64()? > 6_000).then_some(())
    })
    .await;

    cluster.kill(leader);
    let before = workers(&cluster, node).await.unwrap();
    until(secs(120), "all are heard again", async || {
        let after = workers(&cluster, node).await?;
        before.iter().zip(&after).all(|(was, is)| was["last_heartbeat_at"] != is["last_heartbeat_at"]).then_some(())
    })
    .await;
    let jobs: Value = (0..100).map(|_| json!({"type": "noop", "payload": "", "tags": ["all"]})).collect();
    cluster.client.post(node, "/jobs/batch", "batch", &jobs).await.unwrap();
    cluster.cli(node, &["job", "wait", "--tag", "all"]);
    let leader = cluster.leader().await;
    until(secs(30), "no bid was left to gossipsub, which would read all peers", async || {
        let stats = cluster.client.get(leader, "/network/stats").await?.body;
        let bids = stats["topics"].as_array()?.iter().find(|topic| topic["topic"] == "bids")?;
        (bids["ignored"].as_u64()? > bids["messages_in"].as_u64()? * 9 / 10).then_some(())
    })
    .await;
    for worker in &before {
        assert_eq!(health(&cluster, node, worker).await["verdict_at"], worker["registered_at"], "it was offline");
    }

    let job = cluster.cli(node, &["job", "submit", "--type", "sleep", "--payload", ""]).trim().to_owned();
    cluster.client.in_state(node, &job, "running", secs(60)).await;
    cluster.kill_worker(sleeper);
    cluster.client.in_state(node, &job, "pending", secs(30)).await;
}
