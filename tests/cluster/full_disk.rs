//! A disk that is really full: the data directory of a node or a worker is on a small file system.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::process::Command;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;
use tempfile::TempDir;

use crate::harness::cluster::Cluster;
use crate::harness::programs::run;
use crate::{secs, until};

/// A small file system for a node's data, unmounted at the end. Needs the right to mount.
struct SmallDisk(TempDir);

impl SmallDisk {
    /// Moves the data of a node that does not run to the small file system.
    fn under(cluster: &Cluster, node: usize) -> Self {
        let (disk, node) = (Self(tempfile::tempdir().unwrap()), &cluster.nodes[node].dir);
        let data = node.join("data");
        fs::create_dir(disk.mounted()).unwrap();
        run(Command::new("mount").args(["-t", "tmpfs", "-o", "size=64m", "tmpfs"]).arg(disk.mounted()));
        // Without sparse files: the node's reserved space must occupy its blocks.
        run(Command::new("cp").args(["-a", "--sparse=never"]).arg(data.join(".")).arg(disk.mounted()));
        fs::remove_dir_all(&data).unwrap();
        symlink(disk.mounted(), &data).unwrap();
        // The preloaded library looks for its settings next to the data directory.
        symlink(node.join("machine"), disk.0.path().join("machine")).unwrap();
        disk
    }

    fn mounted(&self) -> PathBuf {
        self.0.path().join("data")
    }

    fn enlarge(&self) {
        run(Command::new("mount").args(["-o", "remount,size=2g"]).arg(self.mounted()));
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(self.mounted()).status();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_a_full_disk_stops_and_restarts_with_every_job() {
    if std::env::var_os("CIRO_TEST_NO_MOUNT").is_some() {
        return;
    }
    let mut cluster = Cluster::start(1, 1).await;
    cluster.stop(0).await;
    let disk = SmallDisk::under(&cluster, 0);
    // The node sees enough free space, otherwise it would refuse new jobs early.
    cluster.nodes[0].machine.free_space(Some(1 << 30));
    cluster.restart(0).await;
    let body = json!({"type": "void", "payload": STANDARD.encode(vec![7; 150_000])});
    let mut accepted = Vec::new();
    while let Some(answer) = cluster.client.post(0, "/jobs", &format!("void-{}", accepted.len()), &body).await
        && answer.status == 201
    {
        accepted.push(answer.body["id"].as_str().unwrap().to_owned());
        assert!(accepted.len() < 5_000, "the disk never fills");
    }
    let status = cluster.nodes[0].process.take().unwrap().wait(secs(60)).await;
    let said = cluster.log(0);
    println!("full after {} jobs", accepted.len());
    assert!(accepted.len() > 20 && status.code() == Some(1), "{status}");
    assert!(said.contains("is full: make room there"), "{said}");

    // The node releases its reserved space, starts on the full disk, and has every job.
    cluster.nodes[0].machine.free_space(None);
    cluster.restart(0).await;
    cluster.until_logged(0, "disk full, released the ballast").await;
    for id in &accepted {
        let job = cluster.client.get(0, &format!("/jobs/{id}")).await.expect("the node answers");
        assert_eq!((job.status, &job.body["state"]), (200, &"pending".into()), "{job:?}");
    }
    let refused = cluster.client.try_submit(0, &cluster.client.mark(0.0)).await.expect("the node answers");
    assert_eq!((refused.status, refused.code()), (503, "storage_full"), "{refused:?}");
    disk.enlarge();
    let after = cluster.client.submit(0, &cluster.client.mark(0.0)).await;
    cluster.client.ended(0, &after.id, secs(60)).await;
    cluster.finish().await;
}

/// A cluster whose worker has a disk of 60 MiB, and runs this line with the directory of outputs in `$0`.
async fn with_small_worker(line: &str) -> Cluster {
    let mut cluster = Cluster::start(1, 0).await;
    let mount = r#"for data; do :; done; mkdir -p "$data"; mount -t tmpfs -o size=60m tmpfs "$data"; exec "$@""#;
    cluster.add_worker_through(
        &["/usr/bin/unshare", "--mount", "sh", "-ec", mount, "sh"],
        &format!("[jobs.work]\ncommand = ['sh', '-c', '{line}', '{{outputs}}']\ncheckpoints = true\n"),
    );
    cluster
}

/// Its name is also its tag.
async fn submit_run(cluster: &Cluster, name: &str, save_every_secs: u32) {
    let run = json!({"project": "nets", "command": "train"});
    let fields = json!({"name": name, "run": run, "save_every_secs": save_every_secs, "resumable": false});
    cluster.submit_batch(name, 1, fields).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_run_keeps_a_model_that_fits_only_once_on_its_workers_disk() {
    if std::env::var_os("CIRO_TEST_NO_MOUNT").is_some() {
        return;
    }
    let cluster = with_small_worker("head -c 34000000 /dev/zero >$0/model; [ $CIRO_JOB_NAME = completed ]").await;
    for state in ["completed", "failed"] {
        submit_run(&cluster, state, 600).await;
        let job = cluster.until_ended(state, secs(120)).await.remove(0);
        assert!(job["state"] == state && job["saved"]["size"].as_u64() > Some(34_000_000), "{job}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_model_that_a_full_disk_has_cut_short_does_not_replace_the_saved_one() {
    if std::env::var_os("CIRO_TEST_NO_MOUNT").is_some() {
        return;
    }
    let gate = tempfile::tempdir().unwrap();
    let wait = format!("while [ -e {} ]; do sleep 0.1; done", gate.path().display());
    let cluster = with_small_worker(&format!("echo whole >$0/model; {wait}; cat /dev/zero >$0/model")).await;
    submit_run(&cluster, "cut", 1).await;
    let has_saved = async || cluster.list("tag=cut").await.pop().filter(|job| job["saved"].is_object());
    let before = until(secs(60), "the model is saved", has_saved).await;
    drop(gate);
    let job = cluster.until_ended("cut", secs(120)).await.remove(0);
    assert!(job["state"] == "failed" && job["saved"]["sha256"] == before["saved"]["sha256"], "{job}");
    let last = &job["last_saves"][0];
    assert!(last["whole"] == false && last["earlier"]["sha256"] == before["saved"]["sha256"], "{job}");
}
