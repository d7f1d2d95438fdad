//! Stored files as users meet them: uploads, directories, variables, secrets, rights and limits.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use ciro_domain::Digest;
use rand::Rng as _;
use reqwest::Method;
use serde_json::{Value, json};

use crate::harness::client::{Answer, Client, answer};
use crate::harness::cluster::{Cluster, WITH_TOKENS};
use crate::harness::programs::{clean, coordinator, run};
use crate::{secs, until};

pub const SHORT_GRACE: (&str, &str) = ("CIRO__FILES__DELETE_AFTER_SECS", "8");

pub const BLOCK: usize = 256 << 10;

pub const TYPES: &str = r#"
[jobs.twice]
command = ["cat", "{input}", "{input}"]

[jobs.tree]
command = ["sh", "-c", 'cp -R "$0"/. "$1" && echo "$2 $GREETING" >"$1/said"', "{files}", "{outputs}", "{env.WHO}"]
client_env = { GREETING = "hello", WHO = "nobody" }

[jobs.secret]
command = ["sh", "-c", 'printf %s "$TOKEN" | sha256sum; if read -r _; then echo "bad token $TOKEN" >&2; exit 1; fi']
client_secrets = ["TOKEN"]
"#;

pub fn random(size: usize) -> Vec<u8> {
    let mut block = vec![0; size.min(100_003)];
    rand::rng().fill_bytes(&mut block);
    let mut bytes = block.repeat(size / 100_003 + 1);
    bytes.truncate(size);
    bytes
}

pub fn name(bytes: &[u8]) -> String {
    Digest::of(bytes).to_string()[2..].to_owned()
}

pub fn copy_on(cluster: &Cluster, node: usize, bytes: &[u8]) -> PathBuf {
    cluster.nodes[node].dir.join("data/files").join(name(bytes))
}

pub async fn put_as(client: &Client, node: usize, name: &str, bytes: &[u8]) -> Option<Answer> {
    answer(client.request(node, Method::PUT, &format!("/files/{name}")).timeout(secs(60)).body(bytes.to_vec())).await
}

pub async fn put(client: &Client, node: usize, bytes: &[u8]) -> Answer {
    put_as(client, node, &name(bytes), bytes).await.unwrap()
}

pub async fn get(client: &Client, node: usize, name: &str) -> Option<(u16, Vec<u8>)> {
    let response = client.request(node, Method::GET, &format!("/files/{name}")).timeout(secs(60)).send().await.ok()?;
    Some((response.status().as_u16(), response.bytes().await.ok()?.to_vec()))
}

pub fn job_on(bytes: &[u8]) -> Value {
    json!({"type": "twice", "input": {"uri": "ciro:", "sha256": name(bytes), "size": bytes.len()}})
}

pub async fn until_health(cluster: &Cluster, node: usize, status: &str, words: &str) {
    until(secs(60), &format!("the files of node {node} are {status}: {words}"), async || {
        let files = cluster.client.get(node, "/health").await?.body["components"]["files"].take();
        (files["status"] == status && files["detail"].as_str()?.contains(words)).then_some(())
    })
    .await;
}

pub async fn until_copied(cluster: &Cluster, node: usize, bytes: &[u8]) {
    let has_it = async || (fs::read(copy_on(cluster, node, bytes)).ok()? == bytes).then_some(());
    until(secs(60), &format!("node {node} has an intact copy"), has_it).await;
}

/// Whether the node's directory has more than its lock and its marks.
pub fn has_copies(cluster: &Cluster, node: usize) -> bool {
    let is_mark = |name: &str| name.starts_with("cluster-") || ["lock", "first-copies"].contains(&name);
    let mut entries = fs::read_dir(cluster.nodes[node].dir.join("data/files")).unwrap();
    entries.any(|entry| !is_mark(entry.unwrap().file_name().to_str().unwrap()))
}

/// Flips a bit in a file.
pub fn damage(path: &Path, offset: usize) {
    let file = fs::File::options().read(true).write(true).open(path).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset as u64).unwrap();
    file.write_all_at(&[byte[0] ^ 1], offset as u64).unwrap();
}

