//! The checks at the end of every test, on a cluster without faults:
//!
//! * Every acknowledged job is on every node exactly once. There are no others.
//! * Every job ended once, as expected, with one accepted result, which is of the job's last attempt.
//! * A completed job was executed, and its output is what the execution wrote.
//! * All nodes have the same state, which is not older than any state seen before.

use std::collections::BTreeMap;
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ciro_base::clock;
use serde_json::Value;
use sha2::{Digest as _, Sha256};

use crate::harness::client::{Client, Ticket};
use crate::harness::observer::Observer;
use crate::{secs, until};

/// Final states of a job.
pub const FINALS: [&str; 3] = ["completed", "failed", "cancelled"];

/// `workers_died`: a restarted worker may have executed an attempt again. Otherwise that is an error.
pub async fn check_all(client: &Client, nodes: &[usize], observer: &Observer, executions: &Path, workers_died: bool) {
    let tickets = client.tickets();
    for (turn, ticket) in tickets.iter().enumerate() {
        client.ended(nodes[turn % nodes.len()], &ticket.id, secs(90)).await;
    }
    let jobs = agreed(client, nodes, observer).await;
    exactly_once(&tickets, &jobs);
    let counts = executions_by_name(executions);
    let mut attempts = 0;
    for (turn, ticket) in tickets.iter().enumerate() {
        let attempt = ended_once(client, nodes[turn % nodes.len()], ticket, &counts).await;
        let executed = counts.get(&ticket.name).copied().unwrap_or(0);
        assert!(workers_died || executed <= attempt, "{ticket:?}: {executed} executions for {attempt} attempts");
        attempts += attempt;
    }
    let (broken, samples) = observer.verdict();
    assert!(broken.is_empty(), "the observer found violations:\n{}", broken.join("\n"));
    assert!(samples > 0, "the observer never saw a node");
    println!(
        "checks: {} jobs, {attempts} attempts, {} executions, {samples} samples",
        tickets.len(),
        counts.values().sum::<usize>()
    );
}

/// The number of executions of each job, as the executions recorded them.
pub fn executions_by_name(file: &Path) -> BTreeMap<String, usize> {
    let mut counts = BTreeMap::new();
    for line in std::fs::read_to_string(file).unwrap_or_default().lines() {
        *counts.entry(line.to_owned()).or_default() += 1;
    }
    counts
}

async fn agree(client: &Client, nodes: &[usize], observer: &Observer) {
    // Jobs that are still running must end first. A test may leave some hundred.
    until(secs(60), "all nodes show the same state at the same index", async || {
        let mut states = Vec::new();
        for node in nodes.iter().copied() {
            let status = client.get(node, "/status").await?.body;
            states.push((status["applied_index"].as_u64()?, status["state_hash"].as_str()?.to_owned()));
        }
        let (applied, _) = states[0].clone();
        (applied >= observer.highest() && states.windows(2).all(|pair| pair[0] == pair[1])).then_some(())
    })
    .await;
}

/// The jobs, which must be the same on all nodes. Waits until they are, because a test may leave some running.
async fn agreed(client: &Client, nodes: &[usize], observer: &Observer) -> BTreeMap<String, Value> {
    let start = clock::instant();
    loop {
        agree(client, nodes, observer).await;
        let mut shown = Vec::new();
        for node in nodes.iter().copied() {
            shown.push(jobs_on(client, node).await);
        }
        let other = shown.iter().position(|jobs| *jobs != shown[0]);
        let Some(other) = other else { return shown.swap_remove(0) };
        if start.elapsed() > secs(60) {
            assert_eq!(shown[other], shown[0], "node {} shows other jobs than the first one", nodes[other]);
        }
    }
}

/// The fields of every job on `node` that must be the same on all nodes, by id.
async fn jobs_on(client: &Client, node: usize) -> BTreeMap<String, Value> {
    let mut jobs = BTreeMap::new();
    let mut cursor = String::new();
    loop {
        let answer =
            client.get(node, &format!("/jobs?state=all&limit=1000{cursor}")).await.expect("a healed node lists");
        assert_eq!(answer.status, 200, "{answer:?}");
        for job in answer.body["jobs"].as_array().expect("a list of jobs") {
            let id = job["id"].as_str().expect("a job has an id").to_owned();
            assert!(jobs.insert(id.clone(), lasting(job)).is_none(), "node {node} lists {id} twice");
        }
        match answer.body["next_cursor"].as_str() {
            Some(next) => cursor = format!("&cursor={next}"),
            None => return jobs,
        }
    }
}

fn lasting(job: &Value) -> Value {
    let fields =
        ["type", "state", "attempt", "worker_id", "price", "submitted_at", "finished_at", "submitted_index", "tags"];
    fields.iter().map(|field| ((*field).to_owned(), job[*field].clone())).collect()
}

fn exactly_once(tickets: &[Ticket], jobs: &BTreeMap<String, Value>) {
    for ticket in tickets {
        let job = jobs.get(&ticket.id).unwrap_or_else(|| panic!("lost: {ticket:?}"));
        assert_eq!(job["state"], ticket.ends, "{ticket:?}: {job}");
        assert_eq!(job["tags"][0], *ticket.name, "{ticket:?}");
    }
    // Jobs of other types are submitted and checked by the tests themselves.
    let marks = jobs.values().filter(|job| job["type"] == "mark").count();
    assert_eq!(marks, tickets.len(), "there are jobs that were never acknowledged");
}

/// Returns the number of the job's last attempt.
async fn ended_once(client: &Client, node: usize, ticket: &Ticket, counts: &BTreeMap<String, usize>) -> usize {
    let id = &ticket.id;
    let job = client.get(node, &format!("/jobs/{id}")).await.expect("a healed node answers").body;
    let events = client.get(node, &format!("/jobs/{id}/events")).await.expect("a healed node answers").body;
    let ends = events["events"].as_array().unwrap_or_else(|| panic!("events of {id}: {events}"));
    let ends = ends.iter().filter(|event| FINALS.iter().any(|state| event["state"] == *state)).count();
    assert_eq!(ends, 1, "{ticket:?} ended {ends} times: {events}");
    let attempt = usize::try_from(job["attempt"].as_u64().expect("a job has an attempt")).unwrap();
    if ticket.ends != "completed" {
        return attempt;
    }
    let executed = counts.get(&ticket.name).copied().unwrap_or(0);
    assert!(executed >= 1, "{ticket:?} completed without an execution");
    let result = client.get(node, &format!("/jobs/{id}/result")).await.expect("a healed node answers").body;
    let output = format!("done {}\n", ticket.name).into_bytes();
    // An old output may have been removed, but its digest is kept.
    if let Some(text) = result["output"].as_str() {
        assert_eq!(STANDARD.decode(text).unwrap(), output, "{result}");
    }
    let digest = result["output_sha256"].as_str().unwrap_or_default().trim_start_matches("0x");
    assert_eq!(digest, hex::encode(Sha256::digest(&output)), "{result}");
    // With redundancy, the result can be of any run that agreed.
    if job["redundancy"] == 1 {
        assert_eq!(result["attempt"], job["attempt"], "{ticket:?}: the result is of another attempt: {result}");
    }
    assert_eq!(result["worker_id"], job["worker_id"], "{ticket:?}: the result is of another worker: {result}");
    attempt
}
