//! The rules that need no trusted worker.

use super::*;

/// Slower than junk, so the honest workers are busy while the others are idle.
const SLOW: &str = "sleep 0.1; cat";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside a_wrong_result_is_outvoted_and_the_receipt_shows_it"]
async fn new_keys_make_no_majority_and_a_split_gets_another_run() {
    let mut cluster = Cluster::start(1, 0).await;
    let honest = cluster.proven(3, &config(10, SLOW)).await;
    let cheats = cluster.strangers(5, &config(1, JUNK)).await;
    for redundancy in [2, 3, 5] {
        let jobs = cluster.run_batch(&format!("of-{redundancy}"), 40, json!({"redundancy": redundancy})).await;
        cluster.assert_right(&jobs).await;
        assert!(jobs.iter().all(|job| job["failures"] == 0), "honest votes were thrown away");
        let longest = jobs.iter().max_by_key(|job| job["attempt"].as_u64()).unwrap();
        assert!(longest["attempt"].as_u64() >= Some(3), "no cheat has voted");
        cluster.verified(longest).await;
        assert_eq!(cluster.part_of(longest, "receipt").await["receipt"]["format"], 3);
    }
    assert_eq!(cluster.reputation(&honest[0]).await, 1000);
    assert!(cluster.reputation(&cheats[0]).await < 500);
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn proven_keys_with_one_payout_address_make_no_majority() {
    let mut cluster = Cluster::start(1, 0).await;
    cluster.proven(2, &config(10, SLOW)).await;
    cluster.proven(3, &(config(1, JUNK) + &format!("payout_address = '0x{}'\n", "12".repeat(30)))).await;
    let jobs = cluster.run_batch("votes", 30, json!({"redundancy": 3})).await;
    cluster.assert_right(&jobs).await;
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_with_a_short_timeout_takes_no_worker_off_the_market() {
    let mut cluster = Cluster::start(1, 0).await;
    let worker = cluster.strangers(1, &config(10, "sleep $(cat)").replace("jobs = 2", "jobs = 30")).await.remove(0);
    let fields = json!({"payload": STANDARD.encode("9"), "timeout_secs": 1, "retry": {"initial_delay_ms": 0}});
    cluster.submit_batch("short", 30, fields).await;
    assert!(cluster.until_ended("short", secs(60)).await.iter().all(|job| job["error"]["code"] == "timeout"));
    assert_eq!(cluster.reputation(&worker).await, 250);
    cluster.run_batch("other", 1, json!({})).await;
    cluster.cli(0, &["worker", "pardon", &worker]);
    assert_eq!(cluster.reputation(&worker).await, 500);
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside a_client_with_a_short_timeout_takes_no_worker_off_the_market"]
async fn a_new_key_that_ends_nothing_gets_two_jobs_and_no_last_attempt() {
    let mut cluster = Cluster::start(1, 0).await;
    cluster.proven(2, &config(10, SLOW)).await;
    let hoarder = cluster.strangers(1, &config(1, "sleep 100000").replace("jobs = 2", "jobs = 256")).await.remove(0);
    cluster.run_batch("once", 30, json!({"retry": {"max_attempts": 1}})).await;
    cluster.submit_batch("thrice", 100, json!({})).await;
    let only_its_own = async || {
        Some(cluster.list("tag=thrice").await).filter(|left| left.iter().all(|job| job["worker_id"] == hoarder))
    };
    assert_eq!(until(secs(60), "the proven workers are done", only_its_own).await.len(), 2);
    cluster.cli(0, &["worker", "block", &hoarder]);
    cluster.assert_right(&cluster.until_ended("thrice", secs(30)).await).await;
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_job_waits_for_a_proven_worker_that_is_too_expensive() {
    let mut cluster = Cluster::start(1, 0).await;
    cluster.proven(1, &config(1_000, HONEST)).await;
    cluster.strangers(1, &config(1, HONEST)).await;
    cluster.run_batch("cheap", 3, json!({"max_price": "5", "retry": {"max_attempts": 1}})).await;
    cluster.finish().await;
}
