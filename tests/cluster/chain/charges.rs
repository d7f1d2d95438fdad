//! Jobs that are charged to a client: the cluster's account pays for none, with today's class and the released one.

use std::collections::BTreeMap;

use ciro_base::tasks::Tasks;
use serde_json::json;

use crate::chain::account::{AccountClient, call, u256};
use crate::chain::checks;
use crate::chain::devnet::{Devnet, hex};
use crate::chain::fixture::{FUNDS, Fixture, Jobs, PRICE, PRICE_MAX, payout, transfer};
use crate::harness::cluster::{Cluster, WITH_TOKENS};
use crate::secs;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs starknet-devnet"]
async fn chain_a_token_without_spend_spends_nothing_of_the_cluster() {
    let tasks = Tasks::new();
    beyond_the_limit(&Fixture::open(Devnet::shared().await, &tasks).await, true).await;
    tasks.cancel();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs starknet-devnet"]
async fn chain_a_token_without_spend_spends_nothing_of_the_cluster_with_the_released_class() {
    let tasks = Tasks::new();
    beyond_the_limit(&Fixture::open_released(Devnet::shared().await, &tasks).await, false).await;
    tasks.cancel();
}

/// A client submits two jobs without a limit, and then ten with a limit that covers three.
async fn beyond_the_limit(fixture: &Fixture<'_>, is_enforced: bool) {
    let payer = AccountClient::of(fixture.devnet, &fixture.devnet.account()).await;
    fixture.admin.invoke(vec![transfer(fixture.token, payer.address, FUNDS)]).await;
    payer.invoke(vec![call(fixture.token, "approve", [vec![fixture.contract], u256(FUNDS).to_vec()].concat())]).await;
    let more =
        [WITH_TOKENS, ("CIRO__BLOCKCHAIN__CHARGE_CLIENTS", "true")].map(|(name, value)| (name.into(), value.into()));
    let network = format!("ciro-chain-{:x}", rand::random::<u64>());
    let mut cluster = Cluster::start_as(1, 0, &network, fixture.settings().into_iter().chain(more).collect()).await;
    cluster.add_paid_noop_worker(PRICE, &hex(payout(1)));
    let status = fixture.state(&cluster.client, 0, "connected").await;
    assert_eq!(status["contract"]["enforces_charge_limit"], is_enforced);
    let wish = json!({"name": "payer", "rights": ["submit"], "accounts": [hex(payer.address)]});
    let token = cluster.client.post(0, "/tokens", "payer", &wish).await.expect("the node answers").body;
    let client = cluster.client.with_token(token["secret"].as_str().unwrap_or_else(|| panic!("{token}")));

    let charged = json!({"client_address": hex(payer.address), "settlement": "register_before_distribution"});
    let mut jobs = Jobs::default();
    jobs.submit(&client, 2, &charged).await;
    jobs.ended(&cluster.client).await;
    payer.invoke(vec![call(fixture.contract, "set_charge_limit", u256(4 * PRICE_MAX - 1).to_vec())]).await;
    for id in jobs.submit(&client, 10, &charged).await {
        cluster.client.ended(0, &id, secs(90)).await;
    }
    let reported = checks::reported_jobs(&cluster.client).await;
    let (refused, run): (BTreeMap<_, _>, _) = reported.into_iter().partition(|(_, job)| job["state"] == "failed");
    checks::settled(fixture, &run).await;

    assert_eq!(fixture.balance(fixture.coordinator.address).await, FUNDS, "the cluster paid");
    assert_eq!((fixture.balance(payer.address).await, fixture.escrow().await), (FUNDS - 3 * PRICE, 0));
    assert_eq!(refused.len(), 9);
    assert!(refused.values().all(|job| job["error"].to_string().contains("set_charge_limit")), "{refused:?}");
}
