//! Tests the command line against small HTTP servers that the tests start.

use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;

use ciro_base::tasks::Tasks;
use ciro_base::test_http::{Listener, Request, response};
use clap::{CommandFactory, Parser};
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::{Cli, Command, Remote, block_on, submit};
use crate::cluster::members;
use crate::connection::client::{Call, Client, segment};
use crate::connection::pages::pages;
use crate::external::kafka;
use crate::jobs::job;

mod access;

/// A request that a server received: `METHOD PATH`, idempotency key, `Authorization`, body.
#[derive(Clone, Debug)]
struct Asked {
    line: String,
    key: Option<String>,
    token: Option<String>,
    body: Value,
}

impl From<Request> for Asked {
    fn from(request: Request) -> Self {
        Self {
            line: format!("{} {}", request.method, request.path),
            key: request.header("idempotency-key").map(str::to_owned),
            token: request.header("authorization").map(str::to_owned),
            body: request.json(),
        }
    }
}

/// A server whose answer is a function of the number of earlier requests.
struct Server {
    url: String,
    asked: Arc<Mutex<Vec<Asked>>>,
    /// The commands under test start runtimes of their own.
    _runtime: tokio::runtime::Runtime,
}

impl Server {
    fn new(answer: impl Fn(usize, &Asked) -> Reply + Send + Sync + 'static) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let listener = runtime.block_on(Listener::bind());
        let url = format!("http://{}", listener.address());
        let asked: Arc<Mutex<Vec<Asked>>> = Arc::default();
        let log = Arc::clone(&asked);
        let reply = Arc::new(move |request: Request| {
            let mut log = log.lock();
            log.push(request.into());
            answer(log.len() - 1, &log[log.len() - 1])
        });
        let entered = runtime.enter();
        listener.serve(&Tasks::new(), move |mut connection| {
            let reply = Arc::clone(&reply);
            async move {
                let Reply::Json(status, body) = reply(connection.request().await?) else { return Ok(()) };
                let headers = ["content-type: application/json", "connection: close"];
                connection.finish(response(status, &headers, body.to_string())).await
            }
        });
        drop(entered);
        Self { url, asked, _runtime: runtime }
    }

    fn asked(&self) -> Vec<Asked> {
        self.asked.lock().clone()
    }
}

enum Reply {
    Json(u16, Value),
    /// Reads the request and closes the connection.
    Nothing,
}

fn problem(status: u16, code: &str) -> Reply {
    Reply::Json(status, json!({ "code": code, "detail": "as the test wants", "hint": "none" }))
}

/// A URL with a port on which nobody listens.
fn nobody() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    format!("http://{}", listener.local_addr().unwrap())
}

fn client(urls: &[&str], patience_ms: u64) -> Client {
    let urls: Vec<String> = urls.iter().map(|url| (*url).to_owned()).collect();
    Client::new(&urls, Duration::from_millis(patience_ms), None).unwrap()
}

fn remote(urls: &[&str]) -> Remote {
    Remote { node: urls.iter().map(|url| (*url).to_owned()).collect(), patience: 5, json: true, ..Remote::default() }
}

#[test]
fn the_command_line_is_consistent() {
    Cli::command().debug_assert();
}

#[test]
fn nodes_may_be_named_before_and_after_the_command() {
    for line in [
        vec!["x", "--node", "http://a:1,http://b:2", "job", "get", "1"],
        vec!["x", "job", "get", "1", "--node", "http://a:1", "--node", "http://b:2", "--json"],
    ] {
        assert_eq!(Cli::try_parse_from(line).unwrap().remote.node, ["http://a:1", "http://b:2"]);
    }
    for line in [
        ["x", "--node", "http://a:1,http://b:2", "--json", "bench", "submit"],
        ["x", "bench", "submit", "--json", "--node", "http://a:1,http://b:2"],
    ] {
        let Command::Bench(args) = Cli::try_parse_from(line).unwrap().command else { panic!("a bench") };
        assert_eq!((args.node, args.json), (vec!["http://a:1".to_owned(), "http://b:2".to_owned()], true));
    }
    let help = Cli::command().render_long_help().to_string();
    assert!(help.contains("6  time limit exceeded"), "{help}");
    assert_eq!(Cli::try_parse_from(["x", "job", "fly"]).unwrap_err().exit_code(), 2);
}

