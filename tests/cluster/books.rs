//! An operator bills a client and pays an owner in euros, and the cluster lives through its second year.

use serde_json::{Value, json};

use crate::harness::cluster::Cluster;
use crate::harness::postgres::{Postgres, SHORT_RETENTION};
use crate::strangers::config;
use crate::{secs, until};

const DAY_MS: i64 = 86_400_000;

impl Cluster {
    fn as_admin(&self, args: &[&str]) -> Value {
        serde_json::from_str(&self.administer(&[&["--json"], args].concat())).unwrap()
    }

    /// The standard output and the standard error of a command of the client.
    fn as_client(&self, args: &[&str]) -> (String, String) {
        let output = self.remote(0, args).output().unwrap();
        let [out, error] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
        assert!(output.status.success(), "{args:?}: {error}");
        (out, error)
    }

    async fn go_to_day(&mut self, day: i64) {
        self.stop(0).await;
        self.set("CIRO__CLUSTER__CLOCK_SETTLE_SECS", "0");
        self.nodes[0].machine.wall_clock(day * DAY_MS);
        self.restart(0).await;
        self.ready(0).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_month_in_euros_adds_up_after_its_jobs_and_its_worker_are_gone() {
    let mut cluster = Cluster::start_with(1, 0, &[("CIRO__JOBS__RETENTION_SECS", "86400")]).await;
    cluster.administer(&["balance", "unit", "EUR", "--decimals", "2"]);
    let prices = "default = '2.50 EUR'\nonly_settled = true\naccept_credit = true";
    let limits = "name = '=HYPERLINK(1)'\n[limits]\nmax_unpaid_percent = 1\nunpaid_allowance_secs = 0\n";
    let (worker, id) = cluster.leaving_worker(&(config(0, "cat").replace("default = '0'", prices) + limits)).await;
    cluster.use_prepaid_token(&["--max-price", "5EUR"]);
    for _ in 0..2 {
        cluster.administer(&["balance", "credit", "lab", "1000EUR", "--note", "=typo", "--idempotency-key", "17"]);
        cluster.administer(&["balance", "set", "lab", "100EUR", "--note", "was 100", "--idempotency-key", "18"]);
    }
    assert_eq!(cluster.administer(&["audit"]).matches("balance_credit").count(), 1);
    cluster.run_batch("all", 4, json!({})).await;

    let pay = |amount, key| cluster.as_admin(&["payout", "record", &id, amount, "--idempotency-key", key]);
    let first = pay("6EUR", "first");
    for payee in [&id[..], &id[id.len() - 8..], "=HYPERLINK(1)"] {
        assert_eq!(cluster.as_admin(&["payout", "record", payee, "6EUR", "--idempotency-key", "first"]), first);
    }
    cluster.administer(&["payout", "reverse", pay("4EUR", "second")["id"].as_str().unwrap(), "--note", "bounced"]);
    let has_both = |status: &Value| status["earnings"]["by_hand"] == json!({"owed": "400", "paid": "600"});
    cluster.until_status(worker, "the owner sees both amounts", has_both).await;
    cluster.let_leave(worker, &id).await;
    assert_eq!(cluster.read(&format!("/workers/{id}/earnings")).await["totals"]["unsettled"], "1000");
    let list = cluster.administer(&["payout", "list", "--csv"]);
    assert!(list.ends_with(",\"'=HYPERLINK(1)\",10.00,6.00,4.00,\"EUR\"\r\n"), "{list}");
    assert_eq!(cluster.as_admin(&["payout", "payments", &id])["payments"][1]["reversal_note"], "bounced");

    let month = cluster.read("/balance/statement").await["month"].as_str().unwrap().to_owned();
    cluster.go_to_day(62).await;
    cluster.until_shows("/history/coverage", |coverage| coverage["complete_since"].is_string()).await;
    assert!(cluster.cli_fails(0, &["job", "cost", "--client", "lab"]).contains("may have been removed"));
    let (csv, _) = cluster.as_client(&["balance", "statement", "--month", &month, "--csv"]);
    let rows: Vec<_> = csv.lines().skip(1).map(|line| line.splitn(4, ',').last().unwrap().replace('"', "")).collect();
    let expected =
        ["opening,,0.00", "credit,'=typo,1000.00", "correction,was 100,-900.00", "spending,,-10.00", "closing,,90.00"];
    assert_eq!(rows, expected.map(|row| format!("{row},EUR")));
    assert_eq!(cluster.as_admin(&["balance", "statement", "lab"])["opening"], "9000");
    assert!(cluster.cli_fails(0, &["balance", "statement", "--month", "2001-01"]).contains(&month));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_history_names_the_balance_that_has_paid_and_completes_the_cost() {
    let postgres = Postgres::start(&[]);
    let mut cluster = postgres.cluster(1, &SHORT_RETENTION).await;
    cluster.trusted(1, &config(100, "cat")).await;
    cluster.use_prepaid_token(&["--max-price", "100"]);
    cluster.administer(&["balance", "credit", "lab", "1000"]);
    let jobs = cluster.run_batch("old", 5, json!({"client_address": "0x123"})).await;
    cluster.client.set_token("");
    cluster.run_noops(300).await;
    cluster.until_shows(&format!("/jobs/{}", jobs[0]["id"].as_str().unwrap()), |job| job["kept_by"] == "history").await;

    let (cost, warnings) = cluster.as_client(&["job", "cost", "--client", "lab"]);
    assert_eq!((cost.trim(), warnings.as_str()), ("500 owed for 5 jobs", ""));
    assert_eq!(postgres.sql("select distinct client, paid_by from ciro.jobs where price > 0"), "0x123|lab");
    cluster.until_shows("/history/stats?by=client&name=lab", |stats| stats["rows"][0]["price"] == "500").await;
    postgres.sql("update ciro.source set skipped = null");
    assert!(cluster.as_client(&["job", "cost", "--client", "lab"]).1.contains("may have been removed"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_end_of_a_token_is_announced_and_a_renewed_one_works_on_day_400() {
    let mut cluster = Cluster::start(1, 0).await;
    cluster.log_in().await;
    cluster.cli(0, &["access", "require"]);
    let id = cluster.read("/access/me").await["token"].as_str().unwrap().to_owned();
    let lab = cluster.client.with_token(&cluster.create_token(0, "lab", "submit"));
    cluster.cli(0, &["balance", "credit", "lab", "1000"]);
    assert_eq!(lab.get(0, "/balance/statement?client=ops").await.unwrap().code(), "unknown_client");
    assert_eq!(lab.get(0, "/payouts").await.unwrap().code(), "not_allowed");

    for (day, health) in [(343, "healthy"), (345, "degraded")] {
        cluster.go_to_day(day).await;
        assert_eq!(cluster.read("/health").await["components"]["tokens"]["status"], health);
        let warnings = cluster.as_client(&["balance", "list"]).1;
        assert_eq!(warnings.matches(&format!("token renew {id}")).count(), usize::from(day == 345), "{warnings}");
    }
    assert!(cluster.read("/metrics?format=json").await["metrics"]["ciro_token_expires_timestamp_seconds"].is_object());
    cluster.cli(0, &["token", "renew", &id]);

    cluster.go_to_day(400).await;
    until(secs(30), "the other token has ended", async || lab.get(0, "/balance").await.filter(|it| it.status == 401))
        .await;
    cluster.create_token(0, "new", "submit");
    assert_eq!(cluster.read("/tokens").await["tokens"].as_array().unwrap().len(), 2);
    assert_eq!(cluster.read("/balances").await["balances"][0]["client"], "lab");
    assert_eq!(cluster.as_client(&["balance", "list"]).1, "");
}
