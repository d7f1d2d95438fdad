//! WebAssembly modules from clients, and the progress of jobs.
//!
//! The final checks count jobs of type `mark` only, so these tests compare the nodes themselves.

use std::fs;

use serde_json::{Value, json};

use crate::harness::cluster::Cluster;
use crate::{secs, until};

/// Copies its input to its output.
const ECHO: &str = include_str!("../echo.wat");

const ENDLESS: &str = r#"(module (memory (export "memory") 1) (func (export "_start") (loop $more (br $more))))"#;

const BOMB: &str = r#"(module (memory (export "memory") 1)
  (func (export "_start") (loop $more (drop (memory.grow (i32.const 64))) (br $more))))"#;

fn submit(cluster: &Cluster, node: usize, args: &[&str]) -> String {
    let id = cluster.cli(node, &[&["job", "submit"], args].concat());
    id.trim().to_owned()
}

/// Checks that every node shows the same job.
async fn agree(cluster: &Cluster, id: &str) {
    let mut said: Vec<Value> = Vec::new();
    for node in 0..cluster.nodes.len() {
        let path = format!("/jobs/{id}?consistency=linearizable");
        said.push(cluster.client.get(node, &path).await.expect("the node answers").body);
    }
    assert!(said.windows(2).all(|pair| pair[0] == pair[1]), "{said:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wasm_module_from_a_client_runs_and_hostile_ones_fail() {
    let cluster = Cluster::start(3, 1).await;
    let directory = tempfile::tempdir().unwrap();
    let file = |name: &str, bytes: &[u8]| {
        let path = directory.path().join(name);
        fs::write(&path, bytes).unwrap();
        path.to_str().unwrap().to_owned()
    };
    let module = |name: &str, text: &str| file(name, &wat::parse_str(text).unwrap());
    let input = file("input", b"input of a client");
    let hostile = [(module("endless", ENDLESS), "wasm_out_of_fuel"), (module("bomb", BOMB), "wasm_out_of_memory")];
    let failing: Vec<(String, &str)> =
        hostile.iter().map(|(path, code)| (submit(&cluster, 1, &["--wasm", path]), *code)).collect();

    let echo = module("echo", ECHO);
    let good = submit(&cluster, 0, &["--wasm", &echo, "--input", &input]);
    let job = cluster.client.ended(0, &good, secs(30)).await;
    assert_eq!((&job["state"], &job["type"]), (&json!("completed"), &json!("wasm")), "{job}");
    assert_eq!(cluster.cli(2, &["job", "result", &good]), "input of a client");
    agree(&cluster, &good).await;

    // The worker has stored the module, so its digest is enough now.
    let digest = ciro_domain::Digest::of(&fs::read(&echo).unwrap());
    let named = submit(&cluster, 2, &["--wasm-sha256", &hex::encode(digest.0), "--input", &input]);
    assert_eq!(cluster.client.ended(1, &named, secs(30)).await["state"], "completed");

    for (id, code) in &failing {
        let job = cluster.client.ended(0, id, secs(30)).await;
        let reported = (&job["state"], &job["error"]["code"], &job["attempt"]);
        assert_eq!(reported, (&json!("failed"), &json!(code), &json!(1)), "the job must fail without a retry: {job}");
        agree(&cluster, id).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside a_wasm_module_from_a_client_runs_and_hostile_ones_fail"]
async fn a_job_that_names_a_wasm_module_waits_for_a_worker_that_has_it() {
    let mut cluster = Cluster::start(3, 2).await;
    let module = wat::parse_str(ECHO).unwrap();
    let (echo, input) = (cluster.file("echo.wasm", &module), cluster.file("input", b"input of a client"));
    let brought = submit(&cluster, 0, &["--wasm", &echo, "--input", &input]);
    let first = cluster.client.ended(0, &brought, secs(30)).await;
    assert_eq!(first["state"], "completed", "{first}");
    let has_it = cluster.worker_by_id(first["worker_id"].as_str().expect("a worker ran it"));
    cluster.kill_worker(has_it);

    let digest = ciro_domain::Digest::of(&module);
    let named = submit(&cluster, 1, &["--wasm-sha256", &hex::encode(digest.0), "--input", &input]);
    let reported = until(secs(30), "the other worker answers without a bid", async || {
        let reported = cluster.client.get(2, &format!("/jobs/{named}/explain")).await?.body;
        let round = &reported["last_round"];
        (round["answers"] == 1 && round["bids"] == 0).then_some(reported)
    })
    .await;
    assert!(reported["detail"].as_str().is_some_and(|detail| detail.contains(&digest.to_string())), "{reported}");

    cluster.launch_worker(has_it);
    let second = cluster.client.ended(2, &named, secs(30)).await;
    let ended = (&second["state"], &second["attempt"], &second["worker_id"]);
    assert_eq!(ended, (&json!("completed"), &json!(1), &first["worker_id"]), "{second}");
    agree(&cluster, &named).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_shows_the_progress_of_a_job() {
    let cluster = Cluster::start(3, 1).await;
    let id = submit(&cluster, 0, &["--type", "steps", "--payload", "x"]);
    let status = async |node: usize| {
        let path = format!("/jobs/{id}/status");
        cluster.client.get(node, &path).await.map(|answer| answer.body)
    };
    for node in 0..3 {
        until(secs(20), "the node shows the job's progress", async || {
            let reported = status(node).await?;
            (reported["progress"] == 0.25 && reported["progress_message"] == "a first step").then_some(())
        })
        .await;
    }
    // `job watch` shows the progress of this attempt, then its end.
    let watched = cluster.cli(1, &["job", "watch", &id]);
    assert!(
        watched.contains("progress") && watched.contains("25.0 %") && watched.contains("a first step"),
        "{watched}"
    );
    assert!(watched.contains("completed"), "{watched}");
    for node in 0..3 {
        until(secs(10), "the message of the ended attempt is gone", async || {
            let reported = status(node).await?;
            (reported["progress"] == 1.0 && reported["progress_message"].is_null()).then_some(())
        })
        .await;
    }
}
