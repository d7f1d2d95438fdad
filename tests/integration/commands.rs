//! The command line: commands that show jobs, workers and the network, and exit codes.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::fd::AsRawFd as _;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ciro_base::clock;
use serde_json::{Value, json};

use crate::node::Node;
use crate::results::Worker;

/// Runs a command to its end, with any exit code.
fn ciro(args: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ciro-coordinator"));
    command.args(args).env("CIRO_KEYSTORE_PASSWORD", "correct horse battery").output().unwrap()
}

/// The output of a command that must succeed.
fn said(args: &[&str]) -> String {
    let output = ciro(args);
    assert!(output.status.success(), "{args:?}: {}\n{}", output.status, String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn the_program_is_the_worker_under_that_name_also_when_it_starts_itself_after_an_upgrade() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let link = directory.path().join("ciro-worker");
    fs::hard_link(env!("CARGO_BIN_EXE_ciro-coordinator"), &link).unwrap();
    let version = |program: &Path| Command::new(program).arg("--version").output().unwrap().stdout;
    assert!(version(&link).starts_with(b"ciro-worker "));

    let file = fs::File::open(&link).unwrap();
    fs::remove_file(&link).unwrap();
    let removed = format!("/proc/{}/fd/{}", std::process::id(), file.as_raw_fd());
    assert!(version(removed.as_ref()).starts_with(b"ciro-worker "));
    assert!(said(&["--version"]).starts_with("ciro-coordinator "));
}

#[tokio::test]
async fn the_command_line_shows_a_job_its_worker_and_the_network() {
    let node = Node::start().await;
    let _worker = Worker::with(&node, &[], &[]);
    let table = |args: &[&str]| said(&[&["--node", &node.api][..], args].concat());
    let json_output =
        |args: &[&str]| -> Value { serde_json::from_str(&table(&[&["--json"][..], args].concat())).unwrap() };

    let id = table(&["job", "submit", "--type", "sha256", "--payload", "hello"]).trim().to_owned();
    let ended = json_output(&["job", "wait", &id, "--wait-timeout", "30"]);
    assert_eq!((&ended["id"], &ended["state"]), (&json!(id), &json!("completed")), "{ended}");
    assert_eq!(json_output(&["job", "get", &id])["worker_id"], ended["worker_id"]);
    assert_eq!(json_output(&["job", "explain", &id])["reason"], "completed");

    let waited = table(&["job", "submit", "--type", "sha256", "--payload", "hello", "--wait"]);
    assert!(waited.contains("completed") && waited.contains("\noutput:\n2cf24dba5fb0a30e"), "{waited}");
    assert!(!waited.contains("requirements"), "only `job get` shows all fields: {waited}");

    let worker = ended["worker_id"].as_str().unwrap();
    assert_eq!(json_output(&["worker", "list"])["workers"][0]["id"], worker);
    assert_eq!(json_output(&["worker", "drain", worker])["state"], "draining");
    assert_eq!(json_output(&["worker", "get", worker])["state"], "draining");
    assert_eq!(json_output(&["worker", "resume", worker])["state"], "online");

    let cluster = json_output(&["cluster", "status"]);
    assert_eq!(cluster["voters"], json!([cluster["node_id"]]), "{cluster}");
    assert_eq!(json_output(&["network", "peers"])["peers"][0]["id"], worker);
    assert_eq!(json_output(&["health"])["components"]["raft"]["status"], "healthy");

    for shown in [&["job", "get", &id][..], &["worker", "list"], &["network", "peers"], &["cluster", "status"]] {
        let text = table(shown);
        let named = [id.as_str(), worker, cluster["node_id"].as_str().unwrap()].iter().any(|name| text.contains(*name));
        assert!(named && serde_json::from_str::<Value>(&text).is_err(), "{shown:?} must print a table: {text}");
    }
}

#[tokio::test]
async fn exit_codes_distinguish_errors() {
    let node = Node::start().await;
    let code = |args: &[&str]| ciro(&[&["--node", &node.api, "--patience", "1"][..], args].concat()).status.code();
    let id = said(&["--node", &node.api, "job", "submit", "--type", "nobody", "--payload", ""]);
    assert_eq!(code(&["job", "wait", id.trim(), "--wait-timeout", "1"]), Some(6), "no worker runs it");
    assert_eq!(code(&["job", "get", "01890a5d-ac96-774b-bcce-b302099a8057"]), Some(4), "there is no such job");
    assert_eq!(code(&["health"]), Some(0));
    let api = node.api.clone();
    drop(node);
    assert_eq!(ciro(&["--node", &api, "--patience", "1", "health"]).status.code(), Some(3), "no node is reachable");
}

#[tokio::test]
async fn commands_about_several_jobs_report_those_that_succeeded() {
    let node = Node::start().await;
    let run = |args: &[&str]| ciro(&[&["--node", &node.api][..], args].concat());
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let submit = || text(&run(&["job", "submit", "--type", "nobody", "--payload", "x"]).stdout).trim().to_owned();
    let jobs: Vec<String> = (0..6).map(|_| submit()).collect();

    let listed: Value = serde_json::from_slice(&run(&["--json", "job", "list"]).stdout).unwrap();
    let order: Vec<&str> = listed["jobs"].as_array().unwrap().iter().filter_map(|job| job["id"].as_str()).collect();
    assert!(order.iter().eq(jobs.iter().rev()), "the newest job must be the first: {order:?}, {jobs:?}");
    let part = run(&["job", "list", "--limit", "1"]);
    assert!(text(&part.stdout).contains(&jobs[5]), "{part:?}");
    assert!(text(&part.stderr).contains("only the first 1 are shown"), "{part:?}");

    let unknown = "01890a5d-ac96-774b-bcce-b302099a8057";
    let cancelled = run(&["job", "cancel", &jobs[0], unknown, &jobs[1]]);
    assert_eq!(cancelled.status.code(), Some(4), "{cancelled:?}");
    assert!(text(&cancelled.stdout).contains(&jobs[0]) && text(&cancelled.stdout).contains(&jobs[1]), "{cancelled:?}");

    let waited = run(&["job", "wait", &jobs[0], &jobs[2], "--wait-timeout", "1"]);
    assert_eq!(waited.status.code(), Some(6), "{waited:?}");
    let shown = text(&waited.stdout);
    assert!(shown.contains(&jobs[0]) && !shown.contains(&jobs[2]), "only one job has ended: {waited:?}");

    let mut waiting = Command::new(env!("CARGO_BIN_EXE_ciro-coordinator"));
    waiting.args(["--node", &node.api, "job", "wait", &jobs[0], &jobs[2]]);
    let waiting = waiting.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    tokio::time::sleep(Duration::from_secs(2)).await;
    let pid = nix::unistd::Pid::from_raw(i32::try_from(waiting.id()).unwrap());
    nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGINT).unwrap();
    let waited = waiting.wait_with_output().unwrap();
    assert_eq!(waited.status.code(), Some(130), "{waited:?}");
    assert!(text(&waited.stdout).contains(&jobs[0]), "{waited:?}");
}

