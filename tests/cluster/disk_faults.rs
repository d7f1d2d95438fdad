//! Damaged and full disks: what the affected node refuses, and how the others continue.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::Value;

use crate::harness::cluster::{Cluster, LONG_ELECTION_TIMEOUTS};
use crate::{secs, until};

fn log_of(cluster: &Cluster, node: usize) -> PathBuf {
    cluster.nodes[node].dir.join("data/store/db/db")
}

/// Zeroes the last used page of the log, which has the newest acknowledged entries.
fn damage_log_end(log: &Path) {
    let mut bytes = fs::read(log).unwrap();
    let end = bytes.iter().rposition(|byte| *byte != 0).unwrap() + 1;
    bytes[end.saturating_sub(4096)..end].fill(0);
    fs::write(log, bytes).unwrap();
}

/// Starts `node`, which must exit by itself. Returns its exit code and log.
async fn refused(cluster: &mut Cluster, node: usize) -> (Option<i32>, String) {
    let before = cluster.log(node).len();
    cluster.launch(node);
    let process = cluster.nodes[node].process.take().unwrap();
    let status = process.wait(secs(30)).await;
    (status.code(), cluster.log(node).split_off(before))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_with_a_damaged_disk_refuses_to_start() {
    let mut cluster = Cluster::start(3, 1).await;
    let follower = cluster.follower().await;
    for _ in 0..4 {
        let mark = cluster.client.mark(0.0);
        let ticket = cluster.client.submit(follower, &mark).await;
        cluster.client.ended(follower, &ticket.id, secs(60)).await;
    }
    cluster.kill(follower);
    let log = log_of(&cluster, follower);
    let whole = fs::read(&log).unwrap();

    damage_log_end(&log);
    for _ in 0..2 {
        let (code, said) = refused(&mut cluster, follower).await;
        assert_eq!(code, Some(1), "{said}");
        assert!(said.contains("store") && said.contains("its end is lost"), "{said}");
        assert!(
            said.contains("cluster remove") && said.contains("cluster invite") && said.contains("--join"),
            "{said}"
        );
    }
    let leader = cluster.leader().await;
    let ticket = cluster.client.submit(leader, &cluster.client.mark(0.0)).await;
    cluster.client.ended(leader, &ticket.id, secs(60)).await;

    let data = cluster.nodes[follower].dir.join("data");
    let key = fs::read(data.join("node.key")).unwrap();
    fs::remove_file(data.join("node.key")).unwrap();
    let (code, said) = refused(&mut cluster, follower).await;
    assert!(code == Some(1) && said.contains("node.key is missing") && said.contains("put the key back"), "{said}");
    assert!(!data.join("node.key").exists(), "a new identity was created for the old data");
    fs::write(data.join("node.key"), key).unwrap();
    run_private(&data.join("node.key"));

    // With the original bytes the node starts again: the disk was not at fault.
    fs::write(&log, whole).unwrap();
    cluster.restart(follower).await;
    cluster.finish().await;
}

fn run_private(key: &Path) {
    use std::os::unix::fs::PermissionsExt as _;
    fs::set_permissions(key, fs::Permissions::from_mode(0o600)).unwrap();
}

async fn storage_health(cluster: &Cluster, node: usize) -> Value {
    let answer = cluster.client.get(node, "/health").await.expect("the node answers");
    answer.body["components"]["storage"]["status"].clone()
}

/// Waits until `node` refuses a submission because `whose` disk is full. Elections can cause other refusals before.
async fn full(cluster: &Cluster, node: usize, whose: &str) {
    until(secs(20), &format!("node {node} says that {whose} disk is full"), async || {
        let answer = cluster.client.try_submit(node, &cluster.client.mark(0.0)).await?;
        (answer.status == 503 && answer.code() == "storage_full").then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_a_full_disk_refuses_jobs_serves_reads_and_recovers() {
    let mut cluster = Cluster::start(3, 1).await;
    let leader = cluster.leader().await;
    let follower = cluster.follower().await;
    let before = cluster.client.submit(follower, &cluster.client.mark(0.0)).await;
    cluster.client.ended(follower, &before.id, secs(60)).await;

    let little = Some(100 << 20);
    cluster.nodes[follower].machine.free_space(little);
    full(&cluster, follower, "its").await;
    assert_eq!(storage_health(&cluster, follower).await, "unhealthy");
    let job = cluster.client.get(follower, &format!("/jobs/{}", before.id)).await.expect("the node answers");
    assert_eq!((job.status, &job.body["state"]), (200, &"completed".into()), "a read failed");
    let elsewhere = cluster.client.submit(leader, &cluster.client.mark(0.0)).await;
    cluster.client.ended(follower, &elsewhere.id, secs(60)).await;

    cluster.nodes[follower].machine.free_space(None);
    until(secs(20), "the node has room", async || {
        (storage_health(&cluster, follower).await == "healthy").then_some(())
    })
    .await;
    let after = cluster.client.submit(follower, &cluster.client.mark(0.0)).await;
    cluster.client.ended(follower, &after.id, secs(60)).await;

    // A node that starts on a full disk releases its reserved space, logs that, and serves reads.
    cluster.kill(follower);
    cluster.nodes[follower].machine.free_space(Some(0));
    cluster.restart(follower).await;
    cluster.until_logged(follower, "disk full, released the ballast").await;
    full(&cluster, follower, "its").await;
    let job = cluster.client.get(follower, &format!("/jobs/{}", after.id)).await.expect("the node answers");
    assert_eq!((job.status, &job.body["state"]), (200, &"completed".into()), "a read failed");
    cluster.nodes[follower].machine.free_space(None);
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_with_a_full_disk_hands_over_to_the_node_with_room() {
    let mut cluster = Cluster::start_with(3, 0, &LONG_ELECTION_TIMEOUTS).await;
    let leader = cluster.leader().await;
    let (also_full, with_room) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.nodes[also_full].machine.free_space(Some(100 << 20));
    full(&cluster, also_full, "its").await;
    cluster.nodes[leader].machine.free_space(Some(100 << 20));
    let handed = until(secs(30), "the leader hands over", async || {
        Some(cluster.client.get(leader, "/cluster").await?.body["handed_over"].take()).filter(Value::is_object)
    })
    .await;
    assert_eq!(handed["reason"], "storage_full");
    assert_eq!(cluster.leader().await, with_room);
    cluster.client.submit(with_room, &cluster.client.mark(0.0)).await;

    // Now no node has room, so the leader stays. A node with room, which cannot lead because of its clock, says
    // why jobs are refused.
    cluster.nodes[with_room].machine.free_space(Some(100 << 20));
    cluster.until_logged(with_room, "no other voter is in a clearly better condition").await;
    assert_eq!(cluster.leader().await, with_room);
    cluster.nodes[leader].machine.wall_clock(3_600_000);
    cluster.nodes[leader].machine.free_space(None);
    until(secs(30), "the node names the full leader", async || {
        let health = cluster.client.get(leader, "/health").await?.body["components"].take();
        let is_named = health["storage"]["detail"].as_str()?.contains("the disk of leader");
        let is_degraded = health["storage"]["status"] == "degraded";
        (is_named && is_degraded).then_some(())
    })
    .await;
}

/// Flips a bit in the middle of the newest snapshot of `node`.
fn damage_newest_snapshot(cluster: &Cluster, node: usize) {
    let snapshots = fs::read_dir(cluster.nodes[node].dir.join("data/store/files/snapshots")).unwrap();
    let paths = snapshots.map(|entry| entry.unwrap().path());
    let newest = paths.filter(|path| path.extension().is_some_and(|kind| kind == "snapshot")).max().unwrap();
    let mut bytes = fs::read(&newest).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(newest, bytes).unwrap();
}

/// Checks that the leader reports a voter that it has not heard for long.
async fn until_reported_dead(cluster: &Cluster, leader: usize, dead: usize) {
    let id = &cluster.nodes[dead].id;
    until(secs(30), "the leader reports the dead voter", async || {
        let reported = cluster.client.get(leader, "/cluster").await?.body;
        (reported["dead_voters"].as_array()?.as_slice() == [Value::from(id.as_str())]).then_some(())
    })
    .await;
    let health = cluster.client.get(leader, "/health").await.expect("the node answers").body;
    let raft = &health["components"]["raft"];
    assert!(raft["status"] == "degraded" && raft["detail"].to_string().contains(id), "{health}");
    let metrics = cluster.client.get(leader, "/metrics?format=json").await.expect("the node answers").body;
    assert_eq!(metrics["metrics"]["ciro_raft_voters_dead"]["samples"][0]["value"], 1.0, "{metrics}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside a_follower_with_a_damaged_disk_refuses_to_start"]
async fn a_leader_with_a_damaged_snapshot_gives_leadership_away() {
    let [min, max] = LONG_ELECTION_TIMEOUTS;
    let settings = [min, max, ("CIRO__CLUSTER__SNAPSHOT_EVERY_ENTRIES", "100"), ("CIRO__CLUSTER__KEEP_ENTRIES", "0")];
    let room_for_jobs = ("CIRO__CLUSTER__MIN_FREE_DISK_MB", "16");
    let mut cluster = Cluster::start_with(3, 1, &[&settings[..], &[room_for_jobs]].concat()).await;
    let leader = cluster.leader().await;
    let late = cluster.follower().await;
    let last = cluster.client.get(late, "/cluster").await.unwrap().body["last_log_index"].as_u64().unwrap();
    cluster.kill(late);
    until(secs(60), "the leader has purged entries that the late node needs", async || {
        cluster.client.submit(leader, &cluster.client.mark(0.0)).await;
        (cluster.client.get(leader, "/cluster").await?.body["purged_index"].as_u64()? > last).then_some(())
    })
    .await;
    until_reported_dead(&cluster, leader, late).await;

    // The leader's snapshot is damaged, and there is no space for a new one.
    cluster.nodes[leader].machine.free_space(Some(32 << 20));
    damage_newest_snapshot(&cluster, leader);
    cluster.launch(late);
    let handed = until(secs(30), "the leader gives leadership away", async || {
        let reported = cluster.client.get(leader, "/cluster").await?.body;
        (reported["handed_over"]["reason"] == "snapshot").then(|| reported["handed_over"].clone())
    })
    .await;
    assert!(handed["detail"].to_string().contains("damaged"), "{handed}");
    cluster.ready(late).await;
    assert_ne!(cluster.leader().await, leader);
    cluster.finish().await;
}
