//! Nodes of the last release and of this build elect each other, and hand leadership to each other.
//!
//! Their versions of Raft's library may differ. Two nodes run at each change of the leader, one of each build, so no change
//! succeeds unless they understand each other. Clients write all the time, and read under the leader's lease.

use std::path::Path;

use serde_json::json;
use tokio_util::sync::CancellationToken;

use crate::harness::client::Client;
use crate::harness::cluster::Cluster;
use crate::harness::load::Load;
use crate::{secs, until};

const NEW: usize = 0;
const OLD: usize = 1;
/// A node of this build, which takes no part in the changes.
const THIRD: usize = 2;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all upgrade: needs the programs of the last release"]
async fn leadership_moves_both_ways_between_the_last_release_and_this_build() {
    let older = super::last_release();
    let settings = vec![("CIRO__API__LEASE_READS".to_owned(), "true".to_owned())];
    let mut cluster = Cluster::start_older(&older, 3, 0, settings).await;
    cluster.take_this_build();
    cluster.add_noop_worker();
    let (load, stopping) = (Load::start(&cluster.client, 3), CancellationToken::new());
    let reader = cluster.tasks.spawn("reader", read_under_leases(cluster.client.clone(), stopping.clone()));
    cluster.stop(NEW).await;
    cluster.restart(NEW).await;

    cluster.stop(THIRD).await;
    move_to(&mut cluster, OLD).await;
    for to in [NEW, OLD, NEW, OLD] {
        load.flows().await;
        transfer_without_a_timeout(&mut cluster, to).await;
    }
    cluster.restart(THIRD).await;

    for (winner, voter) in [(NEW, OLD), (OLD, NEW)] {
        move_to(&mut cluster, THIRD).await;
        // The voter misses some entries, so it can not win.
        cluster.kill(voter);
        load.flows().await;
        cluster.kill(THIRD);
        launch(&mut cluster, voter, &older);
        assert_eq!(cluster.leader().await, winner);
        load.flows().await;
        cluster.restart(THIRD).await;
    }

    stopping.cancel();
    let served = reader.await.unwrap();
    println!("lease reads by node: {served:?}");
    assert!(served.iter().all(|reads| *reads > 0), "{served:?}");
    load.stop().await;
    cluster.finish().await;
}

fn launch(cluster: &mut Cluster, node: usize, older: &Path) {
    if node == OLD {
        cluster.take_older_build(older);
    }
    cluster.launch(node);
    cluster.take_this_build();
}

async fn move_to(cluster: &mut Cluster, to: usize) {
    let body = json!({"to": cluster.nodes[to].id});
    while cluster.leader().await != to {
        until(secs(60), "leadership is handed over", async || {
            let answer = cluster.client.post(to, "/cluster/transfer-leadership", "transfer", &body).await?;
            (answer.status == 200).then_some(())
        })
        .await;
    }
}

/// The old leader must grant the first request of its successor. If it refused, a later term would have a leader.
async fn transfer_without_a_timeout(cluster: &mut Cluster, to: usize) {
    let before = term(cluster, to).await;
    move_to(cluster, to).await;
    assert_eq!(term(cluster, to).await, before + 1, "the transfer to node {to} needed another election");
}

async fn term(cluster: &Cluster, node: usize) -> u64 {
    let status = cluster.client.get(node, "/status").await.expect("the node answers");
    status.body["term"].as_u64().expect("a term")
}

/// Submits jobs, and reads each at once on every node. Returns how many reads each node has served.
async fn read_under_leases(client: Client, stopping: CancellationToken) -> [usize; 3] {
    let mut served = [0; 3];
    for job in 0.. {
        if stopping.is_cancelled() {
            break;
        }
        let (key, body) = (format!("read-{job}"), json!({"type": "noop", "payload": "aGk="}));
        let written = client.post_within(job % 3, "/jobs", &key, &body, secs(3)).await;
        let Some(written) = written.filter(|answer| answer.status == 201) else { continue };
        let path = format!("/jobs/{}?consistency=lease", written.body["id"].as_str().expect("an id"));
        for (node, reads) in served.iter_mut().enumerate() {
            let Some(answer) = client.get(node, &path).await else { continue };
            assert!(matches!(answer.status, 200 | 503), "a stale read at node {node}: {answer:?}");
            *reads += usize::from(answer.status == 200);
        }
    }
    served
}
