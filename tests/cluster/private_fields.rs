//! The private fields of a job reach nobody but its client, administrators, and the worker that runs it.
//!
//! Jobs get a marker in each private field. The test then searches every route for callers with other rights, and the
//! Kafka results, callbacks, traces, the history and the logs. Every field of a submission must be listed here.

use std::collections::BTreeSet;
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ciro_base::tasks::Tasks;
use ciro_domain::Digest;
use ciro_kafka::Delivery;
use reqwest::Method;
use serde_json::{Value, json};

use crate::harness::client::Client;
use crate::harness::cluster::{Cluster, WITH_TOKENS};
use crate::harness::ports;
use crate::harness::postgres::Postgres;
use crate::harness::receiver::Receiver;
use crate::kafka::dev_broker::DevBroker;
use crate::kafka::fixture::Fixture;
use crate::kafka::records;
use crate::{secs, until};

const MARKER: &str = "PRIVATE-7c1e90ab";

/// Of a URL in `input` or `shared`, the query is private.
const PRIVATE: [&str; 5] = ["callback_url", "input.uri", "payload", "secrets", "shared.uri"];

/// Every token with the right `read` may see these. `files.uri` is always refused.
const PUBLIC: &str = "
    after allow_failed_parents args client_address deadline disconnect_grace_secs entrypoint env image image_defaults
    input_of keep_warm_secs max_price max_price_factor metered model model_path name outputs policy priority redundancy
    map save_every_secs save_grace_secs settlement tags timeout_secs type workdir
    map_size.calls map_size.per_job stages.members stages.revision stages.tag
    confirms_fetch idle_timeout_secs sandbox.directories sandbox.fresh_cache starts_from sweep.name sweep.values
    check check.args check.budget check.deliver_unchecked check.hold_secs check.max_wrong check.type
    files.name files.output_of files.outputs_of files.sha256 files.size files.unpack files.uri
    input.sha256 input.size
    model_limits.input_tokens model_limits.output_tokens model_limits.queue_secs
    price_escalation.every_secs price_escalation.start price_escalation.step
    requirements.max_network_latency_ms requirements.max_worker_load requirements.min_cpu_cores
    requirements.min_gpu_memory_gb requirements.min_ram_gb requirements.min_reputation requirements.preferred_regions
    requirements.required_frameworks requirements.workers.except requirements.workers.only requirements.workers.trusted
    resources.accept_undeclared resources.cpus resources.gpu_model resources.gpus resources.min_compute_capability
    resources.min_cuda resources.ram_mb
    preemptible resume_from.sha256 resume_from.size resumable run.command run.project ssh
    retry.exit_is_final retry.initial_delay_ms retry.max_attempts retry.max_delay_ms retry.multiplier
    shared.name shared.output_of shared.outputs_of shared.sha256 shared.size shared.unpack
    weights.distance weights.load weights.price weights.reputation weights.time";

