//! A cluster is upgraded node by node under load, and downgraded again as long as its feature level allows that.

mod bound;
mod elections;
mod floor;
mod people;
mod under_way;

use std::path::{Path, PathBuf};

use ciro_domain::Digest;
use ciro_domain::basics::feature_level::{FLOOR, NEWEST};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use self::bound::BoundClient;
use self::people::People;
use self::under_way::UnderWay;
use crate::harness::client::Mark;
use crate::harness::cluster::Cluster;
use crate::harness::load::Counted;
use crate::harness::programs::{clean, coordinator, run};
use crate::{secs, until};

/// The newest feature level that the build supports. With the floor, it stands for the previous release.
const NEWEST_LEVEL: &str = "CIRO_TEST_NEWEST_LEVEL";

const RAISE: [&str; 3] = ["cluster", "feature-level", "--raise"];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_can_be_downgraded_until_its_feature_level_is_raised() {
    let mut cluster = Cluster::start_with(3, 2, &[(NEWEST_LEVEL, "8")]).await;
    let jobs = Counted::start(&cluster, 3);

    // Two nodes are upgraded. The level can not be raised while the third one is old. One node is downgraded.
    rebuild(&mut cluster, &[0, 1], NEWEST).await;
    let refused = cluster.cli_fails(0, &RAISE);
    let behind = format!("{} supports levels up to {FLOOR}", cluster.nodes[2].id);
    assert!(refused.contains("not every member supports feature level 9") && refused.contains(&behind), "{refused}");
    rebuild(&mut cluster, &[1], FLOOR).await;
    assert_eq!(level(&cluster, 1).await, FLOOR);

    // All nodes are upgraded, and the level is raised.
    rebuild(&mut cluster, &[1, 2], NEWEST).await;
    raise_to(&cluster, NEWEST).await;
    assert_eq!(raise(&cluster, 1), json!({"feature_level": NEWEST, "raised": false}));

    // A downgrade is impossible now. The node refuses to start and says what to do.
    let old = cluster.follower().await;
    cluster.kill(old);
    cluster.set(NEWEST_LEVEL, &FLOOR.to_string());
    cluster.launch(old);
    let process = cluster.nodes[old].process.take().expect("the node was started");
    let log = process.log();
    let status = process.wait(secs(30)).await;
    let said = std::fs::read_to_string(log).unwrap();
    assert!(!status.success() && said.contains("start the newer build"), "{status}");
    cluster.set(NEWEST_LEVEL, &NEWEST.to_string());
    cluster.restart(old).await;

    let accepted = jobs.stop().await;
    println!("{accepted} jobs accepted meanwhile");
    assert!(accepted > 50, "too few jobs were accepted: {accepted}");
    cluster.finish().await;
}

/// The directory with the programs of the last release.
pub fn last_release() -> PathBuf {
    std::env::var_os("CIRO_TEST_RELEASE_BUILD").expect("a directory with its programs").into()
}

/// The documented upgrade. Nodes and workers keep their directories, command lines and configuration files. The level is
/// raised while all workers are old.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all upgrade: needs the programs of the last release"]
async fn the_last_release_is_replaced_under_load_and_nothing_is_lost() {
    let older = last_release();
    let mut cluster = Cluster::start_older(&older, 3, 2, vec![]).await;
    let jobs = Counted::start(&cluster, 2);
    let long = Mark { timeout_secs: 1_200, ..cluster.client.mark(1_000.0) };
    let long = cluster.client.submit(0, &long).await;
    cluster.client.in_state(0, &long.id, "running", secs(20)).await;
    let python: PathBuf = std::env::var_os("CIRO_TEST_RELEASE_PYTHON").expect("a Python with the old package").into();
    let program = older.join("ciro-coordinator");
    let under_way = UnderWay::start(&mut cluster).await;
    let bound = BoundClient::start(&mut cluster).await;
    let people = People::start(&mut cluster, program.clone(), python.clone()).await;
    let mut script = OldScript { program, python, submitted: vec![], people, bound };
    script.run(&cluster).await;

    cluster.take_this_build();
    let mut old = vec![0, 1, 2];
    while !old.is_empty() {
        let leader = cluster.leader().await;
        let follower = old.iter().position(|node| *node != leader);
        let next = old.remove(follower.unwrap_or(0));
        rebuild(&mut cluster, &[next], NEWEST).await;
        script.run(&cluster).await;
    }
    raise_to(&cluster, NEWEST).await;
    script.run(&cluster).await;
    assert_eq!(submit_file(&coordinator(), &cluster, 0), script.submitted[0]);
    let job = cluster.client.in_state(0, &long.id, "running", secs(20)).await;
    assert_eq!((&job["attempt"], cluster.executions(&long.name)), (&json!(1), 1), "{job}");

    script.finish(&mut cluster).await;
    under_way.finish(&mut cluster).await;

    // Workers need no token.
    cluster.log_in().await;
    cluster.cli(0, &["access", "require"]);
    let job = cluster.client.submit(1, &cluster.client.mark(0.1)).await;
    assert_eq!(cluster.client.ended(1, &job.id, secs(40)).await["state"], "completed");

    replace_workers(&mut cluster).await;
    assert_eq!(cluster.client.ended(0, &long.id, secs(40)).await["state"], "completed");
    let accepted = jobs.stop().await;
    println!("{accepted} jobs accepted meanwhile");
    assert!(accepted > 50, "hardly a job was accepted: {accepted}");
    for node in 0..3 {
        let metrics = cluster.client.get(node, "/metrics?format=json").await.expect("the node answers").body;
        assert_eq!(metrics["metrics"]["ciro_raft_states_differ"]["samples"][0]["value"], 0.0, "node {node}");
    }
    cluster.finish().await;
}

