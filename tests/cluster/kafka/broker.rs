//! A real Apache Kafka for the tests.
//!
//! One broker serves all tests of a test process. `scripts/kafka.sh` fetches and starts it for the first test, and
//! stops it when the process ends, however that happens. A test that changes the broker permanently starts one of its
//! own.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use tokio::sync::OnceCell;

static SHARED: OnceCell<Apache> = OnceCell::const_new();
static STARTED: AtomicUsize = AtomicUsize::new(0);

/// An Apache Kafka in KRaft mode, with one node.
pub struct Apache {
    pub bootstrap: String,
    dir: PathBuf,
}

pub struct ResumeOnDrop<'a>(&'a Apache);

impl Drop for ResumeOnDrop<'_> {
    fn drop(&mut self) {
        self.0.resume();
    }
}

impl Apache {
    /// The broker that tests share.
    pub async fn shared() -> &'static Self {
        SHARED.get_or_init(async || Self::start(None)).await
    }

    /// Starts another broker, with a second listener that requires a login.
    pub fn start_with_login(user: &str, password: &str) -> Self {
        Self::start_as(&["--sasl", &format!("{user}:{password}")])
    }

    /// Like [`Self::start_with_login`], with TLS on the second listener.
    pub fn start_with_login_by_tls(user: &str, password: &str) -> Self {
        Self::start_as(&["--sasl", &format!("{user}:{password}"), "--tls"])
    }

    /// The CA certificate that clients must trust.
    pub fn certificate(&self) -> PathBuf {
        self.dir.join("ca.pem")
    }

    /// The address of the listener with a login.
    pub fn with_login(&self) -> String {
        let port = fs::read_to_string(self.dir.join("sasl-port")).expect("a broker with a login");
        format!("127.0.0.1:{}", port.trim())
    }

    /// Starts another broker, on this port or any free one.
    pub fn start(port: Option<u16>) -> Self {
        match port.map(|port| port.to_string()) {
            Some(port) => Self::start_as(&["--port", &port]),
            None => Self::start_as(&[]),
        }
    }

    fn start_as(more: &[&str]) -> Self {
        let number = STARTED.fetch_add(1, Ordering::Relaxed);
        let dir = std::env::temp_dir().join(format!("ciro-kafka-{}-{number}", std::process::id()));
        // The script's messages go to stderr, past the test runner, which would hide them.
        let us = std::process::id().to_string();
        let arguments = [&["start", "--for", us.as_str()], more].concat();
        let bootstrap = script(&dir, &arguments).trim().to_owned();
        Self { bootstrap, dir }
    }

    pub fn port(&self) -> u16 {
        self.bootstrap.rsplit_once(':').and_then(|(_, port)| port.parse().ok()).expect("host:port")
    }

    /// Stops the broker cleanly. Its data stay.
    pub fn stop(&self) {
        script(&self.dir, &["stop"]);
    }

    /// Starts it again with the same data and address.
    pub fn start_again(&self) {
        let again = script(&self.dir, &["start"]);
        assert_eq!(again.trim(), self.bootstrap);
    }

    pub fn kill(&self) {
        self.signal(Signal::SIGKILL);
    }

    /// Resumes a paused broker when the guard is dropped, so that a failed test does not leave it paused for the next
    /// one.
    pub fn resume_on_drop(&self) -> ResumeOnDrop<'_> {
        ResumeOnDrop(self)
    }

    pub fn pause(&self) {
        self.signal(Signal::SIGSTOP);
    }

    pub fn resume(&self) {
        self.signal(Signal::SIGCONT);
    }

    fn signal(&self, signal: Signal) {
        let status: Value = serde_json::from_str(&script(&self.dir, &["status", "--json"])).unwrap();
        let pid = status["pid"].as_i64().unwrap_or_else(|| panic!("the broker does not run: {status}"));
        kill(Pid::from_raw(i32::try_from(pid).unwrap()), signal).unwrap();
    }

    pub fn create_topic(&self, topic: &str, partitions: u32) {
        let partitions = partitions.to_string();
        self.tool(&["TopicCommand", "--create", "--topic", topic, "--partitions", &partitions]);
    }

    pub fn add_partitions(&self, topic: &str, partitions: u32) {
        let partitions = partitions.to_string();
        self.tool(&["TopicCommand", "--alter", "--topic", topic, "--partitions", &partitions]);
    }

    /// Deletes the records of a partition below `offset`.
    pub fn delete_records(&self, topic: &str, partition: u32, offset: u64) {
        let file = self.dir.join(format!("delete-{topic}-{partition}.json"));
        let what = serde_json::json!({
            "version": 1,
            "partitions": [{"topic": topic, "partition": partition, "offset": offset}],
        });
        fs::write(&file, what.to_string()).unwrap();
        self.tool(&["DeleteRecordsCommand", "--offset-json-file", file.to_str().unwrap()]);
    }

    fn tool(&self, arguments: &[&str]) -> String {
        script_with(&self.dir, &[&["tool"], arguments])
    }
}

/// The output of `scripts/kafka.sh`, which must succeed.
fn script(dir: &Path, arguments: &[&str]) -> String {
    script_with(dir, &[arguments])
}

/// The first argument is the command. The run directory is inserted after it.
fn script_with(dir: &Path, arguments: &[&[&str]]) -> String {
    let arguments: Vec<&str> = arguments.concat();
    let (command, rest) = arguments.split_first().expect("a command");
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("scripts/kafka.sh");
    let output = Command::new("bash")
        .arg(script)
        .arg(command)
        .arg("--dir")
        .arg(dir)
        .args(rest)
        .stdin(Stdio::null())
        .stderr(Stdio::inherit())
        .output()
        .unwrap();
    assert!(output.status.success(), "scripts/kafka.sh {arguments:?}: {}", output.status);
    String::from_utf8(output.stdout).unwrap()
}
