//! The owner gets the machine back with one command, and learns what that costs.

use std::fs;
use std::process::Stdio;

use serde_json::json;

use super::offers::saving;
use crate::harness::cluster::Cluster;
use crate::outputs::{SMALL_FILES, large_result};
use crate::strangers::config;
use crate::{secs, until};

impl Cluster {
    /// The standard output and the messages of an owner's command that succeeds.
    fn tell_owner(&self, args: &[&str]) -> (String, String) {
        let output = self.as_owner(0, args).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        (String::from_utf8(output.stdout).unwrap(), String::from_utf8(output.stderr).unwrap())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pause_all_hands_back_a_job_on_its_last_attempt_and_costs_no_reputation() {
    let mut cluster = Cluster::start(1, 0).await;
    let hold = cluster.file("hold", b"");
    let line = format!("echo step >$0/model; while [ -e {hold} ]; do sleep 0.1; done");
    cluster.trusted(1, &saving(&config(0, &line))).await;
    let ordinary = cluster.start_job("ordinary", json!({"retry": {"max_attempts": 1}})).await;
    cluster.start_job("saving", json!({"retry": {"max_attempts": 1}, "save_every_secs": 600})).await;
    until(secs(30), "the command runs", async || cluster.runs_job(&ordinary).then_some(())).await;

    let (result, messages) = cluster.tell_owner(&["pause", "--now"]);
    assert_eq!(result, "paused; 1 job handed back, 1 job still running\n");
    assert!(messages.contains("`ciro-worker pause --all`") && cluster.runs_job(&ordinary), "{messages}");

    let (result, messages) = cluster.tell_owner(&["pause", "--all"]);
    assert_eq!(result, "paused; 1 job handed back, 0 jobs still running\n");
    assert!(messages.contains("is lost and unpaid") && messages.contains(&ordinary), "{messages}");
    assert!(!cluster.runs_job(&ordinary));
    assert_eq!(cluster.client.in_state(0, &ordinary, "pending", secs(30)).await["failures"], 0);
    assert!(cluster.cli(0, &["job", "logs", &ordinary]).contains("the worker's owner needs the machine"));
    assert_eq!(cluster.until_cause(0, "paused").await["reputation_changes"], json!([]));

    cluster.tell_owner(&["resume"]);
    cluster.until_status(0, "both run again", |status| status["running"][1].is_object()).await;
    fs::remove_file(hold).unwrap();
    for tag in ["ordinary", "saving"] {
        let job = cluster.until_ended(tag, secs(30)).await.remove(0);
        assert!(job["state"] == "completed" && job["attempt"] == 2, "{job}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stop_when_idle_ends_a_worker_with_the_only_copy_of_an_output_and_says_so() {
    let mut cluster = Cluster::start_with(1, 1, &[SMALL_FILES]).await;
    large_result(&cluster, 0, 2).await;
    let mut stop = cluster.as_owner(0, &["stop", "--when-idle"]);
    let stop = stop.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    assert!(cluster.workers[0].process.take().unwrap().wait(secs(30)).await.success());
    let output = stop.wait_with_output().unwrap();
    let has_warned = String::from_utf8_lossy(&output.stderr).contains("the cluster has no copy of 1 output");
    assert!(output.status.success() && has_warned, "{output:?}");
}
