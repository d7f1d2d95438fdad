//! The account can not pay fees, fees are above their limit, the token is paused, or the escrow needs more tokens than
//! there are. Settlement waits and reports the reason.

use ciro_base::tasks::Tasks;
use serde_json::{Value, json};

use crate::chain::account::call;
use crate::chain::checks;
use crate::chain::devnet::{Devnet, Kind};
use crate::chain::fixture::{FUNDS, Fixture, Jobs, transfer};
use crate::harness::cluster::Cluster;
use crate::{secs, until};

/// 1 000 STRK, the account's first balance.
const PLENTY: u128 = 1_000_000_000_000_000_000_000;
/// A `max_price` above the coordinator's token balance.
const EXPENSIVE: u128 = FUNDS * 50;
/// The devnet's first price of a unit of L2 gas, in fri.
const USUAL: u64 = 1_000_000_000;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs starknet-devnet"]
async fn chain_settlement_waits_while_funds_are_missing_or_fees_too_high() {
    let tasks = Tasks::new();
    let devnet = Devnet::start(Kind::Fleeting).await;
    let fixture = Fixture::open(&devnet, &tasks).await;
    // 20 STRK. At usual prices a full transaction costs about a fortieth of that.
    let mut cluster = fixture.cluster_with(&[("MAX_FEE", "20000000000000000000"), ("REPLACE_AFTER_SECS", "10")]).await;
    let mut jobs = Jobs::default();
    settle(&fixture, &mut cluster, &mut jobs).await;

    println!("the account is exhausted");
    devnet.set_balance(fixture.coordinator.address, 1).await;
    waits(&fixture, &mut cluster, &mut jobs, &json!({}), "balance").await;
    devnet.set_balance(fixture.coordinator.address, PLENTY).await;
    settle(&fixture, &mut cluster, &mut jobs).await;

    println!("fees are ten thousand times what they were");
    price(&devnet, USUAL * 10_000).await;
    waits(&fixture, &mut cluster, &mut jobs, &json!({}), "max_fee").await;
    price(&devnet, USUAL).await;
    settle(&fixture, &mut cluster, &mut jobs).await;

    println!("the payment token is paused");
    let pause = |paused: bool| vec![call(fixture.token, "set_paused", vec![paused.into()])];
    fixture.admin.invoke(pause(true)).await;
    waits(&fixture, &mut cluster, &mut jobs, &json!({}), "pausable__paused").await;
    fixture.admin.invoke(pause(false)).await;
    settle(&fixture, &mut cluster, &mut jobs).await;

    println!("two jobs need more escrow than there is, and delay no other job");
    let expensive = json!({"max_price": EXPENSIVE.to_string()});
    let first = json!({"max_price": EXPENSIVE.to_string(), "settlement": "register_before_distribution"});
    let expensive = jobs.submit(&cluster.client, 1, &expensive).await.remove(0);
    let first = jobs.submit(&cluster.client, 1, &first).await.remove(0);
    let others = jobs.submit(&cluster.client, 20, &json!({})).await;
    cluster.client.ended(0, &expensive, secs(90)).await;
    for id in &others {
        cluster.client.ended(0, id, secs(90)).await;
    }
    let reported = checks::reported_jobs(&cluster.client).await;
    checks::settled(&fixture, &reported.into_iter().filter(|(id, _)| others.contains(id)).collect()).await;
    until_low_escrow_reported(&cluster, &first).await;
    fixture.admin.invoke(vec![transfer(fixture.token, fixture.coordinator.address, 2 * EXPENSIVE)]).await;
    checks::check_all_funded(&cluster.client, &fixture, &jobs, 2 * EXPENSIVE).await;
    cluster.finish().await;
    tasks.cancel();
}

/// Every node reports the alarm `escrow_low`, and that the job `first` waits for it.
async fn until_low_escrow_reported(cluster: &Cluster, first: &str) {
    for node in 0..3 {
        until(secs(30), &format!("node {node} says escrow_low"), async || {
            let status = cluster.client.get(node, "/blockchain/status").await?.body;
            let alarms = status["alarms"].as_array()?;
            let alarm = alarms.iter().find(|alarm| alarm["code"] == "escrow_low")?;
            alarm["detail"].as_str()?.starts_with("2 jobs need more").then_some(())
        })
        .await;
        let reported =
            cluster.client.get(node, &format!("/jobs/{first}/explain")).await.expect("the node answers").body;
        assert_eq!(
            (&reported["state"], &reported["reason"]),
            (&json!("pending"), &json!("awaits_chain")),
            "{reported}"
        );
        assert!(reported["detail"].to_string().contains("escrow_low"), "{reported}");
    }
}

async fn price(devnet: &Devnet, fri: u64) {
    let prices =
        json!({"l2_gas_price_fri": fri, "gas_price_fri": fri, "data_gas_price_fri": fri, "generate_block": true});
    devnet.rpc("devnet_setGasPrice", prices).await;
}

async fn settle(fixture: &Fixture<'_>, cluster: &mut Cluster, jobs: &mut Jobs) {
    jobs.submit(&cluster.client, 20, &json!({})).await;
    jobs.ended(&cluster.client).await;
    let reported = checks::reported_jobs(&cluster.client).await;
    checks::settled(fixture, &reported).await;
}

/// Jobs end, the first of them with the fields `first`. Nothing is sent, and an alarm of the leader contains `word`.
async fn waits(fixture: &Fixture<'_>, cluster: &mut Cluster, jobs: &mut Jobs, first: &Value, word: &str) {
    checks::until_nothing_pending(&cluster.client).await;
    let nonce = fixture.nonce().await;
    jobs.submit(&cluster.client, 1, first).await;
    jobs.submit(&cluster.client, 20, &json!({})).await;
    jobs.ended(&cluster.client).await;
    until(secs(30), &format!("the leader says {word}"), async || {
        let leader = cluster.leader().await;
        let status = cluster.client.get(leader, "/blockchain/status").await?.body;
        status["alarms"].to_string().contains(word).then_some(())
    })
    .await;
    assert_eq!(fixture.nonce().await, nonce, "a transaction was sent");
}
