//! A client pays for what it got, and one broken or expensive worker does not decide the bill.

use serde_json::{Value, json};

use crate::harness::cluster::Cluster;
use crate::strangers::config;
use crate::{secs, until};

/// A worker that asks 50 for each job and `per_ms` for each millisecond, and whose type `work` runs this line of shell.
pub fn by_the_hour(per_ms: u64, line: &str) -> String {
    let prices = format!("[price]\nper_cpu_hour = '{}'\ncharge_time_used = true", per_ms * 3_600_000);
    config(50, line).replace("[price]", &prices)
}

pub(super) fn amount(job: &Value, field: &str) -> u64 {
    job[field].as_str().map_or(0, |text| text.parse().unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_completed_job_pays_its_time_unless_the_worker_has_an_earlier_configuration() {
    let mut cluster = Cluster::start(1, 0).await;
    let config = by_the_hour(1, "sleep 0.2");
    let new = cluster.trusted(1, &config).await;
    let earlier = cluster.trusted(1, &config.replace("charge_time_used = true", "charge_time_used = false")).await;
    let only = |workers| json!({"requirements": {"workers": {"only": workers}}});

    let job = cluster.run_batch("new", 1, only(&new)).await.remove(0);
    let used_ms = job["used_ms"].as_u64().unwrap();
    assert!(used_ms >= 200, "{job}");
    assert_eq!((amount(&job, "price"), amount(&job, "owed")), (3_600_050, 50 + used_ms));
    assert!(cluster.verified(&job).await.contains(&(50 + used_ms).to_string()));
    cluster.cli(0, &["job", "verify-award", job["id"].as_str().unwrap()]);
    cluster.run_batch("public", 1, json!({})).await;
    let status = cluster.until_status(1, "a going price", |it| it["market"]["going_prices"]["work"].is_string()).await;
    assert!(amount(&status["market"]["going_prices"], "work") < 100_000, "{status}");

    let job = cluster.run_batch("earlier", 1, only(&earlier)).await.remove(0);
    assert_eq!(amount(&job, "owed"), 3_600_050);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside a_broken_worker_beside_a_busy_one_costs_no_job_and_pauses_itself"]
async fn a_broken_worker_fails_no_metered_job_earns_nothing_and_learns_why() {
    let mut cluster = Cluster::start(1, 0).await;
    let broken = cluster.strangers(1, &by_the_hour(1, "exit 1")).await.remove(0);
    cluster.trusted(2, &by_the_hour(1, "sleep 0.3")).await;
    let jobs = cluster.run_batch("batch", 40, json!({"metered": true})).await;
    let repeated = jobs.iter().filter(|job| job["attempt"] == 2).count();
    assert!((3..=8).contains(&repeated), "{repeated} jobs were repeated");
    assert_eq!(cluster.read(&format!("/workers/{broken}/earnings")).await["amount"], "0");
    cluster.until_worker_logged(0, "keep failing here").await;
    assert_eq!(cluster.until_cause(0, "keeps_failing").await["takes_jobs"], true);

    cluster.client.set_token(&cluster.create_token(0, "another", "submit"));
    let fields =
        json!({"metered": true, "retry": {"exit_is_final": true}, "requirements": {"workers": {"only": [broken]}}});
    cluster.submit_batch("final", 1, fields).await;
    let job = cluster.until_ended("final", secs(60)).await.remove(0);
    assert!(job["state"] == "failed" && job["attempt"] == 1 && amount(&job, "owed") > 0, "{job}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_waits_for_a_busy_worker_rather_than_pay_a_hundred_times_as_much() {
    let mut cluster = Cluster::start(1, 0).await;
    let honest = cluster.trusted(1, &config(10, "sleep 600")).await.remove(0);
    cluster.submit_batch("long", 2, json!({})).await;
    cluster.until_status(0, "both slots are busy", |status| status["running"][1].is_object()).await;
    cluster.strangers(1, &config(1_000, "cat")).await;

    cluster.submit_batch("waits", 1, json!({})).await;
    let job = cluster.list("tag=waits").await.remove(0);
    let is_explained =
        async || cluster.part_of(&job, "explain").await.to_string().contains("awaits_cheaper_worker").then_some(());
    until(secs(30), "the job says why it waits", is_explained).await;
    assert_eq!(cluster.run_batch("urgent", 1, json!({"max_price_factor": 0})).await[0]["owed"], "1000");
    assert_eq!(cluster.list("tag=waits").await[0]["attempt"], 0);

    cluster.administer(&["worker", "drain", &honest]);
    assert_eq!(cluster.until_ended("waits", secs(60)).await[0]["owed"], "1000");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside a_disconnected_worker_continues_its_job_if_no_other_took_it"]
async fn a_run_whose_deadline_passes_in_an_outage_pays_only_for_the_time_before_it() {
    let mut cluster = Cluster::start(1, 0).await;
    cluster.trusted(1, &by_the_hour(1, "sleep 600")).await;
    let submitted = ciro_base::clock::now();
    let args = ["job", "submit", "--type", "work", "--payload", "", "--metered", "--tag", "t", "--deadline", "15s"];
    cluster.client.in_state(0, cluster.cli(0, &args).trim(), "running", secs(15)).await;
    cluster.kill(0);
    let before_ms = ciro_base::clock::now().since(submitted);
    let has_passed = async || (ciro_base::clock::now().since(submitted) > before_ms + 15_000).then_some(());
    until(secs(60), "the deadline has passed", has_passed).await;
    cluster.restart(0).await;

    let job = cluster.until_ended("t", secs(60)).await.remove(0);
    assert!(job["state"] == "failed" && job["used_ms"].as_u64().unwrap_or(0) <= before_ms, "{before_ms} ms: {job}");
}

/// The server has as many slots as both PCs together.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside a_job_waits_for_a_busy_worker_rather_than_pay_a_hundred_times_as_much"]
async fn a_batch_waits_for_admitted_workers_rather_than_pay_a_trusted_one_twenty_times_as_much() {
    let mut cluster = Cluster::start(1, 0).await;
    let pcs = cluster.strangers(2, &by_the_hour(1, "sleep 2")).await;
    let server = by_the_hour(20, "sleep 2").replace("max_parallel_jobs = 2", "max_parallel_jobs = 4");
    cluster.trusted(1, &server).await;
    cluster.administer(&["worker", "admission", "closed"]);
    let bill = async |tag, fields| -> u64 {
        cluster.run_batch(tag, 24, fields).await.iter().map(|job| amount(job, "owed")).sum()
    };

    let first = bill("first", json!({"policy": "lowest_cost"})).await;
    let second = bill("second", json!({"policy": "lowest_cost"})).await;
    let best = bill("best", json!({"requirements": {"workers": {"only": pcs}}})).await;
    println!("the bills are {first} and {second}, and {best} on the PCs alone");
    assert!(first.max(second) <= best * 3 / 2);
}
