//! The hourly fee limit holds across leaders. A transaction whose fee has become too low, or that is not included, is
//! replaced.

use std::collections::BTreeSet;

use ciro_base::tasks::Tasks;
use serde_json::{Value, json};

use crate::chain::checks;
use crate::chain::devnet::{Devnet, Kind, felt, u128_of};
use crate::chain::fixture::{Fixture, Jobs};
use crate::chain::proxy::{Rule, SEND};
use crate::harness::cluster::Cluster;
use crate::{secs, until};

/// The devnet's first price of a unit of L2 gas, in fri.
const USUAL: u64 = 1_000_000_000;

const LIMIT: &str = "CIRO__BLOCKCHAIN__MAX_SPEND_PER_HOUR";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs starknet-devnet"]
async fn chain_hourly_fee_limit_holds_across_leaders() {
    let tasks = Tasks::new();
    let fixture = Fixture::open(Devnet::shared().await, &tasks).await;
    let mut cluster = fixture.cluster().await;
    let mut jobs = Jobs::default();
    settle(&fixture, &mut cluster, &mut jobs).await;

    // So low that earlier transactions of any hour have used it up.
    limited(&mut cluster, "1").await;
    let nonce = fixture.nonce().await;
    jobs.submit(&cluster.client, 20, &json!({})).await;
    jobs.ended(&cluster.client).await;
    until_limit_reported(&mut cluster).await;
    let leader = cluster.leader().await;
    println!("node {leader} leads, and dies");
    cluster.kill(leader);
    until_limit_reported(&mut cluster).await;
    assert_eq!(fixture.nonce().await, nonce, "a transaction was sent");
    cluster.restart(leader).await;

    limited(&mut cluster, "1000000000000000000000000").await;
    checks::check_all(&cluster.client, &fixture, &jobs).await;
    assert!(fixture.nonce().await > nonce);
    cluster.finish().await;
    tasks.cancel();
}

/// Bugs of other systems, golem #2270, #2658 and livepeer #1590: one stuck nonce blocks every later payment.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs starknet-devnet"]
async fn chain_transaction_with_too_low_a_fee_is_replaced_by_the_next_leader() {
    let tasks = Tasks::new();
    let devnet = Devnet::start(Kind::Archived).await;
    let fixture = Fixture::open(&devnet, &tasks).await;
    // A long timeout: the held transaction must not be given up and repeated before the leader is killed.
    let patient = ("REQUEST_TIMEOUT_MS", "20000");
    let others = [("MAX_FEE", "20000000000000000000"), ("REPLACE_AFTER_SECS", "1"), patient];
    let mut cluster = fixture.cluster_with(&others).await;
    let mut jobs = Jobs::default();
    settle(&fixture, &mut cluster, &mut jobs).await;
    checks::until_nothing_pending(&cluster.client).await;

    let nonce = fixture.nonce().await;
    let gate = fixture.proxy.first(Rule::hold_request(&[SEND]));
    jobs.submit(&cluster.client, 20, &json!({})).await;
    gate.reached(secs(30), "a transaction is prepared and sent").await;
    let leader = cluster.leader().await;
    let prepared = transaction_with_nonce(&cluster, leader, nonce)
        .await
        .expect("the leader has recorded the transaction")["tries"]
        .clone();
    assert_eq!(prepared.as_array().map(Vec::len), Some(1), "{prepared}");
    // The transaction never reaches the chain. Gas costs more when the next leader finds the record.
    price(&devnet, USUAL * 20).await;
    cluster.kill(leader);
    gate.shut();
    let node = cluster.running()[0];
    let replaced = until(secs(60), "a replacement with the same nonce is included", async || {
        let found = transaction_with_nonce(&cluster, node, nonce).await?;
        (found["tries"].as_array()?.len() > 1 && found["block"].is_u64()).then_some(found)
    })
    .await;
    println!("replaced: {replaced}");
    let tries: BTreeSet<&str> = replaced["tries"].as_array().unwrap().iter().filter_map(Value::as_str).collect();
    assert!(tries.contains(prepared[0].as_str().unwrap()), "the first try is not listed any more");
    assert_ne!(replaced["hash"], prepared[0], "the first try was included although its fee is too low");
    cluster.restart(leader).await;
    checks::check_all(&cluster.client, &fixture, &jobs).await;
    accepted_and_lost(&fixture, &mut cluster, &mut jobs).await;
    checks::check_all(&cluster.client, &fixture, &jobs).await;
    cluster.finish().await;
    tasks.cancel();
}

