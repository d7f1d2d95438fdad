//! One name has one budget, one command removes it, and its books can be repaired after a restore. Its workers follow
//! their cluster.

use std::process::Command;

use ciro_domain::access::Invitation;
use serde_json::{Value, json};

use crate::harness::cluster::{Cluster, WITH_TOKENS};
use crate::harness::programs::run;
use crate::strangers::config;
use crate::{secs, until};

const DAY_MS: i64 = 86_400_000;

/// Both outputs of a command that ends with this code.
#[track_caller]
fn said(mut command: Command, code: i32) -> String {
    let output = command.output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.code(), Some(code), "{command:?}: {text}");
    text
}

impl Cluster {
    async fn in_euros(price: impl std::fmt::Display, line: &str) -> (Self, String) {
        let mut cluster = Self::start_with(1, 0, &[WITH_TOKENS]).await;
        cluster.log_in().await;
        cluster.administer(&["balance", "unit", "EUR", "--decimals", "2"]);
        let worker = cluster.trusted(1, &config(price, line)).await.remove(0);
        (cluster, worker)
    }

    /// Runs an administrator's command, whose words have no spaces, and checks its exit code and its output.
    #[track_caller]
    fn expect(&self, line: &str, code: i32, words: &str) -> String {
        let text = said(self.local(0, &Vec::from_iter(line.split(' '))), code);
        assert!(text.contains(words), "{line}: {text}");
        text
    }

    fn free_token(&self, name: &str) -> String {
        run(&mut self.local(0, &["token", "create", "--name", name, "--can", "submit", "--free"])).trim().to_owned()
    }

    async fn token_of(&self, line: &str) -> String {
        let secret = line.parse::<Invitation>().unwrap().client.unwrap();
        let body = json!({"secret": hex::encode(secret.0), "key": "0".repeat(64)});
        let answer = self.client.post(0, "/access/login", "login", &body).await.unwrap();
        answer.body["token"].as_str().unwrap().to_owned()
    }

    async fn submit_with(&self, token: &str, key: &str) -> u16 {
        let job = json!({"type": "work", "payload": "eA==", "tags": ["of-ben"]});
        self.client.with_token(token).post(0, "/jobs", key, &job).await.unwrap().status
    }

