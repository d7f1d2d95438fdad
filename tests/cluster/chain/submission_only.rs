//! The published contract class accepts submissions and nothing else. The nodes register jobs there and send no other
//! call.

use std::collections::BTreeSet;

use ciro_base::tasks::Tasks;
use serde_json::json;

use crate::chain::checks;
use crate::chain::devnet::Devnet;
use crate::chain::fixture::{Fixture, Jobs};
use crate::{secs, until};

/// The published contract's minimum payment.
const STAKE: u128 = 1_000_000_000_000_000_000;
const JOBS: usize = 30;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs starknet-devnet"]
async fn chain_contract_for_submissions_only_gets_each_job_once() {
    let tasks = Tasks::new();
    let fixture = Fixture::open_known(Devnet::shared().await, &tasks).await;
    let mut cluster = fixture.cluster().await;
    for node in 0..3 {
        let status = fixture.state(&cluster.client, node, "connected").await;
        assert_eq!(status["contract"]["generation"], "submission_only", "{status}");
    }
    let mut jobs = Jobs::default();
    jobs.submit(&cluster.client, JOBS, &json!({"max_price": STAKE.to_string()})).await;
    jobs.ended(&cluster.client).await;
    let mut ids = BTreeSet::new();
    for id in jobs.ids.values() {
        let job = until(secs(60), &format!("job {id} is registered"), async || {
            let job = cluster.client.get(1, &format!("/jobs/{id}")).await?.body;
            job["settlement"]["chain_job"].is_string().then_some(job)
        })
        .await;
        ids.insert(job["settlement"]["chain_job"].to_string());
    }
    assert_eq!(ids.len(), JOBS, "the contract must give each job an id of its own");
    let leader = cluster.leader().await;
    cluster.kill(leader);
    cluster.restart(leader).await;
    checks::until_nothing_pending(&cluster.client).await;
    let events = checks::events(&fixture).await;
    let submitted = events.iter().filter(|event| event.name == "JobSubmitted").count();
    assert_eq!((submitted, events.len()), (JOBS, JOBS), "each job must be submitted once, without any other event");
    let metrics = cluster.client.get(0, "/blockchain/metrics").await.expect("the node answers").body;
    assert_eq!(metrics["transactions_reverted"], 0, "{metrics}");
    cluster.finish().await;
    tasks.cancel();
}
