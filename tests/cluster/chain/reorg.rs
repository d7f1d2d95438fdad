//! The devnet is killed and restarted with its state, or aborts blocks that it had closed.

use ciro_base::tasks::Tasks;
use serde_json::json;

use crate::chain::checks;
use crate::chain::devnet::{Devnet, Kind};
use crate::chain::fixture::{Fixture, Jobs};
use crate::{secs, until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs starknet-devnet"]
async fn chain_settlement_continues_after_the_devnet_was_killed() {
    let tasks = Tasks::new();
    let devnet = Devnet::start(Kind::Kept).await;
    let fixture = Fixture::open(&devnet, &tasks).await;
    let cluster = fixture.cluster().await;
    let mut jobs = Jobs::default();
    for round in 0..2 {
        jobs.submit(&cluster.client, 40, &json!({})).await;
        // At some point in the middle of settlement.
        tokio::time::sleep(std::time::Duration::from_millis(300)).await;
        println!("round {round}: the node is killed at block {}", devnet.head().await);
        devnet.kill();
        jobs.submit(&cluster.client, 20, &json!({})).await;
        jobs.ended(&cluster.client).await;
        devnet.start_again().await;
        for node in 0..3 {
            fixture.state(&cluster.client, node, "connected").await;
        }
    }
    checks::check_all(&cluster.client, &fixture, &jobs).await;
    cluster.finish().await;
    tasks.cancel();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs starknet-devnet"]
async fn chain_transactions_in_aborted_blocks_are_sent_again() {
    let tasks = Tasks::new();
    let devnet = Devnet::start(Kind::Archived).await;
    let fixture = Fixture::open(&devnet, &tasks).await;
    let mut cluster = fixture.cluster().await;
    let mut jobs = Jobs::default();
    jobs.submit(&cluster.client, 10, &json!({})).await;
    checks::check_all(&cluster.client, &fixture, &jobs).await;
    let (head, nonce) = (devnet.head().await, fixture.nonce().await);
    jobs.submit(&cluster.client, 30, &json!({})).await;
    checks::check_all(&cluster.client, &fixture, &jobs).await;
    let top = devnet.head().await;
    println!("blocks {} to {top} are taken back", head + 1);
    devnet.abort_from(head + 1).await;
    assert_eq!(fixture.nonce().await, nonce, "the nonce before the aborted blocks");
    // The leader does not know of the aborted blocks when it sends the next transaction.
    jobs.submit(&cluster.client, 5, &json!({})).await;
    checks::check_all(&cluster.client, &fixture, &jobs).await;
    println!("all jobs are settled again in block {}", devnet.head().await);

    // Blocks are aborted again, and the leader dies before it notices.
    let head = devnet.head().await;
    jobs.submit(&cluster.client, 10, &json!({})).await;
    checks::check_all(&cluster.client, &fixture, &jobs).await;
    let leader = cluster.leader().await;
    cluster.kill(leader);
    devnet.abort_from(head + 1).await;
    until(secs(60), "the next leader sends the transactions again", async || {
        (devnet.head().await > head).then_some(())
    })
    .await;
    cluster.heal().await;
    checks::check_all(&cluster.client, &fixture, &jobs).await;
    cluster.finish().await;
    tasks.cancel();
}
