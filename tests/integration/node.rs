//! A node as a child process, and a client that checks every answer against the API's contract.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use nix::sys::signal::Signal;
use reqwest::Method;
use serde_json::Value;

use crate::harness::process::Process;
use crate::harness::programs::run;
use crate::{contract, until};

const COORDINATOR: &str = env!("CARGO_BIN_EXE_ciro-coordinator");

/// The longest time until a node is ready, on a busy machine.
const START_LIMIT: Duration = Duration::from_secs(60);

pub struct Node {
    process: Process,
    pub api: String,
    pub http: reqwest::Client,
    contract: Value,
    dir: tempfile::TempDir,
}

pub struct Answer {
    pub status: u16,
    pub headers: reqwest::header::HeaderMap,
    pub text: String,
    pub body: Value,
}

impl Answer {
    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
    }

    pub fn code(&self) -> &str {
        self.body["code"].as_str().unwrap_or_default()
    }
}

/// A request that is being built.
pub struct Ask<'a> {
    node: &'a Node,
    method: Method,
    path: String,
    headers: Vec<(&'static str, String)>,
    body: Option<Vec<u8>>,
}

impl Node {
    pub async fn start() -> Self {
        Self::start_with(&[]).await
    }

    pub async fn start_with(variables: &[(&str, &str)]) -> Self {
        Self::start_in(tempfile::Builder::new().prefix("ciro-integration-").tempdir().unwrap(), variables).await
    }

    /// Starts on `node.key` and `data` in this directory, if they are there.
    pub async fn start_in(dir: tempfile::TempDir, variables: &[(&str, &str)]) -> Self {
        let process = spawn(dir.path(), variables);
        // Longer than any request of these tests waits.
        let http = reqwest::Client::builder().no_proxy().timeout(Duration::from_secs(60)).build().unwrap();
        let mut node = Self { process, api: String::new(), http, contract: Value::Null, dir };
        node.api = node.ready().await;
        node.contract = node.get("/openapi.json").await.body;
        node
    }

    /// Waits until the node has written its address file, and returns its API address.
    async fn ready(&mut self) -> String {
        let card = self.dir.path().join("data/node.json");
        until(START_LIMIT, "the node is ready", async || {
            self.process.must_run();
            api_of(&card)
        })
        .await
    }

    /// A directory for files of other processes, removed with the node.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// The node's TCP address in the mesh.
    pub fn p2p(&self) -> String {
        let card: Value = serde_json::from_slice(&fs::read(self.dir.path().join("data/node.json")).unwrap()).unwrap();
        let addresses = card["p2p"].as_array().unwrap().iter().filter_map(Value::as_str);
        let tcp = addresses.into_iter().find(|address| address.contains("/tcp/")).unwrap();
        if tcp.contains("/p2p/") { tcp.to_owned() } else { format!("{tcp}/p2p/{}", card["node_id"].as_str().unwrap()) }
    }

    pub fn log(&self) -> String {
        fs::read_to_string(self.dir.path().join("log")).unwrap_or_default()
    }

    pub fn ask(&self, method: &str, path: &str) -> Ask<'_> {
        let method = Method::from_bytes(method.as_bytes()).unwrap();
        Ask { node: self, method, path: path.to_owned(), headers: vec![], body: None }
    }

    pub async fn get(&self, path: &str) -> Answer {
        self.ask("GET", path).send().await
    }

    pub async fn post(&self, path: &str, body: &Value) -> Answer {
        self.ask("POST", path).json(body).send().await
    }

    pub fn signal(&mut self, signal: Signal) {
        self.process.signal(signal);
    }

    /// Asks the node to stop, which it must do within `limit`. Returns whether it exited successfully.
    pub async fn stop(&mut self, limit: Duration) -> bool {
        self.signal(Signal::SIGTERM);
        until(limit, "the node stops", async || self.process.exited()).await.success()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("log of the node:\n{}", self.log());
        }
    }
}

/// Starts a node as [`Node::start_in`] does, and does not wait for it. Its log is the file `log`.
pub fn spawn(dir: &Path, variables: &[(&str, &str)]) -> Process {
    let config = dir.join("node.toml");
    run(Command::new(COORDINATOR).args(["generate-config", "test"]).arg(&config));
    let key = dir.join("node.key");
    let id = run(Command::new(COORDINATOR).args(["identity", "--key-file"]).arg(&key));
    let mut start = Command::new(COORDINATOR);
    start
        .args(["start", "--config"])
        .arg(&config)
        .env("CIRO__NODE__DATA_DIR", dir.join("data"))
        .env("CIRO__API__BIND", "127.0.0.1:0")
        .env("CIRO__NETWORK__P2P_PORT", "0")
        .env("CIRO__NODE__KEY_FILE", &key)
        // No other node connects to this one, so the port does not matter.
        .env("CIRO__CLUSTER__INITIAL_MEMBERS", format!("/ip4/127.0.0.1/tcp/1/p2p/{}", id.trim()))
        .envs(variables.iter().copied());
    Process::spawn("the node", &mut start, &dir.join("log"))
}

fn api_of(card: &Path) -> Option<String> {
    let card: Value = serde_json::from_slice(&fs::read(card).ok()?).ok()?;
    card["api"].as_str().map(str::to_owned)
}

impl Ask<'_> {
    pub fn header(mut self, name: &'static str, value: &str) -> Self {
        self.headers.push((name, value.to_owned()));
        self
    }

    pub fn token(self, token: &str) -> Self {
        self.header("authorization", &format!("Bearer {token}"))
    }

    pub fn json(self, body: &Value) -> Self {
        self.bytes("application/json", body.to_string())
    }

    pub fn bytes(mut self, media_type: &str, body: impl Into<Vec<u8>>) -> Self {
        self.body = Some(body.into());
        if media_type.is_empty() { self } else { self.header("content-type", media_type) }
    }

    /// Sends the request, and checks what every answer must have: headers, a documented status, and a problem body for
    /// an error.
    pub async fn send(self) -> Answer {
        let Self { node, method, path, headers, body } = self;
        let mut request = node.http.request(method.clone(), format!("{}{path}", node.api));
        for (name, value) in headers {
            request = request.header(name, value);
        }
        if let Some(body) = body {
            request = request.body(body);
        }
        let response = request.send().await.unwrap_or_else(|error| panic!("{method} {path}: {error}\n{}", node.log()));
        let (status, headers) = (response.status().as_u16(), response.headers().clone());
        let text = response.text().await.unwrap();
        let body = serde_json::from_str(&text).unwrap_or(Value::Null);
        let answer = Answer { status, headers, text, body };
        contract::check(&node.contract, method.as_str(), &path, &answer);
        answer
    }
}
