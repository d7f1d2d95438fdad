//! Jobs while they run: logs across the death of a leader, a broken worker, and a model server that loads.
//!
//! The final checks count jobs of type `mark` only, so these tests make their own.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader};
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use ciro_base::tasks::Tasks;
use ciro_base::test_http::{Listener, response};
use serde_json::{Value, json};

use crate::harness::cluster::Cluster;
use crate::harness::programs::{clean, coordinator};
use crate::{secs, until};

fn submit(cluster: &Cluster, kind: &str, count: usize) -> Vec<String> {
    let one = |number: usize| cluster.cli(0, &["job", "submit", "--type", kind, "--payload", &number.to_string()]);
    (0..count).map(|number| one(number).trim().to_owned()).collect()
}

async fn until_printed(cluster: &Cluster, args: &[&str], words: &str) {
    until(secs(60), &format!("{args:?} says {words}"), async || cluster.cli(0, args).contains(words).then_some(()))
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_followed_log_has_every_line_once_although_its_node_the_leader_is_killed() {
    let mut cluster = Cluster::start(3, 0).await;
    let script = "for line in $(seq 150); do echo $line >&2; sleep 0.04; done";
    cluster.add_worker_with(&format!("[jobs.count]\ncommand = ['sh', '-c', '{script}']\n"));
    let (id, leader) = (submit(&cluster, "count", 1).remove(0), cluster.leader().await);
    let nodes = [0, 1, 2].map(|step| cluster.api((leader + step) % 3)).join(",");
    let mut follow = clean(coordinator());
    let mut follow = follow.args(["--node", &nodes, "job", "logs", "-f", &id]).stdout(Stdio::piped()).spawn().unwrap();

    let mut lines = BufReader::new(follow.stdout.take().unwrap()).lines().map(Result::unwrap);
    let mut shown: Vec<String> = lines.by_ref().take(20).collect();
    cluster.kill(leader);
    shown.extend(lines);
    assert!(follow.wait().unwrap().success());
    assert_eq!(shown, (1..=150).map(|line| line.to_string()).collect::<Vec<_>>());

    let other = (leader + 2) % 3;
    assert_eq!(cluster.client.ended(other, &id, secs(30)).await["attempt"], 1);
    assert_eq!(cluster.cli(other, &["job", "logs", &id]).lines().collect::<Vec<_>>(), shown, "after the end");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broken_worker_beside_a_busy_one_costs_no_job_and_pauses_itself() {
    let mut cluster = Cluster::start(1, 0).await;
    let worker = |script: &str, price: u32| {
        format!(
            "[worker]\nmax_parallel_jobs = 1\n[price]\ndefault = '{price}'\n\
             [jobs.render]\ncommand = ['sh', '-c', '{script}']\n"
        )
    };
    let broken = cluster.add_worker_with(&worker("echo No space left on device >&2; exit 28", 1));
    cluster.add_worker_with(&worker("sleep 0.2; cat", 9));
    cluster.workers_online(2).await;

    let mut attempts = BTreeMap::new();
    for id in submit(&cluster, "render", 30) {
        let job = cluster.client.ended(0, &id, secs(120)).await;
        assert_eq!(job["state"], "completed", "{job}");
        attempts.insert(job["attempt"].as_u64().unwrap(), id);
    }
    let (&most, retried) = attempts.last_key_value().unwrap();
    assert_eq!(most, 2, "some jobs met the broken worker, and none met it twice");
    assert_eq!(cluster.cli(0, &["job", "logs", "--attempt", "1", retried]), "No space left on device\n");

    // A new worker may get few jobs at first, and the pause may have ended. Then further jobs bring the evidence.
    until(secs(60), "the broken worker shows its pause", async || {
        submit(&cluster, "render", 1);
        cluster.cli(0, &["worker", "list"]).contains("paused").then_some(())
    })
    .await;
    cluster.until_worker_logged(broken, "other workers complete jobs that fail here (exit code 28)").await;
}

/// A model server that answers 503 to everything until it is loaded. Returns its address.
async fn model_server(is_loaded: Arc<AtomicBool>, tasks: &Tasks) -> String {
    let listener = Listener::bind().await;
    let address = listener.address();
    listener.serve(tasks, move |mut connection| {
        let status = if is_loaded.load(Ordering::SeqCst) { 200 } else { 503 };
        async move {
            connection.request().await?;
            connection.finish(response(status, &["connection: close"], "ok")).await
        }
    });
    format!("http://{address}")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_model_server_that_loads_or_restarts_costs_no_attempt_and_no_reputation() {
    let mut cluster = Cluster::start(1, 0).await;
    let (is_loaded, tasks) = (Arc::new(AtomicBool::new(false)), Tasks::new());
    let url = model_server(Arc::clone(&is_loaded), &tasks).await;
    cluster.add_worker_with(&format!("[jobs.ask]\nhttp = {{ url = '{url}/ask', ready_url = '{url}/health' }}\n"));
    cluster.workers_online(1).await;

    let waiting = submit(&cluster, "ask", 20);
    until_printed(&cluster, &["worker", "list"], "not ready").await;
    until_printed(&cluster, &["job", "explain", &waiting[0]], "not ready").await;
    is_loaded.store(true, Ordering::SeqCst);
    let mut job = Value::Null;
    for id in &waiting {
        job = cluster.client.ended(0, id, secs(60)).await;
        assert_eq!((&job["state"], &job["attempt"]), (&json!("completed"), &json!(1)), "{job}");
    }

    // The server restarts between two probes, so the worker still takes this job.
    let health = format!("/workers/{}/health", job["worker_id"].as_str().unwrap());
    is_loaded.store(false, Ordering::SeqCst);
    let last = cluster.cli(0, &["job", "submit", "--type", "ask", "--payload", "x", "--max-attempts", "1"]);
    until_printed(&cluster, &["job", "explain", last.trim()], "not ready").await;
    is_loaded.store(true, Ordering::SeqCst);
    let job = cluster.client.ended(0, last.trim(), secs(60)).await;
    assert_eq!(job["state"], "completed", "{job}");
    let health = cluster.client.get(0, &health).await.unwrap().body;
    let changes = health["reputation"]["changes"].as_array().unwrap_or_else(|| panic!("{health}"));
    assert!(!changes.is_empty() && changes.iter().all(|change| change["fact"] == "completed"), "{health}");
}