#[tokio::test]
async fn a_long_wait_names_its_reason() {
    let node = Node::start().await;
    let submission = ["job", "submit", "--type", "nobody", "--payload", "x", "--wait", "--wait-timeout", "8"];
    let output = ciro(&[&["--node", &node.api][..], &submission].concat());
    assert_eq!(output.status.code(), Some(6), "{output:?}");
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(error.lines().any(|line| line.starts_with("job ") && line.contains(" waits: ")), "{error}");
}

#[tokio::test]
async fn an_interrupted_submission_names_the_job_that_continues() {
    let (node, state) = (Node::start().await, tempfile::tempdir().unwrap());
    let submit = || {
        Command::new(env!("CARGO_BIN_EXE_ciro-coordinator"))
            .args(["--node", &node.api, "job", "submit", "--type", "nobody", "--payload", "x", "--wait"])
            .env("XDG_STATE_HOME", state.path())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap()
    };
    let mut submission = submit();
    let mut lines = BufReader::new(submission.stderr.take().unwrap()).lines();
    let accepted = lines.next().unwrap().unwrap();
    let id = accepted.strip_prefix("job ").and_then(|rest| rest.strip_suffix(" was accepted")).expect(&accepted);
    let pid = nix::unistd::Pid::from_raw(i32::try_from(submission.id()).unwrap());
    nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGINT).unwrap();
    let rest = lines.map(Result::unwrap).collect::<Vec<_>>().join("\n");
    assert_eq!(submission.wait().unwrap().code(), Some(130), "{rest}");
    assert!(rest.contains(id) && rest.contains("--idempotency-key"), "{rest}");
    assert_eq!(node.get(&format!("/jobs/{id}")).await.body["state"], "pending");

    let mut again = submit();
    let mut lines = BufReader::new(again.stderr.take().unwrap()).lines().map(Result::unwrap);
    assert!(lines.next().unwrap().starts_with("continuing"), "the same command makes no second job");
    assert_eq!(lines.next().unwrap(), accepted);
    again.kill().unwrap();
    again.wait().unwrap();
}

#[tokio::test]
async fn a_submission_is_read_from_standard_input() {
    let node = Node::start().await;
    for (path, input) in [("-", "hi"), ("/dev/stdin", "hello")] {
        let body = json!({"type": "sha256", "payload": STANDARD.encode(input)}).to_string();
        for (args, stdin) in [(vec!["--spec", path], body.as_str()), (vec!["--type", "sha256", path], input)] {
            let mut submission = Command::new(env!("CARGO_BIN_EXE_ciro-coordinator"))
                .args(["--node", &node.api, "job", "submit"])
                .args(&args)
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .spawn()
                .unwrap();
            submission.stdin.take().unwrap().write_all(stdin.as_bytes()).unwrap();
            let output = submission.wait_with_output().unwrap();
            let id = String::from_utf8(output.stdout).unwrap();
            let job = node.get(&format!("/jobs/{}", id.trim())).await;
            assert_eq!(job.body["input"]["size"], input.len(), "{args:?}: {}", job.text);
        }
    }
}