#[test]
fn the_overview_has_every_command_once_and_its_examples_are_valid() {
    let help = Cli::try_parse_from(["x", "--help"]).unwrap_err().to_string();
    for command in Cli::command().get_subcommands() {
        let lines = help.lines().filter(|line| line.starts_with(&format!("  {} ", command.get_name())));
        assert_eq!(lines.count(), 1, "{}\n{help}", command.get_name());
    }
    let examples = Vec::from_iter(help.lines().filter(|line| line.starts_with("  ciro-coordinator ")));
    assert_eq!(examples.len(), 3);
    for example in examples {
        Cli::try_parse_from(example.split_whitespace()).unwrap();
    }
}

#[test]
fn help_leaves_out_options_without_effect_and_the_command_still_takes_them() {
    let help = |line: &str| Cli::try_parse_from(format!("x {line} --help").split(' ')).unwrap_err().to_string();
    for (line, shown) in [
        ("status", &["--node", "--patience", "--json"][..]),
        ("cluster list", &["--node", "--patience", "--json"]),
        ("kafka produce", &["--patience", "--json"]),
        ("identity", &["--json"]),
        ("cluster recover", &["--json"]),
        ("blockchain account show", &["--json"]),
        ("job receipt", &["--node", "--patience"]),
        ("completions", &[]),
        ("start", &[]),
    ] {
        for option in ["--node", "--patience", "--json"] {
            let help = help(line);
            let found = help.lines().any(|line| line.trim_start().split(" ").next() == Some(option));
            assert_eq!(found, shown.contains(&option), "{line} {option}");
        }
    }
    let line = ["x", "completions", "bash", "--node", "http://a:1", "--json"];
    let remote = Cli::try_parse_from(line).unwrap().remote;
    assert_eq!((remote.node, remote.json), (vec!["http://a:1".to_owned()], true));
}

#[test]
fn no_example_is_wider_than_a_terminal() {
    fn check(command: &clap::Command) {
        let after = command.get_after_help().map(ToString::to_string).unwrap_or_default();
        for line in after.lines().filter(|line| line.starts_with("  ")) {
            assert!(line.chars().count() <= 80, "{}: {line}", command.get_name());
        }
        command.get_subcommands().for_each(check);
    }
    check(&Cli::command());
    check(&ciro_worker::config::args::Args::command());
}

#[test]
fn dead_nodes_and_nodes_without_a_leader_are_skipped() {
    let headless = Server::new(|_, _| problem(503, "no_leader"));
    let good = Server::new(|_, _| Reply::Json(200, json!({ "ok": true })));
    let client = client(&[&nobody(), &headless.url, &good.url], 5_000);
    block_on(async {
        let answer = client.call(&Call::get("/status")).await?;
        assert_eq!((answer.body["ok"].clone(), answer.node), (json!(true), good.url.clone()));
        client.call(&Call::get("/status")).await?;
        Ok(())
    })
    .unwrap();
    assert_eq!(
        (headless.asked().len(), good.asked().len()),
        (1, 2),
        "the second call starts with the node that answered"
    );
}

#[test]
fn a_submission_is_repeated_with_the_same_key_until_its_outcome_is_known() {
    let server = Server::new(|before, _| match before {
        0 => Reply::Nothing,
        1 => problem(503, "outcome_unknown"),
        _ => Reply::Json(201, json!({ "id": "j" })),
    });
    let client = client(&[&server.url], 5_000);
    let call = Call::post("/jobs").body(json!({ "type": "sha256" })).key("k-1");
    block_on(async {
        assert_eq!(client.call(&call).await?.status, 201);
        Ok(())
    })
    .unwrap();
    let asked = server.asked();
    assert_eq!(asked.len(), 3);
    assert!(asked.iter().all(|asked| asked.key.as_deref() == Some("k-1") && asked.body["type"] == "sha256"));
}

#[test]
fn a_failure_says_whether_the_call_may_have_had_an_effect() {
    let unsure = Server::new(|_, _| problem(503, "outcome_unknown"));
    let headless = Server::new(|_, _| problem(503, "no_leader"));
    let hangs_up = Server::new(|_, _| Reply::Nothing);
    let dead = nobody();
    let doubtful = |urls: &[&str]| {
        let call = Call::post("/jobs").body(json!({})).key("k");
        block_on(async { client(urls, 300).call(&call).await.map(drop) }).unwrap_err().doubtful
    };
    assert!(doubtful(&[&unsure.url]));
    assert!(doubtful(&[&hangs_up.url]));
    assert!(doubtful(&[&hangs_up.url, &headless.url, &dead]), "later attempts without effect do not change that");
    assert!(!doubtful(&[&headless.url, &dead]));
}

