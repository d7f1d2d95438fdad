//! The endpoint of the chain is unreachable, frozen, slow, or refuses requests. Jobs with the policy `settle_later` run
//! as usual, and are settled when it works again.

use std::time::Duration;

use ciro_base::clock;
use ciro_base::tasks::Tasks;
use serde_json::{Value, json};

use crate::chain::checks;
use crate::chain::devnet::{Devnet, Kind};
use crate::chain::fixture::{Fixture, Jobs};
use crate::chain::proxy::{Fault, Rule};
use crate::harness::cluster::Cluster;
use crate::{secs, until};

const OUTAGE: Duration = secs(60);
const JOBS: usize = 200;
/// The most requests per second of three nodes that are all told to wait for several seconds.
const PATIENT: f64 = 6.0;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs starknet-devnet"]
async fn chain_outages_delay_settlement_but_no_jobs() {
    let tasks = Tasks::new();
    // A devnet of its own: it is frozen, which must not affect other tests.
    let devnet = Devnet::start(Kind::Fleeting).await;
    let fixture = Fixture::open(&devnet, &tasks).await;
    let mut cluster = fixture.cluster().await;
    let mut jobs = Jobs::default();
    for node in 0..3 {
        fixture.state(&cluster.client, node, "connected").await;
    }
    let usual = run(&mut cluster, &mut jobs).await;
    down(&fixture, &mut cluster, &mut jobs, usual).await;
    frozen(&fixture, &mut cluster, &mut jobs, usual).await;
    slow(&fixture, &mut cluster, &mut jobs).await;
    refuses(&fixture, &mut cluster, &mut jobs).await;
    checks::check_all(&cluster.client, &fixture, &jobs).await;
    cluster.finish().await;
    tasks.cancel();
}

/// Runs jobs, and returns how long that took.
async fn run(cluster: &mut Cluster, jobs: &mut Jobs) -> Duration {
    let start = clock::instant();
    jobs.submit(&cluster.client, JOBS, &json!({})).await;
    jobs.ended(&cluster.client).await;
    start.elapsed()
}

/// The longest that the same jobs may take again, with a margin for other load on the machine.
fn longest(usual: Duration) -> Duration {
    usual * 2 + secs(2)
}

/// The shortest of up to three runs: other load on the machine only makes runs longer.
async fn fastest(cluster: &mut Cluster, jobs: &mut Jobs, usual: Duration) -> Duration {
    let mut took = run(cluster, jobs).await;
    for _ in 0..2 {
        if took >= longest(usual) {
            took = took.min(run(cluster, jobs).await);
        }
    }
    took
}

/// Checks that jobs ran as fast as with a working chain.
fn full_speed(what: &str, took: Duration, usual: Duration) {
    println!("{JOBS} jobs: {usual:?} with the chain, {took:?} {what}");
    assert!(took < longest(usual), "{what} {JOBS} jobs took {took:?}, before {usual:?}");
}

async fn down(fixture: &Fixture<'_>, cluster: &mut Cluster, jobs: &mut Jobs, usual: Duration) {
    let began = clock::instant();
    fixture.proxy.rule(Rule::all(&[], Fault::Refuse));
    full_speed("without it", fastest(cluster, jobs, usual).await, usual);
    for node in 0..3 {
        let status = fixture.state(&cluster.client, node, "down").await;
        assert!(status["last_error"].is_string(), "{status}");
        health(cluster, node, "degraded").await;
    }
    tokio::time::sleep(OUTAGE.saturating_sub(began.elapsed())).await;
    fixture.proxy.heal();
    returns(fixture, cluster).await;
}

async fn frozen(fixture: &Fixture<'_>, cluster: &mut Cluster, jobs: &mut Jobs, usual: Duration) {
    fixture.devnet.pause();
    let took = fastest(cluster, jobs, usual).await;
    fixture.devnet.resume();
    full_speed("with it frozen", took, usual);
    returns(fixture, cluster).await;
}

async fn slow(fixture: &Fixture<'_>, cluster: &mut Cluster, jobs: &mut Jobs) {
    fixture.proxy.rule(Rule::all(&[], Fault::Delay(secs(2))));
    jobs.submit(&cluster.client, 20, &json!({})).await;
    jobs.ended(&cluster.client).await;
    let reported = checks::reported_jobs(&cluster.client).await;
    checks::settled(fixture, &reported).await;
    fixture.proxy.heal();
}

/// Requests are refused with `Retry-After: 4`, so nodes must not repeat them after a second.
async fn refuses(fixture: &Fixture<'_>, cluster: &mut Cluster, jobs: &mut Jobs) {
    fixture.proxy.rule(Rule::all(&[], Fault::TooMany(4)));
    jobs.submit(&cluster.client, 20, &json!({})).await;
    tokio::time::sleep(secs(2)).await;
    let (start, before) = (clock::instant(), fixture.proxy.seen_in_all());
    tokio::time::sleep(secs(8)).await;
    let rate = (fixture.proxy.seen_in_all() - before) as f64 / start.elapsed().as_secs_f64();
    println!("{rate:.1} requests per second from three nodes that are told to wait");
    assert!(rate < PATIENT, "{rate:.1} requests per second although all are refused with Retry-After");
    fixture.proxy.heal();
    returns(fixture, cluster).await;
}

async fn returns(fixture: &Fixture<'_>, cluster: &Cluster) {
    for node in 0..3 {
        fixture.state(&cluster.client, node, "connected").await;
    }
    let reported = checks::reported_jobs(&cluster.client).await;
    checks::settled(fixture, &reported).await;
}

/// Waits until a node reports this health of the chain. The node itself must stay healthy.
async fn health(cluster: &Cluster, node: usize, of_chain: &str) {
    let mut last = Value::Null;
    until(secs(20), &format!("node {node} says that the chain is {of_chain}"), async || {
        let answer = cluster.client.get(node, "/health").await?;
        assert_eq!(answer.status, 200, "{answer:?}");
        last = answer.body["components"]["blockchain"].clone();
        (last["status"] == of_chain).then_some(())
    })
    .await;
}
