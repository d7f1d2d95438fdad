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
#[ignore = "scripts/test.sh --all: beside a_crash_within_a_batch_repeats_no_job_that_has_one_attempt"]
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

/// One slot for the type `work`, which adds the id of each job that it runs to a file.
async fn start_noting() -> (Cluster, impl Fn() -> Vec<String>) {
    let mut cluster = Cluster::start(1, 0).await;
    let file = cluster.file("runs", b"");
    let command = format!("['sh', '-c', 'echo $CIRO_JOB_ID >>{file}']");
    cluster.add_worker_with(&format!("[worker]\nmax_parallel_jobs = 1\n[jobs.work]\ncommand = {command}"));
    cluster.workers_online(1).await;
    (cluster, move || std::fs::read_to_string(&file).unwrap().lines().map(str::to_owned).collect())
}

/// Submits batches until jobs wait on the worker.
async fn keep_busy(cluster: &Cluster) {
    until(secs(120), "jobs wait on the worker", async || {
        if cluster.list("state=pending").await.len() < 100 {
            cluster.submit_batch(&format!("batch-{}", rand::random::<u32>()), 300, json!({})).await;
        }
        (cluster.read("/workers").await["workers"][0]["jobs_running"].as_u64()? > 8).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_urgent_job_passes_those_that_wait_on_the_worker() {
    let (cluster, runs) = start_noting().await;
    until(secs(180), "an urgent job runs before one that was awarded earlier", async || {
        keep_busy(&cluster).await;
        let tag = format!("urgent-{}", rand::random::<u32>());
        let urgent = cluster.run_batch(&tag, 1, json!({"priority": 10})).await.remove(0);
        let next = runs().into_iter().skip_while(|id| urgent["id"] != **id).nth(1)?;
        let next = cluster.read(&format!("/jobs/{next}")).await;
        (next["assigned_at"].as_str()? < urgent["assigned_at"].as_str()?).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_crash_within_a_batch_repeats_no_job_that_has_one_attempt() {
    let (mut cluster, runs) = start_noting().await;
    keep_busy(&cluster).await;
    cluster.submit_batch("once", 1, json!({"priority": 10, "retry": {"max_attempts": 1}})).await;
    let id = cluster.list("tag=once").await[0]["id"].as_str().unwrap().to_owned();
    until(secs(120), "the job has run", async || runs().contains(&id).then_some(())).await;
    cluster.kill_worker(0);
    cluster.launch_worker(0);
    until(secs(180), "all jobs have ended", async || cluster.list("").await.is_empty().then_some(())).await;
    assert_eq!(runs().iter().filter(|run| **run == id).count(), 1);
}
