//! Without a majority, nodes accept no writes, and reads show how old they are.

use std::time::Duration;

use crate::harness::cluster::Cluster;
use crate::{secs, until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_without_a_majority_serves_marked_stale_reads() {
    let mut cluster = Cluster::start(3, 1).await;
    let alone = cluster.leader().await;
    let ticket = cluster.client.submit(alone, &cluster.client.mark(0.1)).await;
    cluster.client.ended(alone, &ticket.id, secs(20)).await;
    for node in (0..3).filter(|node| *node != alone) {
        cluster.kill(node);
    }
    refuses_writes_and_marks_reads(&cluster, alone, &ticket.id).await;
    cluster.finish_after_a_write().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside a_leader_without_a_majority_serves_marked_stale_reads"]
async fn a_follower_without_a_majority_serves_marked_stale_reads() {
    let mut cluster = Cluster::start(3, 1).await;
    let alone = cluster.follower().await;
    let ticket = cluster.client.submit(alone, &cluster.client.mark(0.1)).await;
    cluster.client.ended(alone, &ticket.id, secs(20)).await;
    for node in (0..3).filter(|node| *node != alone) {
        cluster.pause(node);
    }
    refuses_writes_and_marks_reads(&cluster, alone, &ticket.id).await;
    cluster.finish_after_a_write().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside a_leader_without_a_majority_serves_marked_stale_reads"]
async fn the_last_node_names_no_leader_and_counts_the_dead_voters() {
    let mut cluster = Cluster::start(3, 0).await;
    let (leader, alone) = (cluster.leader().await, cluster.follower().await);
    for (dead, node) in [(1, 3 - leader - alone), (2, leader)] {
        cluster.kill(node);
        until(secs(30), "the follower counts the dead voter", async || {
            (cluster.client.get(alone, "/cluster").await?.body["dead_voters"].as_array()?.len() == dead).then_some(())
        })
        .await;
    }
    until(secs(30), "the node names no leader, and is unhealthy", async || {
        let status = cluster.client.get(alone, "/status").await?.body;
        let health = cluster.client.get(alone, "/health").await?.body;
        (status["leader_id"].is_null() && health["components"]["raft"]["status"] == "unhealthy").then_some(())
    })
    .await;
    let metrics = cluster.client.get(alone, "/metrics?format=json").await.expect("the node answers").body;
    assert_eq!(metrics["metrics"]["ciro_raft_voters_dead"]["samples"][0]["value"], 2.0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_with_an_unknown_outcome_can_be_repeated_with_its_key() {
    let mut cluster = Cluster::start(3, 1).await;
    let leader = cluster.leader().await;
    let others: Vec<usize> = (0..3).filter(|node| *node != leader).collect();
    others.iter().for_each(|other| cluster.pause(*other));
    // The leader has not noticed the pause yet, so it appends the write to its log, but no other node acknowledges it.
    let mark = cluster.client.mark(0.1);
    let doubt = cluster.client.try_submit(leader, &mark).await.expect("the node answers");
    assert_eq!((doubt.status, doubt.code()), (503, "outcome_unknown"), "{doubt:?}");
    others.iter().for_each(|other| cluster.resume(*other));
    let first = cluster.client.submit(others[0], &mark).await;
    for node in 0..3 {
        let again = cluster.client.submit(node, &mark).await;
        assert_eq!(again.id, first.id, "on node {node}");
    }
    cluster.client.ended(leader, &first.id, secs(20)).await;
    assert_eq!(cluster.executions(&mark.name), 1);
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside a_leader_without_a_majority_serves_marked_stale_reads"]
async fn waiting_for_a_job_respects_the_maximum_staleness() {
    let mut cluster = Cluster::start(3, 0).await;
    let alone = cluster.follower().await;
    let ticket = cluster.client.submit(alone, &cluster.client.mark(0.1)).await;
    let path = format!("/jobs/{}?wait=terminal&timeout_secs=8&max_staleness_ms=2000", ticket.id);
    let client = cluster.client.clone();
    let asked = cluster.tasks.spawn("ask", async move { client.get(alone, &path).await });
    tokio::time::sleep(secs(1)).await;
    assert!(!asked.is_finished(), "the answer came at once");
    for node in (0..3).filter(|node| *node != alone) {
        cluster.pause(node);
    }
    let answer = asked.await.expect("the request was sent").expect("the node answers");
    assert_eq!((answer.status, answer.code()), (503, "too_stale"), "{answer:?}");
    cluster.heal().await;
    cluster.add_worker();
    cluster.finish().await;
}

async fn refuses_writes_and_marks_reads(cluster: &Cluster, alone: usize, id: &str) {
    let client = &cluster.client;
    // The leader's lease expires, or the follower misses its leader.
    until(secs(15), "reads are marked stale", async || {
        let answer = client.get(alone, &format!("/jobs/{id}")).await?;
        assert_eq!(answer.status, 200, "a stale read was refused: {answer:?}");
        let staleness: u64 = answer.header("X-Ciro-Staleness-Ms").parse().ok()?;
        (staleness >= 1_000).then_some(())
    })
    .await;
    let path = format!("/jobs/{id}?max_staleness_ms=200");
    let answer = client.get(alone, &path).await.expect("the node answers");
    assert_eq!(answer.status, 503, "a read older than requested was served: {answer:?}");
    let path = format!("/jobs/{id}?consistency=linearizable");
    let answer = client.get(alone, &path).await.expect("the node answers");
    assert_eq!(answer.status, 503, "a linearizable read was served without a majority: {answer:?}");
    let mark = client.mark(0.1);
    let answer = client.try_submit(alone, &mark).await.expect("the node answers");
    assert_eq!(answer.status, 503, "a write was accepted without a majority: {answer:?}");
    assert!(!answer.header("Retry-After").is_empty() || answer.code() == "outcome_unknown", "{answer:?}");
}

impl Cluster {
    /// Ends all faults, repeats the refused write with its key, and finishes.
    async fn finish_after_a_write(mut self) {
        self.heal().await;
        let start = ciro_base::clock::instant();
        // Names are numbered: the refused write was the second one. With its key it is the same job.
        let mut refused = self.client.mark(0.1);
        refused.name = "job-00001".to_owned();
        let ticket = self.client.submit(0, &refused).await;
        assert!(start.elapsed() < secs(10), "the write took too long after the faults: {:?}", start.elapsed());
        self.client.ended(1, &ticket.id, secs(20)).await;
        tokio::time::sleep(Duration::from_millis(50)).await;
        self.finish().await;
    }
}
