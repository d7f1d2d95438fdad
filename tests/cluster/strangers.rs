//! An open cluster with dishonest workers and clients. The workers are the real program with a dishonest command.

mod checked;
mod remedies;
mod rules;

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use crate::harness::cluster::Cluster;
use crate::harness::programs::run;
use crate::{secs, until};

/// The right output of a job of type `work` is its input.
const HONEST: &str = "cat";
const JUNK: &str = "echo 0000";

/// A worker with 2 slots, whose type `work` runs this line of shell.
pub fn config(price: impl std::fmt::Display, line: &str) -> String {
    format!(
        "[jobs.work]\ncommand = ['sh', '-c', '{line}']\nclient_secrets = ['KEY']\n\
         [price]\ndefault = '{price}'\n[worker]\nmax_parallel_jobs = 2\n"
    )
}

impl Cluster {
    /// Starts workers with one configuration, and returns their ids when they have registered.
    pub async fn strangers(&mut self, count: usize, config: &str) -> Vec<String> {
        let started: Vec<usize> = (0..count).map(|_| self.add_worker_with(config)).collect();
        let mut ids = Vec::new();
        for worker in started {
            ids.push(self.id_of_worker(worker).await);
        }
        ids
    }

    pub async fn trusted(&mut self, count: usize, config: &str) -> Vec<String> {
        let ids = self.strangers(count, config).await;
        for id in &ids {
            self.administer(&["worker", "trust", id]);
        }
        ids
    }

    /// Starts strangers, and lets each complete some jobs.
    async fn proven(&mut self, count: usize, config: &str) -> Vec<String> {
        let ids = self.strangers(count, config).await;
        for id in &ids {
            self.run_batch(id, 2, json!({"requirements": {"workers": {"only": [id]}}})).await;
        }
        ids
    }

    /// Waits until the worker has registered and was heard.
    pub async fn id_of_worker(&self, worker: usize) -> String {
        let path = self.workers[worker].dir.join("data/worker.json");
        until(secs(30), "the worker is there", async || {
            let file: Value = serde_json::from_slice(&std::fs::read(&path).ok()?).ok()?;
            let id = file["worker_id"].as_str()?;
            self.read(&format!("/workers/{id}")).await["last_heartbeat_at"].is_string().then(|| id.to_owned())
        })
        .await
    }

    pub fn administer(&self, args: &[&str]) -> String {
        run(&mut self.local(self.running()[0], args))
    }

    pub async fn read(&self, path: &str) -> Value {
        until(secs(30), path, async || self.client.get(self.running()[0], path).await.filter(|it| it.status < 500))
            .await
            .body
    }

    pub async fn list(&self, query: &str) -> Vec<Value> {
        let (mut jobs, mut cursor) = (Vec::new(), String::new());
        loop {
            let page = self.read(&format!("/jobs?limit=1000&consistency=linearizable&{query}{cursor}")).await;
            jobs.extend(page["jobs"].as_array().unwrap_or_else(|| panic!("{page}")).iter().cloned());
            let Some(next) = page["next_cursor"].as_str() else { return jobs };
            cursor = format!("&cursor={next}");
        }
    }

    pub async fn submit_batch(&self, tag: &str, count: usize, fields: Value) {
        let job = |n: usize| {
            let mut job = json!({"type": "work", "payload": STANDARD.encode(n.to_string()), "tags": [tag]});
            job.as_object_mut().unwrap().extend(fields.as_object().cloned().unwrap());
            job
        };
        let jobs: Vec<Value> = (0..count).map(job).collect();
        for (n, part) in jobs.chunks(250).enumerate() {
            let key = format!("{tag}-{n}");
            let post = async || self.client.post(self.running()[0], "/jobs/batch", &key, &json!(part)).await;
            let answer =
                until(secs(60), "the jobs are accepted", async || post().await.filter(|it| it.status < 500)).await;
            assert_eq!(answer.body["accepted"], part.len(), "{answer:?}");
        }
    }

    pub async fn until_ended(&self, tag: &str, limit: Duration) -> Vec<Value> {
        let path = format!("/jobs?limit=1&consistency=linearizable&tag={tag}");
        until(limit, "the batch has ended", async || (self.read(&path).await["jobs"] == json!([])).then_some(())).await;
        self.list(&format!("state=all&tag={tag}")).await
    }

    /// Runs jobs, all of which must complete.
    pub async fn run_batch(&self, tag: &str, count: usize, fields: Value) -> Vec<Value> {
        self.submit_batch(tag, count, fields).await;
        let jobs = self.until_ended(tag, secs(120)).await;
        assert_eq!(jobs.len(), count);
        jobs.iter().for_each(|job| assert_eq!(job["state"], "completed", "{job}"));
        jobs
    }

    pub async fn part_of(&self, job: &Value, part: &str) -> Value {
        self.read(&format!("/jobs/{}/{part}", job["id"].as_str().unwrap())).await
    }

    async fn assert_right(&self, jobs: &[Value]) {
        for job in jobs {
            assert_eq!(self.part_of(job, "result").await["output_sha256"], job["input"]["sha256"], "{job}");
        }
    }

    /// What `verify` says about the job's receipt, which must be valid.
    pub async fn verified(&self, job: &Value) -> String {
        let receipt = self.file("receipt.json", self.part_of(job, "receipt").await.to_string().as_bytes());
        let (said, code) = self.offline(&["verify", &receipt]);
        assert_eq!(code, Some(0), "{said}");
        said
    }

    async fn reputation(&self, worker: &str) -> u64 {
        self.read(&format!("/workers/{worker}")).await["reputation"].as_u64().unwrap()
    }

    /// Starts a worker with `--leave`, and returns its number and id.
    pub async fn leaving_worker(&mut self, config: &str) -> (usize, String) {
        let worker = self.add_worker_through(&["/bin/sh", "-c", "exec \"$0\" \"$@\" --leave"], config);
        (worker, self.id_of_worker(worker).await)
    }

    pub async fn let_leave(&mut self, worker: usize, id: &str) {
        let mut process = self.workers[worker].process.take().unwrap();
        process.ask_to_stop().await;
        process.wait(secs(30)).await;
        assert_eq!(self.read(&format!("/workers/{id}?consistency=linearizable")).await["code"], "unknown_worker");
    }
}
