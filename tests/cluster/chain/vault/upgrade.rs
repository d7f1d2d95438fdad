//! A cluster of the last release is upgraded while it has reservations, owes money, and has a deposit under notice.

use std::path::PathBuf;

use ciro_base::tasks::Tasks;
use ciro_domain::basics::feature_level::NEWEST;
use serde_json::json;

use super::NEVER;
use super::site::{DEPOSIT, NOTICE_SECS, Site, number, parse};
use crate::chain::devnet::{Devnet, Kind, hex};
use crate::chain::fixture::{PRICE, payout};
use crate::harness::cluster::Cluster;
use crate::upgrade::{last_release, raise_to, rebuild};
use crate::{secs, until};

/// The client that stays runs so many jobs at each of five stages.
const JOBS: usize = 5;

fn reserved(cluster: &Cluster) -> u128 {
    let balances = parse(&cluster.administer(&["--json", "balance", "list"]));
    balances["balances"].as_array().unwrap().iter().map(|it| number(&it["reserved"])).sum()
}

/// Starts two jobs of this client, which reserve their price, and run until the returned file exists.
async fn start_long_jobs(cluster: &mut Cluster, token: &str) -> PathBuf {
    let gate = PathBuf::from(cluster.file("gate", b"")).with_extension("open");
    cluster.add_worker_with(&format!(
        "[worker]\nmax_parallel_jobs = 2\npayout_address = '{}'\n[price]\ndefault = '{PRICE}'\n\
         [jobs.long]\ncommand = ['sh', '-c', 'until [ -e {} ]; do sleep 0.2; done']\n",
        hex(payout(1)),
        gate.display()
    ));
    cluster.client.set_token(token);
    cluster.submit_batch("long", 2, json!({"type": "long", "timeout_secs": 900})).await;
    cluster.client.set_token("");
    until(secs(60), "both have reserved their price", async || (reserved(cluster) == 2 * PRICE).then_some(())).await;
    gate
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all chain: needs the programs of the last release, and starknet-devnet"]
async fn chain_the_money_of_the_last_release_is_exact_after_its_upgrade() {
    let tasks = Tasks::new();
    // The clock of this devnet is moved.
    let devnet = Devnet::start(Kind::Fleeting).await;
    let mut site = Site::open(&devnet, &tasks).await;
    site.older_build = Some(last_release());
    let mut cluster = site.cluster(2, NEVER).await;
    let [stays, leaves] = <[String; 2]>::try_from(site.clients(&cluster, 2)).unwrap();
    site.run(&cluster, &leaves, 5 * JOBS).await;
    site.run(&cluster, &stays, JOBS).await;
    let gate = start_long_jobs(&mut cluster, &stays).await;
    assert_eq!(site.withdraw("client-1").unwrap()["state"], "under_notice");
    let is_charged = async || (site.fixture.nonce().await > site.first_nonce).then_some(());
    until(secs(60), "the notice is answered by a charge", is_charged).await;
    site.until_status(&cluster, "the workers are owed money", |it| number(&it["vault"]["owed"]) > 0).await;

    cluster.take_this_build();
    cluster.set("CIRO__BLOCKCHAIN__MAX_BLOCK_AGE_SECS", "0");
    for node in 0..3 {
        rebuild(&mut cluster, &[node], NEWEST).await;
        site.run(&cluster, &stays, JOBS).await;
    }
    raise_to(&cluster, NEWEST).await;
    site.run(&cluster, &stays, JOBS).await;

    assert_eq!(reserved(&cluster), 2 * PRICE);
    std::fs::write(gate, "").unwrap();
    cluster.until_ended("long", secs(60)).await;
    assert_eq!(reserved(&cluster), 0);
    let (of_leaves, of_stays) = (5 * JOBS as u128, 5 * JOBS as u128 + 2);
    site.until_paid(&cluster).await;
    site.check_paid(of_leaves + of_stays).await;
    let before = site.fixture.balance(site.depositor).await;
    devnet.rpc("devnet_increaseTime", json!({"time": NOTICE_SECS})).await;
    assert_eq!(site.withdraw("client-1").unwrap()["state"], "withdrawn");
    assert_eq!(site.fixture.balance(site.depositor).await - before, DEPOSIT - of_leaves * PRICE);
    assert_eq!(site.fixture.balance(site.vault).await, DEPOSIT - of_stays * PRICE);
    cluster.finish().await;
    tasks.cancel();
}
