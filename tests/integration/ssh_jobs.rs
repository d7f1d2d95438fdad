//! A worker's part of SSH: a shell is one of its job's processes, and the owner sees it and can end it.

use std::fs;
use std::process::Command;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use ciro_base::tasks::Tasks;
use futures::{SinkExt as _, StreamExt as _};
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::Role;

use crate::harness::process::Process;
use crate::node::Node;
use crate::ssh_client::{Client, Terminal, state_of, until_ended};
use crate::{secs, until};

const JOB_TYPES: &str = r#"
[jobs.sh]
command = ["sh", "{input}", "{outputs}"]
checkpoints = true
max_cpu_secs = 321
ssh = true
[jobs.plain]
command = ["sh", "{input}", "{outputs}"]
env = { LD_LIBRARY_PATH = "/own/lib" }
ssh = true
[jobs.cramped]
command = ["sh", "{input}"]
max_memory_mb = 16
ssh = true
"#;

const UNTIL_DONE: &str = "until [ -e done ]; do sleep 0.05; done";

struct Site {
    node: Node,
    worker: Process,
    tasks: Tasks,
}

impl Site {
    async fn start() -> Self {
        let node = Node::start().await;
        configure(&node, JOB_TYPES);
        Self { worker: start_worker(&node), node, tasks: Tasks::new() }
    }

    /// A command of the owner, which must succeed.
    async fn owner(&self, arguments: &[&str]) -> String {
        let output = tokio::process::Command::from(worker(&self.node)).args(arguments).output().await.unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// Returns the id of a job that runs.
    async fn submit(&self, kind: &str) -> String {
        let job = json!({"type": kind, "payload": BASE64.encode(UNTIL_DONE), "ssh": "allowed", "timeout_secs": 100});
        let made = self.node.post("/jobs", &job).await;
        let id = made.body["id"].as_str().expect(&made.text).to_owned();
        let runs = async || (self.node.get(&format!("/jobs/{id}")).await.body["state"] == "running").then_some(());
        until(secs(30), "the job runs", runs).await;
        id
    }

    fn request(&self, job: &str) -> reqwest::RequestBuilder {
        let request = self.node.http.get(format!("{}/jobs/{job}/ssh", self.node.api));
        let request = request.header("connection", "upgrade").header("upgrade", "websocket");
        request.header("sec-websocket-version", "13").header("sec-websocket-key", BASE64.encode([7; 16]))
    }

    async fn refusal(&self, job: &str) -> Value {
        self.request(job).send().await.unwrap().json().await.unwrap()
    }

    /// A client whose connections lead into the job.
    async fn client(&self, job: &str) -> Client {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let way = format!("HostName 127.0.0.1\nPort {}", listener.local_addr().unwrap().port());
        let (request, tasks) = (self.request(job), self.tasks.clone());
        self.tasks.spawn("listener", async move {
            while let Ok((stream, _)) = listener.accept().await {
                tasks.spawn("bridge", bridge(stream, request.try_clone().unwrap()));
            }
        });
        Client::new(&way)
    }
}

fn configure(node: &Node, job_types: &str) {
    let settings = "[worker]\nmax_parallel_jobs = 3\nshutdown_grace_secs = 600\n[price]\ncharge_time_used = true\n";
    let network = format!("[network]\nname = 'ciro-test'\ncoordinators = ['{}']\n", node.p2p());
    fs::write(node.dir().join("worker.toml"), format!("{settings}{network}{job_types}")).unwrap();
}

fn worker(node: &Node) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ciro-worker"));
    command.args(["--config", "worker.toml", "--data-dir", "worker"]).current_dir(node.dir());
    command
}

fn start_worker(node: &Node) -> Process {
    Process::spawn("the worker", &mut worker(node), &node.dir().join("worker.log"))
}

async fn bridge(mut stream: TcpStream, request: reqwest::RequestBuilder) {
    // The worker may not have the job or its owner's last order yet. The client's own limit ends the tries.
    let upgraded = loop {
        match request.try_clone().unwrap().send().await.unwrap() {
            answer if answer.status() == 101 => break answer.upgrade().await.unwrap(),
            _ => tokio::time::sleep(secs(1) / 20).await,
        }
    };
    let mut socket = WebSocketStream::from_raw_socket(upgraded, Role::Client, None).await;
    let mut buffer = vec![0; 1 << 14];
    let mut is_open = true;
    while is_open {
        is_open = tokio::select! {
            read = stream.read(&mut buffer) => match read {
                Ok(size @ 1..) => socket.send(Message::binary(buffer[..size].to_vec())).await.is_ok(),
                _ => false,
            },
            message = socket.next() => match message {
                Some(Ok(Message::Binary(data))) => stream.write_all(&data).await.is_ok(),
                Some(Ok(other)) => !other.is_close(),
                _ => false,
            },
        };
    }
}

