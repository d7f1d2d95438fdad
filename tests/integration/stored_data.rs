//! This build opens the data directories and the backup that a node and a worker of each release have stored.
//!
//! `stored_data/VERSION.tar.gz` has both data directories, the backup, and in `answers.json` what that node answered.
//! Its store has a snapshot with a log behind it, an archive and files. `UPDATE_GOLDENFILES=1 cargo t --test
//! integration stored_data` writes the current version's sample if it is missing. A released one is never rewritten.
//! The samples of 0.1.0 are clusters of three, which `tests/cluster/stored_data.rs` opens.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use ciro_base::clock;
use ciro_domain::Digest;
use ciro_domain::basics::feature_level::{FLOOR, NEWEST};
use nix::sys::signal::Signal;
use serde_json::{Map, Value, json};
use tempfile::TempDir;

use crate::harness::programs::run;
use crate::harness::samples::{self, assert_contains, write_key};
use crate::node::{self, Node};
use crate::results::Worker;
use crate::until;

const COORDINATOR: &str = env!("CARGO_BIN_EXE_ciro-coordinator");
const RELEASES: [&str; 7] = ["0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0", "0.7.0", "0.8.0"];

/// So that a few jobs make segments and snapshots, and a node with old data writes at once.
const SETTINGS: [(&str, &str); 3] = [
    ("CIRO__JOBS__HOT", "100"),
    ("CIRO__CLUSTER__SNAPSHOT_EVERY_ENTRIES", "100"),
    ("CIRO__CLUSTER__CLOCK_SETTLE_SECS", "0"),
];

const COPY: &str = "[jobs.copy]\ncommand = ['sh', '-c', 'echo copying >&2; cat']\n";
const JOIN: &str = "[jobs.join]\ncommand = ['sh', '-c', 'cat - $0/first; echo $WORD', '{files}']\n\
                    client_env = { WORD = '' }\n";

/// Too large to be a payload.
fn large() -> String {
    "a line\n".repeat(50_000)
}

fn directory_with_keys() -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    write_key(&dir.path().join("node.key"), 1);
    write_key(&dir.path().join("worker/worker.key"), 2);
    dir
}

/// The files of a release, and what its node answered, by path.
fn unpack(version: &str) -> (TempDir, Value) {
    let dir = directory_with_keys();
    samples::unpack(version, dir.path());
    let answers = serde_json::from_slice(&fs::read(dir.path().join("answers.json")).unwrap()).unwrap();
    (dir, answers)
}

fn worker(node: &Node, job_type: &str) -> Worker {
    let config = node.dir().join("worker.toml");
    fs::write(&config, job_type).unwrap();
    Worker::with(node, &["--config", config.to_str().unwrap()], &[])
}

/// Runs the command line in the node's directory. Arguments are separated by spaces.
fn cli(node: &Node, line: &str) -> String {
    let mut command = Command::new(COORDINATOR);
    command.current_dir(node.dir()).env("XDG_STATE_HOME", node.dir()).args(["--node", &node.api]);
    run(command.args(line.split(' '))).trim_end().to_owned()
}

fn submit_parent(node: &Node) -> String {
    fs::write(node.dir().join("large"), large()).unwrap();
    cli(node, "job submit --type copy --idempotency-key parent large")
}

/// Returns the ids of a metered job and a checked one.
async fn run_on_a_trusted_worker(node: &Node) -> [String; 2] {
    let workers = node.get("/workers").await.body;
    cli(node, &format!("--local=data worker trust {}", workers["workers"][0]["id"].as_str().unwrap()));
    let jobs = ["--metered --trusted", "--check"]
        .map(|flags| cli(node, &format!("job submit --type copy --payload x {flags}")));
    cli(node, &format!("job wait {}", jobs.join(" ")));
    jobs
}

