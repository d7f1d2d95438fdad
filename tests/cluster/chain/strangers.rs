//! Payments to strangers: none for a rejected lot, and all of them for a worker that has left.

use ciro_base::tasks::Tasks;
use serde_json::json;

use crate::chain::checks::{check_all, fee, reported_jobs};
use crate::chain::devnet::Devnet;
use crate::chain::fixture::{Fixture, Jobs, PRICE, payout};
use crate::chain::proxy::{Fault, Rule};
use crate::harness::cluster::Cluster;
use crate::strangers::config;

async fn one_node(fixture: &Fixture<'_>) -> Cluster {
    Cluster::start_as(1, 0, &format!("ciro-chain-{:x}", rand::random::<u64>()), fixture.settings()).await
}

fn paid_to(payee: u64, line: &str) -> String {
    format!("{}payout_address = '{:#x}'\n", config(PRICE, line), payout(payee))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs starknet-devnet"]
async fn chain_pays_nothing_for_a_rejected_lot_and_all_others_once() {
    let tasks = Tasks::new();
    let fixture = Fixture::open(Devnet::shared().await, &tasks).await;
    let mut cluster = one_node(&fixture).await;
    cluster.trusted(1, &paid_to(1, "sleep 1; cat")).await;
    cluster.strangers(1, &paid_to(2, "cat")).await;
    let cheat = cluster.strangers(1, &paid_to(3, "echo 0000")).await;
    let mut jobs = Jobs::default();
    jobs.submit(&cluster.client, 24, &json!({"type": "work", "tags": ["one-batch"], "check": {"budget": 1}})).await;
    jobs.ended(&cluster.client).await;

    let all = reported_jobs(&cluster.client).await;
    assert!(all.values().any(|job| job["check"]["rejected_workers"] == json!(cheat)));
    let checks = all.iter().filter(|(_, job)| job["check_of"].is_string());
    jobs.ids.extend(checks.map(|(id, _)| (id.clone(), id.clone())));
    check_all(&cluster.client, &fixture, &jobs).await;
    let passed = all.values().filter(|job| job["check"]["state"] == "passed").count() as u128;
    assert!(passed > 0);
    assert_eq!(fixture.balance(payout(2)).await, passed * (PRICE - fee(PRICE)));
    assert_eq!(fixture.balance(payout(3)).await, 0);
    tasks.cancel();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs starknet-devnet"]
async fn chain_pays_a_new_worker_that_left_while_the_chain_was_down() {
    let tasks = Tasks::new();
    let fixture = Fixture::open(Devnet::shared().await, &tasks).await;
    let mut cluster = one_node(&fixture).await;
    let (number, id) = cluster.leaving_worker(&paid_to(1, "cat")).await;
    fixture.proxy.rule(Rule::all(&[], Fault::Refuse));
    let mut jobs = Jobs::default();
    jobs.submit(&cluster.client, 3, &json!({"type": "work", "settlement": "settle_later"})).await;
    jobs.ended(&cluster.client).await;
    cluster.let_leave(number, &id).await;
    assert_eq!(fixture.balance(payout(1)).await, 0);

    fixture.proxy.heal();
    crate::chain::checks::settled(&fixture, &reported_jobs(&cluster.client).await).await;
    assert_eq!(fixture.balance(payout(1)).await, 3 * (PRICE - fee(PRICE)));
    tasks.cancel();
}
