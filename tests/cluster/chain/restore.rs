//! A cluster that settles on chain is lost, and a cluster that was restored from its backup takes over.

use std::collections::{BTreeMap, BTreeSet};

use ciro_base::tasks::Tasks;
use serde_json::json;

use crate::chain::checks;
use crate::chain::devnet::Devnet;
use crate::chain::fixture::{Fixture, Jobs, payout};
use crate::chain::proxy::{Fault, Rule, SEND};
use crate::harness::cluster::Cluster;

/// Jobs of each group.
const JOBS: usize = 20;

/// Waits until the chain and the cluster show all jobs as settled.
async fn settled(cluster: &Cluster, fixture: &Fixture<'_>, jobs: &Jobs) {
    jobs.ended(&cluster.client).await;
    checks::settled(fixture, &checks::reported_jobs(&cluster.client).await).await;
    checks::until_nothing_pending(&cluster.client).await;
}

/// Replaces all nodes by new ones that were restored from a backup. `more`: further arguments of `cluster restore`.
/// Returns its warnings.
pub async fn replaced(cluster: &mut Cluster, file: &str, more: &[&str]) -> String {
    let mut warnings = String::new();
    (0..3).for_each(|node| cluster.kill(node));
    (0..2).for_each(|worker| cluster.kill_worker(worker));
    cluster.replace_nodes();
    for node in 0..3 {
        let (code, _, why) = cluster.cli_on_stopped(node, &[&["cluster", "restore", file], more].concat());
        assert_eq!(code, Some(0), "{why}");
        cluster.launch(node);
        warnings = why;
    }
    cluster.all_ready().await;
    (0..2).for_each(|worker| cluster.launch_worker(worker));
    warnings
}

/// The escrow, and the balances of workers, fee recipient and coordinator.
async fn balances(fixture: &Fixture<'_>) -> Vec<u128> {
    let mut found = vec![fixture.escrow().await];
    for whose in [payout(1), payout(2), fixture.fee_recipient, fixture.coordinator.address] {
        found.push(fixture.balance(whose).await);
    }
    found
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs starknet-devnet"]
async fn chain_payments_are_not_repeated_by_a_restored_cluster() {
    let tasks = Tasks::new();
    let fixture = Fixture::open(Devnet::shared().await, &tasks).await;
    let mut cluster = fixture.cluster().await;
    let mut jobs = Jobs::default();
    jobs.submit(&cluster.client, JOBS, &json!({})).await;
    settled(&cluster, &fixture, &jobs).await;

    // The backup contains jobs that the old cluster settles only after it.
    fixture.proxy.rule(Rule::all(&[SEND], Fault::Refuse));
    jobs.submit(&cluster.client, JOBS, &json!({})).await;
    jobs.ended(&cluster.client).await;
    let file = cluster.file("a.ciro-backup", b"");
    println!("{}", cluster.cli(0, &["cluster", "backup", &file]));
    fixture.proxy.heal();
    settled(&cluster, &fixture, &jobs).await;
    let (paid, epoch) = (balances(&fixture).await, fixture.epoch().await);

    replaced(&mut cluster, &file, &[]).await;
    settled(&cluster, &fixture, &jobs).await;
    assert_eq!(balances(&fixture).await, paid, "a payment was repeated");
    assert!(fixture.epoch().await > epoch, "the new cluster sent no transaction, so the test proves nothing");
    let mut events: BTreeMap<(u128, &str), usize> = BTreeMap::new();
    for event in checks::events(&fixture).await {
        *events.entry((event.job, event.name)).or_default() += 1;
    }
    assert_eq!(events.len(), jobs.ids.len() * 4, "four events for each job: registered, assigned, completed and paid");
    assert!(events.values().all(|count| *count == 1), "{events:?}");

    // The restored cluster settles new jobs.
    jobs.submit(&cluster.client, JOBS, &json!({})).await;
    settled(&cluster, &fixture, &jobs).await;
    cluster.finish().await;
    tasks.cancel();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs starknet-devnet"]
async fn chain_jobs_from_a_backup_are_skipped_if_the_operator_says_so() {
    let tasks = Tasks::new();
    let fixture = Fixture::open(Devnet::shared().await, &tasks).await;
    let mut cluster = fixture.cluster().await;
    let mut jobs = Jobs::default();
    fixture.proxy.rule(Rule::all(&[SEND], Fault::Refuse));
    jobs.submit(&cluster.client, JOBS, &json!({})).await;
    jobs.ended(&cluster.client).await;
    let file = cluster.file("a.ciro-backup", b"");
    println!("{}", cluster.cli(0, &["cluster", "backup", &file]));
    replaced(&mut cluster, &file, &["--chain", "skip"]).await;
    fixture.proxy.heal();

    let later = jobs.submit(&cluster.client, JOBS, &json!({})).await;
    jobs.ended(&cluster.client).await;
    let mut reported = checks::reported_jobs(&cluster.client).await;
    reported.retain(|id, _| later.contains(id));
    checks::settled(&fixture, &reported).await;
    checks::until_nothing_pending(&cluster.client).await;
    let on_chain: BTreeSet<u128> = checks::events(&fixture).await.iter().map(|event| event.job).collect();
    assert_eq!(on_chain, reported.keys().map(|id| checks::number_of(id)).collect());
    cluster.finish().await;
    tasks.cancel();
}