#[test]
fn an_empty_page_does_not_end_a_list() {
    let server = Server::new(|before, _| {
        let pages = [json!({"jobs": [1], "next_cursor": "a"}), json!({"jobs": [], "next_cursor": "b"})];
        let last = json!({"jobs": [2], "next_cursor": null});
        Reply::Json(200, pages.get(before).cloned().unwrap_or(last))
    });
    block_on(async {
        let jobs = pages(&client(&[&server.url], 1_000), &Call::get("/jobs"), "jobs", 50).await?;
        assert_eq!((jobs.items, jobs.next_cursor), (vec![json!(1), json!(2)], None));
        Ok(())
    })
    .unwrap();
    let asked = server.asked();
    assert_eq!(asked.len(), 3);
    assert!(asked[2].line.ends_with("cursor=b"), "{asked:?}");
}

#[test]
fn the_time_limit_is_shared_by_all_jobs() {
    let server = cluster("running");
    let client = client(&[&server.url], 1_000);
    let started = ciro_base::clock::instant();
    block_on(async {
        let limit = crate::jobs::wait::Limit::new(Duration::from_secs(1));
        let jobs = (0..200).map(|number| (format!("j{number}"), None)).collect();
        let ended = crate::jobs::wait::wait_for(&client, jobs, limit).await;
        assert!(ended.iter().all(|ended| ended.as_ref().is_err_and(|failure| failure.code() == 6)));
        Ok(())
    })
    .unwrap();
    assert!(started.elapsed() < Duration::from_secs(5), "{:?}", started.elapsed());
}

#[test]
fn calls_that_are_not_idempotent_are_not_repeated() {
    let silent = Server::new(|_, _| Reply::Nothing);
    let unsure = Server::new(|_, _| problem(503, "outcome_unknown"));
    for server in [&silent, &unsure] {
        let client = client(&[&server.url], 2_000);
        let failure = block_on(async { client.call(&Call::post("/cluster/transfer-leadership")).await.map(drop) });
        assert_eq!(failure.unwrap_err().code(), 3);
        assert_eq!(server.asked().len(), 1);
    }
}

#[test]
fn a_refusal_is_final_and_shows_the_nodes_message() {
    let server = Server::new(|_, _| problem(422, "invalid_field"));
    let client = client(&[&server.url, &nobody()], 2_000);
    let failure = block_on(async { client.call(&Call::get("/jobs")).await.map(drop) }).unwrap_err();
    assert_eq!((failure.code(), failure.message.as_str()), (4, "as the test wants (invalid_field)"));
    assert_eq!(server.asked().len(), 1);
}

#[test]
fn after_the_patience_the_error_names_the_node() {
    let (a, started) = (nobody(), ciro_base::clock::instant());
    let failure = block_on(async { client(&[&a], 300).call(&Call::get("/status")).await.map(drop) }).unwrap_err();
    assert_eq!(failure.code(), 3);
    assert!(failure.message.starts_with(&format!("{a} is not reachable")), "{failure}");
    assert!(started.elapsed() < Duration::from_secs(4));
}

#[test]
fn an_invalid_node_url_is_a_usage_error() {
    for node in ["ftp://x", "http://", "a b"] {
        let failure = Client::new(&[node.to_owned()], Duration::ZERO, None).unwrap_err();
        assert_eq!(failure.code(), 2, "{node}");
    }
    assert_eq!(client(&["user:pw@127.0.0.1:8080"], 0).nodes().collect::<Vec<_>>(), ["http://127.0.0.1:8080"]);
    assert_eq!(segment("../a b"), "..%2Fa%20b");
}

/// Answers each submission with a new job, and each wait with `state`.
fn cluster(state: &'static str) -> Server {
    Server::new(move |before, asked| {
        if asked.line.starts_with("POST /jobs") {
            return Reply::Json(201, json!({ "id": format!("j{before}"), "state": "pending", "submitted_index": 7 }));
        }
        Reply::Json(200, json!({ "id": "j", "state": state, "error": { "code": "exit", "detail": "exit code 3" } }))
    })
}

