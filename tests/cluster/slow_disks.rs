//! All nodes have slow disks.

use std::time::Duration;

use serde_json::json;

use crate::harness::cluster::Cluster;
use crate::{secs, until};

const SYNC: Duration = Duration::from_millis(400);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_disks_delay_answers_and_revoke_no_lease() {
    let mut cluster = Cluster::start(3, 2).await;
    let leader = cluster.leader().await;
    cluster.slow_disks(SYNC);
    let before = cluster.client.get(leader, "/status").await.expect("the node answers").body["term"].clone();
    let start = ciro_base::clock::instant();
    let mut tickets = Vec::new();
    for node in 0..6 {
        tickets.push(cluster.client.submit(node % 3, &cluster.client.mark(3.0)).await);
    }
    assert!(start.elapsed() > SYNC, "the disks are not slow: {:?}", start.elapsed());
    for ticket in &tickets {
        let job = cluster.client.ended(leader, &ticket.id, secs(60)).await;
        assert_eq!((&job["state"], &job["attempt"]), (&json!("completed"), &json!(1)), "{job}");
        assert_eq!(cluster.executions(&ticket.name), 1, "{ticket:?}");
    }
    let after = cluster.client.get(leader, "/status").await.expect("the node answers").body["term"].clone();
    assert_eq!(before, after, "slow disks caused an election");
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside slow_disks_delay_answers_and_revoke_no_lease"]
async fn a_cluster_on_slow_disks_forms_and_changes_its_leader() {
    let mut cluster = Cluster::start_on_slow_disks(3, 1, SYNC / 2).await;
    let ticket = cluster.client.submit(0, &cluster.client.mark(0.0)).await;
    cluster.client.ended(0, &ticket.id, secs(60)).await;

    // The leader is killed without a handover.
    let leader = cluster.leader().await;
    cluster.kill(leader);
    let survivor = cluster.running()[0];
    cluster.client.submit(survivor, &cluster.client.mark(0.0)).await;
    let next = cluster.leader().await;
    assert_ne!(next, leader);
    cluster.restart(leader).await;

    // Leadership is transferred to a node that has just restarted.
    let to = cluster.nodes[leader].id.clone();
    until(secs(60), "leadership is handed over", async || {
        let asked = cluster.client.post(next, "/cluster/transfer-leadership", "transfer", &json!({"to": to})).await?;
        (asked.status == 200).then_some(())
    })
    .await;
    assert_eq!(cluster.leader().await, leader);

    // All nodes are killed and restarted.
    for node in 0..3 {
        cluster.kill(node);
    }
    for node in 0..3 {
        cluster.launch(node);
    }
    cluster.all_ready().await;
    cluster.client.submit(1, &cluster.client.mark(0.0)).await;
    cluster.finish().await;
}
