//! Processes that workers keep from one job to the next. `images::warm` runs the same checks with containers.

use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use crate::harness::cluster::Cluster;
use crate::harness::programs::run;
use crate::{secs, until};

pub const SERVE: &str = include_str!("../../src/worker/executor/tests/serve.sh");
pub const KEEPS: &str = "[worker]\nmax_keep_warm_secs = 600\n";

/// Jobs with these fields, whose input is a line for [`SERVE`].
pub struct Jobs(pub Value);

impl Jobs {
    pub async fn ended(&self, cluster: &Cluster, line: &str) -> Value {
        let mut job = json!({"payload": STANDARD.encode(line), "keep_warm_secs": 600, "retry": {"max_attempts": 1}});
        job.as_object_mut().unwrap().extend(self.0.as_object().cloned().unwrap());
        let tag = format!("job-{}", rand::random::<u64>());
        cluster.submit_batch(&tag, 1, job).await;
        cluster.until_ended(&tag, secs(120)).await.remove(0)
    }

    pub async fn output(&self, cluster: &Cluster, line: &str) -> String {
        let job = self.ended(cluster, line).await;
        assert_eq!(job["state"], "completed", "{job}");
        let (_, bytes) = cluster.client.output(0, job["id"].as_str().unwrap(), None).await.unwrap();
        String::from_utf8(bytes).unwrap().trim().to_owned()
    }

    /// The number of jobs that the process of a new job has had before.
    pub async fn earlier_jobs(&self, cluster: &Cluster) -> u32 {
        self.output(cluster, "echo $((n - 1))").await.parse().unwrap()
    }

    pub async fn assert_clients_are_apart(&self, cluster: &Cluster) {
        assert_eq!([self.earlier_jobs(cluster).await, self.earlier_jobs(cluster).await], [0, 1]);
        let [alice, bob] = ["alice", "bob"].map(|name| cluster.create_token(0, name, "submit,read"));
        for (token, earlier) in [(&alice, 0), (&bob, 0), (&alice, 1), (&bob, 1)] {
            cluster.client.set_token(token);
            assert_eq!(self.earlier_jobs(cluster).await, earlier);
        }
    }

    pub async fn assert_nothing_computes_for_free(&self, cluster: &Cluster) {
        // Each child is short, and nobody waits for it.
        self.output(cluster, "(while :; do (timeout 0.1 sh -c 'while :; do :; done' &); sleep 0.1; done) &").await;
        let lacks_bob = |status: &Value| status["kept"].as_array().unwrap().iter().all(|it| it["client"] != "bob");
        cluster.until_status(0, "the busy process has ended", lacks_bob).await;
    }

    pub async fn assert_pause_ends_all(&self, cluster: &Cluster) {
        self.earlier_jobs(cluster).await;
        assert!(run(&mut cluster.as_owner(0, &["status"])).contains(" of bob, idle for "));
        run(&mut cluster.as_owner(0, &["pause"]));
        cluster.until_status(0, "no process is kept", |status| status["kept"] == json!([])).await;
        run(&mut cluster.as_owner(0, &["resume"]));
    }

    pub async fn assert_pause_all_ends_a_busy_process(&self, cluster: &Cluster) {
        let mut fields = json!({"payload": STANDARD.encode("echo busy >&2; sleep 600"), "keep_warm_secs": 600});
        fields.as_object_mut().unwrap().extend(self.0.as_object().cloned().unwrap());
        let job = cluster.start_job("busy", fields).await;
        until(secs(60), "the job prints", async || {
            cluster.cli(0, &["job", "logs", &job]).contains("busy").then_some(())
        })
        .await;
        assert!(cluster.runs_job(&job));
        assert!(run(&mut cluster.as_owner(0, &["pause", "--all"])).contains("1 job handed back, 0 jobs still"));
        assert_eq!(cluster.client.in_state(0, &job, "pending", secs(30)).await["failures"], 0);
        assert!(!cluster.runs_job(&job));
        cluster.client.cancel(0, &job).await;
        run(&mut cluster.as_owner(0, &["resume"]));
    }
}

fn worker(more: &str) -> String {
    format!("{KEEPS}{more}\n[jobs.work]\ncommand = ['sh', '-c', {SERVE:?}]\nkeep_warm = true\n")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_kept_command_serves_one_client_and_ends_at_a_pause_and_with_its_worker() {
    let mut cluster = Cluster::start(1, 0).await;
    cluster.add_worker_with(&worker(""));
    let jobs = Jobs(json!({}));
    jobs.assert_clients_are_apart(&cluster).await;
    jobs.assert_pause_ends_all(&cluster).await;
    jobs.assert_pause_all_ends_a_busy_process(&cluster).await;

    let process = format!("/proc/{}/cwd", jobs.output(&cluster, "echo $$").await);
    cluster.workers[0].process.as_mut().unwrap().signal(Signal::SIGKILL);
    until(secs(30), "the process has ended", async || (!Path::new(&process).exists()).then_some(())).await;
    cluster.kill_worker(0);
    cluster.launch_worker(0);
    assert_eq!(jobs.earlier_jobs(&cluster).await, 0);

    // Now that there are tokens, a job without one may be anybody's. It runs once, and finds no frame in its input.
    cluster.client.set_token("");
    assert_eq!(jobs.output(&cluster, "").await, "");
    assert_eq!(cluster.until_status(0, "it answers", |_| true).await["kept"].as_array().unwrap().len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_next_job_finds_the_process_among_equal_workers() {
    let mut cluster = Cluster::start(1, 0).await;
    (0..3).for_each(|_| _ = cluster.add_worker_with(&worker("")));
    cluster.workers_online(3).await;
    let mut most = 0;
    // The bid of a worker may come too late on a busy machine.
    for _ in 0..20 {
        most = most.max(Jobs(json!({})).earlier_jobs(&cluster).await);
    }
    assert!(most >= 15, "no process has had more than {most} of 20 jobs");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_owners_limit_on_disk_holds_for_all_jobs_of_a_process_together() {
    let mut cluster = Cluster::start(1, 0).await;
    cluster.add_worker_with(&worker("[limits]\ndisk_mb = 8"));
    let jobs = Jobs(json!({}));
    jobs.output(&cluster, "head -c 5000000 /dev/zero >first").await;
    let second = "head -c 5000000 /dev/zero >second; [ ! -e first ] || sleep 600; echo in a new process";
    assert_eq!(jobs.output(&cluster, second).await, "in a new process");
    let job = jobs.ended(&cluster, "head -c 9000000 /dev/zero >third; sleep 600").await;
    assert_eq!(job["error"]["code"], "output_too_large", "{job}");
    assert_eq!(jobs.output(&cluster, "ls first second third 2>/dev/null | wc -l").await, "0");
}
