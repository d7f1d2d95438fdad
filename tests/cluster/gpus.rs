//! Graphics cards and other reserved resources. A script prints what `nvidia-smi` would, and a lock stands for a card.

use std::fs;
use std::process::Command;

use serde_json::{Value, json};

use crate::harness::cluster::Cluster;
use crate::harness::programs::run;
use crate::{secs, until};

/// Holds the lock of each visible card for as long as the payload says. Fails if one is taken.
const LOCKS: &str = r#"
[worker]
max_parallel_jobs = 4
[jobs.train]
command = ["sh", "-c", '''
  seconds=$(cat); set -- $(echo "${CUDA_VISIBLE_DEVICES-unset}" | tr , ' ')
  for card; do mkdir "$LOCKS/$card" || exit 9; done
  sleep "$seconds"; for card; do rmdir "$LOCKS/$card"; done; echo "$*"''']
pass_env = ["LOCKS"]
permanent_exit_codes = [9]
"#;

pub fn listing(cards: &[impl AsRef<str>]) -> String {
    cards.iter().map(|card| format!("echo 'NVIDIA GeForce RTX 4090, 24564, 8.9, {}'\n", card.as_ref())).collect()
}

/// Starts a worker whose `nvidia-smi` runs `script`, which is in the cluster's file `listing`.
pub fn add_worker(cluster: &mut Cluster, script: &str, config: &str) {
    let listing = cluster.file("listing", script.as_bytes());
    let directory = listing.strip_suffix("/listing").unwrap();
    // Written by another process: this one may not have a program open for writing while it starts others.
    let write = r#"printf '#!/bin/sh\n. %s/listing\n' "$0" >"$0/nvidia-smi" && chmod +x "$0/nvidia-smi""#;
    run(Command::new("sh").args(["-c", write, directory]));
    let path = format!("PATH={directory}:{}", std::env::var("PATH").unwrap());
    cluster.add_worker_through(&["/usr/bin/env", &path, &format!("LOCKS={directory}")], config);
}

fn submit(cluster: &Cluster, seconds: &str, options: &[&str]) -> String {
    cluster.cli(0, &[&["job", "submit", "--type", "train", "--payload", seconds], options].concat()).trim().to_owned()
}

async fn until_explained(cluster: &Cluster, id: &str, words: &str) {
    until(secs(60), words, async || cluster.cli(0, &["job", "explain", id]).contains(words).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fifty_jobs_share_no_card_although_leaders_are_killed() {
    let mut cluster = Cluster::start(3, 0).await;
    add_worker(&mut cluster, &listing(&["GPU-a", "GPU-b"]), LOCKS);
    let cards = |number: usize| [1, 2, 0, 1, 1][number % 5];
    let job = |number| json!({"type": "train", "payload": "MC4x", "resources": {"gpus": cards(number), "ram_mb": 64}});
    let batch =
        cluster.client.post(0, "/jobs/batch", "batch", &(0..50).map(job).collect::<Value>()).await.unwrap().body;
    for (number, item) in batch["results"].as_array().unwrap_or_else(|| panic!("{batch}")).iter().enumerate() {
        if number % 20 == 10 {
            let leader = cluster.leader().await;
            cluster.kill(leader);
            cluster.leader().await;
            cluster.restart(leader).await;
        }
        let id = item["job"]["id"].as_str().unwrap_or_else(|| panic!("{item}"));
        let job = cluster.client.ended(0, id, secs(120)).await;
        assert_eq!(job["state"], "completed", "{job}");
        assert_eq!(cluster.cli(0, &["job", "result", id]).split_whitespace().count(), cards(number));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_job_says_what_it_waits_for_and_is_not_overtaken() {
    let mut cluster = Cluster::start(1, 0).await;
    add_worker(&mut cluster, &listing(&["GPU-a", "GPU-b"]), LOCKS);
    let first = submit(&cluster, "600", &["--gpus", "1", "--cpus", "0.5"]);
    cluster.client.in_state(0, &first, "running", secs(60)).await;
    assert!(cluster.cli(0, &["worker", "list"]).contains("1/2 GPUs"));
    let unreserved = submit(&cluster, "0", &["--min-gpu-memory-gb", "24"]);
    cluster.cli(0, &["job", "wait", &unreserved]);
    assert_eq!(cluster.cli(0, &["job", "result", &unreserved]), "GPU-b\n");

    let large = submit(&cluster, "0", &["--gpus", "2", "--gpu-model", "rtx 4090"]);
    until_explained(&cluster, &large, "other jobs have reserved").await;
    let later = submit(&cluster, "0", &["--gpus", "1"]);
    until_explained(&cluster, &large, "is set aside for it").await;
    // A cancelled job leaves its lock behind.
    fs::remove_dir(cluster.nodes[0].dir.with_file_name("GPU-a")).unwrap();
    cluster.client.cancel(0, &first).await;
    let (large, later) =
        (cluster.client.ended(0, &large, secs(60)).await, cluster.client.ended(0, &later, secs(60)).await);
    assert_eq!((&large["state"], &later["state"]), (&json!("completed"), &json!("completed")));
    assert!(large["finished_at"].as_str() <= later["assigned_at"].as_str(), "{large} {later}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_detection_is_logged_and_repeated() {
    let mut cluster = Cluster::start(1, 0).await;
    let broken = "echo 'Failed to initialize NVML: Driver/library version mismatch'; exit 18";
    add_worker(&mut cluster, broken, &format!("[capabilities]\ngpu_count = 1\n{LOCKS}"));
    cluster.until_worker_logged(0, "Driver/library version mismatch").await;
    let id = submit(&cluster, "0", &["--min-gpu-memory-gb", "24"]);
    until_explained(&cluster, &id, "min_gpu_memory_gb").await;
    cluster.file("listing", listing(&["GPU-a", "GPU-b"]).as_bytes());
    cluster.client.ended(0, &id, secs(120)).await;
    assert_eq!(cluster.cli(0, &["job", "result", &id]), "GPU-a\n");
}
