//! Jobs that deposits pay for: every token balance is exact, whatever happens to leaders, endpoints and the chain.

mod public;
mod site;
mod upgrade;

use ciro_base::tasks::Tasks;
use serde_json::json;
use starknet_core::types::Felt;

use self::site::{DEPOSIT, FEE, NOTICE_SECS, Site, number};
use crate::chain::account::{AccountClient, call, u256};
use crate::chain::devnet::{Devnet, Kind, hex};
use crate::chain::fixture::{Jobs, PRICE, payout};
use crate::chain::proxy::{Fault, Rule, SEND};
use crate::chain::{checks, restore};
use crate::{secs, until};

const CLIENTS: usize = 10;
const PAYEES: u64 = 20;
const JOBS_OF_CLIENT: usize = 1_000;

/// More than anybody earns here, so that only `pay-now` pays.
const NEVER: u128 = DEPOSIT * 1_000;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs starknet-devnet"]
async fn chain_ten_thousand_jobs_from_deposits_cost_less_gas_than_twenty_with_escrow() {
    let tasks = Tasks::new();
    let mut site = Site::open(Devnet::shared().await, &tasks).await;
    let cluster = site.cluster(PAYEES, NEVER).await;
    let tokens = site.clients(&cluster, CLIENTS);
    for token in &tokens {
        site.run(&cluster, token, JOBS_OF_CLIENT).await;
    }
    let status = site.check_exact(&cluster, CLIENTS, JOBS_OF_CLIENT).await;
    assert_eq!(site.fixture.nonce().await, site.first_nonce + 1, "one transaction pays everybody");
    for payee in 1..=PAYEES {
        assert!(site.fixture.balance(payout(payee)).await > 0, "payee {payee} has had no job");
    }

    let (with_vault, mut jobs) = (number(&status["vault"]["gas"]), Jobs::default());
    jobs.submit(&cluster.client, 500, &json!({})).await;
    jobs.ended(&cluster.client).await;
    let mut reported = checks::reported_jobs(&cluster.client).await;
    reported.retain(|id, _| jobs.ids.values().any(|known| known == id));
    checks::settled(&site.fixture, &reported).await;
    checks::until_nothing_pending(&cluster.client).await;
    let per_escrow = (number(&cluster.read("/blockchain/status").await["fees"]["total"]) - with_vault) / 500;
    let ratio = per_escrow * (CLIENTS * JOBS_OF_CLIENT) as u128 / with_vault;
    println!("the vault: {with_vault} fri in all; an escrow: {per_escrow} fri for each job; 1/{ratio}");
    assert!(ratio >= 500);
    cluster.finish().await;
    tasks.cancel();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs starknet-devnet"]
async fn chain_deposits_pay_once_with_killed_leaders_lost_answers_and_reorganisations() {
    let tasks = Tasks::new();
    let devnet = Devnet::start(Kind::Archived).await;
    let mut site = Site::open(&devnet, &tasks).await;
    let mut cluster = site.cluster(PAYEES, 10 * PRICE).await;
    let tokens = site.clients(&cluster, CLIENTS);
    for fault in [Fault::DropAnswer, Fault::Refuse, Fault::Twice] {
        site.fixture.proxy.rule(Rule::some(15, &[SEND], fault));
    }
    site.fixture.proxy.rule(Rule::some(3, &[], Fault::DropAnswer));
    for (round, token) in tokens.iter().enumerate() {
        let head = devnet.head().await;
        let gate = site.fixture.proxy.first([Rule::hold_request, Rule::hold_answer][round % 2](&[SEND]));
        site.run(&cluster, token, JOBS_OF_CLIENT).await;
        gate.reached(secs(120), "the leader sends totals").await;
        let leader = cluster.leader().await;
        cluster.kill(leader);
        gate.shut();
        cluster.leader().await;
        cluster.restart(leader).await;
        if round % 4 == 1 {
            until(secs(120), "totals land", async || (devnet.head().await > head).then_some(())).await;
            println!("the blocks from {} on are taken back", head + 1);
            devnet.abort_from(head + 1).await;
        }
    }
    site.fixture.proxy.heal();
    // The cluster reports that all is paid until it has noticed the last reorganisation.
    let unspent = CLIENTS as u128 * (DEPOSIT - JOBS_OF_CLIENT as u128 * PRICE);
    until(secs(180), "the vault has paid out all that was spent", async || {
        site.until_paid(&cluster).await;
        (site.fixture.balance(site.vault).await <= unspent).then_some(())
    })
    .await;
    site.check_exact(&cluster, CLIENTS, JOBS_OF_CLIENT).await;
    cluster.finish().await;
    tasks.cancel();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs starknet-devnet"]
async fn chain_deposits_pay_exactly_with_timed_blocks_although_the_leader_dies() {
    let (clients, jobs_of_each) = (2, 50);
    let tasks = Tasks::new();
    let devnet = Devnet::start(Kind::Timed).await;
    let mut site = Site::open(&devnet, &tasks).await;
    let mut cluster = site.cluster(3, 10 * PRICE).await;
    let tokens = site.clients(&cluster, clients);
    // The first leader dies before its totals reach the chain, and the second one after.
    for (token, rule) in tokens.iter().zip([Rule::hold_request(&[SEND]), Rule::hold_answer(&[SEND])]) {
        let gate = site.fixture.proxy.first(rule);
        site.run(&cluster, token, jobs_of_each).await;
        gate.reached(secs(120), "the leader sends totals").await;
        let leader = cluster.leader().await;
        cluster.kill(leader);
        gate.shut();
        cluster.leader().await;
        cluster.restart(leader).await;
    }
    site.check_exact(&cluster, clients, jobs_of_each).await;
    cluster.finish().await;
    tasks.cancel();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs starknet-devnet"]
async fn chain_a_spent_deposit_that_is_reorganised_away_raises_an_alarm_until_it_is_replaced() {
    let tasks = Tasks::new();
    let devnet = Devnet::start(Kind::Archived).await;
    let mut site = Site::open(&devnet, &tasks).await;
    let cluster = site.cluster(2, NEVER).await;
    let head = devnet.head().await;
    let token = site.clients(&cluster, 1).remove(0);
    site.run(&cluster, &token, 10).await;
    devnet.abort_from(head + 1).await;
    let alarm = site.until_alarm(&cluster, "vault_shortfall").await;
    assert!(alarm.contains(&format!("client-0 lacks {}", 10 * PRICE)), "{alarm}");
    site.deposit(&cluster, "client-0");
    site.check_exact(&cluster, 1, 10).await;
    cluster.finish().await;
    tasks.cancel();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs starknet-devnet"]
async fn chain_a_backup_from_before_the_last_payout_repeats_no_transfer() {
    let tasks = Tasks::new();
    let mut site = Site::open(Devnet::shared().await, &tasks).await;
    let mut cluster = site.cluster(2, NEVER).await;
    let token = site.clients(&cluster, 1).remove(0);
    site.run(&cluster, &token, 20).await;
    cluster.client.set_token(&token);
    cluster.submit_batch("unfinished", 3, json!({"type": "nobody_runs_it"})).await;
    cluster.client.set_token("");
    let file = cluster.file("a.ciro-backup", b"");
    cluster.administer(&["cluster", "backup", &file]);
    site.run(&cluster, &token, 30).await;
    site.check_exact(&cluster, 1, 50).await;

    let nonce = site.fixture.nonce().await;
    let warning = restore::replaced(&mut cluster, &file, &[]).await;
    assert!(warning.contains("3 unfinished jobs"), "{warning}");
    site.until_status(&cluster, "the vault is read", |it| it["vault"]["read_at"].is_string()).await;
    site.until_paid(&cluster).await;
    assert_eq!(site.fixture.nonce().await, nonce, "there is nothing to send");
    site.run(&cluster, &token, 10).await;
    site.until_paid(&cluster).await;
    site.check_totals(&cluster, 1, 60).await;
    cluster.finish().await;
    tasks.cancel();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs starknet-devnet"]
async fn chain_a_client_withdraws_its_rest_after_the_notice_without_the_cluster() {
    let tasks = Tasks::new();
    // The clock of this devnet is moved.
    let devnet = Devnet::start(Kind::Fleeting).await;
    let mut site = Site::open(&devnet, &tasks).await;
    let mut cluster = site.cluster(1, 100 * PRICE).await;
    let token = site.clients(&cluster, 1).remove(0);
    site.run(&cluster, &token, 20).await;
    let status = cluster.until_status(0, "the worker knows its payout", |it| it["earnings"]["owed"] != "0").await;
    assert_eq!(number(&status["earnings"]["next_payout"]["owed"]), 20 * (PRICE - FEE), "{status}");
    assert!(status["earnings"]["next_payout"]["in_secs"].as_u64() > Some(6 * 24 * 3_600), "{status}");

    assert_eq!(site.withdraw("client-0").unwrap()["state"], "under_notice");
    until(secs(60), "the notice is answered by a charge", async || {
        (site.fixture.nonce().await > site.first_nonce).then_some(())
    })
    .await;
    (0..3).for_each(|node| cluster.kill(node));
    let before = site.fixture.balance(site.depositor).await;
    devnet.rpc("devnet_increaseTime", json!({"time": NOTICE_SECS - 600})).await;
    assert!(site.withdraw("client-0").unwrap_err().contains("ends in"));
    devnet.rpc("devnet_increaseTime", json!({"time": 600})).await;
    assert_eq!(site.withdraw("client-0").unwrap()["state"], "withdrawn");
    assert!(site.withdraw("client-0").unwrap_err().contains("has no deposit"));
    assert_eq!(site.fixture.balance(site.depositor).await - before, DEPOSIT - 20 * PRICE);
    tasks.cancel();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs starknet-devnet"]
async fn chain_a_payee_whom_the_token_refuses_delays_no_other() {
    let tasks = Tasks::new();
    let mut site = Site::with_picky_token(Devnet::shared().await, &tasks).await;
    let behave =
        |refused, limit| call(site.fixture.token, "behave", [&[refused][..], &u256(limit), &[Felt::ZERO]].concat());
    let [refuse, only_small] = [behave(payout(1), 0), behave(Felt::ZERO, 4 * PRICE)];
    site.fixture.admin.invoke(vec![refuse]).await;
    let cluster = site.cluster(3, NEVER).await;
    cluster.client.set_token(&site.clients(&cluster, 1).remove(0));
    for worker in cluster.read("/workers").await["workers"].as_array().unwrap() {
        let id = worker["id"].as_str().unwrap();
        cluster.run_batch(id, 5, json!({"type": "noop", "requirements": {"workers": {"only": [id]}}})).await;
    }
    cluster.client.set_token("");
    cluster.administer(&["blockchain", "pay-now"]);
    assert!(site.until_alarm(&cluster, "duty").await.contains(&hex(payout(1))));
    let rest = 5 * (PRICE - FEE);
    site.until_status(&cluster, "the others are paid", |it| number(&it["vault"]["owed"]) == rest).await;
    let audit = site.audit(payout(2));
    let amounts = ["on_deposit", "not_paid_out", "paid_to_payee"].map(|name| number(&audit[name]));
    assert_eq!(amounts, [DEPOSIT - 15 * PRICE, rest, rest]);

    // The token now refuses only a transfer of the whole amount.
    site.fixture.admin.invoke(vec![only_small]).await;
    site.check_exact(&cluster, 1, 15).await;
    cluster.finish().await;
    tasks.cancel();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs starknet-devnet"]
async fn chain_the_alarm_about_a_refused_payee_ends_with_a_write_off_and_another_coordinator_raises_one() {
    let tasks = Tasks::new();
    let mut site = Site::with_picky_token(Devnet::shared().await, &tasks).await;
    let refuse = call(site.fixture.token, "behave", [&[payout(1)][..], &u256(0), &[Felt::ZERO]].concat());
    site.fixture.admin.invoke(vec![refuse]).await;
    let mut cluster = site.cluster(1, NEVER).await;
    let token = site.clients(&cluster, 1).remove(0);
    site.run(&cluster, &token, 5).await;
    cluster.administer(&["blockchain", "pay-now"]);
    site.until_alarm(&cluster, "duty").await;
    let write_off = || cluster.local(0, &["blockchain", "write-off", &hex(payout(1))]).output().unwrap();
    until(secs(90), "no transaction is under way", async || write_off().status.success().then_some(())).await;
    site.until_paid(&cluster).await;
    assert_eq!(site.fixture.balance(site.fixture.fee_recipient).await, 5 * PRICE);
    let leader = cluster.leader().await;
    let is_quiet =
        async || (cluster.client.get(leader, "/blockchain/status").await?.body["alarms"] == json!([])).then_some(());
    until(secs(90), "the alarm ends", is_quiet).await;

    let admin = AccountClient::of(site.fixture.devnet, &site.fixture.coordinator).await;
    admin.invoke(vec![call(site.vault, "set_coordinator", vec![site.depositor])]).await;
    assert!(site.until_alarm(&cluster, "duty").await.contains("not the vault's coordinator"));
    tasks.cancel();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs starknet-devnet"]
async fn chain_another_vault_is_used_only_after_a_reset_and_starts_from_nothing() {
    let tasks = Tasks::new();
    let mut site = Site::open(Devnet::shared().await, &tasks).await;
    let mut cluster = site.cluster(2, NEVER).await;
    let token = site.clients(&cluster, 1).remove(0);
    site.run(&cluster, &token, 5).await;
    site.deploy(&["--job-manager", &hex(site.fixture.contract), "--salt", "0x1"]);
    cluster.set("CIRO__BLOCKCHAIN__VAULT_ADDRESS", &hex(site.vault));
    (0..3).for_each(|node| cluster.kill(node));
    cluster.heal().await;
    assert!(site.until_alarm(&cluster, "other_vault").await.contains(&format!("owes {}", 5 * PRICE)));

    cluster.administer(&["blockchain", "reset", "--yes"]);
    site.until_status(&cluster, "the new vault is read", |it| it["vault"]["read_at"].is_string()).await;
    site.deposit(&cluster, "client-0");
    site.run(&cluster, &token, 7).await;
    site.until_paid(&cluster).await;
    site.check_totals(&cluster, 1, 7).await;
    cluster.finish().await;
    tasks.cancel();
}
