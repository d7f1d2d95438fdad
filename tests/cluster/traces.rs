//! Traces by OTLP: from a client's request through the attempts and the command to the callback.

use ciro_base::tasks::Tasks;
use reqwest::Method;
use serde_json::{Value, json};

use crate::harness::client::answer;
use crate::harness::cluster::{Cluster, NETWORK};
use crate::harness::receiver::Receiver;
use crate::{secs, until};

const CLIENT_TRACE: &str = "0af7651916cd43dd8448eb211c80319c";
const CLIENT_SPAN: &str = "00000000000000a7";

async fn start(nodes: usize, endpoint: String) -> Cluster {
    let settings =
        [("TRACES__ENDPOINT", endpoint), ("TRACES__HEADERS", "x-key=open".into()), ("METRICS__ENABLED", "true".into())];
    Cluster::start_as(nodes, 0, NETWORK, settings.map(|(name, value)| (format!("CIRO__{name}"), value)).into()).await
}

/// The spans that the collector has accepted.
fn spans(collector: &Receiver) -> Vec<Value> {
    let requests = collector.taken().remove("/flaky/v1/traces").unwrap_or_default();
    assert!(requests.iter().all(|request| request.header("x-key") == "open"));
    let spans = |body: &Value| body["resourceSpans"][0]["scopeSpans"][0]["spans"].as_array().unwrap().clone();
    requests.iter().flat_map(|request| spans(&request.body)).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_trace_joins_the_client_the_attempts_the_command_and_the_callback() {
    let tasks = Tasks::new();
    // The collector answers 503 at first.
    let (collector, receiver) = (Receiver::start(2, &tasks).await, Receiver::start(0, &tasks).await);
    let mut cluster = start(3, collector.url("/flaky/v1/traces")).await;
    let script = r#"[ "$CIRO_ATTEMPT" = 2 ] && printf %s "$TRACEPARENT""#;
    cluster.add_worker_with(&format!("[jobs.second]\ncommand = ['/bin/sh', '-c', '''{script}''']\n"));
    let job = json!({"type": "second", "payload": "", "retry": {"initial_delay_ms": 10}, "callback_url": receiver.url("/fine")});
    let follower = cluster.follower().await;
    let request = cluster.client.request(follower, Method::POST, "/jobs").json(&job);
    let accepted = answer(request.header("traceparent", format!("00-{CLIENT_TRACE}-{CLIENT_SPAN}-01"))).await.unwrap();
    let id = accepted.body["id"].as_str().unwrap();

    let all = until(secs(60), "six spans arrive", async || Some(spans(&collector)).filter(|all| all.len() >= 6)).await;
    let named = |name: &str| all.iter().filter(|span| span["name"] == name).collect::<Vec<_>>();
    let (submit, whole, runs) = (named("submit")[0], named("job")[0], named("run"));
    let parent = |span: &Value| format!("00-{}-{}-01", id.replace('-', ""), span["spanId"].as_str().unwrap());
    assert_eq!((&submit["traceId"], &submit["parentSpanId"]), (&json!(CLIENT_TRACE), &json!(CLIENT_SPAN)));
    assert_eq!(submit["links"], json!([{"traceId": id.replace('-', ""), "spanId": whole["spanId"]}]));
    assert!(named("wait").iter().chain(&runs).all(|span| span["parentSpanId"] == whole["spanId"]), "{all:?}");
    assert_eq!((&runs[0]["status"]["message"], &runs[1]["status"]), (&json!("retry"), &Value::Null));
    assert_eq!(runs[1]["endTimeUnixNano"], whole["endTimeUnixNano"]);
    assert_eq!(cluster.cli(follower, &["job", "result", id]), parent(runs[1]));
    let callback = until(secs(30), "the callback arrives", async || receiver.received().pop()).await;
    assert_eq!(callback.header("traceparent"), parent(whole));
    cluster.finish().await;
    tasks.cancel();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn spans_survive_the_leader_and_a_retry_has_its_own() {
    let tasks = Tasks::new();
    let collector = Receiver::start(0, &tasks).await;
    let mut cluster = start(3, collector.url("/flaky/v1/traces")).await;
    cluster.add_worker_with("[jobs.fails]\ncommand = ['false']\n");
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let job = json!({"type": "fails", "payload": "", "retry": {"max_attempts": 1}});
    let job = cluster.client.accepted(follower, "fails", &job).await.body;
    let id = job["id"].as_str().unwrap();
    cluster.client.get(follower, &format!("/jobs/{id}?wait=terminal")).await;
    cluster.client.in_state(follower, id, "failed", secs(60)).await;
    cluster.kill(leader);
    let ends = |count| {
        let ends = spans(&collector).into_iter().filter(|span| span["name"] == "job");
        let ends: std::collections::BTreeMap<_, _> = ends.map(|span| (span["spanId"].to_string(), span)).collect();
        (ends.len() == count).then_some(ends)
    };
    let first = until(secs(60), "the job's span arrives", async || ends(1)).await.into_keys().next().unwrap();
    cluster.cli(follower, &["job", "retry", id]);
    let both = until(secs(60), "the span of the retry arrives", async || ends(2)).await;
    assert!(both.values().any(|span| span["parentSpanId"] == first.trim_matches('"')), "{both:?}");
    tasks.cancel();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside a_trace_joins_the_client_the_attempts_the_command_and_the_callback"]
async fn a_collector_that_hangs_costs_only_spans() {
    let tasks = Tasks::new();
    let mut cluster = start(1, Receiver::start(0, &tasks).await.url("/hang")).await;
    cluster.add_noop_worker();
    // Each job has three spans, and 11 000 can wait.
    cluster.run_noops(4_000).await;
    let metric = |all: &Value, name: &str| all["metrics"][name]["samples"][0].clone();
    let has_all = |all: &Value| metric(all, "ciro_job_run_seconds")["count"] == 4_000;
    let all = cluster.until_shows("/metrics?format=json", has_all).await;
    let spans = metric(&all, "ciro_spans_total");
    assert!(spans["labels"]["outcome"] == "dropped" && spans["value"].as_f64() >= Some(1_000.0), "{spans}");
    cluster.finish().await;
    tasks.cancel();
}
