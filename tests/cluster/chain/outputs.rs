//! Large outputs of jobs that are paid on chain: no worker is paid for an output that the cluster does not have.

use ciro_base::tasks::Tasks;
use serde_json::{Value, json};

use crate::chain::checks::fee;
use crate::chain::devnet::Devnet;
use crate::chain::fixture::{Fixture, Jobs, PRICE, payout};
use crate::files::{SHORT_GRACE, name, put, random, until_health};
use crate::harness::cluster::Cluster;
use crate::{secs, until};

async fn until_settlement(cluster: &Cluster, id: &str, state: &str) -> Value {
    until(secs(90), &format!("the job is {state}"), async || {
        Some(cluster.client.get(0, &format!("/jobs/{id}")).await?.body)
            .filter(|job| job["settlement"]["state"] == state)
    })
    .await
}

/// One node with room for 3 MiB of files, and a worker.
async fn small_store(fixture: &Fixture<'_>) -> Cluster {
    let limits = [("CIRO__FILES__MAX_FILE_MB", "2"), ("CIRO__FILES__STORE_MB", "3"), SHORT_GRACE];
    let settings = fixture.settings().into_iter().chain(limits.map(|(name, value)| (name.into(), value.into())));
    let mut cluster =
        Cluster::start_as(1, 0, &format!("ciro-chain-{:x}", rand::random::<u64>()), settings.collect()).await;
    add_worker(&mut cluster, 1);
    until_health(&cluster, 0, "healthy", "of 3 MiB").await;
    cluster
}

fn add_worker(cluster: &mut Cluster, payee: u64) {
    let writes = |kind, size| format!("[jobs.{kind}]\ncommand = ['head', '-c', '{size}', '/dev/urandom']\n");
    let terms = format!("[worker]\npayout_address = '{:#x}'\n[price]\ndefault = '{PRICE}'\n", payout(payee));
    cluster.add_worker_with(&[terms, writes("huge", 3_000_000), writes("large", 1_500_000)].concat());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs starknet-devnet"]
async fn chain_pays_no_worker_that_leaves_before_its_output_is_copied() {
    let tasks = Tasks::new();
    let fixture = Fixture::open(Devnet::shared().await, &tasks).await;
    let mut cluster = small_store(&fixture).await;
    // The output is reported, and can not be copied while the store is full.
    let filler = random(2_000_000);
    assert_eq!(put(&cluster.client, 0, &filler).await.status, 201);
    let job = Jobs::default().submit(&cluster.client, 1, &json!({"type": "large"})).await.remove(0);
    until_health(&cluster, 0, "degraded", "room").await;
    until_settlement(&cluster, &job, "assigned").await;
    cluster.kill_worker(0);
    cluster.client.delete(0, &format!("/files/{}", name(&filler))).await.unwrap();
    add_worker(&mut cluster, 2);

    assert_eq!(until_settlement(&cluster, &job, "settled").await["attempt"], 2);
    assert_eq!((fixture.balance(payout(1)).await, fixture.balance(payout(2)).await), (0, PRICE - fee(PRICE)));
    assert_eq!(cluster.client.output(0, &job, None).await.unwrap().1.len(), 1_500_000);
    tasks.cancel();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs starknet-devnet"]
async fn chain_pays_for_no_output_that_is_too_large_and_waits_for_room() {
    let tasks = Tasks::new();
    let fixture = Fixture::open(Devnet::shared().await, &tasks).await;
    let mut cluster = small_store(&fixture).await;
    let (mut jobs, policy) = (Jobs::default(), "register_before_distribution");
    let huge = jobs.submit(&cluster.client, 1, &json!({"type": "huge", "settlement": policy})).await.remove(0);
    assert_eq!(until_settlement(&cluster, &huge, "refunded").await["error"]["code"], "output_too_large");

    let filler = random(2_000_000);
    assert_eq!(put(&cluster.client, 0, &filler).await.status, 201);
    let large = jobs.submit(&cluster.client, 1, &json!({"type": "large", "settlement": policy})).await.remove(0);
    until_health(&cluster, 0, "degraded", "room").await;
    assert_eq!(until_settlement(&cluster, &large, "assigned").await["state"], "running");
    cluster.client.delete(0, &format!("/files/{}", name(&filler))).await.unwrap();
    until_settlement(&cluster, &large, "settled").await;
    cluster.kill_worker(0);
    assert_eq!(cluster.client.output(0, &large, None).await.unwrap().1.len(), 1_500_000);
    tasks.cancel();
}
