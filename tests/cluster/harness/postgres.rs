//! A real PostgreSQL for one test, from `scripts/postgres.sh`, and what tests of the history do with a cluster.

use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};

use serde_json::{Value, json};

use crate::harness::cluster::{Cluster, NETWORK};
use crate::harness::programs::run;
use crate::{secs, until};

/// Nodes keep about one segment of finished jobs, and none that the database has.
pub const SHORT_RETENTION: [(&str, &str); 3] =
    [("CIRO__JOBS__HOT", "16"), ("CIRO__JOBS__RETENTION_COUNT", "16"), ("CIRO__HISTORY__OVERLAP_SECS", "0")];

static NUMBERS: AtomicUsize = AtomicUsize::new(0);

pub struct Postgres {
    pub url: String,
    pub dir: PathBuf,
}

impl Postgres {
    /// `options`: those of `scripts/postgres.sh start`.
    pub fn start(options: &[&str]) -> Self {
        let (us, number) = (std::process::id().to_string(), NUMBERS.fetch_add(1, Ordering::Relaxed));
        let dir = std::env::temp_dir().join(format!("ciro-postgres-{us}-{number}"));
        let mut postgres = Self { url: String::new(), dir };
        postgres.url = postgres.script("start", &[&["--for", us.as_str()], options].concat());
        postgres
    }

    pub fn command(&self, name: &str) -> Command {
        let mut command = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/postgres.sh"));
        command.args([name, "--dir"]).arg(&self.dir);
        command
    }

    pub fn script(&self, name: &str, arguments: &[&str]) -> String {
        run(self.command(name).args(arguments)).trim().to_owned()
    }

    /// Starts the server again after a stop or a crash.
    pub fn restart(&self) {
        self.script("start", &["--for", &std::process::id().to_string()]);
    }

    /// The answer to statements of a superuser: a line for each row, with `|` between the values.
    pub fn sql(&self, sql: &str) -> String {
        self.script("psql", &["-qAt", "-v", "ON_ERROR_STOP=1", "-c", sql])
    }

    /// Waits until the statement gives this answer. It may fail before.
    pub async fn until_shows(&self, sql: &str, expected: &str) {
        until(secs(90), &format!("{sql} gives {expected}"), async || {
            let output = self.command("psql").args(["-qAt", "-c", sql]).output().unwrap();
            tokio::time::sleep(secs(1) / 5).await;
            (String::from_utf8_lossy(&output.stdout).trim() == expected).then_some(())
        })
        .await;
    }

    /// Starts a cluster that writes here, with a worker for jobs of type `noop`.
    pub async fn cluster(&self, nodes: usize, settings: &[(&str, &str)]) -> Cluster {
        let all = [&[("CIRO__DATABASE_URL", self.url.as_str())], settings].concat();
        let owned = all.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned()));
        let mut cluster = Cluster::start_as(nodes, 0, NETWORK, owned.collect()).await;
        cluster.add_noop_worker();
        cluster.workers_online(1).await;
        cluster
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        let _ = self.command("remove").status();
    }
}

impl Cluster {
    /// Submits jobs of type `noop` to a running node, and returns their ids.
    pub async fn submit_noops(&self, count: usize) -> Vec<String> {
        let key = format!("noops-{}", NUMBERS.fetch_add(1, Ordering::Relaxed));
        let body = json!(vec![json!({"type": "noop", "payload": "aGVsbG8=", "max_price": "1000000"}); count]);
        let answer = until(secs(60), "the batch is accepted", async || {
            let answer = self.client.post(self.running()[0], "/jobs/batch", &key, &body).await?;
            (answer.body["accepted"] == count).then_some(answer.body)
        })
        .await;
        answer["results"]
            .as_array()
            .unwrap()
            .iter()
            .map(|item| item["job"]["id"].as_str().unwrap().to_owned())
            .collect()
    }

    /// Like [`Self::submit_noops`], and waits until no job is unfinished.
    pub async fn run_noops(&self, count: usize) -> Vec<String> {
        let ids = self.submit_noops(count).await;
        self.until_shows("/jobs?limit=1&consistency=linearizable", |list| list["jobs"] == json!([])).await;
        ids
    }

    /// Waits until the first running node's answer meets the condition, and returns it.
    pub async fn until_shows(&self, path: &str, condition: impl Fn(&Value) -> bool) -> Value {
        until(secs(90), &format!("{path} shows what is expected"), async || {
            tokio::time::sleep(secs(1) / 10).await;
            Some(self.client.get(self.running()[0], path).await?.body).filter(&condition)
        })
        .await
    }

    /// Waits until exactly these alarms of the history are raised, and returns their texts.
    pub async fn until_alarms(&self, codes: &[&str]) -> String {
        let are_raised = |status: &Value| {
            let raised = status["alarms"].as_array().into_iter().flatten().map(|alarm| alarm["code"].as_str());
            status["state"] != "connecting" && raised.eq(codes.iter().copied().map(Some))
        };
        self.until_shows("/history/status", are_raised).await["alarms"].to_string()
    }

    /// Waits until the database has all jobs, checks them, and returns how many were compared.
    pub async fn history_is_complete(&self) -> u64 {
        self.until_shows("/history/status", |status| status["state"] == "connected" && status["lag_ms"] == 0).await;
        let checked: Value =
            serde_json::from_str(&self.cli(self.running()[0], &["--json", "history", "check"])).unwrap();
        assert_eq!(checked["differing"], json!([]));
        checked["compared"].as_u64().unwrap()
    }

    /// Starts the only node again with another setting.
    pub async fn restart_with(&mut self, name: &str, value: &str) {
        self.stop(0).await;
        self.set(name, value);
        self.restart(0).await;
    }
}
