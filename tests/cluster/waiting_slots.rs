//! Short jobs that wait on a worker for its slot.

use serde_json::{Value, json};

use crate::harness::cluster::Cluster;
use crate::{secs, until};

/// One slot. `noop` is short. `sleep` takes as long as its payload says.
const WORKER: &str = r#"
[worker]
max_parallel_jobs = 1
[jobs.noop]
builtin = "noop"
[jobs.sleep]
command = ["sh", "-c", 'sleep "$(cat)"']
"#;

async fn start() -> Cluster {
    let mut cluster = Cluster::start(1, 0).await;
    cluster.add_worker_with(WORKER);
    cluster.workers_online(1).await;
    cluster
}

/// Submits jobs that do nothing, and returns their ids.
async fn submit_short(cluster: &Cluster, key: &str, count: usize) -> Vec<String> {
    let jobs: Value = (0..count).map(|_| json!({"type": "noop", "payload": ""})).collect();
    let batch = cluster.client.post(0, "/jobs/batch", key, &jobs).await.unwrap().body;
    let items = batch["results"].as_array().unwrap_or_else(|| panic!("{batch}"));
    items.iter().map(|item| item["job"]["id"].as_str().unwrap().to_owned()).collect()
}

/// Submits short jobs until the worker holds some in waiting slots. Returns the ids of all, and the worker.
async fn until_jobs_wait(cluster: &Cluster) -> (Vec<String>, Value) {
    let mut ids = Vec::new();
    let worker = until(secs(120), "jobs wait on the worker", async || {
        ids.extend(submit_short(cluster, &format!("batch-{}", ids.len()), 200).await);
        let worker = cluster.client.get(0, "/workers").await?.body["workers"][0].take();
        (worker["jobs_running"].as_u64()? > 8).then_some(worker)
    })
    .await;
    (ids, worker)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_long_job_keeps_its_turn_among_short_ones() {
    let cluster = start().await;
    until_jobs_wait(&cluster).await;
    let long = cluster.cli(0, &["job", "submit", "--type", "sleep", "--payload", "600"]).trim().to_owned();
    let later = submit_short(&cluster, "later", 500).await;
    cluster.client.in_state(0, &long, "running", secs(120)).await;
    let last = cluster.client.get(0, &format!("/jobs/{}", later[499])).await.unwrap().body;
    assert_eq!((&last["state"], &last["attempt"]), (&json!("pending"), &json!(0)), "{last}");
    cluster.client.cancel(0, &long).await;
    assert_eq!(cluster.client.ended(0, &later[499], secs(120)).await["state"], "completed");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_worker_that_is_killed_with_waiting_jobs_loses_none_and_is_not_banned() {
    let mut cluster = start().await;
    let (mut ids, worker) = until_jobs_wait(&cluster).await;
    ids.extend(submit_short(&cluster, "more", 500).await);
    cluster.kill_worker(0);
    cluster.add_worker_with(WORKER);
    for id in &ids {
        assert_eq!(cluster.client.ended(0, id, secs(120)).await["state"], "completed");
    }
    let worker = cluster.client.get(0, &format!("/workers/{}", worker["id"].as_str().unwrap())).await.unwrap().body;
    assert_ne!(worker["state"], "banned", "{worker}");
}