fn submit_line(line: &[&str]) -> submit::Args {
    let Ok(Cli { command: Command::Job(job::Command::Submit(args)), .. }) =
        Cli::try_parse_from(["x", "job", "submit"].iter().chain(line))
    else {
        panic!("{line:?} is a submission")
    };
    *args
}

#[test]
fn a_directory_becomes_one_job_per_file_with_its_own_key() {
    let dir = tempfile::tempdir().unwrap();
    for name in ["a", "b", "c"] {
        std::fs::write(dir.path().join(name), name).unwrap();
    }
    let server = cluster("completed");
    let path = dir.path().to_str().unwrap();
    let args = submit_line(&["-t", "sha256", path, "--wait", "--priority", "7", "--min-cpu-cores", "2"]);
    let remote = remote(&[&server.url]);
    block_on(async { submit::run(args, &remote.client()?, &remote).await }).unwrap();

    let (submitted, waited): (Vec<_>, Vec<_>) = server.asked().into_iter().partition(|asked| asked.key.is_some());
    let mut payloads: Vec<String> = submitted.iter().map(|asked| asked.body["payload"].to_string()).collect();
    payloads.sort();
    assert_eq!(payloads, ["\"YQ==\"", "\"Yg==\"", "\"Yw==\""]);
    let keys: std::collections::BTreeSet<_> = submitted.iter().map(|asked| asked.key.clone()).collect();
    assert_eq!(keys.len(), 3);
    let body = &submitted[0].body;
    assert_eq!((&body["priority"], &body["requirements"]["min_cpu_cores"]), (&json!(7), &json!(2)));
    assert_eq!(waited.len(), 3);
    assert!(waited.iter().all(|asked| asked.line.contains("wait=terminal") && asked.line.contains("min_index=7")));
}

#[test]
fn failed_jobs_and_timeouts_have_different_exit_codes() {
    let remote_of = |server: &Server| remote(&[&server.url]);
    for (state, timeout, code) in [("failed", "30", 5), ("cancelled", "30", 5), ("running", "0", 6)] {
        let server = cluster(state);
        let args = submit_line(&["-t", "x", "--payload", "p", "--wait", "--wait-timeout", timeout]);
        let remote = remote_of(&server);
        let failure = block_on(async { submit::run(args, &remote.client()?, &remote).await }).unwrap_err();
        assert_eq!(failure.code(), code, "{state}: {failure}");
    }
}

#[test]
fn a_membership_change_times_out_until_it_is_complete() {
    // Each command first reads the voters. The change is complete when the second command requests it.
    let server = Server::new(|before, asked| match asked.line.as_str() {
        "GET /cluster" => Reply::Json(200, json!({ "voters": [] })),
        _ if before < 2 => Reply::Json(202, json!({ "state": "in_progress" })),
        _ => Reply::Json(200, json!({ "state": "done" })),
    });
    let remote = Remote { patience: 0, ..remote(&[&server.url]) };
    let promote = || {
        let command = members::Command::Promote { id: ciro_domain::PeerId([7; 32]).to_string() };
        block_on(async { members::run(command, &remote.client()?, &remote).await })
    };
    let late = promote().unwrap_err();
    assert_eq!(late.code(), 6, "{late}");
    assert!(late.hint.unwrap().contains("repeat the command to continue waiting"));
    promote().unwrap();
    assert_eq!(server.asked().len(), 4);
}

#[test]
fn a_submission_without_type_or_input_is_not_sent() {
    let server = cluster("completed");
    let remote = remote(&[&server.url]);
    for line in [vec!["--payload", "x"], vec!["-t", "sha256"], vec!["-t", "x", "/a", "/nowhere"]] {
        let args = submit_line(&line);
        let failure = block_on(async { submit::run(args, &remote.client()?, &remote).await }).unwrap_err();
        assert_eq!(failure.code(), 2, "{line:?}");
    }
    assert!(server.asked().is_empty());
}

#[test]
fn lists_follow_the_cursor_up_to_the_limit() {
    let server = Server::new(|before, _| {
        let next = if before < 2 { json!("more") } else { Value::Null };
        Reply::Json(200, json!({ "jobs": [{ "id": before }, { "id": before }], "next_cursor": next }))
    });
    let client = client(&[&server.url], 1_000);
    block_on(async {
        assert_eq!(pages(&client, &Call::get("/jobs"), "jobs", 100).await?.items.len(), 6);
        Ok(())
    })
    .unwrap();
    assert!(server.asked()[1].line.contains("cursor=more"));
}

