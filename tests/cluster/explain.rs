//! Why a job is waiting, as each node explains it.

use serde_json::{Value, json};

use crate::harness::cluster::Cluster;
use crate::{secs, until};

/// Asks `node` until it gives this reason.
async fn reported(cluster: &Cluster, node: usize, id: &str, reason: &str) -> Value {
    until(secs(30), &format!("node {node} gives the reason {reason}"), async || {
        let reported = cluster.client.get(node, &format!("/jobs/{id}/explain")).await?.body;
        (reported["reason"] == reason).then_some(reported)
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_explains_lost_bids_unless_there_is_no_leader() {
    let mut cluster = Cluster::start(3, 0).await;
    cluster.add_worker_with("[price]\ndefault = \"70\"\n\n[jobs.noop]\nbuiltin = \"noop\"\n");
    cluster.workers_online(1).await;
    let alone = cluster.follower().await;
    let offered = json!({"type": "noop", "payload": "", "max_price": "69"});
    let made = cluster.client.accepted(alone, "too-little", &offered).await;
    let id = made.body["id"].as_str().expect("a job has an id").to_owned();
    for node in 0..3 {
        let why = reported(&cluster, node, &id, "price_too_low").await;
        let lost = &why["last_round"]["lost"][0];
        assert_eq!((&lost["why"], &lost["price"]), (&json!("too_dear"), &json!("70")), "node {node}: {why}");
        assert_eq!((&why["ask_node"], &why["unjudged"]), (&Value::Null, &json!([])), "node {node}: {why}");
    }

    let others: Vec<usize> = (0..3).filter(|node| *node != alone).collect();
    others.iter().for_each(|node| cluster.kill(*node));
    let why = reported(&cluster, alone, &id, "in_auction").await;
    assert_eq!((&why["unjudged"], &why["last_round"]), (&json!(["bids"]), &Value::Null), "{why}");
    assert!(why["detail"].as_str().is_some_and(|detail| detail.contains("known only to the leader")), "{why}");

    for node in others {
        cluster.restart(node).await;
    }
    for node in 0..3 {
        reported(&cluster, node, &id, "price_too_low").await;
    }
    let cancelled = cluster.client.cancel(alone, &id).await;
    assert_eq!(cancelled.body["state"], "cancelled", "{cancelled:?}");
    cluster.finish().await;
}
