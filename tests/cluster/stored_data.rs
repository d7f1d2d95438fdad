//! Clusters that a release has left behind: three nodes that were killed under load, a worker, and a backup.
//!
//! The samples are in `tests/integration/stored_data/clusters`, and are never rewritten. The release's own programs wrote
//! them at the feature level in their names. Node 0 has no snapshot, and the other two have theirs at different indexes,
//! so each replays another part of the log. The worker has a result that it could not deliver any more. `sample.json`
//! has what that cluster answered before the backup, and the ids of its jobs.

use std::path::PathBuf;
use std::time::Duration;

use ciro_base::clock;
use ciro_domain::Digest;
use ciro_domain::basics::feature_level::{FLOOR, NEWEST};
use rand::RngExt as _;
use serde_json::{Value, json};

use crate::harness::cluster::Cluster;
use crate::harness::samples::assert_contains;
use crate::upgrade::{level, raise_to};
use crate::{secs, until};

const SAMPLES: [&str; 4] = ["0.1.0-level-1", "0.1.0-level-2", "0.7.0-level-4", "0.7.0-level-8"];

/// This worker lacks the type of the undelivered result, so that job cannot run again.
const WORKER: &str = "[jobs.later]\ncommand = ['cat']\n";

struct Stored {
    cluster: Cluster,
    dir: PathBuf,
    sample: Value,
}

impl Stored {
    async fn unpack(name: &str, clock_settle_secs: &str) -> Self {
        println!("sample {name}");
        let settings = vec![("CIRO__CLUSTER__CLOCK_SETTLE_SECS".to_owned(), clock_settle_secs.to_owned())];
        let (cluster, dir) = Cluster::of_sample(&format!("clusters/{name}"), settings).await;
        let sample = serde_json::from_slice(&std::fs::read(dir.join("sample.json")).unwrap()).unwrap();
        Self { cluster, dir, sample }
    }

    /// Starts the nodes with clocks that show this long after the kill, so that nothing has expired however old the sample is.
    fn launch_after(&mut self, pause: Duration) {
        let now = i64::try_from(clock::now().0).unwrap();
        let then = self.sample["killed_at_ms"].as_i64().unwrap() + i64::try_from(pause.as_millis()).unwrap();
        for node in 0..3 {
            self.cluster.nodes[node].machine.wall_clock(then - now);
            self.cluster.launch(node);
        }
    }

    fn texts(&self, key: &str) -> impl Iterator<Item = &str> {
        self.sample[key].as_array().unwrap().iter().map(|text| text.as_str().unwrap())
    }

    async fn get(&self, node: usize, path: &str) -> Value {
        let answer = self.cluster.client.get(node, path).await.expect("the node answers");
        assert_eq!(answer.status, 200, "{path} on node {node}: {answer:?}");
        answer.body
    }

    /// The cluster has the jobs, results, bills and files that the release had. The nodes answer in turn, and
    /// [`Cluster::finish`] compares their hashes.
    async fn assert_unchanged(&self) {
        for (turn, (path, then)) in self.sample["answers"].as_object().unwrap().iter().enumerate() {
            assert_contains(&self.get(turn % 3, path).await, then, path);
        }
        for (number, id) in self.texts("small").enumerate() {
            let result = self.get(number % 3, &format!("/jobs/{id}/result")).await;
            assert_eq!(result["output_sha256"], Digest::of(number.to_string().as_bytes()).to_string());
        }
        for sha256 in self.texts("files") {
            let bytes = self.cluster.cli(0, &["file", "get", sha256]);
            assert_eq!(hex::encode(Digest::of(bytes.as_bytes()).0), sha256);
        }
    }

    /// The cluster serves at the floor, is raised to the newest level, and completes the job that has waited.
    async fn assert_goes_on(&mut self) {
        self.cluster.all_ready().await;
        for node in 0..3 {
            assert_eq!(level(&self.cluster, node).await, FLOOR);
        }
        self.assert_unchanged().await;
        raise_to(&self.cluster, NEWEST).await;
        self.assert_unchanged().await;
        self.assert_completes("waiting", "has waited").await;
    }

    async fn assert_completes(&self, key: &str, output: &str) {
        let id = self.sample[key].as_str().unwrap();
        assert_eq!(self.cluster.client.ended(0, id, secs(60)).await["state"], "completed");
        assert_eq!(self.cluster.cli(0, &["job", "result", id]), output);
    }

