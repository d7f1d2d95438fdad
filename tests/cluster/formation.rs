//! Nodes with one secret and each other's host names form one cluster, and workers find it by name.

use serde_json::json;

use crate::harness::cluster::{Cluster, Node};
use crate::harness::programs::{clean, coordinator};
use crate::{files, secs, until};

const SECRET: &str = "the secret of the cluster in this test";

/// Starts a node that expects three, and knows no peer id.
fn launch(cluster: &mut Cluster, node: usize, secret: &str) {
    let peers: Vec<String> = cluster.nodes.iter().map(|node| format!("localhost:{}", node.p2p)).collect();
    let mut command = clean(coordinator());
    command.args(["start", "--set", "cluster.expect=3", "--config"]).arg(cluster.config());
    command.env("CIRO__CLUSTER__PEERS", peers.join(","));
    // The secret means the same in a variable and in a file from Windows.
    match node % 2 {
        0 => command.env("CIRO__CLUSTER__SECRET", secret),
        _ => {
            let file = cluster.file(&format!("secret-{node}"), format!("\u{feff}{secret}\r\n").as_bytes());
            command.env("CIRO__CLUSTER__SECRET_FILE", file)
        }
    };
    cluster.launch_with(node, command);
}

async fn until_health_says(cluster: &Cluster, node: usize, words: &str) {
    let says = async || cluster.client.get(node, "/health").await?.body.to_string().contains(words).then_some(());
    until(secs(60), &format!("the health of node {node} says: {words}"), says).await;
}

async fn until_voters(cluster: &mut Cluster, count: usize) {
    cluster.all_ready().await;
    cluster.until_shows("/cluster", |list| list["voters"].as_array().map(Vec::len) == Some(count)).await;
}