/// The chain accepts a transaction and loses it, as when a mempool drops it. The leader can only notice that it is not
/// included in time.
async fn accepted_and_lost(fixture: &Fixture<'_>, cluster: &mut Cluster, jobs: &mut Jobs) {
    loop {
        let (head, nonce) = (fixture.devnet.head().await, fixture.nonce().await);
        let gate = fixture.proxy.first(Rule::hold_answer(&[SEND]));
        jobs.submit(&cluster.client, 5, &json!({})).await;
        gate.reached(secs(30), "a transaction is accepted").await;
        let leader = cluster.leader().await;
        let lost = transaction_with_nonce(cluster, leader, nonce)
            .await
            .expect("the leader has recorded the transaction")["hash"]
            .clone();
        let first = max_gas_price(fixture.devnet, &lost).await;
        fixture.devnet.abort_from(head + 1).await;
        gate.open();
        let landed = until(secs(60), "a transaction with its nonce is included", async || {
            transaction_with_nonce(cluster, leader, nonce).await.filter(|it| it["block"].is_u64())
        })
        .await;
        if landed["hash"] != lost {
            let second = max_gas_price(fixture.devnet, &landed["hash"]).await;
            assert!(second > first, "{second} for a unit of gas, after {first}");
            return;
        }
        // Leadership changed. The new leader does not know that the transaction was accepted, and sends the same one
        // again.
        assert_ne!(cluster.leader().await, leader, "the leader sent the lost transaction unchanged");
        checks::check_all(&cluster.client, fixture, jobs).await;
    }
}

/// The maximum price of a transaction for a unit of L2 gas.
async fn max_gas_price(devnet: &Devnet, hash: &Value) -> u128 {
    let sent = devnet.rpc("starknet_getTransactionByHash", json!({"transaction_hash": hash})).await;
    u128_of(felt(&sent["resource_bounds"]["l2_gas"]["max_price_per_unit"]))
}

/// The transaction that a node has recorded for a nonce.
async fn transaction_with_nonce(cluster: &Cluster, node: usize, nonce: u64) -> Option<Value> {
    let list = cluster.client.get(node, "/blockchain/transactions?limit=100").await?.body;
    list["transactions"].as_array()?.iter().find(|it| it["nonce"] == nonce).cloned()
}

/// Restarts all nodes with this fee limit.
async fn limited(cluster: &mut Cluster, most: &str) {
    cluster.set(LIMIT, most);
    for node in cluster.running() {
        cluster.kill(node);
        cluster.restart(node).await;
    }
    cluster.leader().await;
}

async fn until_limit_reported(cluster: &mut Cluster) {
    until(secs(60), "the leader reports that the limit is used up", async || {
        let leader = cluster.leader().await;
        let status = cluster.client.get(leader, "/blockchain/status").await?.body;
        let text = status["alarms"].to_string();
        (text.contains("nothing is sent in this hour") && text.contains("max_spend_per_hour (1)")).then_some(())
    })
    .await;
}

async fn settle(fixture: &Fixture<'_>, cluster: &mut Cluster, jobs: &mut Jobs) {
    jobs.submit(&cluster.client, 20, &json!({})).await;
    jobs.ended(&cluster.client).await;
    let reported = checks::reported_jobs(&cluster.client).await;
    checks::settled(fixture, &reported).await;
}

async fn price(devnet: &Devnet, fri: u64) {
    let prices =
        json!({"l2_gas_price_fri": fri, "gas_price_fri": fri, "data_gas_price_fri": fri, "generate_block": true});
    devnet.rpc("devnet_setGasPrice", prices).await;
}