    /// Nothing is lost of what the cluster acknowledged or its worker computed after the backup.
    async fn assert_has_the_end_of_the_log(&self) {
        for id in self.texts("after_backup") {
            assert_eq!(self.get(0, &format!("/jobs/{id}")).await["state"], "pending");
        }
        self.assert_completes("undelivered", "was undelivered").await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_killed_cluster_of_a_release_serves_after_one_start_and_has_lost_nothing() {
    for name in SAMPLES {
        let mut stored = Stored::unpack(name, "0").await;
        stored.launch_after(secs(1));
        stored.cluster.add_worker_with(WORKER);
        stored.assert_goes_on().await;
        stored.assert_has_the_end_of_the_log().await;
        stored.cluster.finish().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_oldest_cluster_loses_nothing_if_it_is_killed_during_its_raise() {
    kill_during_the_raise(&SAMPLES[..1]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside the_oldest_cluster_loses_nothing_if_it_is_killed_during_its_raise"]
async fn later_clusters_lose_nothing_if_they_are_killed_during_their_raise() {
    kill_during_the_raise(&SAMPLES[1..3]).await;
}

async fn kill_during_the_raise(names: &[&str]) {
    for name in names {
        let mut stored = Stored::unpack(name, "0").await;
        // The raise waits for the syncs of the leader and of a follower, so the kill can come before, between or after.
        stored.cluster.slow_disks(Duration::from_millis(100));
        stored.launch_after(secs(1));
        let has_begun = async || (0..3).find(|node| stored.cluster.log(*node).contains("raising the feature level"));
        until(secs(120), "a leader begins the raise", has_begun).await;
        tokio::time::sleep(Duration::from_millis(stored.cluster.rng.random_range(0..200))).await;
        (0..3).for_each(|node| stored.cluster.kill(node));

        stored.cluster.slow_disks(Duration::ZERO);
        (0..3).for_each(|node| stored.cluster.launch(node));
        stored.cluster.add_worker_with(WORKER);
        stored.assert_goes_on().await;
        stored.assert_has_the_end_of_the_log().await;
        stored.cluster.finish().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_backups_of_the_first_release_are_restored_at_the_floor() {
    restore(&SAMPLES[..2]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside the_backups_of_the_first_release_are_restored_at_the_floor"]
async fn the_backups_of_later_clusters_are_restored_at_the_floor() {
    restore(&SAMPLES[2..]).await;
}

async fn restore(names: &[&str]) {
    for name in names {
        let mut stored = Stored::unpack(name, "0").await;
        stored.cluster.replace_nodes();
        let backup = stored.dir.join("backup");
        for node in 0..3 {
            let (code, _, why) = stored.cluster.cli_on_stopped(node, &["cluster", "restore", backup.to_str().unwrap()]);
            assert_eq!(code, Some(0), "{why}");
            assert_eq!(why.contains("the feature level was raised"), stored.sample["level"] != FLOOR, "{why}");
        }
        stored.launch_after(secs(1));
        stored.cluster.add_worker_with(WORKER);
        stored.assert_goes_on().await;
        let has_raised = |node| stored.cluster.log(node).contains("raising the feature level");
        assert!(!(0..3).any(has_raised), "the restore has left the raise to a leader");
        stored.cluster.finish().await;
    }
}

/// After a pause of days, the leader writes nothing until it trusts its clock. So the raise has to wait.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn below_the_floor_a_node_only_tells_how_it_is() {
    let mut stored = Stored::unpack(SAMPLES[0], "3600").await;
    stored.launch_after(secs(2 * 86_400));
    let leader = stored.cluster.leader().await;
    let client = &stored.cluster.client;
    let (job, body) = (format!("/jobs/{}", stored.texts("small").next().unwrap()), json!({"type": "a", "payload": ""}));
    let (read, written) = tokio::join!(client.get(leader, &job), client.post(leader, "/jobs", "early", &body));
    for answer in [read, written, client.get(leader, "/health/ready").await] {
        assert_eq!(answer.as_ref().map(|answer| answer.status), Some(503), "{answer:?}");
    }
    assert_eq!(json!(level(&stored.cluster, leader).await), stored.sample["level"]);
    let health = client.get(leader, "/health").await.unwrap().body;
    let [raft, workers] = ["raft", "workers"].map(|name| health["components"][name]["detail"].as_str().unwrap());
    assert!(raft.contains("clock") && workers.contains("install ciro-worker 0.7.0"), "{health}");
}
