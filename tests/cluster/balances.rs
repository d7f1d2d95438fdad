//! A prepaid token spends its client's balance and no more, whatever happens to the leader.

use serde_json::{Value, json};

use crate::harness::cluster::Cluster;
use crate::strangers::config;
use crate::{secs, until};

impl Cluster {
    pub fn use_prepaid_token(&self, options: &[&str]) {
        let create = ["token", "create", "--name", "lab", "--can", "submit", "--prepaid"];
        self.client.set_token(self.administer(&[&create[..], options].concat()).trim());
    }

    /// Available, reserved and spent, as the client sees them.
    pub fn amounts(&self) -> [u64; 3] {
        let balance: Value =
            serde_json::from_str(&self.cli(self.running()[0], &["--json", "balance", "show"])).unwrap();
        ["available", "reserved", "spent"].map(|field| balance[field].as_str().unwrap().parse().unwrap())
    }

    async fn until_balance_is_low(&self, waiting: usize) {
        until(secs(60), "the other jobs wait for money", async || {
            let jobs = self.list("tag=batch").await;
            (jobs.len() == waiting && jobs.iter().all(|job| job["reason"] == "balance_low")).then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_batch_stops_at_the_end_of_the_money_and_a_new_leader_continues_after_a_credit() {
    let mut cluster = Cluster::start(3, 0).await;
    cluster.trusted(2, &config(10, "sleep 0.1; cat")).await;
    cluster.use_prepaid_token(&["--max-price", "50"]);
    cluster.submit_batch("batch", 30, json!({})).await;
    cluster.until_balance_is_low(30).await;

    for _ in 0..2 {
        cluster.administer(&["balance", "credit", "lab", "125", "--idempotency-key", "first"]);
    }
    cluster.until_balance_is_low(18).await;
    assert_eq!(cluster.amounts(), [5, 0, 120]);
    let job = cluster.list("tag=batch").await.remove(0);
    assert!(job["prepaid"] == true && job["max_price"] == "50", "{job}");
    let why = cluster.part_of(&job, "explain").await;
    assert!(why["detail"].as_str().unwrap().contains("needs 10 of the balance, which has 5 available"), "{why}");

    let leader = cluster.leader().await;
    cluster.administer(&["balance", "credit", "lab", "1000"]);
    cluster.kill(leader);
    assert!(cluster.until_ended("batch", secs(90)).await.iter().all(|job| job["state"] == "completed"));
    assert_eq!(cluster.amounts(), [825, 0, 300]);
    let metrics = cluster.read("/metrics?format=json").await;
    assert_eq!(metrics["metrics"]["ciro_balance_available"]["samples"][0]["value"], 825.0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_prepaid_token_gets_no_work_for_nothing_and_sees_no_other_balance() {
    let mut cluster = Cluster::start(1, 0).await;
    cluster.trusted(2, &config(10, "grep .")).await;
    cluster.client.set_token(&cluster.create_token(0, "lab", "submit"));
    let free = cluster.run_batch("free", 1, json!({"max_price": "50"})).await.remove(0);
    cluster.submit_batch("failed", 1, json!({"payload": "", "retry": {"max_attempts": 1}})).await;
    let failed = cluster.until_ended("failed", secs(60)).await.remove(0);
    cluster.log_in().await;
    cluster.cli(0, &["access", "require"]);
    cluster.cli(0, &["balance", "credit", "ops", "7"]);
    assert!(cluster.cli_fails(0, &["balance", "credit", "nobody", "7"]).contains("no token belongs"));

    cluster.use_prepaid_token(&[]);
    assert!(cluster.cli_fails(0, &["job", "submit", "--type", "work", "--payload", "x"]).contains("max_price"));
    assert!(cluster.cli_fails(0, &["job", "retry", failed["id"].as_str().unwrap()]).contains("prepaid"));
    cluster.cli(0, &["job", "rerun", "--worker", free["worker_id"].as_str().unwrap()]);
    assert_eq!(cluster.list("tag=rerun").await[0]["prepaid"], true);
    assert!(cluster.cli_fails(0, &["balance", "credit", "lab", "7"]).contains("admin"));
    assert!(cluster.cli_fails(0, &["balance", "show", "ops"]).contains("not known"));
    assert_eq!((cluster.read("/balances").await, cluster.amounts()), (json!({"balances": []}), [0; 3]));
}
