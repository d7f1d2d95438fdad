//! Jobs that wait for others, and get their outputs.

use std::fs;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ciro_base::clock;
use reqwest::Method;
use serde_json::{Value, json};

use crate::harness::client::answer;
use crate::harness::cluster::{Cluster, WITH_TOKENS};
use crate::{secs, until};

const WORKER: &str = r#"
[jobs.noop]
builtin = "noop"
[jobs.script]
command = ["sh", "-s", "{files}"]
[jobs.tree]
command = ["sh", "-s", "{outputs}"]
"#;

fn script(text: &str) -> Value {
    json!({"type": "script", "payload": STANDARD.encode(text), "retry": {"max_attempts": 1}})
}

fn with(mut job: Value, field: &str, value: Value) -> Value {
    job[field] = value;
    job
}

async fn start(nodes: usize, settings: &[(&'static str, &'static str)]) -> Cluster {
    let mut cluster = Cluster::start_with(nodes, 0, settings).await;
    cluster.add_worker_with(WORKER);
    cluster.workers_online(1).await;
    cluster
}

async fn submit_all(cluster: &Cluster, key: &str, jobs: Vec<Value>) -> Vec<String> {
    let batch = until(secs(120), "the batch is answered", async || {
        let answer = cluster.client.post_within(0, "/jobs/batch", key, &json!(jobs), secs(60)).await?;
        (answer.status == 200).then_some(answer.body)
    });
    let id = |item: &Value| item["job"]["id"].as_str().unwrap_or_else(|| panic!("{item}")).to_owned();
    batch.await["results"].as_array().unwrap().iter().map(id).collect()
}