const DATA: &[u8] = b"data";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_private_field_of_a_job_reaches_other_callers_records_or_logs() {
    let tasks = Tasks::new();
    let topics = ["private.jobs", "private.jobs.dlq", "private.results", "private.workers"];
    let broker = DevBroker::start(&topics.map(|topic| (topic, 1))).await;
    let kafka = Fixture::new(&broker.bootstrap, "private", Delivery::AtLeastOnce, &tasks);
    let postgres = Postgres::start(&[]);
    let receiver = Receiver::start(0, &tasks).await;
    let mut cluster = start(&kafka, &postgres, &receiver).await;
    let document = cluster.read("/openapi.json").await;
    check_all_fields_are_listed(&document);

    let file = cluster.file("data", DATA);
    let worker = add_worker(&mut cluster, Path::new(&file).parent().unwrap()).await;
    let submissions = submissions(&file, &receiver);
    let owner = cluster.client.with_token(&cluster.create_token(0, "owner", "submit"));
    let ids = run(&owner, &submissions).await;
    submit_by_kafka(&cluster, &kafka, &submissions[0].0).await;
    let own = text_of(&owner, Method::GET, &format!("/jobs/{}/submission", ids[0])).await;
    assert_eq!(own.matches(MARKER).count(), 2, "the client sees both of its URLs: {own}");

    let paths = all_paths(&cluster, &document, &ids).await;
    for right in ["submit", "metrics", "read", "operate"] {
        let caller = cluster.client.with_token(&cluster.create_token(0, right, right));
        for path in &paths {
            check_has_no_marker(&format!("{path} for {right}"), &text_of(&caller, Method::GET, path).await);
        }
        for (method, path) in ids.iter().flat_map(|id| changes_of(id)) {
            check_has_no_marker(&format!("{method} {path} for {right}"), &text_of(&caller, method, &path).await);
        }
    }

    check_has_no_marker("the events", &events(&cluster, &ids).await);
    check_has_no_marker("the history", &history(&cluster, &postgres, &ids[0]).await);
    check_has_no_marker("the Kafka results", &kafka_results(&kafka, &ids).await);
    check_has_no_marker("the callbacks and traces", &callbacks_and_traces(&receiver).await);
    cluster.stop(0).await;
    check_has_no_marker("the node's log", &cluster.log(0));
    check_has_no_marker("the worker's log", &std::fs::read_to_string(cluster.workers[worker].dir.join("log")).unwrap());
    tasks.cancel();
}

#[test]
fn the_marker_is_found_in_every_encoding() {
    for before in ["", "a", "ab"] {
        let text = format!("{before}{MARKER} and more");
        assert!([STANDARD.encode(&text), hex::encode(&text), text].iter().all(|text| find_marker(text).is_some()));
    }
    assert_eq!(find_marker("https://example.org/?hidden"), None);
}

// ------------------------------------------------------------------- the jobs

async fn start(kafka: &Fixture, postgres: &Postgres, receiver: &Receiver) -> Cluster {
    let collector = receiver.url("/fine/v1/traces");
    let more = [
        WITH_TOKENS,
        ("RUST_LOG", "debug"),
        ("CIRO__METRICS__ENABLED", "true"),
        ("CIRO__DATABASE_URL", &postgres.url),
        ("CIRO__HISTORY__INCLUDE", "error_text,output"),
        ("CIRO__TRACES__ENDPOINT", &collector),
    ];
    let mut settings = kafka.settings();
    settings.extend(more.map(|(name, value)| (name.to_owned(), value.to_owned())));
    Cluster::start_as(1, 0, &kafka.network, settings).await
}

/// Also closes the cluster, or it would refuse secrets.
async fn add_worker(cluster: &mut Cluster, root: &Path) -> usize {
    let configuration = format!(
        "[inputs]\nschemes = ['file', 'http']\nfile_roots = ['{}']\nallow_private = true\n\
         [jobs.count]\ncommand = ['sh', '-c', 'wc -c <$0', '{{input}}', '{{files}}']\nclient_secrets = ['KEY']\n",
        root.display()
    );
    let worker = cluster.add_worker_through(&["/usr/bin/env", "RUST_LOG=debug"], &configuration);
    cluster.workers_online(1).await;
    cluster.cli(0, &["worker", "admission", "closed"]);
    worker
}

/// Submissions with the marker in all private fields, each with the state that its job reaches.
fn submissions(file: &str, receiver: &Receiver) -> Vec<(Value, &'static str)> {
    let sha256 = Digest::of(DATA).to_string();
    let present = format!("file://{file}?sig={MARKER}");
    let unreachable = format!("http://127.0.0.1:{}/data?sig={MARKER}", ports::free());
    let job = |kind: &str, input: &str, shared: &str| {
        json!({
            "type": kind,
            "input": {"uri": input, "sha256": sha256, "size": DATA.len()},
            "shared": [{"name": "model", "uri": shared, "sha256": sha256, "size": DATA.len()}],
            "secrets": {"KEY": MARKER},
            "callback_url": receiver.url(&format!("/fine/{MARKER}?key={MARKER}")),
            "retry": {"max_attempts": 1},
        })
    };
    vec![
        (job("count", &present, &present), "completed"),
        (job("count", &unreachable, &present), "failed"),
        (job("count", &present, &unreachable), "failed"),
        (job("nobody_runs_it", &present, &present), "pending"),
        (json!({"type": "count", "payload": STANDARD.encode(MARKER)}), "completed"),
    ]
}

