//! One client takes as much of a node as it can, and the others are still served.

use std::time::Duration;

use ciro_base::clock;
use reqwest::Method;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::harness::client::{Client, answer};
use crate::harness::cluster::{Cluster, LONG_ELECTION_TIMEOUTS, WITH_TOKENS};
use crate::{secs, until};

fn void() -> Value {
    json!({"type": "void", "payload": ""})
}

/// Sends a request on a connection of its own, which stays open.
async fn hold(cluster: &Cluster, token: &str, path: &str) -> TcpStream {
    let mut stream = TcpStream::connect(cluster.api(0).trim_start_matches("http://")).await.expect("a connection");
    let request = format!("GET {path} HTTP/1.1\r\nHost: node\r\nAuthorization: Bearer {token}\r\n\r\n");
    stream.write_all(request.as_bytes()).await.expect("the request is sent");
    stream
}

async fn status(stream: &mut TcpStream) -> String {
    let mut line = [0; 12];
    tokio::time::timeout(secs(60), stream.read_exact(&mut line)).await.expect("an answer").expect("a status");
    String::from_utf8_lossy(&line[9..]).into_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_token_locks_nobody_out_and_an_operator_cancels_its_jobs() {
    let cluster = Cluster::start_with(1, 0, &[WITH_TOKENS, ("CIRO__API__MAX_CONNECTIONS", "64")]).await;
    let [greedy, modest] = ["greedy", "modest"].map(|name| cluster.create_token(0, name, "submit"));
    let mut accepted = vec![];
    for address in 0..2 {
        let job = |kind| {
            json!({"type": "void", "payload": "", "client_address": format!("0x{}", address + 1),
                "requirements": {"min_ram_gb": 1_000 + 1_024 * address + kind}})
        };
        let (client, batch) = (cluster.client.with_token(&greedy), (0..1_024).map(job).collect());
        let answer = client.post_within(0, "/jobs/batch", &format!("batch-{address}"), &batch, secs(60)).await;
        accepted.push(answer.expect("an answer").body["accepted"].clone());
    }
    assert_eq!(accepted, [1_024, 0], "a second address has no share of its own");

    let mut streams = vec![];
    for _ in 0..120 {
        let mut stream = hold(&cluster, &greedy, "/events").await;
        streams.push((status(&mut stream).await, stream));
    }
    assert!(streams[0].0 == "200" && streams[119].0 == "429", "{streams:?}");
    let mut silent = vec![];
    for _ in 0..80 {
        silent.push(TcpStream::connect(cluster.api(0).trim_start_matches("http://")).await.expect("a connection"));
    }
    for (token, path) in [("", "/health/live"), (&*modest, "/events"), (&*cluster.client.token(), "/jobs")] {
        assert_eq!(status(&mut hold(&cluster, token, path).await).await, "200", "{path}");
    }
    let job = cluster.client.with_token(&modest).accepted(0, "modest", &void()).await.body;
    assert_eq!(job["client"], "modest");

    drop((streams, silent));
    assert_eq!(cluster.cli(0, &["job", "cancel", "--client", "greedy"]).lines().count(), 1_024);
    let left = cluster.client.get(0, "/jobs").await.expect("an answer").body;
    assert_eq!(left["jobs"].as_array().map(Vec::len), Some(1), "{left}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_ends_with_the_secret_that_opened_it() {
    let cluster = Cluster::start_with(1, 0, &[WITH_TOKENS]).await;
    let token = cluster.create_token(0, "leaked", "read");
    let mut stream = hold(&cluster, &token, "/events").await;
    assert_eq!(status(&mut stream).await, "200");
    cluster.cli(0, &["token", "rotate", token.split('_').nth(2).expect("an id"), "--grace", "0s"]);
    let ended = tokio::time::timeout(secs(60), stream.read_to_end(&mut vec![])).await.is_ok();
    assert!(ended, "the stream goes on");
    assert_eq!(status(&mut hold(&cluster, &token, "/jobs").await).await, "401");
    until(secs(20), "the refusal is a warning", async || {
        cluster.log(0).lines().any(|line| line.contains("refused a call") && line.contains("WARN")).then_some(())
    })
    .await;
}

/// Repeats one kind of request on `connections` connections. It pauses only as long as a refusal asks.
fn flood(cluster: &Cluster, client: &Client, connections: usize, request: fn(&Client, u64) -> reqwest::RequestBuilder) {
    for connection in 0..connections as u64 {
        let client = client.clone();
        cluster.tasks.spawn_until_stopped("flood", async move {
            for turn in 0..u64::MAX {
                if let Ok(mut answer) = request(&client, connection << 32 | turn).timeout(secs(300)).send().await {
                    while let Ok(Some(_)) = answer.chunk().await {}
                    if answer.headers().contains_key("retry-after") {
                        tokio::time::sleep(secs(1)).await;
                    }
                }
            }
        });
    }
}

/// The 99th percentile of the time to submit a job, and of the time until it has ended.
async fn latencies(client: &Client) -> [Duration; 2] {
    let mut times = [vec![], vec![]];
    for _ in 0..200 {
        let (begun, job) = (clock::instant(), json!({"type": "noop", "payload": ""}));
        let job =
            answer(client.request(0, Method::POST, "/jobs").timeout(secs(60)).json(&job)).await.expect("an answer");
        assert_eq!(job.status, 201, "{job:?}");
        times[0].push(begun.elapsed());
        let wait = format!("/jobs/{}?wait=terminal&timeout_secs=60", job.body["id"].as_str().expect("an id"));
        assert_eq!(client.get_within(0, &wait, secs(70)).await.expect("an answer").body["state"], "completed");
        times[1].push(begun.elapsed());
        assert_eq!(client.get(0, "/health/live").await.expect("the probe is answered").status, 200);
    }
    times.map(|mut times| *times.select_nth_unstable(197).1)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a benchmark: docs/internals/benchmarks.md"]
async fn measure_a_client_beside_a_greedy_one() {
    let settings = [WITH_TOKENS, LONG_ELECTION_TIMEOUTS[0], LONG_ELECTION_TIMEOUTS[1]];
    let mut cluster = Cluster::start_with(3, 0, &settings).await;
    cluster.add_noop_worker();
    cluster.workers_online(1).await;
    let [greedy, modest] =
        ["greedy", "modest"].map(|name| cluster.client.with_token(&cluster.create_token(0, name, "submit")));
    println!("alone: p99 of submit and of end {:?}", latencies(&modest).await);
    let open = greedy.accepted(0, "open", &void()).await.body;
    let wait = format!("/jobs/{}?wait=terminal&timeout_secs=300", open["id"].as_str().expect("an id"));
    flood(&cluster, &greedy, 300, |client, _| {
        client.request(0, Method::GET, "/events?job=00000000-0000-0000-0000-000000000000")
    });
    let mut waits = vec![];
    for _ in 0..2_100 {
        waits.push(hold(&cluster, &greedy.token(), &wait).await);
    }
    println!("beside its waits and streams: {:?}", latencies(&modest).await);
    waits.drain(..500);
    flood(&cluster, &greedy, 64, |client, _| {
        client.request(0, Method::POST, "/jobs").json(&json!({"type": "noop", "payload": ""}))
    });
    flood(&cluster, &greedy, 8, |client, number| {
        let bytes = number.to_be_bytes().repeat(1 << 17);
        client.request(0, Method::PUT, &format!("/files/{}", hex::encode(Sha256::digest(&bytes)))).body(bytes)
    });
    println!("beside its submissions and uploads too: {:?}", latencies(&modest).await);
}
