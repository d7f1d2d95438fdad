//! A cluster without work sends few requests to its provider, and still does its work at once.

use ciro_base::tasks::Tasks;
use serde_json::json;

use crate::chain::checks;
use crate::chain::devnet::{Devnet, Kind};
use crate::chain::fixture::{Fixture, Jobs};
use crate::{secs, until};

/// The longest interval between two requests of one kind, with the default settings.
const WINDOW_SECS: u64 = 300;
const REQUESTS_A_DAY: u64 = 30_000;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs starknet-devnet"]
async fn chain_three_idle_nodes_are_nearly_silent() {
    let tasks = Tasks::new();
    let devnet = Devnet::start(Kind::Fleeting).await;
    let fixture = Fixture::open(&devnet, &tasks).await;
    let settings = fixture.settings().into_iter().filter(|(name, _)| !name.ends_with("IDLE_POLL_SECS"));
    let cluster = fixture.cluster_of(settings.collect()).await;
    // Its transactions are watched for the rest of the story.
    let mut jobs = Jobs::default();
    jobs.submit(&cluster.client, 1, &json!({})).await;
    checks::check_all(&cluster.client, &fixture, &jobs).await;
    until(secs(120), "five seconds without a request", async || {
        let before = fixture.proxy.seen_in_all();
        tokio::time::sleep(secs(5)).await;
        (fixture.proxy.seen_in_all() == before).then_some(())
    })
    .await;

    let before = fixture.proxy.seen_in_all();
    for _ in 0..WINDOW_SECS / 2 {
        // As on a public network, there is always a new block. Probes and metrics cause no request.
        devnet.rpc("devnet_createBlock", json!([])).await;
        cluster.client.get(0, "/health").await;
        cluster.client.get(1, "/metrics?format=json").await;
        tokio::time::sleep(secs(2)).await;
    }
    let a_day = (fixture.proxy.seen_in_all() - before) as u64 * 86_400 / WINDOW_SECS;
    println!("three idle nodes send {a_day} requests a day");
    assert!(a_day <= REQUESTS_A_DAY);

    jobs.submit(&cluster.client, 1, &json!({"settlement": "register_before_distribution"})).await;
    checks::check_all(&cluster.client, &fixture, &jobs).await;
    cluster.finish().await;
    tasks.cancel();
}
