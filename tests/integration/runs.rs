//! `job run`, logs, groups of jobs and job types, with one node and one worker.

use std::collections::BTreeSet;
use std::fs;
use std::process::{Command, Output};

use serde_json::{Value, json};

use crate::node::Node;
use crate::results::Worker;

/// A node, and a worker that runs each payload as a script.
async fn start() -> (Node, Worker) {
    let node = Node::start().await;
    let config = node.dir().join("worker.toml");
    fs::write(&config, "[jobs.script]\ncommand = ['sh', '{input}']\n").unwrap();
    let worker = Worker::with(&node, &["--config", config.to_str().unwrap()], &[]);
    (node, worker)
}

/// Exit code, standard output and standard error of `job …`, in the node's directory.
fn job(node: &Node, args: &[&str]) -> (i32, String, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ciro-coordinator"));
    command.current_dir(node.dir()).env("XDG_STATE_HOME", node.dir()).args(["--node", &node.api, "job"]).args(args);
    let Output { status, stdout, stderr } = command.output().unwrap();
    (status.code().unwrap(), String::from_utf8(stdout).unwrap(), String::from_utf8(stderr).unwrap())
}

fn run(node: &Node, script: &str, options: &[&str]) -> (i32, String, String) {
    job(node, &[&["run", "--type", "script", "--payload", script], options].concat())
}

/// The id in the first message of `job run`.
fn id_in(messages: &str) -> &str {
    messages.split_whitespace().skip_while(|word| *word != "job").nth(1).unwrap()
}

#[tokio::test]
async fn job_run_keeps_log_and_output_apart_and_shows_every_attempt() {
    let (node, _worker) = start().await;
    let (code, output, log) = run(&node, r"printf '\033]0;title\007\033[31mred\033[0m\n' >&2; echo result", &[]);
    assert_eq!((code, output.as_str()), (0, "result\n"), "{log}");
    assert!(log.ends_with("\nred\n"), "{log:?}");
    let raw = job(&node, &["logs", "--raw", "--stream", "stderr", id_in(&log)]).1;
    assert_eq!(raw, "\x1b]0;title\x07\x1b[31mred\x1b[0m\n");

    let fails = "echo attempt $CIRO_ATTEMPT >&2; echo second line >&2; exit 7";
    let (code, output, log) = run(&node, fails, &["--max-attempts", "2", "--output", "out"]);
    assert_eq!((code, output.as_str(), node.dir().join("out").exists()), (5, "", false), "{log}");
    let (first, second) = log.split_once("--- attempt 2\n").unwrap();
    assert!(first.contains("\nattempt 1\nsecond line\n") && second.contains("attempt 2\nsecond line\n"), "{log}");
    let id = id_in(&log);
    assert_eq!(node.get(&format!("/jobs/{id}")).await.body["error"]["exit_code"], 7);
    assert_eq!(node.get(&format!("/jobs/{id}/logs?attempt=1&offset=8")).await.text, "1\nsecond line\n");
    assert_eq!(node.get(&format!("/jobs/{id}/logs?attempt=3")).await.code(), "unknown_attempt");

    let (code, _, log) = job(&node, &["run", "--type", "absent", "--payload", "x", "--wait-timeout", "1"]);
    assert!(code == 6 && log.contains(&format!("job cancel {}", id_in(&log))), "{log}");
}

#[tokio::test]
async fn a_long_log_keeps_its_first_and_last_lines() {
    let (node, _worker) = start().await;
    let script = "{ echo first; yes more | head -c 30000000; echo last; } >&2";
    let id = job(&node, &["submit", "--type", "script", "--payload", script]).1;
    assert_eq!(job(&node, &["wait", id.trim()]).0, 0);
    let (_, log, notes) = job(&node, &["logs", id.trim()]);
    assert!(log.starts_with("first\nmore\n") && log.ends_with("more\nlast\n") && log.len() < 5 << 20, "{}", log.len());
    assert!(notes.contains("bytes were dropped"), "{notes}");
}

#[tokio::test]
async fn a_tag_stands_for_its_jobs_and_outputs_are_named_after_the_files() {
    let (node, _worker) = start().await;
    let (scripts, mended) = (node.dir().join("scripts"), node.dir().join("mended"));
    fs::create_dir(&scripts).unwrap();
    fs::write(scripts.join("a.sh"), "echo A").unwrap();
    fs::write(scripts.join("b.sh"), format!("cat '{}'", mended.display())).unwrap();
    assert_eq!(job(&node, &["submit", "--type", "script", "--tag", "night", "--max-attempts", "1", "scripts"]).0, 0);
    assert_eq!(job(&node, &["wait", "--tag", "night"]).0, 5);

    fs::write(mended, "B\n").unwrap();
    assert_eq!(job(&node, &["retry", "--tag", "night"]).1.lines().count(), 1);
    assert_eq!(job(&node, &["wait", "--tag", "night"]).0, 0);
    let save = ["result", "--tag", "night", "--output-dir", "out"];
    let (code, paths, errors) = job(&node, &save);
    assert_eq!((code, paths.lines().collect()), (0, BTreeSet::from(["out/a.sh", "out/b.sh"])), "{errors}");
    assert_eq!(fs::read_to_string(node.dir().join("out/b.sh")).unwrap(), "B\n");
    assert_eq!(job(&node, &save).0, 0, "the command can be repeated");
    assert_eq!(job(&node, &["result", "--tag", "night", "--output-dir", "scripts"]).0, 1);
    assert_eq!(fs::read_to_string(scripts.join("a.sh")).unwrap(), "echo A", "an input is not overwritten");

    let types: Value = serde_json::from_str(&job(&node, &["types", "--json"]).1).unwrap();
    assert_eq!(
        (&types["job_types"][0]["type"], &types["job_types"][0]["ready_workers"]),
        (&json!("script"), &json!(1))
    );
}

#[tokio::test]
async fn a_tag_is_cancelled_beyond_the_first_page() {
    let node = Node::start().await;
    let jobs = vec![json!({"type": "absent", "payload": "eA==", "tags": ["many"]}); 1_100];
    assert!(node.post("/jobs/batch", &json!(jobs)).await.status < 300);
    let other = node.post("/jobs", &json!({"type": "absent", "payload": "eA=="})).await.body;
    assert_eq!(job(&node, &["cancel", "--tag", "many"]).1.matches(" cancelled\n").count(), 1_100);
    let left = node.get("/jobs").await.body;
    assert_eq!((left["jobs"].as_array().unwrap().len(), &left["jobs"][0]["id"]), (1, &other["id"]));
}