async fn run_job(cluster: &Cluster, node: usize) {
    let job = cluster.client.submit(node, &cluster.client.mark(0.1)).await;
    assert_eq!(cluster.client.ended(node, &job.id, secs(60)).await["state"], "completed");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_with_one_secret_wait_for_each_other_and_later_ones_join() {
    let mut cluster = Cluster::not_started(4).await;
    cluster.members = format!("localhost:{}", cluster.nodes[0].p2p);
    cluster.add_worker();

    // Two nodes are too few, and one with another secret does not count.
    launch(&mut cluster, 0, SECRET);
    launch(&mut cluster, 1, SECRET);
    launch(&mut cluster, 3, "a secret that was mistyped on one machine");
    until_health_says(&cluster, 0, "2 of 3 nodes (cluster.expect) found; 1 more with another cluster.secret").await;
    let refused = cluster.client.get(0, "/health/ready").await.unwrap();
    assert_eq!(refused.status, 503);

    launch(&mut cluster, 2, SECRET);
    for node in 0..3 {
        cluster.ready(node).await;
    }
    until_health_says(&cluster, 3, "1 of 3 nodes (cluster.expect) found; 3 more with another cluster.secret").await;
    cluster.kill(3);
    until_voters(&mut cluster, 3).await;
    cluster.workers_online(1).await;

    launch(&mut cluster, 3, SECRET);
    until_voters(&mut cluster, 4).await;

    // The worker was given only this node, and has heard of no job.
    cluster.kill(0);
    run_job(&cluster, 3).await;
    launch(&mut cluster, 0, SECRET);
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_worker_that_came_before_the_last_founder_is_soon_registered_with_all_it_accepts() {
    let mut cluster = Cluster::not_started(3).await;
    cluster.members = cluster.nodes.iter().map(Node::address).collect::<Vec<_>>().join(",");
    cluster.add_worker_with(files::TYPES);
    (0..2).for_each(|node| cluster.launch(node));
    cluster.workers_online(1).await;
    cluster.launch(2);
    until_voters(&mut cluster, 3).await;

    // The job waits, so the explanation lists all that the worker lacks.
    let job = json!({"type": "tree", "payload": "", "env": {"WHO": "me"}, "requirements": {"min_cpu_cores": 999}});
    let id = cluster.client.accepted(0, "waiting", &job).await.body["id"].as_str().unwrap().to_owned();
    until(secs(45), "the worker lacks only the CPU cores", async || {
        let explained = cluster.client.get(0, &format!("/jobs/{id}/explain")).await?.body;
        (explained["workers"][0]["misfits"].as_array()?.len() == 1).then_some(())
    })
    .await;
    cluster.cli(0, &["job", "cancel", &id]);
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside nodes_with_one_secret_wait_for_each_other_and_later_ones_join"]
async fn two_machines_that_are_replaced_one_after_the_other_take_the_places_of_their_voters() {
    let mut cluster = Cluster::not_started(3).await;
    (0..3).for_each(|node| launch(&mut cluster, node, SECRET));
    until_voters(&mut cluster, 3).await;
    for node in [2, 1] {
        let old = cluster.nodes[node].id.clone();
        cluster.kill(node);
        cluster.nodes[node].absent = true;
        cluster.replace_node(node);
        cluster.nodes[node].absent = false;
        launch(&mut cluster, node, SECRET);
        cluster.all_ready().await;
        cluster.until_shows("/cluster", |list| !list["members"].to_string().contains(&old)).await;
        until_voters(&mut cluster, 3).await;
    }
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside nodes_with_one_secret_wait_for_each_other_and_later_ones_join"]
async fn five_nodes_that_expect_three_and_are_killed_while_they_form_make_one_cluster() {
    use rand::RngExt as _;
    let mut cluster = Cluster::not_started(5).await;
    (0..5).for_each(|node| launch(&mut cluster, node, SECRET));
    for _ in 0..12 {
        tokio::time::sleep(secs(1) * cluster.rng.random_range(0..100) / 100).await;
        let node = cluster.rng.random_range(0..5);
        cluster.kill(node);
        launch(&mut cluster, node, SECRET);
    }
    until_voters(&mut cluster, 5).await;
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside nodes_with_one_secret_wait_for_each_other_and_later_ones_join"]
async fn new_nodes_form_no_second_cluster_beside_a_member_and_a_removed_node_stays_out() {
    let mut cluster = Cluster::not_started(5).await;
    (0..3).for_each(|node| launch(&mut cluster, node, SECRET));
    until_voters(&mut cluster, 3).await;

    // One member is left, without a majority.
    cluster.kill(1);
    cluster.kill(2);
    (3..5).for_each(|node| launch(&mut cluster, node, SECRET));
    for node in 3..5 {
        until_health_says(&cluster, node, "waiting to be admitted").await;
    }
    (1..3).for_each(|node| launch(&mut cluster, node, SECRET));
    until_voters(&mut cluster, 5).await;

    cluster.cli(0, &["cluster", "remove", "--force", &cluster.nodes[4].id]);
    cluster.kill(4);
    launch(&mut cluster, 4, SECRET);
    until_health_says(&cluster, 4, "removed").await;
    cluster.retire(4).await;
    until_voters(&mut cluster, 4).await;
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside nodes_with_one_secret_wait_for_each_other_and_later_ones_join"]
async fn a_node_that_was_started_alone_says_so_and_new_nodes_join_it() {
    let mut cluster = Cluster::start_with_spares(1, 2, 1).await;
    let job = cluster.client.accepted(0, "early", &json!({"type": "later", "payload": ""})).await.body["id"].take();
    cluster.stop(0).await;
    launch(&mut cluster, 0, SECRET);
    until_health_says(&cluster, 0, "a cluster of its own, although cluster.expect is above 1").await;
    (1..3).for_each(|node| launch(&mut cluster, node, SECRET));
    until_voters(&mut cluster, 3).await;
    cluster.cli(2, &["job", "cancel", job.as_str().unwrap()]);
    cluster.finish().await;
}
