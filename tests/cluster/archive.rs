//! Finished jobs in the archive on disk: readable as before on every node, kept after crashes and restores, and removed
//! by retention.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use serde_json::{Value, json};

use crate::harness::cluster::Cluster;
use crate::{secs, until};

/// Parts of a job that every node can show: of any job, and of a completed one.
const ANY: &[&str] = &["", "/status", "/events", "/explain", "/submission"];
const COMPLETED: &[&str] = &["", "/status", "/result", "/events", "/explain", "/receipt", "/submission"];

/// The minimum number of finished jobs that stay in memory, and the size of an archive segment.
const HOT: usize = 16;
const SEGMENT: usize = 256;

/// With this many finished jobs, the first segment is sealed.
const FULL: usize = HOT + SEGMENT;

/// Jobs that are submitted concurrently.
const WAVE: usize = 64;

const SETTINGS: &[(&str, &str)] = &[("CIRO__JOBS__HOT", "16"), ("CIRO__CLUSTER__SNAPSHOT_EVERY_ENTRIES", "100")];

fn body(n: usize) -> Value {
    json!({"type": "noop", "payload": "aGVsbG8=", "tags": [format!("n{}", n % 3)]})
}

/// Submits job number `n`.
async fn submit(cluster: &Cluster, node: usize, n: usize, body: &Value) -> String {
    let answer = cluster.client.accepted(node, &format!("cold-{n}"), body).await;
    answer.body["id"].as_str().expect("a job has an id").to_owned()
}

/// Submits a job and waits until it has ended.
async fn run(cluster: &Cluster, node: usize, n: usize) -> String {
    let id = submit(cluster, node, n, &body(n)).await;
    cluster.client.ended(node, &id, secs(30)).await;
    id
}

async fn run_many(cluster: &Cluster, from: usize, to: usize) -> Vec<String> {
    let mut ids = Vec::new();
    for wave in (from..to).step_by(WAVE) {
        let jobs = (wave..to.min(wave + WAVE)).map(|n| run(cluster, n % 3, n));
        ids.extend(futures::future::join_all(jobs).await);
    }
    ids
}

/// Submits jobs that no worker runs, and cancels each: two log entries per job.
async fn cancel_many(cluster: &Cluster, node: usize, from: usize, to: usize) -> Vec<String> {
    let mut ids = Vec::new();
    for n in from..to {
        let body = json!({"type": "nobody", "payload": "aGVsbG8="});
        let id = submit(cluster, node, n, &body).await;
        let answer = cluster.client.cancel(node, &id).await;
        assert_eq!(answer.status, 200, "{answer:?}");
        ids.push(id);
    }
    ids
}

/// What a node shows of a job, without the fields that depend on the time or the node.
async fn reported(cluster: &Cluster, node: usize, id: &str, parts: &[&str]) -> Vec<Value> {
    let mut all = Vec::new();
    for part in parts {
        let answer = cluster.client.get(node, &format!("/jobs/{id}{part}")).await.expect("the node answers");
        assert_eq!(answer.status, 200, "{part}: {answer:?}");
        let mut body = answer.body;
        for volatile in ["applied_index", "issuer", "ask_node", "queue_length"] {
            body.as_object_mut().unwrap().remove(volatile);
        }
        all.push(body);
    }
    all
}

async fn finished(cluster: &Cluster, node: usize) -> Value {
    cluster.client.get(node, "/status").await.expect("the node answers").body["finished_jobs"].take()
}

/// Waits until at least this many jobs are archived on every node, with all segment files. Each node has then applied
/// everything that was committed before.
async fn archived(cluster: &Cluster, least: usize) {
    for node in 0..3 {
        until(secs(30), &format!("{least} jobs are archived on node {node}"), async || {
            let answer = cluster.client.get(node, "/status?consistency=linearizable").await?;
            let reported = &answer.body["finished_jobs"];
            let on_disk = segments(cluster, node).len() as u64;
            (reported["archived"].as_u64()? >= least as u64 && reported["segments"] == on_disk).then_some(())
        })
        .await;
    }
}

