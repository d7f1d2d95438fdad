//! Clients pay for what they use, see their bills, and get no work for nothing from an owner who does not want that.

use serde_json::{Value, json};

use crate::harness::cluster::Cluster;
use crate::strangers::config;
use crate::{secs, until};

fn bill(cluster: &Cluster, tag: &str) -> Value {
    serde_json::from_str(&cluster.cli(0, &["--json", "job", "cost", "--tag", tag])).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_end_of_a_metered_job_has_the_same_amount_in_receipt_bill_and_earnings() {
    let mut cluster = Cluster::start(1, 0).await;
    let one_per_ms = "[price]\nper_cpu_hour = '3600000'\n[jobs.work]\ncommand = ['sh']";
    let worker = cluster.strangers(1, one_per_ms).await.remove(0);
    cluster.strangers(1, &config(1, "echo this worker has no hourly price")).await;
    let submit = |line, timeout| {
        cluster.cli(
            0,
            &["job", "submit", "--type", "work", "--metered", "--tag", "m", "--payload", line, "--timeout", timeout],
        )
    };
    let cancelled = submit("sleep 600", "100");
    cluster.client.in_state(0, cancelled.trim(), "running", secs(30)).await;
    cluster.cli(0, &["job", "cancel", cancelled.trim()]);
    submit("sleep 0.2", "100");
    submit("sleep 0.2; exit 3", "100");
    submit("sleep 600", "1");

    let mut sum = 0;
    for job in cluster.until_ended("m", secs(60)).await {
        let used_ms = job["used_ms"].as_u64().unwrap();
        assert!(job["worker_id"] == worker && job["failures"].as_u64() <= Some(1) && used_ms > 0, "{job}");
        assert_eq!(job["owed"], used_ms.to_string());
        assert!(cluster.verified(&job).await.contains(&format!("{used_ms} for {used_ms} ms")));
        sum += used_ms;
    }
    assert_eq!(bill(&cluster, "m")["owed"], sum.to_string());
    assert!(cluster.cli_fails(0, &["job", "wait", "--tag", "m"]).contains(&format!("{sum} owed for 4 jobs")));
    assert_eq!(cluster.read(&format!("/workers/{worker}/earnings")).await["amount"], sum.to_string());
    let total = sum.to_string();
    let status = cluster.until_status(0, "earnings", |status| status["earnings"]["unsettled"] == total).await;
    assert_eq!(status["earnings"]["owed"], "0");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bill_includes_the_checks_and_leaves_out_failed_jobs() {
    let mut cluster = Cluster::start(1, 0).await;
    cluster.trusted(1, &config(100, "sleep 1; grep .")).await;
    cluster.strangers(1, &config(1, "grep .")).await;
    let jobs = cluster.run_batch("t", 8, json!({"check": {"budget": 1, "hold_secs": 1}})).await;
    cluster.cli_fails(0, &["job", "run", "--type", "work", "--payload", "", "--tag", "t", "--max-attempts", "1"]);
    let checked = jobs.iter().filter(|job| job["check"]["state"] == "passed").count();
    let bill = bill(&cluster, "t");
    // One more check shows that the batch is repeatable. Each job has one trusted run, and the stranger's cost 1.
    assert!(checked > 0 && bill["checks"] == checked + 1 && bill["jobs"] == 9, "{bill}");
    assert_eq!(bill["owed"], (900 + checked).to_string());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_cancels_is_refused_unless_it_meters_and_others_are_served() {
    let mut cluster = Cluster::start(1, 0).await;
    let limits =
        "[limits]\nmax_unpaid_percent = 50\nunpaid_allowance_secs = 0\n[jobs.long]\ncommand = ['sleep', '600']";
    cluster.strangers(1, &(config(10, "cat").replace("[price]", "[price]\nper_cpu_hour = 1") + limits)).await;
    cluster.strangers(1, &config(1, "cat").replace("[price]", "[price]\nonly_settled = true")).await;
    cluster.client.set_token(&cluster.create_token(0, "cheat", "submit"));
    let job = cluster.start_job("read", json!({"type": "long"})).await;
    cluster.client.cancel(0, &job).await;
    cluster.until_status(0, "the job has ended", |status| status["running"] == json!([])).await;
    cluster.submit_batch("more", 1, json!({"client_address": "0x123"})).await;
    cluster.until_cause(0, "unpaid_client").await;
    let settled_only = cluster.until_cause(1, "not_settled").await;
    assert!(settled_only["warnings"].to_string().contains("remove price.only_settled"), "{settled_only}");
    let refused = cluster.list("tag=more").await.remove(0);
    let names_remedy =
        async || cluster.part_of(&refused, "explain").await.to_string().contains("--metered").then_some(());
    until(secs(30), "the explanation names the remedy", names_remedy).await;
    assert_eq!(cluster.run_batch("metered", 1, json!({"metered": true})).await[0]["state"], "completed");

    cluster.client.set_token(&cluster.create_token(0, "honest", "submit"));
    assert_eq!(cluster.run_batch("honest", 1, json!({})).await[0]["owed"], "11");
    assert_eq!(cluster.list("tag=more").await[0]["attempt"], 0);
}