/// Runs a `kafka …` command against a server, and returns its exit code.
fn kafka_line(line: &[&str], server: &Server) -> u8 {
    let Ok(Cli { command: Command::Kafka(command), .. }) = Cli::try_parse_from(["x", "kafka"].iter().chain(line))
    else {
        panic!("{line:?} is a kafka command")
    };
    let remote = remote(&[&server.url]);
    block_on(async { kafka::run(command, &remote).await }).map_or_else(|failure| failure.code(), |()| 0)
}

#[test]
fn kafka_commands_send_the_right_requests() {
    let cases: &[(&[&str], &[&str])] = &[
        (&["status"], &["GET /kafka/status"]),
        (&["stats"], &["GET /kafka/stats"]),
        (&["dlq", "list", "--limit", "7"], &["GET /kafka/dead-letter-queue?consistency=linearizable&limit=7"]),
        (&["dlq", "get", "4711"], &["GET /kafka/dead-letter-queue/4711?consistency=linearizable"]),
        (
            &["dlq", "replay", "1", "2"],
            &["POST /kafka/dead-letter-queue/1/replay", "POST /kafka/dead-letter-queue/2/replay"],
        ),
        (&["dlq", "drop", "a/b"], &["DELETE /kafka/dead-letter-queue/a%2Fb"]),
        (
            &["dlq", "list", "--code", "empty", "--limit", "7"],
            &["GET /kafka/dead-letter-queue?consistency=linearizable&code=empty&limit=7"],
        ),
        (&["dlq", "drop", "--topic", "jobs"], &["DELETE /kafka/dead-letter-queue?topic=jobs"]),
        (&["dlq", "drop", "--all"], &["DELETE /kafka/dead-letter-queue?all=true"]),
        (&["seek", "ciro.jobs", "3", "42"], &["POST /kafka/intake/seek"]),
        (&["reset", "lkc-1"], &["POST /kafka/intake/reset"]),
        (&["forget"], &["DELETE /kafka/cursor"]),
    ];
    for (line, expected) in cases {
        let server = Server::new(|_, _| Reply::Json(200, json!({ "entries": [{ "id": "1" }], "next_cursor": null })));
        assert_eq!(kafka_line(line, &server), 0, "{line:?}");
        let asked: Vec<String> = server.asked().into_iter().map(|asked| asked.line).collect();
        assert_eq!(asked, *expected, "{line:?}");
    }
    let server = Server::new(|_, _| Reply::Json(200, json!({})));
    kafka_line(&["seek", "ciro.jobs", "3", "42"], &server);
    assert_eq!(server.asked()[0].body, json!({ "topic": "ciro.jobs", "partition": 3, "offset": 42 }));
}

#[test]
fn a_missing_dead_letter_does_not_stop_the_replay_of_others() {
    let server = Server::new(|before, _| match before {
        1 => problem(404, "unknown_dead_letter"),
        _ => Reply::Json(200, json!({})),
    });
    assert_eq!(kafka_line(&["dlq", "replay", "1", "2", "3"], &server), 4);
    assert_eq!(server.asked().len(), 3);
    assert_eq!(kafka_line(&["forget"], &Server::new(|_, _| problem(409, "conflict"))), 4);
}

#[cfg(feature = "kafka")]
#[test]
fn an_unreachable_broker_has_its_own_exit_code() {
    let server = Server::new(|_, _| Reply::Nothing);
    let broker = nobody().trim_start_matches("http://").to_owned();
    let mut lines = vec![
        vec!["tail", "--bootstrap", &broker],
        vec!["produce", "--bootstrap", &broker, "-t", "x", "--payload", "p"],
    ];
    for line in &mut lines {
        let Ok(Cli { command: Command::Kafka(command), .. }) = Cli::try_parse_from(["x", "kafka"].iter().chain(&*line))
        else {
            panic!("{line:?} is a kafka command")
        };
        let remote = Remote { patience: 0, ..remote(&[&server.url]) };
        let failure = block_on(async { kafka::run(command, &remote).await }).unwrap_err();
        assert_eq!(failure.code(), 3, "{failure}");
        assert!(failure.hint.unwrap().contains("--bootstrap"));
    }
    assert!(server.asked().is_empty(), "no node is asked");
}