fn segments(cluster: &Cluster, node: usize) -> Vec<PathBuf> {
    let dir = cluster.nodes[node].dir.join("data/store/files/archive");
    let Ok(entries) = fs::read_dir(dir) else { return Vec::new() };
    let mut paths: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "seg"));
    paths.sort();
    paths
}

async fn list(cluster: &Cluster, node: usize, query: &str) -> Vec<String> {
    let (mut ids, mut cursor) = (Vec::new(), String::new());
    loop {
        let path = format!("/jobs?limit=17&{query}{cursor}");
        let page = cluster.client.get(node, &path).await.expect("the node answers");
        assert_eq!(page.status, 200, "{page:?}");
        let jobs = page.body["jobs"].as_array().unwrap();
        ids.extend(jobs.iter().map(|job| job["id"].as_str().unwrap().to_owned()));
        let Some(next) = page.body["next_cursor"].as_str() else { return ids };
        cursor = format!("&cursor={next}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside crashes_lose_no_archived_job_and_a_damaged_segment_is_replaced"]
async fn archived_jobs_are_read_as_before_on_every_node() {
    let mut cluster = Cluster::start_with(3, 0, SETTINGS).await;
    cluster.add_noop_worker();
    cluster.workers_online(1).await;
    let leader = cluster.leader().await;
    let mut ids = run_many(&cluster, 0, 4).await;
    let probe = ids[0].clone();
    cluster.client.in_state(leader, &probe, "completed", secs(20)).await;
    let before = reported(&cluster, leader, &probe, COMPLETED).await;
    let output = cluster.client.output(leader, &probe, None).await.expect("the node answers");
    ids.extend(run_many(&cluster, 4, FULL + 20).await);
    archived(&cluster, SEGMENT).await;
    let all: BTreeSet<String> = ids.iter().cloned().collect();
    for node in 0..3 {
        assert_eq!(reported(&cluster, node, &probe, COMPLETED).await, before, "on node {node}");
        assert_eq!(cluster.client.output(node, &probe, None).await.expect("the node answers"), output);
        for query in ["state=all", "state=completed"] {
            let listed = list(&cluster, node, query).await;
            assert!(listed.is_sorted() && listed.len() == all.len(), "{} of {}", listed.len(), all.len());
            assert_eq!(listed.into_iter().collect::<BTreeSet<_>>(), all, "node {node}, {query}");
        }
        assert_eq!(list(&cluster, node, "state=failed").await, Vec::<String>::new());
        let tagged = list(&cluster, node, "state=all&tag=n1").await.len();
        assert_eq!(tagged, (0..FULL + 20).filter(|n| n % 3 == 1).count());
        let by_command =
            |limit: &str| cluster.cli(node, &["job", "list", "--state", "all", "--limit", limit]).lines().count() - 1;
        assert_eq!([by_command("10000"), by_command(&(all.len() - 1).to_string())], [all.len(), all.len() - 1]);
        let again = cluster.client.post(node, "/jobs", "cold-0", &body(0)).await.unwrap();
        assert_eq!((again.status, again.body["id"].as_str()), (200, Some(&*probe)), "a retry created another job");
        let cancel = cluster.client.delete(node, &format!("/jobs/{probe}")).await.unwrap();
        assert_eq!((cancel.status, cancel.code()), (409, "already_finished"));
        let status = cluster.client.get(node, "/status").await.unwrap().body;
        assert_eq!(status["jobs"]["completed"], FULL as u64 + 20, "{status}");
    }
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn crashes_lose_no_archived_job_and_a_damaged_segment_is_replaced() {
    let mut cluster = Cluster::start_with(3, 0, SETTINGS).await;
    cluster.add_noop_worker();
    cluster.workers_online(1).await;
    // The second of the following three rounds of 20 jobs fills the segment.
    let begun = FULL - 30;
    let mut ids = run_many(&cluster, 0, begun).await;
    // In each round the leader is killed when jobs have just ended. A segment that it sealed may be written completely,
    // partly or not at all.
    for round in 0..3 {
        let victim = cluster.leader().await;
        let from = begun + round * 20;
        let jobs = async {
            let jobs = (from..from + 20).map(|n| run(&cluster, (victim + 1) % 3, n));
            futures::future::join_all(jobs).await
        };
        ids.extend(jobs.await);
        cluster.kill(victim);
        cluster.restart(victim).await;
        cluster.workers_online(1).await;
    }
    archived(&cluster, SEGMENT).await;
    for node in 0..3 {
        assert_eq!(list(&cluster, node, "state=all").await.len(), ids.len(), "node {node}");
    }
    let victim = cluster.follower().await;
    cluster.kill(victim);
    let file = segments(&cluster, victim).remove(0);
    let good = fs::read(&file).unwrap();
    let mut bad = good.clone();
    bad.truncate(good.len() - 7);
    fs::write(&file, bad).unwrap();
    cluster.restart(victim).await;
    until(secs(20), "the damaged segment is replaced", async || (fs::read(&file).ok()? == good).then_some(())).await;
    for id in &ids {
        let answer = cluster.client.get(victim, &format!("/jobs/{id}")).await.expect("the node answers");
        assert_eq!(answer.body["state"], "completed", "{answer:?}");
    }
    lists_say_that_a_segment_is_out_of_reach(&mut cluster, ids.len()).await;
    cluster.finish().await;
}

/// Two nodes lose the segment while the third one is down.
async fn lists_say_that_a_segment_is_out_of_reach(cluster: &mut Cluster, jobs: usize) {
    let since = async |cluster: &Cluster| cluster.read("/history/coverage").await["on_nodes_since"].clone();
    // After two more snapshots, no node can make the segment again from its log.
    let more = 80;
    for n in jobs..jobs + more {
        run(cluster, 0, n).await;
    }
    (0..3).for_each(|node| cluster.kill(node));
    for node in 0..2 {
        fs::remove_file(segments(cluster, node).remove(0)).unwrap();
        cluster.launch(node);
    }
    cluster.ready(0).await;
    let page = cluster.read("/jobs?state=all&limit=1000").await;
    assert_eq!(page["jobs"].as_array().unwrap().len(), jobs + more - SEGMENT);
    assert!(since(cluster).await.is_string());
    assert!(cluster.read("/health").await.to_string().contains("the archive lacks 1 segment"));
    cluster.restart(2).await;
    archived(cluster, SEGMENT).await;
    until(secs(30), "the lists are whole again", async || since(cluster).await.is_null().then_some(())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside crashes_lose_no_archived_job_and_a_damaged_segment_is_replaced"]
async fn a_node_that_was_down_gets_segments_with_the_snapshot() {
    let mut settings = SETTINGS.to_vec();
    settings.push(("CIRO__CLUSTER__KEEP_ENTRIES", "10"));
    let mut cluster = Cluster::start_with(3, 0, &settings).await;
    let away = cluster.follower().await;
    cluster.kill(away);
    let node = cluster.leader().await;
    let ids = cancel_many(&cluster, node, 0, FULL + 20).await;
    until(secs(20), "the log is purged", async || {
        let reported = cluster.client.get(node, "/cluster").await?.body;
        (reported["purged_index"].as_u64()? > 100).then_some(())
    })
    .await;
    cluster.restart(away).await;
    archived(&cluster, SEGMENT).await;
    cluster.until_logged(away, "snapshot installed").await;
    let name = |path: &PathBuf| path.file_name().unwrap().to_owned();
    let files = |cluster: &Cluster, node| -> Vec<_> {
        segments(cluster, node).iter().map(|path| (name(path), fs::read(path).unwrap())).collect()
    };
    assert_eq!(files(&cluster, away), files(&cluster, node), "the segments of two nodes differ");
    for id in &ids {
        assert_eq!(reported(&cluster, away, id, ANY).await, reported(&cluster, node, id, ANY).await);
    }
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside crashes_lose_no_archived_job_and_a_damaged_segment_is_replaced"]
async fn a_restored_cluster_has_the_archived_jobs() {
    let mut cluster = Cluster::start_with(3, 0, SETTINGS).await;
    cluster.add_noop_worker();
    cluster.workers_online(1).await;
    let ids = run_many(&cluster, 0, FULL + 20).await;
    archived(&cluster, SEGMENT).await;
    let mut before = Vec::new();
    // The first of these jobs are in the segment, the last ones in memory.
    for id in ids.iter().step_by(10) {
        before.push((id, reported(&cluster, 0, id, COMPLETED).await));
    }
    let file = cluster.file("cold.ciro-backup", b"");
    cluster.cli(0, &["cluster", "backup", &file]);
    for node in 0..3 {
        cluster.kill(node);
    }
    cluster.kill_worker(0);

    cluster.replace_nodes();
    for node in 0..3 {
        let (code, _, why) = cluster.cli_on_stopped(node, &["cluster", "restore", &file]);
        assert_eq!(code, Some(0), "{why}");
    }
    for node in 0..3 {
        cluster.launch(node);
    }
    cluster.all_ready().await;
    archived(&cluster, SEGMENT).await;
    for node in 0..3 {
        for (id, before) in &before {
            assert_eq!(reported(&cluster, node, id, COMPLETED).await, *before, "{id} on node {node}");
        }
        assert_eq!(list(&cluster, node, "state=all").await.len(), ids.len(), "node {node}");
    }
    let again = cluster.client.post(0, "/jobs", "cold-0", &body(0)).await.unwrap();
    assert_eq!((again.status, again.body["id"].as_str()), (200, Some(&*ids[0])), "a retry created another job");
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside crashes_lose_no_archived_job_and_a_damaged_segment_is_replaced"]
async fn retention_removes_jobs_on_every_node_but_not_their_keys() {
    let mut settings = SETTINGS.to_vec();
    settings.push(("CIRO__JOBS__RETENTION_COUNT", "90"));
    let mut cluster = Cluster::start_with(3, 0, &settings).await;
    cluster.add_noop_worker();
    cluster.workers_online(1).await;
    let ids = run_many(&cluster, 0, FULL + 100).await;
    for node in 0..3 {
        until(secs(30), "jobs beyond the limit are removed", async || {
            let reported = finished(&cluster, node).await;
            let kept = reported["in_memory"].as_u64()? + reported["archived"].as_u64()?;
            ((90..90 + SEGMENT as u64).contains(&kept)).then_some(())
        })
        .await;
        let listed = list(&cluster, node, "state=all").await;
        assert!((90..90 + SEGMENT).contains(&listed.len()), "{} jobs on node {node}", listed.len());
        let kept: BTreeSet<_> = listed.into_iter().collect();
        let gone = ids.iter().position(|id| !kept.contains(id)).expect("some are gone");
        let answer = cluster.client.get(node, &format!("/jobs/{}", ids[gone])).await.unwrap();
        assert_eq!((answer.status, answer.code()), (404, "unknown_job"));
        let again = cluster.client.post(node, "/jobs", &format!("cold-{gone}"), &body(gone)).await.unwrap();
        assert_eq!((again.status, again.code()), (410, "job_forgotten"), "a retry of a removed job was accepted");
    }
    cancel_many(&cluster, 0, FULL + 100, FULL + 220).await;
    until(secs(30), "files of removed segments are gone", async || {
        let first =
            |path: &PathBuf| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("0000000001-"));
        let gone = (0..3).all(|node| !segments(&cluster, node).iter().any(first));
        gone.then_some(())
    })
    .await;
    cluster.finish().await;
}
