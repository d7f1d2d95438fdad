//! Checked batches.

use super::*;
use crate::harness::postgres::Postgres;
use crate::harness::programs::{clean, worker};

async fn until_held(cluster: &Cluster) -> Value {
    let held = async || cluster.list("state=pending").await.into_iter().find(|job| job["reason"] == "awaits_check");
    until(secs(60), "a result is held", held).await
}

/// Kills the leader when a result is held, and again when the first lot has ended.
async fn survives_cheats_and_killed_leaders(count: usize, strangers_of_each_kind: usize) {
    let mut cluster = Cluster::start(3, 0).await;
    cluster.trusted(2, &config(10, "sleep 0.05; cat")).await;
    cluster.strangers(strangers_of_each_kind, &config(10, HONEST)).await;
    let cheats = cluster.strangers(strangers_of_each_kind, &config(1, JUNK)).await;
    cluster.submit_batch("batch", count, json!({"check": true})).await;
    until_held(&cluster).await;
    let first = cluster.leader().await;
    cluster.kill(first);
    cluster.restart(first).await;
    let is_rated = async || {
        (cluster.read("/metrics?format=json").await["metrics"]["ciro_checks_total"]["samples"][0]["value"].as_f64()?
            > 0.0)
            .then_some(())
    };
    until(secs(240), "a lot has ended", is_rated).await;
    let second = cluster.leader().await;
    cluster.kill(second);

    let jobs = cluster.until_ended("batch", secs(240)).await;
    assert_eq!(jobs.len(), count);
    cluster.assert_right(&jobs).await;
    let paid = cluster.list("state=completed").await.len();
    let rejected = jobs.iter().filter(|job| job["check"]["rejected_workers"] != json!([])).count();
    println!("{count} jobs: {paid} paid runs, {rejected} jobs with rejected results");
    assert!(paid * 100 <= count * 115 && rejected > 0);
    for cheat in cheats {
        assert_eq!(cluster.read(&format!("/workers/{cheat}/earnings")).await["amount"], "0");
    }
    let passed = jobs.iter().find(|job| job["check"]["state"] == "passed").unwrap();
    assert!(cluster.verified(passed).await.contains("the issuer says that"));
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_batch_is_right_despite_a_cheat_and_killed_leaders() {
    survives_cheats_and_killed_leaders(600, 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside a_batch_is_right_despite_a_cheat_and_killed_leaders"]
async fn two_thousand_jobs_are_right_despite_cheats_and_killed_leaders() {
    survives_cheats_and_killed_leaders(2_000, 3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_held_output_reaches_its_judge_and_nobody_else() {
    let mut cluster = Cluster::start(1, 0).await;
    cluster.strangers(1, &config(1, "size=$(cat); yes proof | head -c $size")).await;
    let options = ["job", "submit", "--type", "work", "--check-with", "judge", "--max-wrong", "0", "--payload"];
    assert!(cluster.cli_fails(0, &[&options[..], &["6"]].concat()).contains("no trusted worker"));
    let judge = "[jobs.judge]\ncommand = ['sh', '-c', 'head -n 1 $0/claimed >&2; \
                 [ $(wc -c <$0/claimed) = $(cat) ] && echo right || echo wrong', '{files}']\n";
    let trusted = cluster.trusted(1, judge).await.remove(0);
    for size in [0, 6, 1_500_000] {
        cluster.cli(0, &["worker", "drain", &trusted]);
        cluster.cli(0, &[&options[..], &[&size.to_string(), "--name", &format!("proof-{size}")]].concat());
        let job = until_held(&cluster).await;
        let id = job["id"].as_str().unwrap();
        for part in ["result", "output", "receipt", "logs?format=json&stream=stdout"] {
            assert_eq!(cluster.part_of(&job, part).await["code"], "not_finished", "{part}");
        }
        assert_eq!(cluster.read("/files").await["files"], json!([]));
        let check = until(secs(30), "there is a check", async || cluster.list("type=judge").await.pop()).await;
        let explained = cluster.cli(0, &["job", "explain", id]);
        assert!(explained.contains("is held in lot") && explained.contains("no_worker_available"), "{explained}");
        assert_eq!(until_held(&cluster).await["check_reason"], "no_worker_available");
        assert_eq!(
            cluster.list(&format!("state=all&name=proof-{size}")).await.len(),
            1,
            "a check has no name of its own"
        );
        let shown = json!([job, check, cluster.part_of(&job, "explain").await]).to_string();
        assert_eq!(cluster.part_of(&check, "submission").await["code"], "job_is_check");
        cluster.cli(0, &["job", "cancel-all", "--state", "all"]);

        cluster.cli(0, &["worker", "resume", &trusted]);
        assert_eq!(cluster.client.ended(0, id, secs(60)).await["check"]["state"], "passed");
        assert_eq!(cluster.client.output(0, id, None).await.unwrap().1.len(), size);
        assert!(!shown.contains(cluster.part_of(&job, "result").await["output_sha256"].as_str().unwrap()));
        assert_eq!(cluster.part_of(&check, "logs?format=json").await["code"], "no_log");
    }
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside a_batch_is_right_despite_a_cheat_and_killed_leaders"]
async fn a_time_in_the_output_stops_its_batch_before_a_stranger_has_worked_and_no_other_batch() {
    let mut cluster = Cluster::start(1, 0).await;
    cluster.trusted(1, &config(10, "sleep 0.02; cat; [ -z \"$CIRO_JOB_NAME\" ] || date +%N")).await;
    cluster.strangers(1, &config(1, JUNK)).await;
    cluster.submit_batch("few", 6, json!({"check": true, "name": "clock"})).await;
    cluster.submit_batch("clock", 300, json!({"check": true, "name": "clock"})).await;
    cluster.submit_batch("plain", 600, json!({"check": true})).await;
    assert!(
        cluster.cli_fails(0, &["job", "wait", "--tag", "clock"]).contains("Take times and unseeded random numbers out")
    );
    for job in cluster.list("state=all&tag=clock").await {
        assert!(
            job["check"]["state"] == "trusted" || (job["error"]["code"] == "not_repeatable" && job["attempt"] == 0),
            "{job}"
        );
    }
    cluster.assert_right(&cluster.until_ended("plain", secs(120)).await).await;
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside a_batch_is_right_despite_a_cheat_and_killed_leaders"]
async fn a_stranger_with_other_digits_loses_one_run_and_is_told_and_may_refuse_checked_jobs() {
    let mut cluster = Cluster::start(1, 0).await;
    let trusted = cluster.trusted(1, &config(10, "sleep 0.05; echo 0.3")).await.remove(0);
    let stranger = cluster.strangers(1, &config(1, "echo 0.30000000000000004")).await.remove(0);
    cluster.strangers(1, &format!("{}[limits]\nrefuse_checked = true", config(1, JUNK))).await;
    cluster.submit_batch("batch", 600, json!({"check": true})).await;
    let status = async || {
        let data_dir = cluster.workers[1].dir.join("data");
        run(clean(worker()).args(["status", "--data-dir"]).arg(data_dir))
            .contains("1 result with bids of 1 did not pass")
            .then_some(())
    };
    until(secs(60), "the stranger is told", status).await;

    cluster.cli(0, &["worker", "drain", &trusted]);
    let is_stuck = async || cluster.list("tag=batch&reason=no_worker_available").await.pop();
    let explained = cluster.part_of(&until(secs(30), "a job has no worker", is_stuck).await, "explain").await;
    assert!(explained["detail"].to_string().contains("needs a trusted worker"), "{explained}");
    assert!(explained["workers"].as_array().unwrap().iter().all(|worker| worker["eligible"] == false), "{explained}");
    cluster.cli(0, &["worker", "resume", &trusted]);

    let jobs = cluster.until_ended("batch", secs(120)).await;
    let rejected = jobs.iter().flat_map(|job| job["check"]["rejected_workers"].as_array().unwrap());
    assert_eq!(Vec::from_iter(rejected), [&stranger]);
    cluster.finish().await;
}

/// The trusted worker prints the time only once the stranger has begun, so the first repeat passes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn results_that_cannot_be_checked_are_delivered_on_request_and_the_history_says_so() {
    let postgres = Postgres::start(&[]);
    let mut cluster = postgres.cluster(1, &[]).await;
    let directory = tempfile::tempdir().unwrap();
    let begun = directory.path().join("begun").display().to_string();
    cluster.trusted(1, &config(10, &format!("sleep 0.3; [ ! -e {begun} ] || date +%N"))).await;
    let stranger = cluster.strangers(1, &config(1, &format!("touch {begun}; date +%N"))).await.remove(0);
    cluster.submit_batch("clock", 500, json!({"check": {"deliver_unchecked": true}})).await;
    let jobs = cluster.until_ended("clock", secs(60)).await;
    assert!(jobs.iter().any(|job| job["error"]["code"] == "not_repeatable"));
    let unchecked = jobs.iter().find(|job| job["worker_id"] == stranger).unwrap();
    assert_eq!(cluster.part_of(unchecked, "result").await["check_state"], "unchecked");
    assert_eq!(cluster.reputation(&stranger).await, 500);

    let kinds = "select string_agg(distinct concat_ws(' ', coalesce(check_state, 'check'), trusted, lot is not null), ', ') \
             from ciro.jobs where state = 'completed' and (check_of is null) = (check_state is not null)";
    postgres.until_shows(kinds, "check t t, trusted t f, unchecked f t").await;
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pipeline_is_run_again_from_its_new_outputs_and_a_strangers_output_is_not_trusted() {
    let mut cluster = Cluster::start(1, 0).await;
    let doubted = cluster.strangers(1, &config(1, "echo $(($(cat) * 2 + 1))")).await.remove(0);
    cluster.trusted(1, &config(10, "echo $(($(cat) * 2))")).await;
    let submit = |name: &str, options: &[&str]| {
        cluster
            .cli(0, &[&["job", "submit", "--type", "work", "--wait", "--name", name, "--tag", name], options].concat());
    };
    submit("a", &["--policy", "lowest_cost", "--payload", "10"]);
    submit("b", &["--policy", "lowest_cost", "--input-of", "a"]);
    submit("c", &["--trusted", "--input-of", "b"]);
    let c = cluster.list("state=all&name=c").await.remove(0);
    assert_eq!((cluster.cli(0, &["job", "result", "c"]).trim(), &c["worker_trusted"]), ("86", &json!(false)));
    assert!(cluster.verified(&c).await.contains("the result is not trusted"));

    let said: Value = serde_json::from_str(&cluster.cli(0, &["--json", "job", "rerun", "--worker", &doubted])).unwrap();
    assert_eq!((&said["matched"], &said["descendants"]), (&json!(2), &json!([c["id"]])));
    let b = cluster.until_ended("rerun", secs(60)).await.into_iter().find(|job| job["name"] == "b").unwrap();
    assert_eq!(
        (cluster.cli(0, &["job", "result", b["id"].as_str().unwrap()]).trim(), &b["worker_trusted"]),
        ("40", &json!(true))
    );
    cluster.finish().await;
}
