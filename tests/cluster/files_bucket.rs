//! Stored files in a bucket of a real S3 server, which `scripts/s3.sh` starts.

mod clouds;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::files::{SHORT_GRACE, TYPES, get, has_copies, name, put, random, until_health};
use crate::harness::cluster::Cluster;
use crate::harness::ports;
use crate::harness::process::Process;
use crate::{secs, until};

async fn serve(directory: &Path, port: u16) -> Process {
    let mut command = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/s3.sh"));
    let server = Process::spawn("s3", command.arg(directory).arg(port.to_string()), &directory.join("log"));
    until(secs(300), "the S3 server listens", async || std::net::TcpStream::connect(("127.0.0.1", port)).ok()).await;
    server
}

async fn start(root: &Path, port: u16) -> (Process, Cluster) {
    let (server, endpoint) = (serve(root, port).await, format!("http://127.0.0.1:{port}"));
    let keys = [
        ("ENDPOINT", &*endpoint),
        ("BUCKET", "ciro"),
        ("ACCESS_KEY", "ciro"),
        ("SECRET_KEY", "only-for-tests"),
        ("DIRECT", "true"),
    ];
    let settings = keys.map(|(key, value)| (format!("CIRO__FILES__S3_{key}"), value.to_owned()));
    let grace = (SHORT_GRACE.0.to_owned(), SHORT_GRACE.1.to_owned());
    let cluster = Cluster::start_as(3, 0, "ciro-test", [&settings[..], &[grace]].concat()).await;
    (server, cluster)
}

fn objects(directory: &Path) -> Vec<PathBuf> {
    let clusters = fs::read_dir(directory.join("ciro/ciro")).into_iter().flatten().flatten();
    clusters.flat_map(|cluster| fs::read_dir(cluster.path())).flatten().flatten().map(|object| object.path()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh s3"]
async fn a_bucket_has_the_files_and_its_failures_are_named() {
    let (root, port) = (tempfile::tempdir().unwrap(), ports::free());
    let (server, mut cluster) = start(root.path(), port).await;

    // The first worker does not connect to private addresses, and gets the file through the nodes.
    for (private, size, way) in [(false, 1_000_000, "coordinators"), (true, 9_000_000, "bucket")] {
        let worker = cluster.add_worker_with(&format!("[inputs]\nallow_private = {private}\n{TYPES}"));
        let (file, output) = (random(size), cluster.file("output", b""));
        cluster.cli(1, &["job", "run", "--type", "twice", &cluster.file("input", &file), "--output", &output]);
        assert!(fs::read(output).unwrap() == file.repeat(2));
        cluster.until_worker_logged(worker, &format!("from=\"{way}\"")).await;
        cluster.kill_worker(worker);
    }
    assert_eq!(objects(root.path()).len(), 4);
    until(secs(30), "the nodes keep no copies", async || {
        (!(0..3).any(|node| has_copies(&cluster, node))).then_some(())
    })
    .await;

    let (file, before) = (random(777), objects(root.path()));
    put(&cluster.client, 0, &file).await;
    server.kill();
    let refused = put(&cluster.client, 0, b"another").await;
    assert!(
        refused.code() == "files_unavailable" && refused.body["detail"].to_string().contains("bucket"),
        "{}",
        refused.body
    );
    until_health(&cluster, 0, "degraded", "the bucket cannot be used").await;
    // MinIO has a directory for each object.
    let object = objects(root.path()).into_iter().find(|path| !before.contains(path)).unwrap();
    fs::remove_file(&object).or_else(|_| fs::remove_dir_all(&object)).unwrap();
    let _server = serve(root.path(), port).await;
    assert_eq!(get(&cluster.client, 0, &name(&file)).await.unwrap().0, 410);
    until_health(&cluster, 0, "degraded", "1 file is lost").await;

    let listed = cluster.client.get(0, "/files").await.unwrap().body["files"].take();
    for file in listed.as_array().unwrap() {
        cluster.cli(2, &["file", "remove", file["sha256"].as_str().unwrap()]);
    }
    until(secs(60), "the objects are deleted", async || objects(root.path()).is_empty().then_some(())).await;
    until_health(&cluster, 0, "healthy", "0 files").await;
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh s3"]
async fn a_small_checkpoint_in_parts_is_checked_and_continued_from_a_bucket() {
    let root = tempfile::tempdir().unwrap();
    let (_server, mut cluster) = start(root.path(), ports::free()).await;
    let script =
        "cd $0; [ -e sum ] && exec sha256sum -c sum; head -c 3000000 /dev/urandom >model; sha256sum model >sum; exit 1";
    cluster.add_worker_with(&format!(
        "[inputs]\nallow_private = true\n[jobs.train]\ncommand = ['sh', '-c', '{script}', '{{outputs}}']\ncheckpoints = true\n"
    ));
    let mut submission = serde_json::json!({"type": "train", "payload": "", "save_every_secs": 600});
    let first = cluster.client.accepted(0, "first", &submission).await.body;
    let saved = cluster.client.in_state(0, first["id"].as_str().unwrap(), "failed", secs(60)).await["saved"].take();
    assert_eq!(objects(root.path()).len(), 3, "the model, and what comes before and after it");
    let (status, archive) = get(&cluster.client, 1, saved["sha256"].as_str().unwrap()).await.unwrap();
    assert_eq!((status, Some(archive.len() as u64)), (200, saved["size"].as_u64()));
    submission["resume_from"] = serde_json::json!({"sha256": saved["sha256"], "size": saved["size"]});
    let second = cluster.client.accepted(2, "second", &submission).await.body;
    cluster.client.in_state(2, second["id"].as_str().unwrap(), "completed", secs(60)).await;
    cluster.finish().await;
}
