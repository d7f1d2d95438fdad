//! Nodes that are configured with the wrong chain or contract send nothing. While the contract is paused, they wait.

use ciro_base::tasks::Tasks;
use serde_json::json;

use crate::chain::account::call;
use crate::chain::checks;
use crate::chain::devnet::{Devnet, hex};
use crate::chain::fixture::{Fixture, Jobs};
use crate::harness::cluster::Cluster;
use crate::{secs, until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs starknet-devnet"]
async fn chain_or_contract_that_is_wrong_or_paused_is_reported_and_gets_nothing() {
    let tasks = Tasks::new();
    let fixture = Fixture::open(Devnet::shared().await, &tasks).await;
    let mut cluster = fixture.cluster_with(&[("CHAIN_ID", "SN_MAIN")]).await;
    let mut jobs = Jobs::default();
    nothing_is_sent(&fixture, &mut cluster, &mut jobs, "SN_SEPOLIA").await;

    println!("the right chain, and a contract that is no Job Manager");
    cluster.set("CIRO__BLOCKCHAIN__JOB_MANAGER_ADDRESS", &hex(fixture.token));
    restart_with(&mut cluster, "CIRO__BLOCKCHAIN__CHAIN_ID", "SN_SEPOLIA").await;
    nothing_is_sent(&fixture, &mut cluster, &mut jobs, "").await;

    println!("the right contract: nothing was recorded for the others, so no operator has to accept the change");
    restart_with(&mut cluster, "CIRO__BLOCKCHAIN__JOB_MANAGER_ADDRESS", &hex(fixture.contract)).await;
    checks::check_all(&cluster.client, &fixture, &jobs).await;
    for node in 0..3 {
        let status = fixture.state(&cluster.client, node, "connected").await;
        assert_eq!(status["contract"]["generation"], "full", "{status}");
        assert_eq!(
            (&status["recorded"]["chain_id"], &status["alarms"]),
            (&json!("SN_SEPOLIA"), &json!([])),
            "{status}"
        );
    }

    println!("another contract: the nodes keep the recorded one until an operator accepts the change");
    let other = Fixture::open(fixture.devnet, &tasks).await;
    cluster.set("CIRO__BLOCKCHAIN__ACCOUNT_ADDRESS", &hex(other.coordinator.address));
    cluster.set("CIRO__BLOCKCHAIN__INSECURE_DEV_KEY", &hex(other.coordinator.key));
    restart_with(&mut cluster, "CIRO__BLOCKCHAIN__JOB_MANAGER_ADDRESS", &hex(other.contract)).await;
    let (nonce, begun) = (other.nonce().await, jobs.ids.len());
    for node in 0..3 {
        let status = other.state(&cluster.client, node, "connected").await;
        assert_eq!(status["recorded"]["job_manager_address"], hex(fixture.contract), "{status}");
        assert!(status["alarms"].to_string().contains("other_chain"), "{status}");
    }
    jobs.submit(&cluster.client, 10, &json!({})).await;
    jobs.ended(&cluster.client).await;
    assert_eq!(other.nonce().await, nonce, "something was sent");
    cluster.cli(1, &["blockchain", "reset", "--yes"]);
    settled_since(begun, &cluster, &other, &jobs).await;

    println!("the contract is paused");
    other.admin.invoke(vec![call(other.contract, "pause", vec![])]).await;
    nothing_is_sent(&other, &mut cluster, &mut jobs, "paused").await;
    other.admin.invoke(vec![call(other.contract, "unpause", vec![])]).await;
    settled_since(begun, &cluster, &other, &jobs).await;
    assert_eq!(other.escrow().await, 0);
    cluster.finish().await;
    tasks.cancel();
}

/// Waits until all jobs except the first `begun` ones are settled through the contract of `chain`.
async fn settled_since(begun: usize, cluster: &Cluster, fixture: &Fixture<'_>, jobs: &Jobs) {
    let since: Vec<&String> = jobs.ids.values().skip(begun).collect();
    let reported = checks::reported_jobs(&cluster.client).await;
    checks::settled(fixture, &reported.into_iter().filter(|(id, _)| since.contains(&id)).collect()).await;
}

async fn restart_with(cluster: &mut Cluster, name: &str, value: &str) {
    cluster.set(name, value);
    for node in 0..3 {
        cluster.kill(node);
        cluster.restart(node).await;
    }
    cluster.leader().await;
}

/// Jobs end, and nothing is sent. Every node reports that it is not connected, with `word` in the reason.
async fn nothing_is_sent(fixture: &Fixture<'_>, cluster: &mut Cluster, jobs: &mut Jobs, word: &str) {
    let nonce = fixture.nonce().await;
    jobs.submit(&cluster.client, 10, &json!({})).await;
    jobs.ended(&cluster.client).await;
    for node in 0..3 {
        until(secs(20), &format!("node {node} says {word}"), async || {
            let status = cluster.client.get(node, "/blockchain/status").await?.body;
            let reported = ["down", "paused"].iter().any(|state| status["state"] == *state);
            (reported && status["last_error"].as_str()?.contains(word)).then_some(())
        })
        .await;
    }
    tokio::time::sleep(secs(2)).await;
    assert_eq!(fixture.nonce().await, nonce, "something was sent");
}