    async fn until_jobs(&self, state: &str, count: usize) -> Vec<Value> {
        let query = format!("tag=of-ben&state={state}");
        until(secs(60), &query, async || Some(self.list(&query).await).filter(|jobs| jobs.len() == count)).await
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_budget_binds_every_token_of_a_person_and_one_command_ends_them_all() {
    let (cluster, _) = Cluster::in_euros(25, "cat").await;
    cluster.expect("invite ben --credit 1EUR", 4, "--max-price");
    cluster.expect("invite ben --credit 1.000EUR --max-price 0.25EUR", 2, "ambiguous");
    let line = cluster.expect("invite ben --credit 1EUR --max-price 0.25EUR", 0, "ciro_j_");
    cluster.expect("invite ben --credit 1EUR", 2, "the name ben is taken");
    let unused = cluster.expect("invite ben --same-person --credit 1EUR", 0, "none is added");
    let tokens = [cluster.token_of(&line).await, cluster.create_token(0, "ben", "submit")];
    for number in 0..5 {
        assert_eq!(cluster.submit_with(&tokens[number % 2], &number.to_string()).await, 201);
    }
    cluster.until_jobs("completed", 4).await;
    let waits = async || cluster.until_jobs("pending", 1).await.pop().filter(|job| job["reason"] == "balance_low");
    until(secs(60), "the fifth job waits for money", waits).await;
    assert_eq!(cluster.read("/balance/statement?client=ben").await["spent"], "100");
    assert_eq!(cluster.read("/payouts").await["payees"][0]["owed"], "100");

    let mut as_ben = cluster.remote(0, &["token", "create", "--name", "spare", "--can", "submit", "--free"]);
    as_ben.env("CIRO_TOKEN", cluster.create_token(0, "ben", "admin"));
    said(as_ben, 0);
    cluster.expect("uninvite ben", 2, "--yes");
    assert_eq!(cluster.submit_with(&tokens[0], "before").await, 201);
    assert_eq!(cluster.expect("uninvite ben --yes", 0, "spare as an administrator").matches("submit\n").count(), 2);
    for token in &tokens {
        assert_eq!(cluster.submit_with(token, "after").await, 401);
    }
    let secret = hex::encode(unused.parse::<Invitation>().unwrap().client.unwrap().0);
    let login = cluster.client.post(0, "/access/login", "late", &json!({"secret": secret, "key": secret})).await;
    assert_eq!(login.unwrap().code(), "invitation_revoked");
    assert_eq!(cluster.list("tag=of-ben&state=cancelled").await.len(), 2, "the waiting jobs spend nothing more");
    cluster.expect("invite ben", 2, "add --same-person");
    cluster.expect("invite ben --same-person", 0, "ciro_j_");
    cluster.expect("invite Ben --free", 0, "only in case or spaces");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn people_compute_at_no_cost_only_on_request_and_work_that_a_removal_ends_is_named() {
    let mut cluster = Cluster::start_with(1, 0, &[WITH_TOKENS]).await;
    cluster.log_in().await;
    assert!(!cluster.expect("invite ada", 0, "ciro_j_").contains("no balance"));
    cluster.expect("balance unit EUR", 0, "\n  ada\n");
    for line in ["invite olga", "token create --name olga --can submit", "invite ada --same-person"] {
        cluster.expect(line, 2, "--credit 20EUR --max-price 10EUR, or --free");
        cluster.expect(&format!("{line} --free"), 0, "ciro_");
    }
    cluster.expect("invite dan --credit 20 --max-price 1EUR", 2, "write 20EUR");
    cluster.expect("token create --name dan --can submit --credit 20EUR --max-price 1EUR", 0, "ciro_t_");
    cluster.expect("token create --name dan --can submit", 0, "ciro_t_");
    let dan = cluster.read("/balance?client=dan").await;
    assert_eq!((&dan["available"], &dan["warning"]), (&json!("20000000"), &Value::Null), "both tokens are prepaid");
    assert!(!cluster.expect("invite cy --credit 1EUR --max-price 1EUR", 0, "ciro_j_").contains("no balance"));

    let line = run(&mut cluster.local(0, &["invite", "otto", "--worker-only"]));
    let secret = line.parse::<Invitation>().unwrap().worker.unwrap();
    cluster.expect("worker admission closed", 0, "");
    cluster.add_worker_with(&format!("{}[network]\ninvitation = '{secret}'\n", config(0, "sleep 600")));
    assert_eq!(cluster.submit_with(&cluster.free_token("ben"), "one").await, 201);
    let worker = cluster.until_jobs("running", 1).await[0]["worker_id"].as_str().unwrap().to_owned();
    cluster.expect(&format!("worker dismiss {worker}"), 2, "add --yes");
    cluster.expect(&format!("worker dismiss {worker} --yes"), 0, "jobs lose their work");
    cluster.expect(&format!("worker admit {worker}"), 0, "");
    cluster.until_jobs("running", 1).await;
    cluster.expect("uninvite otto", 2, "add --yes");
    cluster.expect("uninvite otto --yes", 0, "jobs lose their work");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_token_that_ignores_a_balance_is_named_and_a_set_balance_ends_at_its_amount() {
    let (cluster, _) = Cluster::in_euros(400, "sleep 600").await;
    let token = cluster.free_token("ben");
    for line in
        ["balance credit ben 10EUR", "token create --name ben --can submit --free", "invite ben --same-person --free"]
    {
        cluster.expect(line, 0, "balance bind ben");
    }
    cluster.expect("balance bind ben", 4, "--max-price");
    assert!(!cluster.expect("balance bind ben --max-price 4EUR", 0, "1000").contains("warning"));
    for key in ["one", "two"] {
        cluster.submit_with(&token, key).await;
    }
    cluster.until_jobs("running", 2).await;
    cluster.expect("balance unit EUR --decimals 4 --relabel", 4, "old decimals");
    cluster.expect("balance set ben 1EUR", 0, "700");
    cluster.expect("job cancel-all --client ben", 0, "");
    assert_eq!(cluster.read("/balance?client=ben").await["available"], "100");
    let csv = cluster.expect("balance statement ben --csv", 0, "last balance set\",-7.00");
    assert_eq!(cluster.administer(&["balance", "statement", "ben", "--spreadsheet"]), format!("\u{feff}{csv}"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_job_after_a_change_of_the_unit_is_billed_with_the_new_decimals() {
    let (cluster, _) = Cluster::in_euros("2 EUR", "cat").await;
    let token = cluster.free_token("ben");
    for (done, (decimals, price)) in [(2, "200"), (4, "20000"), (1, "20")].into_iter().enumerate() {
        cluster.expect(&format!("balance unit EUR --decimals {decimals} --relabel"), 0, "");
        cluster.submit_with(&token, price).await;
        let jobs = cluster.until_jobs("completed", done + 1).await;
        assert!(jobs.iter().any(|job| job["price"] == price), "{jobs:?}");
        assert!(jobs.iter().all(|job| job["free"] == true && job["owed"] == "0"), "{jobs:?}");
    }
    cluster.expect("job cost --client ben", 0, "0 owed for 3 jobs; free, because no balance pays: 3 jobs");
    cluster.expect("job submit --type work --payload x --max-price 5", 2, "--max-price: 5 has no unit: write 5EUR");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_unit_gets_six_decimals_only_while_no_stored_number_could_change_its_meaning() {
    let mut cluster = Cluster::start_with(1, 0, &[WITH_TOKENS]).await;
    cluster.log_in().await;
    cluster.expect("balance unit EUR", 0, "1 now means 0.000001 EUR");
    cluster.expect("balance unit EUR", 0, "1 now means 0.000001 EUR");
    cluster.expect("balance unit USD --relabel", 4, "the unit is EUR with 6 decimals");
    cluster.expect("invite ben --credit 1.000EUR --max-price 0.25EUR", 2, "1000EUR for thousands, or 1.0000EUR");
    cluster.expect("invite ben --credit 2.50EUR --max-price 0.25EUR", 0, "");
    assert_eq!(cluster.read("/balance?client=ben").await["available"], "2500000");

    cluster.expect("balance unit EUR --decimals 2 --relabel", 0, "ben, available: 2.50 EUR becomes 25000.00 EUR");
    cluster.expect("balance unit EUR", 4, "the unit is EUR with 2 decimals");
    cluster.expect("balance unit none --relabel", 0, "ben, --max-price: 2500.00 EUR becomes 250000");
    cluster.expect("balance unit EUR", 4, "has balances, price limits or bills");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_update_gives_a_new_limit_to_the_jobs_that_wait_and_leaves_those_that_run() {
    let (cluster, _) = Cluster::in_euros(400, "sleep 600").await;
    let token = cluster.free_token("ben");
    let input = cluster.file("input", b"x");
    let update_with_limit = |limit: &str| {
        cluster.expect(&format!("balance bind ben --max-price {limit}"), 0, "");
        let mut update = cluster.remote(0, &["job", "submit", "--type=work", "--tag=of-ben", "--update", &input]);
        update.env("CIRO_TOKEN", &token);
        said(update, 0)
    };
    cluster.expect("balance credit ben 10EUR", 0, "");
    assert!(update_with_limit("0.25EUR").contains("1 of 1 input will run: 1 new"));
    assert!(update_with_limit("0.25EUR").contains("0 of 1 input will run"));
    assert!(update_with_limit("50EUR").contains("1 of 1 input will run: 0 new, 1 changed"));
    assert_eq!(cluster.until_jobs("running", 1).await[0]["max_price"], "5000");
    assert!(update_with_limit("60EUR").contains("0 of 1 input will run"));
    cluster.expect("job cancel-all --client ben", 0, "");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_a_restore_each_lost_month_says_so_and_lost_earnings_can_be_paid() {
    let (mut cluster, worker) = Cluster::in_euros(25, "cat").await;
    cluster.expect("invite ben --credit 1EUR --max-price 0.25EUR", 0, "");
    let backup = cluster.file("backup", b"");
    cluster.cli(0, &["cluster", "backup", &backup]);
    cluster.kill(0);
    cluster.replace_nodes();
    assert_eq!(cluster.cli_on_stopped(0, &["cluster", "restore", &backup]).0, Some(0));
    cluster.set("CIRO__CLUSTER__CLOCK_SETTLE_SECS", "0");
    cluster.nodes[0].machine.wall_clock(62 * DAY_MS);
    cluster.launch(0);
    cluster.ready(0).await;

    cluster.expect(&format!("payout record {worker} 19.73EUR"), 4, "not in the list");
    let correct = format!("payout correct {worker} --add 19.73EUR --note lost --idempotency-key 1");
    assert_eq!(cluster.expect(&correct, 0, "1973"), cluster.expect(&correct, 0, "1973"));
    cluster.expect(&format!("payout record {worker} 999EUR"), 4, "999.00 EUR is more than the 19.73 EUR");
    cluster.expect(&format!("payout record {worker} 19.73EUR"), 0, "1973");
    cluster.expect("payout corrections", 0, "lost");
    for line in ["payout list", "balance list", "balance show ben"] {
        cluster.expect(line, 0, "payout end-warning");
    }
    cluster.expect("payout end-warning", 0, "");
    assert!(!cluster.expect("payout list", 0, "1973").contains("warning"));

    let first: ciro_domain::money::books::Month =
        cluster.read("/balance/statement?client=ben").await["first_month"].as_str().unwrap().parse().unwrap();
    for month in [first, first.next(), first.next().next()] {
        cluster.expect(&format!("balance statement ben --month {month}"), 0, "this month may lack entries");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_worker_learns_of_added_servers_before_its_only_one_fails() {
    let mut cluster = Cluster::start_with_spares(1, 2, 1).await;
    for node in [1, 2] {
        cluster.join(node, &cluster.invite(0, &[]));
    }
    cluster.voters(0, &[0, 1, 2]).await;
    let learned = cluster.workers[0].dir.join("data/coordinators.json");
    let knows_all = async || {
        let text = std::fs::read_to_string(&learned).ok()?;
        cluster.nodes.iter().all(|node| text.contains(&node.id)).then_some(())
    };
    until(secs(30), "the worker knows all members before it registers again", knows_all).await;
    cluster.kill(0);
    let ticket = cluster.client.submit(1, &cluster.client.mark(0.02)).await;
    assert_eq!(cluster.client.ended(1, &ticket.id, secs(60)).await["state"], "completed");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_update_with_a_token_runs_what_it_announces_and_its_repetition_nothing() {
    let cluster = Cluster::start_with(1, 0, &[]).await;
    let token = cluster.free_token("ben");
    let update = |token: &str| {
        let mut update = cluster.remote(0, &["job", "submit", "--type=work", "--tag=k", "--update", "--payload=x"]);
        update.env("CIRO_TOKEN", token);
        said(update, 0)
    };
    let [without, first, second] = ["", &token, &token].map(update);
    assert!(first.contains("1 of 1 input will run") && second.contains("0 of 1 input will run"), "{first}\n{second}");
    let row = |said: &str| said.lines().nth(1).unwrap().to_owned();
    assert!(row(&without) != row(&first) && row(&first) == row(&second), "{without}\n{first}\n{second}");
}
