//! The directory of stored files has an owner, and its limits do not change in silence.

use std::fs;

use crate::files::{get, name, put, random, until_health};
use crate::harness::cluster::Cluster;
use crate::harness::process::Process;
use crate::harness::programs::{clean, coordinator};
use crate::{secs, until};

/// Starts another node on a new data directory and the first node's files. Returns its log when it has given up.
async fn refusal(cluster: &Cluster, volume: &str, data: &str, settings: &[(&str, &str)]) -> String {
    let place = cluster.config().with_file_name(data);
    let mut command = clean(coordinator());
    command.args(["start", "--api-bind", "127.0.0.1:0", "--p2p-port", "0", "--config"]).arg(cluster.config());
    command.arg("--data-dir").arg(&place).env("CIRO__FILES__DIRECTORY", volume).envs(settings.iter().copied());
    let log = place.with_extension("log");
    fs::write(&log, "").unwrap();
    assert!(!Process::spawn("another node", &mut command, &log).wait(secs(60)).await.success());
    fs::read_to_string(log).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_is_used_by_one_node_of_one_cluster_and_foreign_names_stay() {
    let mut cluster = Cluster::not_started(1).await;
    let volume = tempfile::tempdir().unwrap();
    let (report, volume) = (volume.path().join("files/report.pdf"), volume.path().to_str().unwrap());
    fs::create_dir(report.parent().unwrap()).unwrap();
    fs::write(&report, "not the node's").unwrap();
    cluster.set("CIRO__FILES__DIRECTORY", volume);
    cluster.restart(0).await;
    let file = random(300_000);
    assert_eq!(put(&cluster.client, 0, &file).await.status, 201);
    assert!(refusal(&cluster, volume, "second", &[]).await.contains("another process uses"));

    cluster.stop(0).await;
    let log = refusal(&cluster, volume, "unmounted", &[]).await;
    assert!(log.contains("has 1 stored files, but the data directory is new"), "{log}");
    // With a secret, a node learns only later that it has founded a cluster.
    let by_secret =
        [("CIRO__CLUSTER__SECRET", "the secret of the cluster in this test"), ("CIRO__CLUSTER__EXPECT", "1")];
    for _ in 0..2 {
        let log = refusal(&cluster, volume, "unmounted-with-a-secret", &by_secret).await;
        assert!(log.contains("has 1 stored files of another cluster"), "{log}");
    }

    cluster.restart(0).await;
    assert!(get(&cluster.client, 0, &name(&file)).await.unwrap().1 == file);
    assert!(report.exists());
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_with_a_shorter_time_for_files_says_so_and_removes_nothing_at_once() {
    let mut cluster = Cluster::start(1, 0).await;
    let file = random(300_000);
    assert_eq!(put(&cluster.client, 0, &file).await.status, 201);
    cluster.stop(0).await;
    cluster.set("CIRO__FILES__KEEP_SECS", "1");
    cluster.set("CIRO__FILES__MAX_FILES", "77");
    cluster.restart(0).await;
    until(secs(60), "the other limit is in force", async || {
        (cluster.client.get(0, "/files").await?.body["max_files"] == 77).then_some(())
    })
    .await;
    until_health(&cluster, 0, "degraded", "files.keep_secs is 1 on this node, but the cluster uses 604800").await;
    cluster.until_logged(0, "the limits of files have changed").await;
    assert_eq!(get(&cluster.client, 0, &name(&file)).await.unwrap().0, 200);
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_command_line_refuses_a_huge_file_or_directory_without_reading_it() {
    let cluster = Cluster::start(1, 0).await;
    let directory = tempfile::tempdir().unwrap();
    let huge = directory.path().join("huge");
    // A terabyte of holes, which would take an hour to read.
    fs::File::create(&huge).unwrap().set_len(1 << 40).unwrap();
    let (huge, directory) = (huge.to_str().unwrap(), directory.path().to_str().unwrap());
    let submit = ["job", "submit", "--type", "any"];
    for args in [
        vec!["file", "put", huge],
        vec!["file", "put", directory],
        [&submit[..], &[huge]].concat(),
        [&submit[..], &["--attach", &format!("data={directory}")]].concat(),
    ] {
        assert!(cluster.cli_fails(0, &args).contains("(file_too_large)"), "{args:?}");
    }
    cluster.finish().await;
}