/// The files below `directory` that contain `text`.
fn containing(directory: &Path, text: &str) -> String {
    let found = std::process::Command::new("grep").args(["-rlsF", "-D", "skip", text]).arg(directory).output().unwrap();
    String::from_utf8(found.stdout).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_command_runs_a_job_on_a_large_file_whose_output_outlives_its_worker() {
    let mut cluster = Cluster::start(3, 0).await;
    let worker = cluster.add_worker_with(TYPES);
    let video = random(5_000_000);
    let (input, output) = (cluster.file("clip.mov", &video), cluster.file("clip.mp4", b""));
    for node in 0..2 {
        cluster.cli(node, &["job", "run", "--type", "twice", &input, "--output", &output]);
        assert!(fs::read(&output).unwrap() == video.repeat(2));
    }
    let log = fs::read_to_string(cluster.workers[worker].dir.join("log")).unwrap();
    assert_eq!(log.matches("file downloaded").count(), 1, "{log}");

    let id = cluster.cli(2, &["job", "submit", "--type", "twice", &cluster.file("small", &video[..300_000])]);
    cluster.client.in_state(2, id.trim(), "completed", secs(30)).await;
    cluster.kill_worker(worker);
    let leader = cluster.leader().await;
    cluster.kill(leader);
    let survivor = cluster.running()[0];
    cluster.cli(survivor, &["job", "result", id.trim(), "--output", &output]);
    assert!(fs::read(&output).unwrap() == video[..300_000].repeat(2));
    assert_eq!(
        cluster.client.output(survivor, id.trim(), Some("bytes=-5")).await,
        Some((206, video[299_995..300_000].to_vec()))
    );

    assert_eq!(cluster.cli(survivor, &["file", "put", &input]).trim(), format!("0x{}", name(&video)));
    assert!(cluster.cli(survivor, &["file", "list"]).contains(&name(&video)));
    cluster.cli(survivor, &["file", "get", &name(&video), "--output", &output]);
    assert!(fs::read(&output).unwrap() == video);
    cluster.cli(survivor, &["file", "remove", &name(&video)]);
    assert!(cluster.cli_fails(survivor, &["file", "get", &name(&video)]).contains("unknown_file"));
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn directories_and_variables_reach_only_workers_that_allow_them_and_agree_with_redundancy() {
    let mut cluster = Cluster::start(1, 0).await;
    cluster.add_worker_with(TYPES);
    cluster.add_worker_with(TYPES);
    cluster.add_worker_with("[jobs.tree]\ncommand = ['false']\n");
    cluster.workers_online(3).await;
    let (home, model) = (tempfile::tempdir().unwrap(), random(400_000));
    fs::create_dir_all(home.path().join("photos/empty")).unwrap();
    fs::write(home.path().join("photos/a b.jpg"), "picture").unwrap();
    let (photos, out) = (home.path().join("photos").display().to_string(), home.path().join("out"));
    let attached = format!("model={}", cluster.file("model.onnx", &model));
    let job = [
        "--type",
        "tree",
        "--attach",
        &photos,
        "--attach",
        &attached,
        "--env",
        "WHO={files} $HOME",
        "--redundancy",
        "2",
    ];
    cluster.cli(0, &[&["job", "run", "--max-attempts", "1", "--output-dir", out.to_str().unwrap()], &job[..]].concat());
    assert_eq!(fs::read_to_string(out.join("photos/a b.jpg")).unwrap(), "picture");
    assert_eq!(fs::read_to_string(out.join("said")).unwrap(), "{files} $HOME hello\n");
    assert!(out.join("photos/empty").is_dir() && fs::read(out.join("model")).unwrap() == model);
    assert_eq!(fs::read_dir(&out).unwrap().count(), 3);

    let id = cluster.cli(0, &["job", "submit", "--type", "tree", "--payload", "", "--env", "LD_PRELOAD=/x"]);
    let explained = cluster.cli(0, &["job", "explain", id.trim()]);
    assert!(explained.contains("LD_PRELOAD") && explained.contains("GREETING, WHO"), "{explained}");
    cluster.cli(0, &["job", "cancel", id.trim()]);

    put(&cluster.client, 0, &model).await;
    let files = json!([{"name": "x", "sha256": name(&model), "size": model.len(), "unpack": true}]);
    let made = cluster.client.accepted(0, "no-tar", &json!({"type": "tree", "payload": "", "files": files})).await;
    let job = cluster.client.ended(0, made.body["id"].as_str().unwrap(), secs(60)).await;
    assert_eq!(job["error"]["code"], "input_refused", "{job}");
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_secret_reaches_its_command_and_stays_on_no_disk() {
    const SECRET: &str = "correct-horse-battery";
    let mut cluster = Cluster::start_with(3, 0, &[SHORT_GRACE]).await;
    cluster.add_worker_with(TYPES);
    cluster.workers_online(1).await;
    let body = json!({"type": "secret", "payload": "Cg==", "secrets": {"TOKEN": SECRET}, "retry": {"max_attempts": 1}});
    assert_eq!(cluster.client.post(1, "/jobs", "open", &body).await.unwrap().code(), "not_available");
    run(&mut cluster.local(0, &["worker", "admission", "closed"]));

    let mut command = clean(coordinator());
    command.env("TOKEN", SECRET).args(["--node", &cluster.api(1), "job", "run", "--type", "secret", "--payload", ""]);
    assert!(run(command.args(["--secret", "TOKEN"])).starts_with(&name(SECRET.as_bytes())));

    let id = cluster.client.accepted(2, "leak", &body).await.body["id"].as_str().unwrap().to_owned();
    assert_eq!(cluster.client.post(0, "/jobs", "leak", &body).await.unwrap().status, 200, "a repeat is another job");
    let job = cluster.client.ended(2, &id, secs(30)).await;
    assert!(
        job["error"]["detail"].as_str().unwrap().ends_with("bad token ***") && job["secret_names"] == json!(["TOKEN"]),
        "{job}"
    );
    assert!(cluster.cli_fails(0, &["job", "retry", &id]).contains("secrets were deleted"));
    assert_eq!(cluster.client.get(0, "/files").await.unwrap().body["files"], json!([]));
    for node in &cluster.nodes {
        // The secrets of the repeated submission wait a minute for a job.
        let found = containing(&node.dir, SECRET);
        assert!(found.lines().all(|path| path.contains("/data/files/")), "{found}");
        until(secs(30), "the secrets of ended jobs are deleted", async || {
            (containing(&node.dir, SECRET).lines().count() <= 1).then_some(())
        })
        .await;
    }
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_digest_alone_gives_no_access() {
    let mut cluster = Cluster::start_with(1, 0, &[WITH_TOKENS]).await;
    cluster.add_worker_with(TYPES);
    let [alice, bob] = ["alice", "bob"].map(|name| cluster.client.with_token(&cluster.create_token(0, name, "submit")));
    let (file, reader) = (random(1_000), cluster.client.with_token(&cluster.create_token(0, "screen", "read")));
    let path = format!("/files/{}", name(&file));
    assert_eq!(put(&alice, 0, &file).await.status, 201);
    assert_eq!(put(&alice, 0, &file).await.status, 200);
    assert_eq!(get(&bob, 0, &name(&file)).await.unwrap().0, 404);
    assert_eq!(get(&reader, 0, &name(&file)).await.unwrap().0, 403);
    assert_eq!(put_as(&bob, 0, &name(&file), &[0; 1_000]).await.unwrap().code(), "digest_mismatch");
    assert_eq!(bob.post(0, "/jobs", "theft", &job_on(&file)).await.unwrap().code(), "unknown_file");
    assert_eq!(bob.get(0, "/files").await.unwrap().body["files"], json!([]));

    let listed = reader.get(0, "/files").await.unwrap().body["files"][0].take();
    assert_eq!(listed["client"], "alice");
    let of_alice = format!("{path}?owner={}", listed["owner"].as_str().unwrap());
    assert_eq!(bob.delete(0, &of_alice).await.unwrap().status, 404);
    assert_eq!(put(&bob, 0, &file).await.status, 201);
    assert_eq!(cluster.client.delete(0, &of_alice).await.unwrap().status, 204);
    assert_eq!(
        (get(&alice, 0, &name(&file)).await.unwrap().0, get(&bob, 0, &name(&file)).await),
        (404, Some((200, file)))
    );
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_upload_continues_after_a_break_and_a_refused_one_leaves_nothing() {
    use tokio::io::AsyncWriteExt as _;
    let limits = [("CIRO__FILES__MAX_FILE_MB", "2"), ("CIRO__FILES__STORE_MB", "3"), SHORT_GRACE];
    let cluster = Cluster::start_with(1, 0, &limits).await;
    let (client, file) = (&cluster.client, random(2_000_000));
    until_health(&cluster, 0, "healthy", "of 3 MiB").await;
    assert_eq!(put(client, 0, &random(2_100_000)).await.code(), "file_too_large");
    assert_eq!(put_as(client, 0, &name(&file), &file[1..]).await.unwrap().code(), "digest_mismatch");
    assert!(!has_copies(&cluster, 0));

    let mut broken = tokio::net::TcpStream::connect(cluster.api(0).trim_start_matches("http://")).await.unwrap();
    let head = format!("PUT /files/{} HTTP/1.1\r\nHost: node\r\nContent-Length: 2000000\r\n\r\n", name(&file));
    broken.write_all(&[head.as_bytes(), &file[..700_000]].concat()).await.unwrap();
    until(secs(20), "the node has the first part", async || {
        let asked = client.request(0, Method::POST, &format!("/files/{}/upload?size=2000000", name(&file)));
        (answer(asked).await?.body["offset"] == 700_000).then_some(())
    })
    .await;
    drop(broken);
    let from = async |offset: usize| {
        put_as(client, 0, &format!("{}?offset={offset}", name(&file)), &file[offset..]).await.unwrap()
    };
    assert_eq!((from(700_001).await.code(), from(600_000).await.status), ("upload_offset", 201));
    let head = client.request(0, Method::HEAD, &format!("/files/{}", name(&file))).send().await.unwrap();
    assert_eq!((head.status().as_u16(), head.headers()["content-length"].to_str().unwrap()), (200, "2000000"));
    assert!(get(client, 0, &name(&file)).await.unwrap().1 == file);

    assert!(cluster.cli_fails(0, &["file", "put", &cluster.file("more", &random(2_000_000))]).contains("files_full"));
    assert_eq!((put(client, 0, b"").await.status, get(client, 0, &name(b"")).await), (201, Some((200, vec![]))));
    cluster.cli(0, &["file", "remove", &name(&file), &name(b"")]);
    until(secs(30), "the copies are deleted", async || (!has_copies(&cluster, 0)).then_some(())).await;
    cluster.finish().await;
}