async fn shell(client: &Client) -> Terminal {
    let mut terminal = client.shell();
    terminal.press("", "$ ").await;
    terminal
}

/// It has left its session, its parent and its variables, and holds a file of the result open.
const STRAY: &str = "setsid -w env -i sh -c 'sleep 600 >outputs/open 2>&1 & echo $!'";

#[tokio::test]
async fn a_shell_has_the_limits_of_its_job_and_what_it_leaves_ends_with_the_job_and_holds_no_output() {
    let site = Site::start().await;
    for (kind, line, expected) in [("sh", "ulimit -t", "321"), ("plain", "echo $LD_LIBRARY_PATH", "/own/lib")] {
        let job = site.submit(kind).await;
        let client = site.client(&job).await;
        assert_eq!(client.said(&format!("echo $CIRO_JOB_ID; {line}")).await, format!("{job}\n{expected}"));
        let stray = client.said(STRAY).await;
        let mut terminal = shell(&client).await;
        assert!(state_of(&stray).is_some());
        terminal.press("touch done\n", "touch done").await;
        let ended = site.node.get(&format!("/jobs/{job}?wait=terminal&timeout_secs=25")).await;
        assert_eq!(ended.body["state"], "completed", "{}", ended.text);
        assert_eq!(state_of(&stray), None);
        terminal.exit_code().await;
    }

    let client = site.client(&site.submit("cramped").await).await;
    let failed = client.run("ssh", &["host", "true"], b"").await;
    assert!(String::from_utf8_lossy(&failed.stderr).contains("the SSH server has not started"), "{failed:?}");
}

#[tokio::test]
async fn a_restarted_worker_kills_what_a_shell_has_left() {
    let mut site = Site::start().await;
    let stray = site.client(&site.submit("plain").await).await.said(STRAY).await;
    site.worker.signal(Signal::SIGKILL);
    let _restarted = start_worker(&site.node);
    until_ended(&stray).await;
}

#[tokio::test]
async fn the_owner_sees_a_connection_and_ends_it_by_a_reload_a_pause_or_a_stop() {
    let mut site = Site::start().await;
    let job = site.submit("plain").await;
    let client = site.client(&job).await;
    let mut terminal = shell(&client).await;
    assert!(site.owner(&["status"]).await.contains(&format!("is in job {job}, connected")));

    configure(&site.node, &JOB_TYPES.replace("ssh = true", ""));
    site.owner(&["reload"]).await;
    assert_eq!(terminal.exit_code().await, Some(255));
    assert_eq!(site.refusal(&job).await["code"], "ssh_not_allowed");
    assert_eq!(serde_json::from_str::<Value>(&site.owner(&["status", "--json"]).await).unwrap()["ssh"], json!([]));

    configure(&site.node, JOB_TYPES);
    site.owner(&["reload"]).await;
    let mut terminal = shell(&client).await;
    site.owner(&["pause"]).await;
    terminal.press("echo $((6*7))\n", "42").await;
    site.owner(&["pause", "--now"]).await;
    assert_eq!(terminal.exit_code().await, Some(255));
    assert!(site.refusal(&job).await["detail"].as_str().unwrap().contains("taking the machine back"));

    site.owner(&["resume"]).await;
    let mut terminal = shell(&client).await;
    let mut last = shell(&client).await;
    last.press("(trap '' HUP; while [ -e /proc/$$ ]; do sleep 0.05; done; touch done) & echo $((6*7))\n", "42").await;
    site.worker.signal(Signal::SIGTERM);
    assert_eq!(terminal.exit_code().await, Some(255));
    let log = site.worker.log();
    assert!(site.worker.wait(secs(30)).await.success());
    assert_eq!(fs::read_to_string(log).unwrap().matches("SSH connection closed").count(), 4);
}

#[test]
fn a_type_that_runs_no_code_of_clients_cannot_allow_ssh() {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("w.toml"), "[jobs.zip]\ncommand = ['gzip', '{input}']\nssh = true\n").unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_ciro-worker"));
    command.args(["--config", "w.toml", "--coordinator", "127.0.0.1", "--print-config"]).current_dir(&directory);
    let output = command.output().unwrap();
    assert_eq!(output.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&output.stderr).contains("jobs.zip.ssh"), "{output:?}");
}