/// A user's script on the command line and the Python package of the last release.
struct OldScript {
    program: PathBuf,
    python: PathBuf,
    submitted: Vec<String>,
    people: People,
    bound: BoundClient,
}

impl OldScript {
    /// Repeats all earlier submissions, which stay one job each, and takes a new job to its output.
    async fn run(&mut self, cluster: &Cluster) {
        for (number, id) in self.submitted.iter().enumerate() {
            assert_eq!(&submit_file(&self.program, cluster, number), id);
        }
        let number = self.submitted.len();
        let id = submit_file(&self.program, cluster, number);
        let job = |args: &[&str]| job_command(&self.program, cluster, number, args);
        job(&["wait", "--wait-timeout", "120", &id]);
        assert!(job(&["result", &id]).starts_with(&hex::encode(Digest::of(b"input").0)));
        job(&["list"]);
        let version = run(clean(self.program.clone()).arg("-V"));
        run(clean(self.python.clone()).args(["-c", include_str!("upgrade.py"), &cluster.api(number % 3), &version]));
        self.people.repeat(cluster).await;
        self.bound.pay(cluster).await;
        self.submitted.push(id);
    }

    async fn finish(self, cluster: &mut Cluster) {
        self.people.finish(cluster).await;
        self.bound.finish(cluster).await;
    }
}

/// Submits a file with the idempotency key of this number, and returns the job's id.
fn submit_file(program: &Path, cluster: &Cluster, number: usize) -> String {
    let (file, key) = (cluster.file("input", b"input"), format!("script-{number}"));
    let args = ["submit", "--type", "sha256", "--priority", "10", "--idempotency-key", &key, &file];
    job_command(program, cluster, number, &args).trim().to_owned()
}

fn job_command(program: &Path, cluster: &Cluster, turn: usize, args: &[&str]) -> String {
    run(clean(program.to_owned()).args(["--node", &cluster.api(turn % 3), "job"]).args(args))
}

async fn replace_workers(cluster: &mut Cluster) {
    for worker in 0..2 {
        stop_worker(cluster, worker).await;
        cluster.launch_worker(worker);
        cluster.workers_online(2).await;
    }
}

async fn stop_worker(cluster: &mut Cluster, worker: usize) {
    let mut process = cluster.workers[worker].process.take().expect("the worker runs");
    process.signal(Signal::SIGTERM);
    assert!(process.wait(secs(30)).await.success());
}

pub async fn raise_to(cluster: &Cluster, wanted: u32) {
    assert_eq!(raise(cluster, 0)["feature_level"], wanted);
    for node in 0..3 {
        let is_raised = async || (level(cluster, node).await == wanted).then_some(());
        until(secs(20), "the level is raised everywhere", is_raised).await;
    }
}

/// Stops these nodes cleanly, one after the other, and restarts them as another build.
pub async fn rebuild(cluster: &mut Cluster, nodes: &[usize], newest: u32) {
    cluster.set(NEWEST_LEVEL, &newest.to_string());
    for node in nodes {
        let mut process = cluster.nodes[*node].process.take().expect("the node runs");
        process.signal(Signal::SIGTERM);
        assert!(process.wait(secs(20)).await.success());
        cluster.restart(*node).await;
    }
}

fn raise(cluster: &Cluster, node: usize) -> Value {
    serde_json::from_str(&cluster.cli(node, &[&["--json"][..], &RAISE].concat())).unwrap()
}

pub async fn level(cluster: &Cluster, node: usize) -> u32 {
    let answer = cluster.client.get(node, "/cluster").await.expect("the node answers");
    answer.body["feature_level"].as_u64().unwrap().try_into().unwrap()
}
