//! Large outputs while disks are full or read-only, and what makes an output evictable.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use serde_json::{Value, json};

use crate::files::{put, random, until_health};
use crate::harness::cluster::Cluster;
use crate::harness::programs::{clean, coordinator};
use crate::{secs, until};

const TYPES: &str = "[jobs.noise]\ncommand = ['head', '-c', '1048576', '/dev/urandom']\n";

/// Enough for the log, but not for files.
const NO_ROOM_FOR_FILES: Option<u64> = Some(400 << 20);

/// Returns the completed job.
async fn run_job(cluster: &Cluster, node: usize, key: &str) -> Value {
    let made = cluster.client.accepted(node, key, &json!({"type": "noise", "payload": ""})).await;
    cluster.client.in_state(node, made.body["id"].as_str().unwrap(), "completed", secs(90)).await
}

async fn until_listed(cluster: &Cluster, what: &str, holds: impl Fn(&[Value]) -> bool) {
    until(secs(60), what, async || {
        holds(cluster.client.get(0, "/files").await?.body["files"].as_array()?).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_cannot_store_an_output_hands_over() {
    let mut cluster = Cluster::start(3, 0).await;
    cluster.add_worker_with(TYPES);
    let first = cluster.leader().await;
    cluster.nodes[first].machine.read_only_files(true);
    assert_eq!(run_job(&cluster, first, "read-only").await["output_stored"], true);
    until_health(&cluster, first, "unhealthy", "cannot write files").await;
    let second = cluster.leader().await;
    assert_ne!(second, first);
    cluster.nodes[first].machine.read_only_files(false);
    until_health(&cluster, first, "healthy", "1 file,").await;

    cluster.nodes[second].machine.free_space(NO_ROOM_FOR_FILES);
    assert_eq!(run_job(&cluster, second, "full").await["output_stored"], true);
    assert_ne!(cluster.leader().await, second);
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_output_without_room_is_named_and_is_copied_when_there_is_room() {
    let mut cluster = Cluster::start(1, 0).await;
    let worker = cluster.add_worker_with(TYPES);
    cluster.nodes[0].machine.free_space(NO_ROOM_FOR_FILES);
    let job = run_job(&cluster, 0, "full").await;
    let id = job["id"].as_str().unwrap();
    assert_eq!(job["output_stored"], false);
    until_health(&cluster, 0, "degraded", "1 output is only on its worker").await;
    let waited = clean(coordinator()).args(["--node", &cluster.api(0), "job", "wait", id]).output().unwrap();
    let said = String::from_utf8_lossy(&waited.stderr);
    assert!(waited.status.success() && said.contains(&format!("does not store the output of job {id}")), "{said}");

    cluster.nodes[0].machine.free_space(None);
    until_health(&cluster, 0, "healthy", "1 file,").await;
    cluster.kill_worker(worker);
    assert_eq!(cluster.client.output(0, id, None).await.unwrap().1.len(), 1 << 20);
    let removed = cluster.client.delete(0, &format!("/workers/{}", job["worker_id"].as_str().unwrap())).await.unwrap();
    assert!(removed.status < 300, "{removed:?}");
    assert_eq!(cluster.client.get(0, &format!("/jobs/{id}/logs")).await.unwrap().code(), "no_log");
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_an_output_that_has_arrived_whole_becomes_spare_and_not_in_its_first_hours() {
    let mut cluster = Cluster::start(1, 0).await;
    cluster.add_worker_with(TYPES);
    let mut ids = Vec::new();
    for key in ["last-byte", "broken-off", "whole", "whole-and-closed-by-the-node"] {
        ids.push(run_job(&cluster, 0, key).await["id"].as_str().unwrap().to_owned());
    }
    let ask = |id: &str| {
        let mut stream = TcpStream::connect(cluster.api(0).trim_start_matches("http://")).unwrap();
        write!(stream, "GET /jobs/{id}/output HTTP/1.1\r\nhost: node\r\nconnection: close\r\n\r\n").unwrap();
        stream
    };
    assert_eq!(cluster.client.output(0, &ids[0], Some("bytes=-1")).await.unwrap().0, 206);
    let mut broken = ask(&ids[1]);
    broken.read_exact(&mut [0; 1_000]).unwrap();
    // The kernel takes the rest meanwhile.
    tokio::time::sleep(Duration::from_millis(500)).await;
    drop(broken);
    cluster.cli(0, &["job", "result", &ids[2], "--output", &cluster.file("output", b"")]);
    ask(&ids[3]).read_to_end(&mut Vec::new()).unwrap();
    until_listed(&cluster, "no output is spare yet", |files| files.iter().all(|file| file["spare"] == false)).await;

    let digest = async |id| cluster.client.result(0, id).await["output_sha256"].clone();
    let arrived = [digest(&ids[2]).await, digest(&ids[3]).await];
    // A node that runs distrusts a jump of its clock. The log's clock moves with a write.
    assert_eq!(put(&cluster.client, 0, b"later").await.status, 201);
    // Seven hours pass in steps, since files do not age over a long stop.
    for step in 1..=5 {
        cluster.stop(0).await;
        cluster.nodes[0].machine.wall_clock(step * 84 * 60_000);
        cluster.restart(0).await;
        assert_eq!(put(&cluster.client, 0, b"later").await.status, 200);
    }
    until_listed(&cluster, "the outputs that arrived are spare", |files| {
        files.iter().all(|file| file["spare"] == arrived.contains(&file["sha256"]))
    })
    .await;

    // The disk is the limit, not the quota. It stays that full in this test, so the upload fails all the same.
    cluster.nodes[0].machine.free_space(Some((512 << 20) + 100_000));
    put(&cluster.client, 0, &random(300_000)).await;
    until_listed(&cluster, "one spare file was evicted", |files| files.len() == 4).await;
    cluster.until_logged(0, "evicting spare files").await;
    cluster.finish().await;
}
