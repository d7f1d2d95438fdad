//! Nodes are killed one after another, or all at once, while jobs are submitted.

use rand::RngExt as _;

use crate::harness::cluster::Cluster;
use crate::harness::load::Counted;
use crate::secs;

const KILLS: usize = 20;
const CLIENTS: usize = 4;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside a_cluster_whose_nodes_were_all_killed_has_every_job"]
async fn no_job_is_lost_while_nodes_are_killed_repeatedly() {
    let mut cluster = Cluster::start(3, 3).await;
    let jobs = Counted::start(&cluster, CLIENTS);
    for round in 0..KILLS {
        // Every third time the leader is killed, otherwise any node.
        let victim = if round % 3 == 0 { cluster.leader().await } else { cluster.rng.random_range(0..3) };
        cluster.kill(victim);
        let pause = std::time::Duration::from_millis(cluster.rng.random_range(0..400));
        tokio::time::sleep(pause).await;
        cluster.restart(victim).await;
    }
    let accepted = jobs.stop().await;
    println!("{accepted} jobs accepted across {KILLS} kills");
    assert!(accepted >= KILLS, "too few jobs were accepted: {accepted}");
    cluster.finish().await;
}

/// Bugs of other systems, hatchet #552 and chronos #371: the same task runs twice after a restart or a handover.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_whose_nodes_were_all_killed_has_every_job() {
    let mut cluster = Cluster::start(3, 2).await;
    for round in 0..3 {
        for turn in 0..20 {
            cluster.client.submit(turn, &cluster.client.mark(0.05)).await;
        }
        println!("round {round}: all are killed");
        for node in 0..3 {
            cluster.kill(node);
        }
        cluster.heal().await;
    }
    // The workers kept running, and each award was on disk before they got it. So no job is executed again.
    for ticket in cluster.client.tickets() {
        cluster.client.ended(0, &ticket.id, secs(30)).await;
        assert_eq!(cluster.executions(&ticket.name), 1, "{ticket:?}");
    }
    cluster.finish().await;
}
