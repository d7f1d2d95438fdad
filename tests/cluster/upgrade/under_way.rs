//! Work that begins on the last release, and ends at the newest level: held results, metered jobs, and a job with checkpoints.

use std::fs;
use std::path::PathBuf;

use serde_json::{Value, json};

use super::stop_worker;
use crate::harness::cluster::Cluster;
use crate::strangers::config;
use crate::{secs, until};

const CHECKED: usize = 3;
const JUDGE: &str = "[jobs.judge]\n\
    command = ['sh', '-c', '[ $(cat $0/claimed) = $(cat) ] && echo right || echo wrong', '{files}']\n";

pub struct UnderWay {
    /// The jobs of the owner's worker wait until a file with their type's name is here.
    gates: PathBuf,
    /// The number of the owner's worker. The stranger and the judge follow it.
    owner: usize,
    stranger: String,
    judge: String,
    /// How many of the checked jobs have a held result.
    held: usize,
}

/// A worker that asks 1 for each millisecond.
fn owner(gates: &std::path::Path) -> String {
    let wait = |kind: &str| format!("until [ -e {} ]; do sleep 0.2; done", gates.join(kind).display());
    format!(
        "[worker]\nmax_parallel_jobs = 4\nshutdown_grace_secs = 0\n[price]\nper_cpu_hour = '3600000'\n\
         [jobs.metered]\ncommand = ['sh', '-c', '{}']\n\
         [jobs.saving]\ncommand = ['sh', '-c', 'echo $CIRO_ATTEMPT >>$0/starts; {}', '{{outputs}}']\ncheckpoints = true\n",
        wait("metered"),
        wait("saving"),
    )
}

fn id(job: &Value) -> &str {
    job["id"].as_str().unwrap()
}

fn owed(job: &Value) -> u64 {
    job["owed"].as_str().map_or(0, |text| text.parse().unwrap())
}

async fn until_all(cluster: &Cluster, tag: &str, condition: fn(&Value) -> bool) {
    let all = async || {
        let jobs = cluster.list(&format!("tag={tag}")).await;
        (!jobs.is_empty() && jobs.iter().all(condition)).then_some(())
    };
    until(secs(90), &format!("the {tag} jobs are under way"), all).await;
}

async fn until_held(cluster: &Cluster, count: usize) {
    let are_held = async || {
        let jobs = cluster.list("tag=held").await;
        (jobs.iter().filter(|job| job["reason"] == "awaits_check").count() == count).then_some(())
    };
    until(secs(90), &format!("{count} results are held"), are_held).await;
}

impl UnderWay {
    pub async fn start(cluster: &mut Cluster) -> Self {
        let gates = PathBuf::from(cluster.file("gates", b"")).with_extension("d");
        fs::create_dir(&gates).unwrap();
        let number = cluster.workers.len();
        cluster.trusted(1, &owner(&gates)).await;
        let stranger = cluster.strangers(1, &config(7, "cat")).await.remove(0);
        let judge = cluster.trusted(1, JUDGE).await.remove(0);
        cluster.cli(0, &["worker", "drain", &judge]);

        cluster.submit_batch("held", CHECKED, json!({"check": {"type": "judge", "max_wrong": 0}})).await;
        for tag in ["completed", "cancelled"] {
            cluster.submit_batch(tag, 1, json!({"type": "metered", "metered": true})).await;
            until_all(cluster, tag, |job| job["state"] == "running").await;
        }
        cluster.submit_batch("saving", 1, json!({"type": "saving", "save_every_secs": 1})).await;
        until_all(cluster, "saving", |job| job["saved"].is_object()).await;
        // The stranger's first job is a trial, and the others wait for its check.
        let held = 1;
        until_held(cluster, held).await;
        Self { gates, owner: number, stranger, judge, held }
    }

    /// Lets the jobs end, checks their results and bills, and stops their workers.
    pub async fn finish(self, cluster: &mut Cluster) {
        self.check_held_results(cluster).await;
        self.end_metered_jobs(cluster).await;
        self.continue_on_a_new_worker(cluster).await;
        for worker in self.owner..self.owner + 3 {
            stop_worker(cluster, worker).await;
        }
    }

    async fn check_held_results(&self, cluster: &Cluster) {
        until_held(cluster, self.held).await;
        cluster.cli(0, &["worker", "resume", &self.judge]);
        for job in cluster.until_ended("held", secs(90)).await {
            assert_eq!(
                (&job["check"]["state"], &job["attempt"], owed(&job)),
                (&json!("passed"), &json!(1), 7),
                "{job}"
            );
            cluster.verified(&job).await;
        }
        let earnings = cluster.read(&format!("/workers/{}/earnings", self.stranger)).await;
        assert_eq!(earnings["amount"], (7 * CHECKED).to_string());
    }

    async fn end_metered_jobs(&self, cluster: &Cluster) {
        cluster.cli(0, &["job", "cancel", "--tag", "cancelled"]);
        fs::write(self.gates.join("metered"), "").unwrap();
        for state in ["completed", "cancelled"] {
            let job = cluster.until_ended(state, secs(60)).await.remove(0);
            assert_eq!((&job["state"], &job["attempt"]), (&json!(state), &json!(1)), "{job}");
            assert!(owed(&job) > 1_000 && job["used_ms"] == owed(&job), "it pays for the time of the upgrade: {job}");
            cluster.verified(&job).await;
        }
    }

    async fn continue_on_a_new_worker(&self, cluster: &mut Cluster) {
        stop_worker(cluster, self.owner).await;
        fs::write(self.gates.join("saving"), "").unwrap();
        cluster.launch_worker(self.owner);
        let job = cluster.until_ended("saving", secs(90)).await.remove(0);
        let outputs = self.gates.join("outputs");
        cluster.cli(0, &["job", "result", id(&job), "--output-dir", outputs.to_str().unwrap()]);
        assert_eq!(fs::read_to_string(outputs.join(id(&job)).join("starts")).unwrap(), "1\n2\n", "{job}");
        assert!(cluster.verified(&job).await.contains("for 2 attempts"));
    }
}
