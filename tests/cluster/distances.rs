//! Nodes in three regions and workers far from them, with default settings. `tests/wan` adds loss and slow links.

use serde_json::{Value, json};

use crate::harness::cluster::Cluster;
use crate::harness::links::Links;
use crate::harness::links::Party::{Node, Worker};
use crate::outputs::large_result;
use crate::{secs, until};

async fn terms(cluster: &Cluster) -> Vec<Value> {
    let term = async |node| cluster.client.get(node, "/status").await.unwrap().body["term"].take();
    vec![term(0).await, term(1).await, term(2).await]
}

async fn submit(cluster: &Cluster, key: &str, body: Value) -> String {
    cluster.client.accepted(0, key, &body).await.body["id"].as_str().unwrap().to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn far_nodes_keep_their_leader_and_the_cheapest_worker_wins_from_afar() {
    let mut round_trips = vec![(Node(0), Node(1), 80), (Node(0), Node(2), 150), (Node(1), Node(2), 250)];
    round_trips.extend((0..3).map(|node| (Worker(1), Node(node), 600)));
    let mut cluster = Cluster::start_far_apart(Links::with_round_trips(&round_trips)).await;
    cluster.add_worker();
    let priced = |price| format!("[price]\ndefault = \"{price}\"\n\n[jobs.noop]\nbuiltin = \"noop\"\n");
    let (far, _) = (cluster.add_worker_with(&priced(1)), cluster.add_worker_with(&priced(10)));
    cluster.workers_online(3).await;
    let before = terms(&cluster).await;

    // Only the far worker can afford the first job, and is no newcomer after it. The near one gets one trial job.
    let mut lost = Vec::new();
    for (n, max_price) in [5, 100, 100, 100].into_iter().enumerate() {
        let body = json!({"type": "noop", "payload": "", "policy": "lowest_cost", "max_price": max_price.to_string()});
        let job = cluster.client.ended(0, &submit(&cluster, &format!("cheap-{n}"), body).await, secs(40)).await;
        lost.extend((cluster.worker_by_id(job["worker_id"].as_str().unwrap()) != far).then_some(job));
    }
    assert!(lost.len() <= 1, "{lost:?}");
    let (id, _) = large_result(&cluster, 1, 8).await;
    assert_eq!(
        cluster.client.output(2, &id, None).await.map(|(status, bytes)| (status, bytes.len())),
        Some((200, 8 << 20))
    );
    assert_eq!(terms(&cluster).await, before, "there was an election");
    let leader = cluster.leader().await;
    assert_eq!(cluster.client.get(leader, "/cluster").await.unwrap().body["dead_voters"], json!([]));
    cluster.finish().await;
}

async fn until_it_waits(cluster: &Cluster, id: &str) {
    until(secs(30), "the job waits for its worker", async || {
        let explained = cluster.client.get(0, &format!("/jobs/{id}/explain")).await?.body;
        (explained["reason"] == "worker_silent").then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_run_outlives_a_break_within_its_grace_and_moves_only_on_the_word_of_its_worker() {
    let mut cluster = Cluster::start_with_links(1, 0).await;
    let gate = cluster.config().with_file_name("gate");
    let script = format!("until [ -e {} ]; do sleep 0.1; done", gate.display());
    let worker = format!("[jobs.gated]\ncommand = [\"sh\", \"-c\", \"{script}\"]\n");
    cluster.add_worker_with(&worker);
    let id = submit(&cluster, "long", json!({"type": "gated", "payload": "", "disconnect_grace_secs": 600})).await;
    cluster.client.in_state(0, &id, "running", secs(30)).await;
    cluster.add_worker_with(&worker);
    cluster.workers_online(2).await;

    cluster.cut(Worker(0), Node(0));
    until_it_waits(&cluster, &id).await;
    // The other worker gets a later job, so the market has passed over the first.
    let later = submit(&cluster, "later", json!({"type": "gated", "payload": ""})).await;
    cluster.client.in_state(0, &later, "running", secs(30)).await;
    cluster.client.cancel(0, &later).await;
    cluster.mend();
    assert_eq!(cluster.client.in_state(0, &id, "running", secs(60)).await["attempt"], 1);

    // A connection that is closed may be the work of a tunnel, so only the worker's next start ends the grace.
    cluster.kill_worker(0);
    until_it_waits(&cluster, &id).await;
    let later = submit(&cluster, "even-later", json!({"type": "gated", "payload": ""})).await;
    cluster.client.in_state(0, &later, "running", secs(30)).await;
    assert_eq!(cluster.client.get(0, &format!("/jobs/{id}")).await.unwrap().body["attempt"], 1);
    cluster.launch_worker(0);
    std::fs::write(gate, "").unwrap();
    let job = cluster.client.ended(0, &id, secs(60)).await;
    assert_eq!((&job["state"], &job["attempt"]), (&json!("completed"), &json!(2)), "{job}");
    cluster.finish().await;
}