/// Returns the ids of the jobs.
async fn run(owner: &Client, submissions: &[(Value, &str)]) -> Vec<String> {
    for field in PRIVATE {
        let top = field.split('.').next().unwrap();
        assert!(submissions.iter().any(|(job, _)| find_marker(&job[top].to_string()).is_some()), "{field} is unmarked");
    }
    let mut ids = vec![];
    for (number, (submission, state)) in submissions.iter().enumerate() {
        let accepted = owner.accepted(0, &format!("job-{number}"), submission).await;
        let id = accepted.body["id"].as_str().unwrap().to_owned();
        owner.in_state(0, &id, state, secs(60)).await;
        ids.push(id);
    }
    ids
}

/// Sends one valid record, and three that have a private value where an object belongs.
async fn submit_by_kafka(cluster: &Cluster, kafka: &Fixture, submission: &Value) {
    let mut valid = submission.clone();
    valid.as_object_mut().unwrap().remove("secrets");
    let url = format!("https://example.org/?sig={MARKER}");
    let values = [valid, json!({"input": url}), json!({"shared": [url]}), json!({"secrets": MARKER})];
    kafka.produce(values.iter().map(|value| records::plain(kafka, "", value.to_string().into())).collect()).await;
    cluster.until_shows("/kafka/dead-letter-queue", |queue| queue["size"] == 3).await;
}

// ------------------------------------------------------- what others can read

/// Every route for GET, with every job, worker and stored file in place of its parameter. `/events` never ends.
async fn all_paths(cluster: &Cluster, document: &Value, own_jobs: &[String]) -> Vec<String> {
    let mut names = vec![];
    for (path, list, key) in
        [("/jobs?state=all", "jobs", "id"), ("/workers", "workers", "id"), ("/files", "files", "sha256")]
    {
        let items = cluster.read(path).await[list].take();
        names.extend(items.as_array().unwrap().iter().map(|item| item[key].as_str().unwrap().to_owned()));
    }
    let lists = ["/jobs?state=all", "/jobs?order=ended", &format!("/jobs/results?ids={}", own_jobs.join(","))];
    let mut paths = Vec::from(lists.map(str::to_owned));
    for (route, methods) in document["paths"].as_object().unwrap() {
        if methods["get"].is_null() || route == "/events" {
            continue;
        }
        match route.split(['{', '}']).collect::<Vec<_>>()[..] {
            [before, _, after] => paths.extend(names.iter().map(|name| format!("{before}{name}{after}"))),
            _ => paths.push(route.clone()),
        }
    }
    paths
}

/// The requests that change a job, and answer with it.
fn changes_of(id: &str) -> [(Method, String); 3] {
    let path = format!("/jobs/{id}");
    [(Method::POST, format!("{path}/rerun")), (Method::POST, format!("{path}/retry")), (Method::DELETE, path)]
}

/// The headers and the body of an answer with any status, except that for too many requests.
async fn text_of(caller: &Client, method: Method, path: &str) -> String {
    until(secs(60), &format!("{method} {path} is answered"), async || {
        let answer = caller.request(0, method.clone(), path).send().await.ok().filter(|it| it.status() != 429)?;
        let headers = format!("{:?}", answer.headers());
        Some(headers + &answer.text().await.ok()?)
    })
    .await
}

