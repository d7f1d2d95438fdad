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
    until_explained(&cluster, &large, "No suitable worker has 2 free GPUs, and this job is next").await;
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

/// Answers as `nvidia-smi` does for one GPU, and counts its runs.
fn machine(state: &str, programs: &str) -> String {
    format!(
        "echo >>\"$LOCKS/runs\"; case $1 in '') echo 'CUDA Version: 12.2 |' ;; *compute-apps*) echo '{programs}' ;; \
         *) echo 'NVIDIA H100, 81559, 9.0, GPU-a, {state}, 535.1, 2, 6000' ;; esac"
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside fifty_jobs_share_no_card_although_leaders_are_killed"]
async fn only_a_whole_working_and_free_gpu_with_a_fitting_driver_is_sold() {
    let mut cluster = Cluster::start(1, 0).await;
    let (healthy, desktop) = ("P8, Disabled, None", "GPU-a, /usr/bin/kwin_wayland, 25");
    add_worker(&mut cluster, &machine(healthy, desktop), LOCKS);
    for (state, programs, cause) in [
        (healthy, "GPU-a, /usr/bin/ollama, 5200", "ollama uses the GPU"),
        ("P0, Enabled, None", desktop, "has MIG enabled"),
        ("[GPU requires reset], Disabled, Reset", desktop, "needs a reset"),
    ] {
        cluster.file("listing", machine(state, programs).as_bytes());
        cluster.until_status(0, cause, |status| status["causes"].to_string().contains(cause)).await;
    }
    let is_withdrawn = async || (!cluster.cli(0, &["worker", "list"]).contains("GPUs")).then_some(());
    until(secs(60), "the GPU is not offered", is_withdrawn).await;
    let id = submit(&cluster, "0", &["--min-cuda", "12", "--min-compute-capability", "8.9"]);
    until_explained(&cluster, &id, "no GPU").await;
    cluster.file("listing", machine(healthy, desktop).as_bytes());
    assert_eq!(cluster.client.ended(0, &id, secs(120)).await["state"], "completed");
    until_explained(&cluster, &submit(&cluster, "0", &["--min-cuda", "13"]), "at least 13.0").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_paused_worker_lets_its_gpu_sleep() {
    let mut cluster = Cluster::start(1, 0).await;
    let data = cluster.nodes[0].dir.with_file_name("worker-0/data");
    fs::create_dir_all(&data).unwrap();
    ciro_worker::owner::control::set_paused(&data, true).unwrap();
    add_worker(&mut cluster, &machine("P8, Disabled, None", ""), LOCKS);
    cluster.until_status(0, "a watch would have been due", |status| status["uptime_secs"].as_u64() > Some(6)).await;
    let runs = || fs::read(cluster.nodes[0].dir.with_file_name("runs")).unwrap().len();
    assert_eq!(runs(), 2, "only the start asks for the GPUs and the driver");
    run(&mut cluster.as_owner(0, &["resume"]));
    until(secs(60), "the watch continues", async || (runs() > 2).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn setup_keeps_gpus_on_while_the_driver_fails_and_lets_downloads_fill_the_offered_disk() {
    let mut cluster = Cluster::start(1, 0).await;
    add_worker(&mut cluster, "echo 'Driver/library version mismatch'; exit 18", LOCKS);
    let config = cluster.nodes[0].dir.with_file_name("own.toml");
    let mut setup = cluster.as_owner(0, &["setup", "--yes", "--run", "sha256", "--per-gpu-hour", "5", "--disk", "60g"]);
    setup.args(["--coordinator", &cluster.members, "--config"]).arg(&config);
    run(setup.env("PATH", format!("{}:/usr/bin:/bin", config.parent().unwrap().display())));
    let text = fs::read_to_string(config).unwrap();
    assert!(!text.contains("use_gpus") && text.contains("disk_mb = 61440"), "{text}");
    assert!(
        ["max_bytes", "store_bytes"].iter().all(|key| text.contains(&format!("{key} = {}", 1_u64 << 40))),
        "{text}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn in_a_lab_a_failed_gpu_job_pays_by_default_and_a_job_without_a_gpu_sees_none_once_there_are_limits() {
    let mut cluster = Cluster::start_with(1, 0, &[crate::harness::cluster::WITH_TOKENS]).await;
    cluster.log_in().await;
    add_worker(&mut cluster, &listing(&["GPU-a"]), &format!("[price]\nper_cpu_hour = 3600000\n{LOCKS}"));
    let seen = async |cluster: &Cluster| {
        let id = submit(cluster, "0", &[]);
        cluster.client.ended(0, &id, secs(60)).await;
        cluster.cli(0, &["job", "result", &id])
    };
    assert_eq!(seen(&cluster).await, "unset\n");
    cluster.administer(&["worker", "admission", "closed"]);
    cluster.administer(&["share", "set", "--default", "--gpus", "1"]);
    assert_eq!(seen(&cluster).await, "\n");

    let failed = cluster.client.ended(0, &submit(&cluster, "60", &["--gpus", "1", "--timeout", "1"]), secs(60)).await;
    assert_eq!((&failed["state"], &failed["attempt"]), (&json!("failed"), &json!(1)), "{failed}");
    assert_eq!((&failed["metered"], &failed["owed"]), (&json!(true), &json!("1000")), "{failed}");
}
