//! The owner of a worker sees why it gets no jobs, and keeps control of the machine, without any token.

pub mod bills;
mod money;
mod offers;
mod taking_back;

use std::fs;
use std::process::Command;

use nix::sys::signal::Signal;
use serde_json::{Value, json};

use crate::harness::cluster::Cluster;
use crate::harness::programs::{self, clean, run};
use crate::strangers::config;
use crate::{secs, until};

impl Cluster {
    pub fn as_owner(&self, worker: usize, args: &[&str]) -> Command {
        let mut command = clean(programs::worker());
        command.args(args).arg("--data-dir").arg(self.workers[worker].dir.join("data"));
        command
    }

    pub async fn until_status(&self, worker: usize, what: &str, holds: impl Fn(&Value) -> bool) -> Value {
        until(secs(60), what, async || {
            let output = self.as_owner(worker, &["status", "--json"]).output().unwrap();
            serde_json::from_slice(&output.stdout).ok().filter(&holds)
        })
        .await
    }

    async fn until_cause(&self, worker: usize, code: &str) -> Value {
        let has_it = |status: &Value| status["causes"].as_array().unwrap().iter().any(|cause| cause["code"] == code);
        self.until_status(worker, code, has_it).await
    }

    /// Submits one job, and returns its id when it runs.
    pub async fn start_job(&self, tag: &str, fields: Value) -> String {
        self.submit_batch(tag, 1, fields).await;
        let query = format!("state=running&tag={tag}");
        let job = until(secs(60), "the job runs", async || self.list(&query).await.pop()).await;
        job["id"].as_str().unwrap().to_owned()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_and_the_log_name_each_cause_of_getting_no_jobs() {
    let mut cluster = Cluster::start(1, 0).await;
    let id = cluster.strangers(1, &config(5_000, "cat")).await.remove(0);
    cluster.submit_batch("cheap", 3, json!({"max_price": "2000"})).await;
    cluster.until_cause(0, "too_expensive").await;
    cluster.submit_batch("private", 1, json!({"type": "hidden", "requirements": {"workers": {"trusted": true}}})).await;
    cluster.submit_batch("other", 1, json!({"type": "transcode"})).await;
    cluster.until_cause(0, "wrong_type").await;
    let status = cluster.until_status(0, "each job counts once", |status| status["jobs"]["seen"] == 3).await;
    assert_eq!(status["jobs"]["skipped"], json!({"too_expensive": 3}));
    let text = run(&mut cluster.as_owner(0, &["status"]));
    assert!(text.contains("2000 instead of 5000") && text.contains("transcode") && !text.contains("hidden"), "{text}");

    for (order, cause, remedy) in [("drain", "drained", "resume"), ("block", "blocked", "pardon")] {
        cluster.administer(&["worker", order, &id]);
        assert_eq!(cluster.until_cause(0, cause).await["takes_jobs"], false);
        cluster.administer(&["worker", remedy, &id]);
        cluster.until_status(0, remedy, |status| status["takes_jobs"] == true).await;
    }
    cluster.kill(0);
    assert_eq!(cluster.until_cause(0, "no_coordinator").await["connected"], false);
    cluster.until_worker_logged(0, "no_coordinator").await;
    let log = fs::read_to_string(cluster.workers[0].dir.join("log")).unwrap();
    for cause in ["too_expensive", "wrong_type", "drained", "blocked", "no_coordinator"] {
        assert_eq!(log.matches(&format!("cause=\"{cause}\"")).count(), 1, "{cause}: {log}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_worker_that_loses_its_bids_learns_the_going_price_and_nothing_of_the_jobs() {
    let mut cluster = Cluster::start(1, 0).await;
    cluster.trusted(1, &config(5_000, "cat")).await;
    let rival = cluster.trusted(1, &config(10, "cat")).await.remove(0);
    let mut jobs = vec![];
    for tag in ["a", "b", "c", "d", "e"] {
        jobs.extend(cluster.run_batch(tag, 1, json!({"policy": "lowest_cost"})).await);
    }
    let status =
        cluster.until_status(0, "bids are lost", |status| status["jobs"]["lost"]["higher_price"].is_u64()).await;
    assert_eq!(status["market"]["going_prices"], json!({"work": "10"}));
    let ids = jobs.iter().map(|job| job["id"].as_str().unwrap());
    assert!(!ids.chain([rival.as_str()]).any(|id| status.to_string().contains(id)), "{status}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_owner_who_removes_the_payout_address_learns_that_it_is_still_paid() {
    let mut cluster = Cluster::start(1, 0).await;
    let address = format!("0x0{}", "7".repeat(63));
    cluster.strangers(1, &format!("{}payout_address = '{address}'", config(1, "cat"))).await;
    run(&mut cluster.as_owner(0, &["stop"]));
    assert!(cluster.workers[0].process.take().unwrap().wait(secs(30)).await.success());
    fs::write(&cluster.workers[0].config, config(1, "cat")).unwrap();
    cluster.launch_worker(0);
    let status = cluster.until_status(0, "it warns", |it| it["warnings"].to_string().contains("still pays")).await;
    assert!(status["payout_address"].as_str().unwrap().ends_with(&address[3..]), "{status}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pause_outlives_a_restart_and_a_stop_when_idle_finishes_the_job() {
    let mut cluster = Cluster::start(1, 0).await;
    let hold = cluster.file("hold", b"");
    cluster
        .strangers(1, &(config(1, &format!("while [ -e {hold} ]; do sleep 0.1; done")) + "shutdown_grace_secs = 0"))
        .await;
    run(&mut cluster.as_owner(0, &["pause"]));
    assert_eq!(run(&mut cluster.as_owner(0, &["stop"])), "stopped\n");
    assert!(cluster.workers[0].process.take().unwrap().wait(secs(30)).await.success());
    assert_eq!(cluster.as_owner(0, &["status"]).output().unwrap().status.code(), Some(1));
    cluster.launch_worker(0);
    cluster.until_cause(0, "paused").await;
    cluster.submit_batch("first", 1, json!({})).await;
    let job = cluster.list("tag=first").await.remove(0);
    let is_told = async || cluster.part_of(&job, "explain").await.to_string().contains("by its owner").then_some(());
    until(secs(30), "the client learns of the pause", is_told).await;

    run(&mut cluster.as_owner(0, &["resume"]));
    cluster.until_status(0, "the job runs", |status| status["running"][0]["id"] == job["id"]).await;
    let mut stop = cluster.as_owner(0, &["stop", "--when-idle"]).spawn().unwrap();
    cluster.until_cause(0, "stopping").await;
    cluster.submit_batch("second", 1, json!({})).await;
    fs::remove_file(hold).unwrap();
    assert!(cluster.workers[0].process.take().unwrap().wait(secs(30)).await.success());
    assert!(stop.wait().unwrap().success());
    assert_eq!(cluster.list("state=completed").await[0]["attempt"], 1);
    assert_eq!(cluster.list("tag=second").await[0]["attempt"], 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hours_are_in_local_time_and_a_job_must_end_within_them() {
    let mut cluster = Cluster::start(1, 0).await;
    let hour = ciro_base::clock::now().0 / 3_600_000 + 9;
    let hours = format!("{}hours = ['{}:00-{}:00']", config(1, "cat"), hour % 24, (hour + 2) % 24);
    cluster.add_worker_through(&["/usr/bin/env", "TZ=UTC0"], &hours);
    cluster.add_worker_through(&["/usr/bin/env", "TZ=JST-9"], &hours);
    cluster.until_cause(0, "outside_hours").await;
    cluster.run_batch("short", 1, json!({"timeout_secs": 60})).await;
    cluster.submit_batch("long", 1, json!({"timeout_secs": 8_000})).await;
    assert_eq!(cluster.until_cause(1, "past_hours").await["jobs"]["won"], 1);
    cluster.add_worker_through(&["/usr/bin/env", "TZ=JST-9"], &(hours + "\nrun_past_hours = true"));
    assert_eq!(cluster.until_ended("long", secs(60)).await[0]["worker_id"], cluster.id_of_worker(2).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_stay_within_the_offered_share_or_status_says_why_not() {
    let mut cluster = Cluster::start(1, 0).await;
    let share = "[capabilities]\ncpu_cores = 1\nram_mb = 100\n[limits]\nlow_priority = true\nenforce_share = true\n\
                 [jobs.fill]\ncommand = ['dd', 'if=/dev/zero', 'of=/dev/null', 'bs=400M', 'count=1']";
    cluster.strangers(1, &(config(1, "nproc; nice") + share)).await;
    assert_eq!(cluster.cli(0, &["job", "run", "--type", "work", "--payload", ""]), "1\n19\n");

    cluster.submit_batch("fill", 1, json!({"type": "fill", "retry": {"max_attempts": 1}})).await;
    let job = cluster.until_ended("fill", secs(60)).await.remove(0);
    let status = run(&mut cluster.as_owner(0, &["status"]));
    println!("{status}");
    assert_ne!(job["error"]["code"] == "out_of_memory", status.contains("memory of commands is not limited"), "{job}");
    run(&mut cluster.as_owner(0, &["stop"]));
    cluster.workers[0].process.take().unwrap().wait(secs(30)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sighup_stops_the_worker_and_its_job_unless_it_was_ignored() {
    let mut cluster = Cluster::start(1, 0).await;
    let config = config(1, "sleep 600") + "shutdown_grace_secs = 0";
    cluster.add_worker_through(&["/usr/bin/env", "--default-signal=HUP"], &config);
    let job = cluster.start_job("long", json!({})).await;
    until(secs(30), "the command runs", async || cluster.runs_job(&job).then_some(())).await;
    let mut process = cluster.workers[0].process.take().unwrap();
    process.signal(Signal::SIGHUP);
    assert!(process.wait(secs(30)).await.success());
    assert!(!cluster.runs_job(&job));

    cluster.add_worker_through(&["/usr/bin/env", "--ignore-signal=HUP"], &config.replace("sleep 600", "cat"));
    cluster.id_of_worker(1).await;
    cluster.workers[1].process.as_mut().unwrap().signal(Signal::SIGHUP);
    cluster.run_batch("after", 1, json!({})).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn setup_proposes_the_prices_of_others_and_writes_nothing_after_a_wrong_answer() {
    let mut cluster = Cluster::start(1, 0).await;
    cluster.strangers(1, &config(0, "cat").replace("[price]", "[price]\nper_cpu_hour = 7200")).await;
    let home = tempfile::tempdir().unwrap();
    let answers = cluster.file("answers", format!("{}\r\nZoë's \"PC\"\r\n", cluster.nodes[0].address()).as_bytes());
    let setup = |flags: &[&str]| {
        let mut command = clean(programs::worker());
        command.current_dir(home.path()).stdin(fs::File::open(&answers).unwrap());
        command.args(["setup", "--config", "my worker.toml", "--run", "sha256"]).args(flags).output().unwrap()
    };
    let ethereum = format!("0x{}", "ab".repeat(20));
    for wrong in [["--payout-address", &ethereum], ["--cpus", "9999"], ["--hours", "nights"], ["--price", "1STRK"]] {
        let output = setup(&wrong);
        assert!(
            output.status.code() == Some(2) && String::from_utf8_lossy(&output.stderr).contains(wrong[0]),
            "{output:?}"
        );
    }
    assert_eq!(home.path().read_dir().unwrap().count(), 0);

    let codes = [&["--data-dir", "data"][..], &[], &["--overwrite"]].map(|flags| setup(flags).status.code());
    assert_eq!(codes, [0, 2, 0].map(Some));
    let written = fs::read_to_string(home.path().join("my worker.toml")).unwrap();
    assert!(written.contains(home.path().join("data").to_str().unwrap()), "{written}");
    assert!(written.contains("max_unpaid_percent = 50"), "{written}");
    let id = cluster.strangers(1, &written).await.remove(0);
    assert_eq!(cluster.read(&format!("/workers/{id}")).await["name"], "Zoë's \"PC\"");
    let job = cluster.run_batch("first", 1, json!({"type": "sha256", "timeout_secs": 60})).await.remove(0);
    assert_eq!((&job["price"], &job["hourly_part"]), (&json!("120"), &json!("120")));
    assert_eq!(job["owed"], job["used_ms"].as_u64().unwrap().div_ceil(500).to_string());
    run(&mut cluster.as_owner(1, &["stop"]));
    cluster.workers[1].process.take().unwrap().wait(secs(30)).await;
}
