//! A job is submitted again from `GET /jobs/{id}/submission`: directly, with `--spec`, and with `--resume-from`.

use std::process::Command;

use ciro_domain::Digest;
use serde_json::{Value, json};

use crate::access::{create, node_with_tokens};
use crate::node::Node;
use crate::results::Worker;

/// The fields in which two waiting jobs with the same specification differ.
const OWN_FIELDS: [&str; 5] = ["id", "submitted_at", "submitted_index", "queued_at", "next_attempt_at"];

async fn submit(node: &Node, body: &Value) -> String {
    let made = node.post("/jobs", body).await;
    assert_eq!(made.status, 201, "{}", made.text);
    made.body["id"].as_str().unwrap().to_owned()
}

/// Runs `job submit`, and returns the new job's id.
fn submit_by_command(node: &Node, args: &[&str]) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ciro-coordinator"));
    let output = command.args(["--node", &node.api, "job", "submit"]).args(args).output().unwrap();
    assert!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

async fn submission_of(node: &Node, id: &str) -> Value {
    let answer = node.get(&format!("/jobs/{id}/submission")).await;
    assert_eq!(answer.status, 200, "{}", answer.text);
    answer.body
}

/// A waiting job as `GET /jobs/{id}` shows it, which does not depend on the route under test.
async fn options_of(node: &Node, id: &str) -> Value {
    let mut job = node.get(&format!("/jobs/{id}")).await.body;
    job.as_object_mut().unwrap().retain(|field, _| !OWN_FIELDS.contains(&field.as_str()));
    job["saved"]["saved_at"].take();
    job
}

/// A job with a checkpoint, and with the options that go with one. No worker runs it.
async fn job_with_many_options(node: &Node) -> Value {
    let sha256 = Digest::of(b"data").to_string();
    let upload = node.ask("PUT", &format!("/files/{sha256}")).bytes("application/octet-stream", "data").send().await;
    assert_eq!(upload.status, 201, "{}", upload.text);
    let plain = json!({"type": "nobody", "payload": ""});
    let first = submit(node, &plain).await;
    let second = submit(node, &plain).await;
    json!({
        "type": "model", "model": "llama3", "model_path": "/v1/embeddings", "name": "train", "tags": ["a, b"],
        "input": {"uri": "ciro:", "sha256": sha256, "size": 4}, "priority": 7, "timeout_secs": 90,
        "max_price": "50", "price_escalation": {"start": "10", "step": "5"}, "client_address": "0xabc",
        "policy": "lowest_cost", "weights": {"time": 3}, "disconnect_grace_secs": 0, "env": {"EMPTY": ""},
        "retry": {"multiplier": 1.5, "exit_is_final": true}, "max_price_factor": 2.5,
        "model_limits": {"input_tokens": 900, "output_tokens": 0, "queue_secs": 5},
        "requirements": {"min_gpu_memory_gb": 23.5, "workers": {"trusted": true}},
        "image": "python", "args": ["train"], "workdir": "/app", "entrypoint": "", "image_defaults": true,
        "resources": {"cpus": 0.5, "gpus": 0}, "after": [first], "allow_failed_parents": true,
        "files": [{"name": "data", "sha256": sha256, "size": 4}, {"name": "parts", "outputs_of": [second]}],
        "shared": [{"name": "weights", "sha256": sha256, "size": 4}],
        "save_every_secs": 60, "save_grace_secs": 30, "resume_from": {"sha256": sha256, "size": 4},
    })
}

#[tokio::test]
async fn a_job_is_submitted_again_with_all_options_but_its_secrets() {
    let node = Node::start().await;
    let mut body = job_with_many_options(&node).await;
    body["deadline"] = json!("2999-01-01T00:00:00Z");
    let plain = submit(&node, &body).await;
    body["secrets"] = json!({"KEY": "hunter2"});
    let with_secrets = submit(&node, &body).await;

    let submission = submission_of(&node, &with_secrets).await;
    let file = node.dir().join("job.json");
    std::fs::write(&file, submission.to_string()).unwrap();
    let posted = submit(&node, &submission).await;
    let from_file = submit_by_command(&node, &["--spec", file.to_str().unwrap()]);
    for again in [posted, from_file] {
        assert_eq!(options_of(&node, &again).await, options_of(&node, &plain).await);
    }
}

#[tokio::test]
async fn a_resumed_job_loses_no_option_but_its_deadline() {
    let node = Node::start().await;
    let mut body = job_with_many_options(&node).await;
    let plain = submit(&node, &body).await;
    body["deadline"] = json!("2999-01-01T00:00:00Z");
    let earlier = submit(&node, &body).await;

    let resumed = submit_by_command(&node, &["--resume-from", &earlier]);
    assert_eq!(options_of(&node, &resumed).await, options_of(&node, &plain).await);
    assert_eq!(submission_of(&node, &resumed).await, submission_of(&node, &plain).await);

    let changed = submit_by_command(&node, &["--resume-from", &earlier, "--policy", "best_match"]);
    let changed = options_of(&node, &changed).await;
    assert_eq!((&changed["policy"], &changed["weights"]), (&json!("best_match"), &Value::Null));
}

#[tokio::test]
async fn a_child_that_has_run_names_its_parent_and_a_flag_replaces_that_input() {
    let node = Node::start().await;
    let _worker = Worker::with(&node, &[], &[]);
    let parent = submit(&node, &json!({"type": "sha256", "payload": "aGk="})).await;
    let child = submit(&node, &json!({"type": "sha256", "input_of": parent})).await;
    let ended = node.get(&format!("/jobs/{child}?wait=terminal&timeout_secs=25")).await;
    assert_eq!(ended.body["state"], "completed", "{}", ended.text);
    assert_eq!(submission_of(&node, &parent).await.get("payload"), None);

    let submission = submission_of(&node, &child).await;
    assert_eq!((&submission["input_of"], submission.get("input")), (&json!(parent), None));
    submit(&node, &submission).await;

    let file = node.dir().join("job.json");
    std::fs::write(&file, submission.to_string()).unwrap();
    let other = submit_by_command(&node, &["--spec", file.to_str().unwrap(), "--payload", "other"]);
    assert_eq!(submission_of(&node, &other).await.get("input_of"), None);
}

#[tokio::test]
async fn a_submission_shows_no_more_than_its_job() {
    let (node, admin) = node_with_tokens(&[]).await;
    let (alice, _) = create(&node, &admin, json!({"name": "alice", "rights": ["submit"]})).await;
    let (bob, _) = create(&node, &admin, json!({"name": "bob", "rights": ["submit"]})).await;
    let (reader, _) = create(&node, &admin, json!({"name": "reader", "rights": ["read"]})).await;
    let input = json!({"uri": "https://example.org/data?signature=secret", "sha256": "00".repeat(32), "size": 1});
    let made = node.ask("POST", "/jobs").token(&alice).json(&json!({"type": "nobody", "input": input})).send().await;
    let path = format!("/jobs/{}/submission", made.body["id"].as_str().unwrap());
    let read_with = async |token: &str| node.ask("GET", &path).token(token).send().await;

    assert_eq!(read_with(&alice).await.body["input"]["uri"], input["uri"]);
    assert_eq!(read_with(&admin).await.body["input"]["uri"], input["uri"]);
    assert_eq!(read_with(&bob).await.code(), "unknown_job");
    let of_reader = read_with(&reader).await.body;
    assert_eq!((&of_reader["type"], of_reader.get("input")), (&json!("nobody"), None));
}
