//! When a node dies, a reader of the event stream continues at another node.

use futures::StreamExt as _;
use reqwest::Method;
use serde_json::Value;

use crate::harness::cluster::Cluster;
use crate::secs;

/// Reads the events of `node` after number `last`, until the job `id` is completed.
async fn read(cluster: &Cluster, node: usize, last: u64, id: &str) -> Vec<Value> {
    let request = cluster.client.request(node, Method::GET, "/events").header("Last-Event-ID", last);
    let response = request.timeout(secs(60)).send().await.expect("the node answers");
    let (mut chunks, mut text, mut events) = (response.bytes_stream(), String::new(), Vec::new());
    loop {
        while let Some((event, rest)) = text.split_once("\n\n") {
            let data = event.lines().find_map(|line| line.strip_prefix("data:")).map(str::trim);
            let data: Option<Value> = data.map(|data| serde_json::from_str(data).expect("JSON"));
            text = rest.to_owned();
            let Some(data) = data else { continue };
            let done = data["job_id"] == id && data["state"] == "completed";
            events.push(data);
            if done {
                return events;
            }
        }
        let chunk = chunks.next().await.expect("the stream goes on").expect("the stream goes on");
        text.push_str(std::str::from_utf8(&chunk).expect("text"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reader_continues_at_another_node_without_a_gap() {
    let mut cluster = Cluster::start(3, 1).await;
    let first = cluster.follower().await;
    for _ in 0..3 {
        cluster.client.submit(first, &cluster.client.mark(0.0)).await;
    }
    let seen = cluster.client.submit(first, &cluster.client.mark(0.2)).await;
    let mut events = read(&cluster, first, 0, &seen.id).await;
    cluster.kill(first);
    let second = cluster.follower().await;
    let unseen = cluster.client.submit(second, &cluster.client.mark(0.0)).await;
    let last = events.last().expect("there are some")["seq"].as_u64().expect("a number");
    events.extend(read(&cluster, second, last, &unseen.id).await);
    // Both nodes must give every event the same number.
    assert_eq!(events, read(&cluster, second, 0, &unseen.id).await);
    let numbers: Vec<u64> = events.iter().filter_map(|event| event["seq"].as_u64()).collect();
    assert!(numbers.windows(2).all(|pair| pair[0] + 1 == pair[1]), "{numbers:?}");
    cluster.finish().await;
}