/// The events for a token with the right `read`, until they have named all these jobs.
async fn events(cluster: &Cluster, ids: &[String]) -> String {
    let reader = cluster.client.with_token(&cluster.create_token(0, "listener", "read"));
    let mut stream = reader.request(0, Method::GET, "/events?after=0").send().await.unwrap();
    let mut text = String::new();
    while !(ids.iter().all(|id| text.contains(id)) && text.contains("dead_letter") && text.contains("cancelled")) {
        text += &String::from_utf8_lossy(&stream.chunk().await.unwrap().expect("the stream continues"));
    }
    text
}

async fn history(cluster: &Cluster, postgres: &Postgres, id: &str) -> String {
    cluster.history_is_complete().await;
    let rows = postgres.sql("select job_ends::text from ciro.job_ends");
    assert!(rows.contains(id), "{rows}");
    rows
}

/// The result records, until they have named all these jobs.
async fn kafka_results(kafka: &Fixture, ids: &[String]) -> String {
    let text_of = |records: &[ciro_kafka::Record]| -> String {
        let headers = records.iter().flat_map(|record| &record.headers).filter_map(|header| header.value.as_deref());
        let contents = records.iter().flat_map(|record| [record.key.as_deref(), record.value.as_deref()]).flatten();
        headers.chain(contents).map(String::from_utf8_lossy).collect()
    };
    let mut results = kafka.follow(&kafka.topics.results).await;
    results.until(secs(60), "all jobs have a result", |all| ids.iter().all(|id| text_of(all).contains(id))).await;
    text_of(&results.records)
}

/// Without the paths of the requests, which are the URLs of the callbacks.
async fn callbacks_and_traces(receiver: &Receiver) -> String {
    until(secs(60), "the collector and the receiver have requests", async || {
        (receiver.taken().len() == 2).then_some(())
    })
    .await;
    receiver.received().iter().map(|request| format!("{:?} {}\n", request.headers, request.text)).collect()
}

// ----------------------------------------------------------------- the checks

/// The position of the marker, as text, in hex, or in base64 at any offset.
fn find_marker(text: &str) -> Option<usize> {
    let in_base64 = (0..3).map(|offset| STANDARD.encode(&MARKER[offset..offset + 12]));
    in_base64.chain([MARKER.to_owned(), hex::encode(MARKER)]).find_map(|form| text.find(&form))
}

fn check_has_no_marker(what: &str, text: &str) {
    if let Some(at) = find_marker(text) {
        let around = &text.as_bytes()[at.saturating_sub(300)..text.len().min(at + 100)];
        panic!("{what}: a private field is in …{}…", String::from_utf8_lossy(around));
    }
}

fn check_all_fields_are_listed(document: &Value) {
    let mut fields = BTreeSet::new();
    add_fields(document, &document["components"]["schemas"]["Submission"], "", &mut fields);
    let listed: BTreeSet<String> = PUBLIC.split_whitespace().chain(PRIVATE).map(str::to_owned).collect();
    let differing: Vec<_> = fields.symmetric_difference(&listed).collect();
    assert!(differing.is_empty(), "decide who may read each field, and list it in PRIVATE or PUBLIC: {differing:?}");
}

/// Adds the paths of the fields below `schema`, such as `input.uri`.
fn add_fields(document: &Value, schema: &Value, path: &str, fields: &mut BTreeSet<String>) {
    if let Some(reference) = schema["$ref"].as_str() {
        add_fields(document, document.pointer(&reference[1..]).unwrap(), path, fields);
    } else if let Some(items) = schema.get("items") {
        add_fields(document, items, path, fields);
    } else if let Some(choices) = schema["oneOf"].as_array() {
        for choice in choices.iter().filter(|choice| choice["type"] != "null") {
            add_fields(document, choice, path, fields);
        }
    } else if let Some(properties) = schema["properties"].as_object() {
        for (name, property) in properties {
            add_fields(document, property, format!("{path}.{name}").trim_start_matches('.'), fields);
        }
    } else {
        fields.insert(path.to_owned());
    }
}