#[tokio::test]
async fn backups_and_tokens_pass_through_pipes() {
    let node = Node::start().await;
    let script = r#"ciro() { "$0" --node "$API" "$@"; }
        ciro cluster backup - | ciro --json cluster inspect - | grep state_hash
        ciro cluster inspect <(ciro cluster backup /dev/stdout)
        ciro cluster feature-level --raise
        ciro --local="$DATA" token create --name piped --can admin | ciro --token-file - token list | grep piped"#;
    let temporary = tempfile::tempdir().unwrap();
    let mut shell = Command::new("bash");
    shell.args(["-euo", "pipefail", "-c", script, env!("CARGO_BIN_EXE_ciro-coordinator")]);
    shell.env("API", &node.api).env("DATA", node.dir().join("data")).env("TMPDIR", temporary.path());
    let output = shell.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert_eq!(fs::read_dir(temporary.path()).unwrap().count(), 0, "a copy of a backup was left");
}

#[test]
fn bash_completes_subcommands() {
    const COMPLETE: &str = ". \"$0\" && complete -p ciro-coordinator && \
        COMP_WORDS=(ciro-coordinator job '') COMP_CWORD=2 && _ciro__coordinator ciro-coordinator '' job && \
        echo \"${COMPREPLY[@]}\"";
    let dir = tempfile::tempdir().unwrap();
    let script = dir.path().join("completions");
    fs::write(&script, said(&["completions", "bash"])).unwrap();
    let output = Command::new("bash").args(["-c", COMPLETE]).arg(&script).output().unwrap();
    let words = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && words.contains(" submit get list "), "{output:?}");
}

#[test]
fn accounts_are_created_and_shown_offline() {
    let dir = tempfile::tempdir().unwrap();
    let keystore = dir.path().join("account.json");
    let nowhere = ciro(&["blockchain", "account", "new"]);
    assert_eq!(nowhere.status.code(), Some(2));
    assert!(
        String::from_utf8_lossy(&nowhere.stderr).contains("--keystore"),
        "the message does not name the missing option"
    );
    let account = |verb: &[&str]| -> Value {
        let named = ["--keystore", keystore.to_str().unwrap()];
        serde_json::from_str(&said(&[&["--json", "blockchain", "account"][..], verb, &named].concat())).unwrap()
    };
    let made = account(&["new"]);
    assert!(made["account_address"].as_str().is_some_and(|address| address.starts_with("0x")), "{made}");
    assert_eq!(account(&["show", "--offline"])["account_address"], made["account_address"]);
}

#[test]
fn deploying_without_a_token_gives_a_warning_first() {
    let said = |more: &[&str]| {
        let reach = ["--account", "0x1", "--keystore", "/nowhere/account.json", "--rpc-url", "http://127.0.0.1:1"];
        let output = ciro(&[&["blockchain", "deploy"][..], &reach, more].concat());
        assert_eq!(output.status.code(), Some(2), "the keystore is missing");
        String::from_utf8(output.stderr).unwrap()
    };
    assert!(said(&[]).contains("warning: jobs will be paid in a new, worthless token"));
    assert!(!said(&["--token", "0x2"]).contains("warning"));
}

#[test]
fn a_worker_warns_when_its_commands_run_as_root() {
    let dir = tempfile::tempdir().unwrap();
    let log = dir.path().join("log");
    let nobody = "/ip4/127.0.0.1/tcp/9/p2p/12D3KooWDpJ7As7BWAwRMfu1VU2WCqNjvq387JEYKDBj4kx6nXTN";
    let mut worker = Command::new(env!("CARGO_BIN_EXE_ciro-worker"))
        .args(["--network", "ciro-test", "--coordinator", nobody, "--data-dir"])
        .arg(dir.path().join("worker"))
        .env("RUST_LOG", "info")
        .stdin(Stdio::null())
        .stderr(fs::File::create(&log).unwrap())
        .spawn()
        .unwrap();
    let said = || fs::read_to_string(&log).unwrap();
    let begun = clock::instant();
    while !said().contains("started") && begun.elapsed() < Duration::from_secs(60) {
        std::thread::sleep(Duration::from_millis(20));
    }
    worker.kill().unwrap();
    worker.wait().unwrap();
    assert!(said().contains("started"), "{}", said());
    assert_eq!(said().contains("commands run as root"), nix::unistd::geteuid().is_root(), "{}", said());
}