async fn output(cluster: &Cluster, node: usize, id: &str) -> String {
    let job = cluster.client.ended(node, id, secs(120)).await;
    assert_eq!(job["state"], "completed", "{job}");
    let result = cluster.client.result(node, id).await;
    String::from_utf8(STANDARD.decode(result["output"].as_str().unwrap()).unwrap()).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pipeline_in_one_batch_outlives_the_leader_and_passes_small_and_large_outputs_and_directories() {
    let mut cluster = start(3, &[]).await;
    let gate = cluster.file("gate", b"");
    let files = json!([
        {"name": "small", "outputs_of": ["#1", "#0", "#4"]},
        {"name": "large", "output_of": "#2"},
        {"name": "tree", "output_of": "#3"},
    ]);
    let jobs = vec![
        script(&format!("until [ -s {gate} ]; do sleep 0.1; done; echo a")),
        script("echo b"),
        script("head -c 3000000 /dev/zero"),
        with(script("mkdir $1/in && echo c >$1/in/file"), "type", json!("tree")),
        script("true"),
        with(script("cd $1 && cat small/* tree/in/file && wc -c <large"), "files", files),
    ];
    let ids = submit_all(&cluster, "pipeline", jobs.clone()).await;
    let why = until(secs(120), "only the first job is awaited", async || {
        let why = cluster.client.get(0, &format!("/jobs/{}/explain", ids[5])).await?.body;
        (why["awaited_jobs"].as_array()?.len() == 1).then_some(why)
    });
    let why = why.await;
    assert_eq!((&why["reason"], &why["awaited_jobs"][0]["id"]), (&json!("awaits_jobs"), &json!(ids[0])), "{why}");
    assert_eq!(why["queue_length"], 0, "a job that waits for others is not in the market");
    assert_eq!(submit_all(&cluster, "pipeline", jobs).await, ids);

    let leader = cluster.leader().await;
    cluster.kill(leader);
    fs::write(&gate, "open").unwrap();
    let node = (leader + 1) % 3;
    assert_eq!(output(&cluster, node, &ids[5]).await, "b\na\nc\n3000000\n");
    let receipt = cluster.cli(node, &["job", "receipt", &ids[5]]);
    assert!(receipt.contains("small/0001"), "{receipt}");
    cluster.cli(node, &["verify", &cluster.file("receipt", receipt.as_bytes())]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn children_fail_with_their_parent_and_run_after_its_retry() {
    let cluster = start(1, &[]).await;
    let gate = cluster.file("gate", b"");
    let submit = |text: &str, more: &[&str]| {
        let args = ["job", "submit", "--type", "script", "--max-attempts", "1", "--payload", text];
        cluster.cli(0, &[&args, more].concat()).trim().to_owned()
    };
    let parent = submit(&format!("grep . {gate}"), &[]);
    let child = submit(
        "cat $1/one $1/all/0000",
        &["--output-of", &format!("one={parent}"), "--outputs-of", &format!("all={parent}")],
    );
    let last = submit("echo done", &["--after", &format!("{parent},{child}")]);
    for id in [&child, &last] {
        assert_eq!(cluster.client.ended(0, id, secs(60)).await["error"]["code"], "parent_failed");
    }
    fs::write(&gate, "open").unwrap();
    cluster.cli(0, &["job", "retry", &parent]);
    cluster.client.in_state(0, &last, "completed", secs(60)).await;
    assert_eq!(output(&cluster, 0, &child).await, "open\nopen\n");

    let unknown = with(script("true"), "after", json!(["00000000-0000-4000-8000-000000000001"]));
    let refused = cluster.client.post(0, "/jobs", "unknown", &unknown).await.unwrap();
    assert_eq!((refused.status, refused.code()), (404, "unknown_parent"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_parent_in_the_archive_gives_its_output_without_a_key_and_only_to_its_client() {
    let cluster = start(1, &[("CIRO__JOBS__HOT", "16"), WITH_TOKENS]).await;
    let keyless = answer(cluster.client.request(0, Method::POST, "/jobs").json(&script("echo old"))).await.unwrap();
    let keyless = keyless.body["id"].as_str().unwrap().to_owned();
    let keyed = submit_all(&cluster, "parent", vec![script("true")]).await.remove(0);
    output(&cluster, 0, &keyless).await;
    cluster.client.ended(0, &keyed, secs(60)).await;
    submit_all(&cluster, "later", vec![json!({"type": "noop", "payload": ""}); 300]).await;
    until(secs(120), "the parents have left the memory", async || {
        (cluster.client.get(0, "/status").await?.body["finished_jobs"]["archived"].as_u64()? >= 2).then_some(())
    })
    .await;
    let child = with(script("cat $1/it"), "files", json!([{"name": "it", "output_of": keyless}]));
    assert_eq!(output(&cluster, 0, &submit_all(&cluster, "child", vec![child]).await[0]).await, "old\n");

    let stranger = cluster.client.with_token(&cluster.create_token(0, "stranger", "submit"));
    for parent in [&keyless, &keyed] {
        let refused = stranger.post(0, "/jobs", parent, &with(script("true"), "after", json!([parent]))).await.unwrap();
        assert_eq!((refused.status, refused.code()), (404, "unknown_parent"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_retry_is_answered_when_no_descendant_has_its_old_failure() {
    let cluster = start(1, &[]).await;
    let gate = cluster.file("gate", b"");
    let root = script(&format!("[ -s {gate} ] && sleep 600"));
    let chain = (0..5).map(|before| with(script("true"), "after", json!([format!("#{before}")])));
    let ids = submit_all(&cluster, "chain", [root].into_iter().chain(chain).collect()).await;
    assert_eq!(cluster.client.ended(0, &ids[5], secs(60)).await["state"], "failed");
    fs::write(&gate, "open").unwrap();
    let retried = answer(cluster.client.request(0, Method::POST, &format!("/jobs/{}/retry", ids[0]))).await;
    assert_eq!(retried.unwrap().status, 200);
    assert_eq!(cluster.client.get(0, &format!("/jobs/{}", ids[5])).await.unwrap().body["state"], "pending");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_batch_has_a_minimal_answer_on_request_and_its_parent_and_children_are_all_cancelled_by_their_tag() {
    let cluster = Cluster::start(1, 0).await;
    let parent = with(script("true"), "tags", json!(["family"]));
    let jobs = [vec![parent.clone()], vec![with(parent, "after", json!(["#0"])); 40]].concat();
    let request = cluster.client.request(0, Method::POST, "/jobs/batch").header("prefer", "return=minimal");
    let last = answer(request.json(&jobs)).await.unwrap().body["results"][40].take();
    assert_eq!(last, json!({"index": 40, "status": 201, "id": last["id"].as_str().unwrap(), "state": "pending"}));

    cluster.cli(0, &["job", "cancel", "--tag", "family"]);
    assert_eq!(cluster.client.get(0, "/status").await.unwrap().body["jobs"]["cancelled"], 41);
}

/// Prints how long the log paused.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: a measurement"]
async fn a_long_chain_and_many_children_end_when_their_root_is_cancelled() {
    let cluster = Cluster::start(3, 0).await;
    let after = |parent: &str| with(script("true"), "after", json!([parent]));
    let chain = (0..999).map(|before| after(&format!("#{before}")));
    let root = submit_all(&cluster, "chain", [script("true")].into_iter().chain(chain).collect()).await.remove(0);
    for part in 0..100 {
        submit_all(&cluster, &format!("children-{part}"), vec![after(&root); 100]).await;
    }
    let begun = clock::instant();
    cluster.client.cancel(0, &root).await;
    until(secs(300), "all have failed", async || {
        (cluster.client.get(0, "/status").await?.body["jobs"]["failed"] == 10_999).then_some(())
    })
    .await;
    let metrics = cluster.client.get(0, "/metrics?format=json").await.unwrap().body;
    let slowest = &metrics["metrics"]["ciro_raft_apply_max_seconds"]["samples"];
    println!("all ended after {:?}; slowest log entry: {slowest}", begun.elapsed());
}

/// Prints the node's CPU time for a stage of n jobs that all wait for n others.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: a measurement"]
async fn a_stage_that_waits_for_a_whole_stage_completes() {
    for size in [316, 1_000] {
        let cluster = start(1, &[]).await;
        let cpu_secs = async || {
            let metrics = cluster.client.get(0, "/metrics?format=json").await.unwrap().body;
            metrics["metrics"]["process_cpu_seconds_total"]["samples"][0]["value"].as_f64().unwrap()
        };
        let parents: Vec<String> = (0..size).map(|item| format!("#{item}")).collect();
        let child = json!({"type": "noop", "payload": "", "after": parents});
        let jobs = [vec![script("sleep 0.05"); size], vec![child; size]].concat();
        let before = cpu_secs().await;
        let request = cluster.client.request(0, Method::POST, "/jobs/batch").header("prefer", "return=minimal");
        assert_eq!(answer(request.timeout(secs(300)).json(&jobs)).await.unwrap().body["accepted"], 2 * size);
        until(secs(900), "all have completed", async || {
            tokio::time::sleep(secs(1)).await;
            (cluster.client.get(0, "/status").await?.body["jobs"]["completed"] == 2 * size).then_some(())
        })
        .await;
        println!("{size} times {size} links: {:.1} s of CPU time", cpu_secs().await - before);
    }
}