/// Returns the id of a job that is paid from a balance.
fn run_prepaid(node: &Node) -> String {
    let token = cli(node, "--local=data token create --name lab --can submit --prepaid --max-price 50 --expires never");
    fs::write(node.dir().join("lab.token"), token).unwrap();
    cli(node, "--local=data balance credit lab 100");
    cli(node, "--local=data balance bind lab --max-price 50");
    let id = cli(node, "--token-file lab.token job submit --type copy --payload x --max-price-factor 3");
    cli(node, &format!("job wait {id}"));
    id
}

/// The cluster keeps a list for a batch that was updated.
fn update_a_batch(node: &Node) {
    for text in ["first", "second"] {
        fs::write(node.dir().join("edited"), text).unwrap();
        cli(node, "job submit --type copy --tag updated --update --wait edited");
    }
}

/// Returns the ids of a sweep's preemptible run, which waits for a worker, and of the run that starts from it.
async fn submit_runs(node: &Node) -> [String; 2] {
    let mut run = json!({
        "type": "absent",
        "payload": "eA==",
        "resources": {"gpus": 1},
        "save_every_secs": 600,
        "preemptible": true,
        "ssh": "required",
        "run": {"project": "nets", "command": "python train.py"},
        "sweep": {"name": "rates", "values": [["lr=0.1"]]},
        "confirms_fetch": true,
        "idle_timeout_secs": 1800,
        "sandbox": {"directories": ["/nas/set"]},
    });
    let id_of = |made: Value| made["id"].as_str().unwrap_or_else(|| panic!("{made}")).to_owned();
    let first = id_of(node.post("/jobs", &run).await.body);
    run["starts_from"] = json!(first);
    [first, id_of(node.post("/jobs", &run).await.body)]
}

async fn write_sample(path: &Path) {
    let mut node = Node::start_in(directory_with_keys(), &SETTINGS).await;
    let copier = worker(&node, COPY);
    let mut jobs = vec![];
    for _ in 0..400 {
        let made = node.post("/jobs", &json!({"type": "copy", "payload": "eA==", "tags": ["small"]})).await;
        jobs.push(made.body["id"].as_str().unwrap().to_owned());
    }
    cli(&node, "job wait --tag small");
    let parent = submit_parent(&node);
    cli(&node, &format!("job wait {parent}"));
    let child =
        cli(&node, &format!("job submit --type join --tag child --env WORD=end --output-of first={parent} large"));
    let image = cli(
        &node,
        "job submit --image alpine:3 --cpus 2 --gpus 1 --min-cuda 12.4 --keep-warm 1m --name reserved -- true",
    );
    cli(&node, "--local=data token create --name shop --can submit --expires never");
    let [metered, checked] = run_on_a_trusted_worker(&node).await;
    let prepaid = run_prepaid(&node);
    update_a_batch(&node);
    let [waiting_run, next_step] = submit_runs(&node).await;
    let mut answers = Map::new();
    let results = [&jobs[0], &jobs[399], &parent].map(|id| format!("/jobs/{id}/result"));
    for path in [&jobs[0], &parent, &child, &image, &metered, &checked, &prepaid, &waiting_run, &next_step]
        .map(|id| format!("/jobs/{id}"))
        .into_iter()
        .chain(results)
        .chain(["/balances", "/batches?tag=updated"].map(str::to_owned))
    {
        let answer = node.get(&path).await;
        assert_eq!(answer.status, 200, "{path}");
        answers.insert(path, answer.body);
    }
    fs::write(node.dir().join("answers.json"), Value::Object(answers).to_string()).unwrap();
    cli(&node, "cluster backup backup");
    drop(copier);
    assert!(node.stop(Duration::from_secs(60)).await);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    let left_out = ["*.key", "tls.crt", "node.json", "ballast"].map(|name| format!("--exclude={name}"));
    let mut tar = Command::new("tar");
    tar.current_dir(node.dir()).args(left_out).args(["--numeric-owner", "--sparse", "-czf"]).arg(path);
    run(tar.args(["data", "worker", "backup", "answers.json"]));
}

