//! The copies of stored files while blocks are damaged, nodes are replaced, and backups are restored.

use std::fs;
use std::process::Command;

use serde_json::{Value, json};

use crate::files::{BLOCK, copy_on, damage, get, name, put, random, until_copied, until_health};
use crate::harness::cluster::Cluster;
use crate::harness::links::Links;
use crate::harness::programs::run;
use crate::{secs, until};

async fn stored_on_all(cluster: &Cluster, size: usize) -> Vec<u8> {
    let file = random(size);
    assert_eq!(put(&cluster.client, 0, &file).await.status, 201);
    for node in cluster.running() {
        until_copied(cluster, node, &file).await;
    }
    file
}

async fn assert_readable(cluster: &Cluster, node: usize, file: &[u8]) {
    let (status, bytes) = get(&cluster.client, node, &name(file)).await.expect("the download broke off");
    assert!(status == 200 && bytes == file, "node {node} answers {status}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside the_only_voter_is_replaced_only_when_its_successor_has_the_files"]
async fn all_nodes_are_replaced_on_a_slow_link_by_waiting_only_until_each_is_ready() {
    let mut cluster = Cluster::start_far_apart(Links::with_bandwidth(1_000_000)).await;
    let files = [stored_on_all(&cluster, 1_500_000).await, stored_on_all(&cluster, 1_500_000).await];
    for node in 0..3 {
        let other = (node + 1) % 3;
        cluster.kill(node);
        cluster.nodes[node].absent = true;
        cluster.leader().await;
        cluster.cli(other, &["cluster", "remove", "--force", &cluster.nodes[node].id]);
        cluster.replace_node(node);
        let invitation = cluster.invite(other, &[]);
        cluster.join(node, &invitation);
        until_health(&cluster, node, "degraded", "has to copy").await;
        cluster.ready(node).await;
        assert!(files.iter().all(|file| copy_on(&cluster, node, file).exists()), "node {node} is ready without a file");
        cluster.voters(other, &[0, 1, 2]).await;
    }
    for file in &files {
        assert_readable(&cluster, 0, file).await;
    }
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_with_another_damaged_block_in_every_copy_is_read_and_all_copies_are_repaired() {
    let cluster = Cluster::start(3, 0).await;
    let file = stored_on_all(&cluster, 8 * BLOCK).await;
    (0..3).for_each(|node| damage(&copy_on(&cluster, node, &file), (2 * node + 1) * BLOCK + 7));
    for node in [0, 0, 1, 2] {
        assert_readable(&cluster, node, &file).await;
    }
    for node in 0..3 {
        until_copied(&cluster, node, &file).await;
        until_health(&cluster, node, "healthy", "1 file,").await;
        assert!(!copy_on(&cluster, node, &file).with_extension("damaged").exists());
    }

    // Nobody reads this damage, so only a check finds it.
    damage(&copy_on(&cluster, 2, &file), 7 * BLOCK);
    let verified: Value = serde_json::from_str(&cluster.cli(0, &["file", "verify", "--json"])).unwrap();
    let finding = json!({"sha256": format!("0x{}", name(&file)), "holder": cluster.nodes[2].id, "state": "repaired"});
    assert_eq!(verified, json!({"files": 1, "copies": 3, "repaired": 1, "findings": [finding]}));
    assert!(fs::read(copy_on(&cluster, 2, &file)).unwrap() == file);
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_only_copy_survives_damaged_digests_and_a_damaged_one_is_set_aside_until_an_upload() {
    let mut cluster = Cluster::start(1, 0).await;
    let file = stored_on_all(&cluster, 8 * BLOCK).await;
    let copy = copy_on(&cluster, 0, &file);
    damage(&copy.with_extension("blocks"), 4 * 32);
    assert_readable(&cluster, 0, &file).await;
    cluster.stop(0).await;
    fs::remove_file(copy.with_extension("blocks")).unwrap();
    cluster.restart(0).await;
    assert_readable(&cluster, 0, &file).await;

    // Good bytes are not dropped for a copy whose damage nobody has seen.
    damage(&copy, 5 * BLOCK);
    assert_eq!(put(&cluster.client, 0, &file).await.status, 201);
    assert_readable(&cluster, 0, &file).await;
    assert_eq!(put(&cluster.client, 0, &file).await.status, 200);

    damage(&copy, 5 * BLOCK);
    assert!(cluster.cli_fails(0, &["file", "verify"]).contains("1 copy is not known to be intact"));
    assert_eq!(get(&cluster.client, 0, &name(&file)).await.unwrap().0, 410);
    until_health(&cluster, 0, "degraded", "1 file is lost").await;
    assert_eq!(fs::metadata(copy.with_extension("damaged")).unwrap().len(), file.len() as u64);
    cluster.cli(0, &["file", "put", &cluster.file("again", &file)]);
    assert_readable(&cluster, 0, &file).await;
    until_health(&cluster, 0, "healthy", "1 file,").await;
    cluster.finish().await;
}

/// Replaces all nodes by ones that are restored from the backup, and returns what the last restore printed as warnings.
fn restore(cluster: &mut Cluster, backup: &str) -> String {
    (0..3).for_each(|node| cluster.kill(node));
    cluster.replace_nodes();
    let restored = [0, 1, 2].map(|node| cluster.cli_on_stopped(node, &["cluster", "restore", backup]));
    assert!(restored.iter().all(|(code, ..)| *code == Some(0)), "{restored:?}");
    (0..3).for_each(|node| cluster.launch(node));
    restored[2].2.clone()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside the_only_voter_is_replaced_only_when_its_successor_has_the_files"]
async fn lost_files_that_are_put_back_on_one_node_are_copied_before_that_node_is_removed() {
    let mut cluster = Cluster::start(3, 0).await;
    let file = stored_on_all(&cluster, 3 * BLOCK).await;
    let (backup, old) = (cluster.file("backup", b""), cluster.nodes[0].dir.join("data/files"));
    cluster.cli(0, &["cluster", "backup", "--without-files", &backup]);
    assert!(restore(&mut cluster, &backup).contains("lacks the bytes of 1 stored files (1 MiB)"));
    for node in 0..3 {
        until_health(&cluster, node, "degraded", "1 file is lost").await;
    }
    until_health(&cluster, 0, "degraded", "1 file has fewer copies than a majority").await;

    cluster.stop(2).await;
    let new = cluster.nodes[2].dir.join("data/files");
    fs::remove_dir_all(&new).unwrap();
    run(Command::new("cp").arg("-a").args([&old, &new]));
    cluster.restart(2).await;
    cluster.cli(0, &["cluster", "remove", "--force", &cluster.nodes[2].id]);
    cluster.voters(0, &[0, 1]).await;
    cluster.retire(2).await;
    assert_readable(&cluster, 0, &file).await;
    until_health(&cluster, 1, "healthy", "1 file,").await;
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_with_files_restores_them_but_no_secret() {
    let mut cluster = Cluster::start(3, 0).await;
    let files = [stored_on_all(&cluster, 3 * BLOCK + 5).await, stored_on_all(&cluster, 0).await];
    run(&mut cluster.local(0, &["worker", "admission", "closed"]));
    let job = json!({"type": "nobody", "payload": "", "secrets": {"TOKEN": "hunter2-of-a-waiting-job"}});
    let id = cluster.client.accepted(0, "secret", &job).await.body["id"].as_str().unwrap().to_owned();
    let backup = cluster.file("backup", b"");
    let notes = cluster.file("notes", b"precious");
    assert!(cluster.cli_fails(1, &["cluster", "backup", &notes]).contains("is no backup"));
    cluster.cli(1, &["cluster", "backup", "--without-files", &backup]);
    let shown = cluster.cli(1, &["cluster", "backup", &backup, "--json"]);
    assert!(cluster.cli_fails(1, &["cluster", "backup", "--without-files", &backup]).contains("has stored files"));
    let included = json!({"included": {"files": 2, "bytes": 3 * BLOCK + 5}, "lacking": {"files": 0, "bytes": 0}});
    assert_eq!(serde_json::from_str::<Value>(&shown).unwrap()["files"], included);
    assert!(!fs::read(&backup).unwrap().windows(7).any(|bytes| bytes == b"hunter2"));

    assert!(!restore(&mut cluster, &backup).contains("lacks"));
    cluster.all_ready().await;
    cluster.client.cancel(0, &id).await;
    for (node, file) in files.iter().enumerate() {
        assert_readable(&cluster, node, file).await;
    }
    until_health(&cluster, 2, "healthy", "2 files").await;
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside the_only_voter_is_replaced_only_when_its_successor_has_the_files"]
async fn a_dead_member_that_may_have_the_last_copy_is_removed_only_by_force() {
    let mut cluster = Cluster::start(3, 0).await;
    let file = stored_on_all(&cluster, BLOCK).await;
    cluster.kill(2);
    let leader = cluster.leader().await;
    until(secs(60), "the leader counts the node as dead", async || {
        (cluster.client.get(leader, "/cluster").await?.body["dead_voters"] != json!([])).then_some(())
    })
    .await;
    // The loss is noticed only a moment before the removal.
    for node in 0..2 {
        fs::remove_file(copy_on(&cluster, node, &file)).unwrap();
    }
    for node in 0..2 {
        assert_eq!(get(&cluster.client, node, &name(&file)).await.unwrap().0, 503);
    }
    let refused = cluster.cli_fails(leader, &["cluster", "remove", &cluster.nodes[2].id]);
    assert!(refused.contains("may have their last copies"), "{refused}");
    until_health(&cluster, leader, "degraded", "1 file has fewer copies than a majority").await;

    cluster.restart(2).await;
    until_copied(&cluster, 0, &file).await;
    until_health(&cluster, leader, "healthy", "1 file,").await;
    cluster.finish().await;
}
