//! Large outputs of jobs that are paid on chain: no worker is paid for an output that the cluster does not have.

use ciro_base::tasks::Tasks;
use serde_json::{Value, json};

use crate::chain_devnet::Devnet;
use crate::chain_fixture::{Fixture, Jobs, PRICE, payout};
use crate::cluster::Cluster;
use crate::files::{SHORT_GRACE, name, put, random, until_health};
use crate::{secs, until};

async fn until_settlement(cluster: &Cluster, id: &str, state: &str) -> Value {
    until(secs(90), &format!("the job is {state}"), async || {
        Some(cluster.client.get(0, &format!("/jobs/{id}")).await?.body)
            .filter(|job| job["settlement"]["state"] == state)
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs starknet-devnet"]
async fn chain_pays_for_no_output_that_is_too_large_and_waits_for_room() {
    let tasks = Tasks::new();
    let fixture = Fixture::open(Devnet::shared().await, &tasks).await;
    let limits = [("CIRO__FILES__MAX_FILE_MB", "2"), ("CIRO__FILES__STORE_MB", "3"), SHORT_GRACE];
    let settings = fixture.settings().into_iter().chain(limits.map(|(name, value)| (name.into(), value.into())));
    let mut cluster =
        Cluster::start_as(1, 0, &format!("ciro-chain-{:x}", rand::random::<u64>()), settings.collect()).await;
    let writes = |kind, size| format!("[jobs.{kind}]\ncommand = ['head', '-c', '{size}', '/dev/urandom']\n");
    let terms = format!("[worker]\npayout_address = '{:#x}'\n[price]\ndefault = '{PRICE}'\n", payout(1));
    cluster.add_worker_with(&[terms, writes("huge", 3_000_000), writes("large", 1_500_000)].concat());
    until_health(&cluster, 0, "healthy", "of 3 MiB").await;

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