/// The node is at the floor or above it, and answers as the release did at each level from there on.
async fn assert_answers_at_every_level(node: &Node, answers: &Value) {
    let first = u32::try_from(node.get("/cluster").await.body["feature_level"].as_u64().unwrap()).unwrap();
    assert!(first >= FLOOR, "the node is ready at level {first}");
    for level in first..=NEWEST {
        if level > first {
            assert_eq!(node.ask("POST", "/cluster/feature-level").send().await.body["feature_level"], level);
        }
        for (path, then) in answers.as_object().unwrap() {
            assert_contains(&node.get(path).await.body, then, path);
        }
    }
}

/// The node answers as the release did, knows its idempotency keys and tokens, and has a waiting job run on its files.
async fn assert_goes_on(node: &Node, answers: &Value) -> Worker {
    assert_answers_at_every_level(node, answers).await;
    assert!(answers.get(format!("/jobs/{}", submit_parent(node))).is_some(), "a repeated submission is another job");
    assert!(cli(node, "--local=data token list").contains("shop"));
    let joiner = worker(node, JOIN);
    cli(node, "job wait --wait-timeout 120 --tag child");
    cli(node, "job result --tag child --output-dir outputs");
    let output = fs::read(node.dir().join("outputs/large")).unwrap();
    assert_eq!(Digest::of(&output), Digest::of(format!("{0}{0}end\n", large()).as_bytes()));
    joiner
}

#[tokio::test]
async fn the_data_directories_of_every_release_open_whole() {
    let current = samples::path(env!("CARGO_PKG_VERSION"));
    if std::env::var_os("UPDATE_GOLDENFILES").is_some() && !current.exists() {
        write_sample(&current).await;
    }
    for version in RELEASES {
        let (dir, answers) = unpack(version);
        let node = Node::start_in(dir, &SETTINGS).await;
        let _worker = assert_goes_on(&node, &answers).await;
        assert_eq!(cli(&node, &format!("job logs --stream stderr {}", submit_parent(&node))), "copying");
    }
}

/// The kill comes as soon as possible. The scenarios with three nodes slow the disks, and so reach the other moments.
#[tokio::test]
async fn a_node_of_an_old_release_loses_nothing_if_it_is_killed_during_its_raise() {
    for version in &RELEASES[..5] {
        let (dir, answers) = unpack(version);
        let mut process = node::spawn(dir.path(), &[&SETTINGS[..], &[("RUST_LOG", "info")]].concat());
        let began = clock::instant();
        while !fs::read_to_string(dir.path().join("log")).unwrap().contains("raising the feature level") {
            assert!(began.elapsed() < Duration::from_secs(60), "the node of {version} begins no raise");
            process.must_run();
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        process.signal(Signal::SIGKILL);
        until(Duration::from_secs(60), "the node ends", async || process.exited()).await;
        assert_goes_on(&Node::start_in(dir, &SETTINGS).await, &answers).await;
    }
}

#[tokio::test]
async fn the_backup_of_every_release_is_restored_whole() {
    for version in RELEASES {
        let (dir, mut answers) = unpack(version);
        // A restore leaves a gap in the attempt numbers of unfinished jobs.
        for job in answers.as_object_mut().unwrap().values_mut().filter(|job| job["state"] == "pending") {
            job.as_object_mut().unwrap().remove("attempt");
        }
        let path = |name| dir.path().join(name);
        fs::rename(path("data"), path("old")).unwrap();
        write_key(&path("node.key"), 3);
        let id = run(Command::new(COORDINATOR).args(["identity", "--key-file"]).arg(path("node.key")));
        let members = format!("/ip4/127.0.0.1/tcp/1/p2p/{}", id.trim());
        let mut restore = Command::new(COORDINATOR);
        restore.current_dir(&dir).env("CIRO__NODE__KEY_FILE", "node.key").env("CIRO__NETWORK__NAME", "ciro-test");
        run(restore.args(["cluster", "restore", "backup", "--data-dir", "data", "--members", &members]));
        // From 0.8.0 on, a backup has the stored files.
        if RELEASES[..6].contains(&version) {
            fs::rename(path("old/files"), path("data/files")).unwrap();
        }
        assert_goes_on(&Node::start_in(dir, &SETTINGS).await, &answers).await;
    }
}
