//! Leaders are killed and paused while a thousand jobs are settled through an unreliable connection.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ciro_base::clock;
use ciro_base::tasks::Tasks;
use rand::RngExt as _;
use serde_json::json;

use crate::chain::checks;
use crate::chain::devnet::Devnet;
use crate::chain::fixture::{Fixture, Jobs};
use crate::chain::proxy::{Fault, Proxy, Rule, SEND, STATUS};
use crate::harness::client::Client;
use crate::harness::cluster::Cluster;
use crate::{secs, until};

const JOBS: usize = 1_000;
const KILLS: usize = 20;
const PAUSES: usize = 3;
const ROUNDS_OF_A_PAUSE: usize = (KILLS + PAUSES) / PAUSES;
/// The most blocks from the end of a leader until the next one's epoch is on chain, besides the blocks of prepared
/// transactions. The devnet makes one block of each transaction; a real chain would need fewer.
const RECOVERY_BLOCKS: u64 = 2;
/// The most transactions that a leader has prepared when it dies. Its successor waits until they are included.
const PREPARED: u64 = 6;
/// Jobs that are submitted each second.
const PORTION: usize = 10;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs starknet-devnet"]
async fn chain_jobs_are_settled_once_while_leaders_are_killed() {
    let tasks = Tasks::new();
    let fixture = Fixture::open(Devnet::shared().await, &tasks).await;
    let mut cluster = fixture.cluster().await;
    let client = cluster.client.clone();
    let mut jobs = Jobs::default();
    add_faults(&fixture.proxy);
    let stopping = AtomicBool::new(false);
    let breaking = async {
        let taken = break_leaders(&mut cluster, &fixture).await;
        stopping.store(true, Ordering::SeqCst);
        taken
    };
    let (_, mut taken) = tokio::join!(submit(&client, &mut jobs, &stopping), breaking);
    let faults = fixture.proxy.faults();
    fixture.proxy.heal();
    cluster.heal().await;
    let verdict = checks::check_all(&cluster.client, &fixture, &jobs).await;
    taken.sort_unstable();
    let blocks: Vec<u64> = taken.iter().map(|(_, blocks)| *blocks).collect();
    println!("{KILLS} kills, {PAUSES} pauses, {faults} requests met a fault");
    let (usual, longest) = (taken[taken.len() / 2].0, taken[taken.len() - 1].0);
    println!("from a new leader to its epoch on chain: p50 {usual:?}, max {longest:?}, blocks {blocks:?}");
    assert!(blocks.iter().all(|blocks| *blocks <= RECOVERY_BLOCKS), "recovered after {blocks:?} blocks");
    assert!(verdict.jobs >= JOBS && verdict.epoch > KILLS as u128, "{verdict:?}");
    checks::compare_with_starknet_py(&fixture, &jobs).await;
    cluster.finish().await;
    tasks.cancel();
}

/// The faults that a public endpoint has now and then.
fn add_faults(proxy: &Proxy) {
    for rule in [
        Rule::some(5, &[SEND], Fault::DropAnswer),
        Rule::some(5, &[SEND], Fault::Refuse),
        Rule::some(5, &[SEND], Fault::Twice),
        Rule::some(20, &[SEND], Fault::DelayUpTo(Duration::from_millis(400))),
        Rule::some(2, &[], Fault::Unavailable),
        Rule::some(1, &[], Fault::TooMany(1)),
        Rule::some(10, &[], Fault::DelayUpTo(Duration::from_millis(200))),
    ] {
        proxy.rule(rule);
    }
}

/// Submits jobs until the last leader was killed, so that there is always something to settle.
async fn submit(client: &Client, jobs: &mut Jobs, stopping: &AtomicBool) {
    let mut ticks = tokio::time::interval(secs(1));
    while !stopping.load(Ordering::SeqCst) {
        ticks.tick().await;
        jobs.submit(client, PORTION, &json!({})).await;
    }
    jobs.submit(client, JOBS.saturating_sub(jobs.ids.len()), &json!({})).await;
}

/// For each new leader: the time until its epoch was on chain, and the number of blocks besides those of transactions
/// that it found prepared.
async fn break_leaders(cluster: &mut Cluster, fixture: &Fixture<'_>) -> Vec<(Duration, u64)> {
    let mut taken = vec![];
    for round in 0..KILLS + PAUSES {
        let pause = Duration::from_millis(cluster.rng.random_range(200..1_500));
        tokio::time::sleep(pause).await;
        let leader = cluster.leader().await;
        let before = fixture.epoch().await;
        // The pauses are spread over the rounds.
        if round % ROUNDS_OF_A_PAUSE == ROUNDS_OF_A_PAUSE / 2 {
            taken.push(pause_and_resume(cluster, fixture, leader, before).await);
            continue;
        }
        kill_at_a_moment(cluster, fixture, leader).await;
        let head = fixture.devnet.head().await;
        cluster.leader().await;
        taken.push(epoch_above(fixture, before, head).await);
        cluster.restart(leader).await;
    }
    taken
}

/// Kills the leader at a random moment, before it sends a transaction, before it gets the answer, or before it learns
/// the transaction's state.
async fn kill_at_a_moment(cluster: &mut Cluster, fixture: &Fixture<'_>, leader: usize) {
    let (moment, rule) = match cluster.rng.random_range(0..5) {
        0 => ("before it sends a transaction", Rule::hold_request(&[SEND])),
        1 => ("after it sent a transaction", Rule::hold_answer(&[SEND])),
        2 => ("before it knows that a transaction was included", Rule::hold_answer(STATUS)),
        _ => {
            cluster.kill(leader);
            return;
        }
    };
    let gate = fixture.proxy.first(rule);
    gate.reached(secs(20), moment).await;
    println!("node {leader} is killed {moment}");
    cluster.kill(leader);
    gate.shut();
}

/// Pauses the leader while it sends a transaction, until another one has taken over. Then the old leader continues with
/// that.
async fn pause_and_resume(
    cluster: &mut Cluster,
    fixture: &Fixture<'_>,
    leader: usize,
    before: u128,
) -> (Duration, u64) {
    let gate = fixture.proxy.first(Rule::hold_request(&[SEND]));
    gate.reached(secs(20), "the leader sends").await;
    cluster.pause(leader);
    let head = fixture.devnet.head().await;
    let new = cluster.leader().await;
    println!("node {leader} is paused before it sends a transaction, node {new} leads");
    let taken = epoch_above(fixture, before, head).await;
    gate.open();
    cluster.resume(leader);
    taken
}

async fn epoch_above(fixture: &Fixture<'_>, before: u128, head: u64) -> (Duration, u64) {
    let start = clock::instant();
    until(secs(30), "the new leader's epoch is on chain", async || (fixture.epoch().await > before).then_some(()))
        .await;
    let taken = start.elapsed();
    let raised = checks::raised_at(fixture, before + 1).await;
    let asserted = checks::asserted(fixture, head + 1..=raised).await;
    let prepared = asserted.iter().filter(|epoch| **epoch <= before).count() as u64;
    assert!(
        prepared <= PREPARED,
        "{prepared} transactions of epoch {before} were included after the end of its leader"
    );
    (taken, raised.saturating_sub(head).saturating_sub(prepared))
}
