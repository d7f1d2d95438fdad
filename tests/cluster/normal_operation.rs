//! Normal operation without faults, and clean stops.

use std::fs;
use std::time::Duration;

use ciro_base::clock;
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use crate::harness::cluster::Cluster;
use crate::{secs, until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_submitted_on_a_follower_is_read_everywhere() {
    let mut cluster = Cluster::start(3, 3).await;
    let follower = cluster.follower().await;
    let ticket = cluster.client.submit(follower, &cluster.client.mark(0.1)).await;
    for node in 0..3 {
        let path = format!("/jobs/{}?consistency=linearizable", ticket.id);
        let answer = cluster.client.get(node, &path).await.expect("the node answers");
        assert_eq!((answer.status, answer.body["id"].as_str()), (200, Some(ticket.id.as_str())), "on node {node}");
    }
    let job = cluster.client.ended(follower, &ticket.id, secs(20)).await;
    assert_eq!((&job["state"], &job["attempt"]), (&json!("completed"), &json!(1)));
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside a_request_and_its_job_can_be_traced_in_the_json_logs"]
async fn a_request_is_found_in_the_log_of_the_leader_it_was_forwarded_to() {
    let mut cluster = Cluster::start(3, 1).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let mark = cluster.client.mark(0.1);
    let answer = cluster.client.try_submit_as("test-4711", follower, &mark).await.expect("the node answers");
    assert_eq!((answer.status, answer.header("X-Request-Id")), (201, "test-4711"), "{answer:?}");
    let log = cluster.nodes[leader].dir.join("log");
    until(secs(5), "the leader notes the request", async || {
        let text = std::fs::read_to_string(&log).ok()?;
        text.lines().any(|line| line.contains("test-4711") && line.contains("forwarded to us")).then_some(())
    })
    .await;
    cluster.finish().await;
}

/// The complete lines of a JSON log.
fn objects(log: &str) -> Vec<Value> {
    let whole = log.rsplit_once('\n').map_or("", |(whole, _)| whole);
    let object = |line: &str| serde_json::from_str(line).ok().filter(Value::is_object);
    whole.lines().map(|line| object(line).unwrap_or_else(|| panic!("not a JSON object: {line}"))).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_and_its_job_can_be_traced_in_the_json_logs() {
    let logging = [("RUST_LOG", "info,ciro::jobs=debug"), ("CIRO__LOGGING__FORMAT", "json")];
    let mut cluster = Cluster::start_with(3, 1, &logging).await;
    let follower = cluster.follower().await;
    let mark = cluster.client.mark(1.0);
    let answer = cluster.client.try_submit_as("test-4712", follower, &mark).await.expect("the node answers");
    assert_eq!(answer.status, 201, "{answer:?}");
    let by_request = |line: &&Value| line["spans"][0]["request_id"] == "test-4712" && line["message"] == "submitted";
    let id = until(secs(20), "the request is in the log", async || {
        Some(objects(&cluster.log(follower)).iter().find(by_request)?["job"].clone())
    })
    .await;
    assert_eq!(id, answer.body["id"]);
    for node in 0..3 {
        until(secs(20), &format!("node {node} logs every state of the job"), async || {
            let lines = objects(&cluster.log(node));
            let causes: Vec<_> = lines.iter().filter(|line| line["job"] == id).map(|line| &line["cause"]).collect();
            let incarnation = ["submitted", "awarded", "started", "completed"];
            incarnation.iter().all(|cause| causes.contains(&&json!(cause))).then_some(())
        })
        .await;
    }
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_from_all_nodes_run_on_all_workers() {
    let cluster = Cluster::start(3, 3).await;
    let marks: Vec<_> = (0..60).map(|_| cluster.client.mark(0.1)).collect();
    let submit = marks.iter().enumerate().map(|(turn, mark)| cluster.client.submit(turn % 3, mark));
    let tickets = futures::future::join_all(submit).await;
    let mut workers = std::collections::BTreeSet::new();
    for ticket in &tickets {
        let job = cluster.client.ended(0, &ticket.id, secs(60)).await;
        workers.insert(job["worker_id"].to_string());
        assert_eq!(cluster.executions(&ticket.name), 1, "{ticket:?}");
    }
    assert_eq!(workers.len(), 3, "a worker got no job, although 60 jobs need more than 24 slots");
    for node in 0..3 {
        assert!(!cluster.log(node).contains(" ERROR "), "node {node} logs an error without a fault");
    }
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_of_one_works_and_survives_a_kill() {
    let mut cluster = Cluster::start(1, 1).await;
    let first = cluster.client.submit(0, &cluster.client.mark(0.1)).await;
    cluster.client.ended(0, &first.id, secs(20)).await;
    cluster.kill(0);
    cluster.restart(0).await;
    let answer = cluster.client.get(0, &format!("/jobs/{}", first.id)).await.expect("the node answers");
    assert_eq!(answer.body["state"], "completed", "{answer:?}");
    cluster.workers_online(1).await;
    let second = cluster.client.submit(0, &cluster.client.mark(0.1)).await;
    cluster.client.ended(0, &second.id, secs(20)).await;
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_is_stopped_transfers_leadership_first() {
    let mut cluster = Cluster::start(3, 1).await;
    let leader = cluster.leader().await;
    let next = (leader + 1) % 3;
    let (old, log) = (cluster.nodes[leader].id.clone(), cluster.nodes[leader].dir.join("log"));
    let mut process = cluster.nodes[leader].process.take().expect("the node runs");
    let start = clock::instant();
    process.signal(Signal::SIGTERM);
    let mark = cluster.client.mark(0.1);
    until(secs(20), "a write is accepted by another leader", async || {
        let answer = cluster.client.try_submit(next, &mark).await?;
        let leader = answer.header("X-Ciro-Leader");
        (matches!(answer.status, 200 | 201) && !leader.is_empty() && leader != old).then_some(())
    })
    .await;
    println!("a write was accepted {:?} after the leader was asked to stop", start.elapsed());
    // The handover is given up after three seconds.
    assert!(start.elapsed() < secs(5), "no handover: {:?}", start.elapsed());
    let status = process.wait(secs(15)).await;
    assert!(status.success(), "{status}");
    let said = fs::read_to_string(log).unwrap();
    assert!(said.contains("leadership handed over"), "the leader stopped without a handover");
    println!("the process ended after {:?}", start.elapsed());
    cluster.finish().await;
}

/// Each stop comes at another stage of the start: while the node opens its store, its ports or its log.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside a_leader_that_is_stopped_transfers_leadership_first"]
async fn a_node_that_is_stopped_while_it_starts_exits_cleanly() {
    let mut cluster = Cluster::start(3, 1).await;
    let (leader, node) = (cluster.leader().await, cluster.follower().await);
    cluster.stop(node).await;
    for moment in 0..20 {
        cluster.client.submit(leader, &cluster.client.mark(0.1)).await;
        cluster.launch(node);
        tokio::time::sleep(Duration::from_millis(moment * 15)).await;
        cluster.stop(node).await;
    }
    let early = cluster.log(node).matches("stopped while it was starting").count();
    println!("{early} of 20 stops came while the node was starting");
    assert!(early > 0, "no stop came while the node was starting");
    cluster.restart(node).await;
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_award_can_be_verified_on_any_node() {
    let mut cluster = Cluster::start(3, 2).await;
    let follower = cluster.follower().await;
    // The first round may end before both workers are known.
    let id = until(secs(20), "both workers bid for a job", async || {
        let ticket = cluster.client.submit(follower, &cluster.client.mark(0.1)).await;
        cluster.client.ended(follower, &ticket.id, secs(20)).await;
        let reported = cluster.client.get(follower, &format!("/jobs/{}/explain", ticket.id)).await?.body;
        let evidence = &reported["award"]["evidence"];
        (evidence["bids"] == 2 && evidence["offers"][0]["rtt_us"].is_u64()).then_some(ticket.id)
    })
    .await;
    for node in 0..3 {
        let said = cluster.cli(node, &["job", "verify-award", &id, "--json"]);
        let judged: serde_json::Value = serde_json::from_str(&said).unwrap();
        assert_eq!(judged["verified"], true, "node {node}: {judged}");
        let evidence = &judged["award"]["evidence"];
        assert_eq!(evidence["offers"][0]["fate"], "won", "{evidence}");
        assert!(evidence["offers"][0]["rtt_us"].as_u64() > Some(0), "the round-trip time is missing: {evidence}");
    }
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside a_job_submitted_on_a_follower_is_read_everywhere"]
async fn a_job_that_one_node_has_just_accepted_is_known_on_every_other() {
    let cluster = Cluster::start(3, 0).await;
    for turn in 0..1_000 {
        let job = serde_json::json!({"type": "nobody", "payload": ""});
        let made = cluster.client.accepted(turn % 3, &format!("job-{turn}"), &job).await;
        let route = ["", "/status", "/events", "?wait=terminal&timeout_secs=0"][turn % 4];
        let path = format!("/jobs/{}{route}", made.body["id"].as_str().unwrap());
        let read = cluster.client.get((turn + 1 + turn / 3 % 2) % 3, &path).await.unwrap();
        assert_eq!(read.status, 200, "{path}: {}", read.body);
    }
    cluster.finish().await;
}
