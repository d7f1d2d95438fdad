//! A metered job pays for its time on chain, with or without a result, and the rest of its escrow goes back.

use ciro_base::tasks::Tasks;
use serde_json::json;

use crate::chain::checks::fee;
use crate::chain::devnet::Devnet;
use crate::chain::fixture::{FUNDS, Fixture, payout};
use crate::harness::cluster::Cluster;
use crate::{gpus, secs, until};

/// For two GPUs and 200 s, at the worker's price.
const BID: u128 = 2_000_000;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs starknet-devnet"]
async fn chain_pays_a_tenth_of_the_bid_for_a_tenth_of_the_timeout_although_the_leader_dies() {
    let tasks = Tasks::new();
    let fixture = Fixture::open(Devnet::shared().await, &tasks).await;
    let mut cluster =
        Cluster::start_as(3, 0, &format!("ciro-chain-{:x}", rand::random::<u64>()), fixture.settings()).await;
    let config = format!(
        "[worker]\npayout_address = '{:#x}'\n[price]\nper_gpu_hour = '0.000000000018 STORY'\nonly_settled = true\n\
         [jobs.work]\ncommand = ['sleep', '20']",
        payout(1)
    );
    gpus::add_worker(&mut cluster, &gpus::listing(&["GPU-a", "GPU-b"]), &config);
    let fields = json!({"metered": true, "resources": {"gpus": 2}, "timeout_secs": 200, "max_price": "2500000"});
    cluster.start_job("whole", fields.clone()).await;
    let leader = cluster.leader().await;
    cluster.kill(leader);
    let whole = cluster.until_ended("whole", secs(90)).await.remove(0);
    let id = cluster.start_job("cancelled", fields).await;
    cluster.administer(&["job", "cancel", &id]);
    let cancelled = cluster.until_ended("cancelled", secs(30)).await.remove(0);

    let owed = [&whole, &cancelled].map(|job| job["owed"].as_str().unwrap().parse::<u128>().unwrap());
    println!("owed {owed:?} of a bid of {BID}");
    assert_eq!(whole["price"], BID.to_string());
    assert!(owed[0].abs_diff(BID / 10) <= BID / 200 && owed[1] > 0);
    let sum: u128 = owed.iter().sum();
    let status = cluster.until_status(0, "both are paid", |status| status["earnings"]["paid"] == sum.to_string()).await;
    assert_eq!(status["earnings"]["owed"], "0");
    let has_arrived = async || (fixture.balance(payout(1)).await == sum - fee(owed[0]) - fee(owed[1])).then_some(());
    until(secs(30), "the worker has its pay", has_arrived).await;
    assert_eq!(fixture.balance(fixture.coordinator.address).await, FUNDS - sum);
    assert_eq!(fixture.escrow().await, 0);
    cluster.verified(&cancelled).await;
    tasks.cancel();
}
