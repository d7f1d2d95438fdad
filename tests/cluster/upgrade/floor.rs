//! Parts that are below the floor: a worker of an old release, and a cluster that the last release has left there.

use ciro_domain::basics::feature_level::FLOOR;
use serde_json::json;

use super::{NEWEST_LEVEL, last_release, level, raise};
use crate::harness::cluster::{Cluster, LONG_ELECTION_TIMEOUTS, NETWORK};
use crate::harness::intruder::Intruder;
use crate::{secs, until};

const COMMAND: &str = "ciro-coordinator cluster feature-level --raise";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_worker_before_the_floor_is_told_what_to_install() {
    let cluster = Cluster::start(1, 0).await;
    let node = cluster.nodes[0].id.parse().unwrap();
    let mut worker = Intruder::join(NETWORK, cluster.addresses(), &cluster.tasks).await;
    worker.connected(node).await;
    worker.version = "0.6.0";
    let refusal = worker.register(node, "mark").await.unwrap().items.remove(0);
    assert!(!refusal.accepted && refusal.code.starts_with("worker_too_old: install ciro-worker 0.7.0"), "{refusal:?}");
    assert_eq!(cluster.client.get(0, "/workers?state=all").await.unwrap().body["workers"], json!([]));
    worker.version = "0.7.0";
    assert!(worker.register(node, "mark").await.unwrap().items[0].accepted);
    cluster.finish().await;
}

/// A cluster of the last release that was never raised above level 3.
async fn cluster_below_the_floor() -> Cluster {
    let settings = LONG_ELECTION_TIMEOUTS.into_iter().chain([(NEWEST_LEVEL, "3")]);
    let settings = settings.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    let mut cluster = Cluster::start_older(&last_release(), 3, 1, settings).await;
    cluster.set(NEWEST_LEVEL, &FLOOR.to_string());
    for node in 0..3 {
        cluster.stop(node).await;
        cluster.restart(node).await;
    }
    assert_eq!(level(&cluster, 0).await, 3);
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all upgrade: needs the programs of the last release"]
async fn a_node_below_the_floor_serves_nothing_and_names_the_command_that_ends_its_wait() {
    let mut cluster = cluster_below_the_floor().await;
    let (leader, new) = (cluster.leader().await, cluster.follower().await);
    let before = cluster.client.submit(leader, &cluster.client.mark(0.1)).await;
    cluster.stop(new).await;
    cluster.take_this_build();
    cluster.launch(new);

    until(secs(60), "its health names the command", async || {
        let health = cluster.client.get(new, "/health").await?;
        let detail = health.body["components"]["raft"]["detail"].as_str()?;
        (health.status == 503 && detail.contains(COMMAND)).then_some(())
    })
    .await;
    let read = cluster.client.get(new, &format!("/jobs/{}", before.id)).await.unwrap();
    let written = cluster.client.post(new, "/jobs", "refused", &json!({"type": "mark", "payload": ""})).await.unwrap();
    for answer in [read, written, cluster.client.get(new, "/health/ready").await.unwrap()] {
        assert_eq!((answer.status, answer.body["code"].as_str()), (503, Some("not_ready")), "{answer:?}");
        assert!(answer.body["detail"].as_str().unwrap().contains(COMMAND), "{answer:?}");
    }
    let meanwhile = cluster.client.submit(leader, &cluster.client.mark(0.1)).await;
    assert_eq!(cluster.client.ended(leader, &meanwhile.id, secs(40)).await["state"], "completed");

    assert_eq!(raise(&cluster, new), json!({"feature_level": FLOOR, "raised": true}));
    cluster.ready(new).await;
    cluster.client.submit(new, &cluster.client.mark(0.1)).await;
    cluster.finish().await;
}
