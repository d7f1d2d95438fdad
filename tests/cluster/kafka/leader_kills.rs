//! Jobs come from Kafka while leaders are killed. Some records are repeated, some are invalid.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ciro_base::tasks::Tasks;
use ciro_kafka::{Delivery, Message};
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::MissedTickBehavior;

use crate::harness::checks::FINALS;
use crate::harness::client::Client;
use crate::harness::cluster::Cluster;
use crate::kafka::broker::Apache;
use crate::kafka::checks::{self, Produced};
use crate::kafka::fixture::Fixture;
use crate::kafka::records::{job, poison, tombstone};
use crate::{secs, until};

/// The percentage of jobs that are sent again with the same key.
const RETRIES_PERCENT: usize = 5;
const POISON_PERCENT: usize = 1;

/// No more records are produced while more jobs than this are open, so that a slow machine does not slow the test down
/// further.
const OPEN_MAX: u64 = 500;

struct Plan {
    name: &'static str,
    delivery: Delivery,
    jobs: usize,
    /// The minimum number of leaders to kill. Kills continue until all records are produced.
    kills: usize,
    /// The maximum number of records per second.
    pace: usize,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside kafka_delivery_is_exactly_once_when_the_leader_dies"]
async fn kafka_jobs_and_results_come_exactly_once_while_leaders_are_killed() {
    run(Plan { name: "storm-exact", delivery: Delivery::ExactlyOnce, jobs: 20_000, kills: 10, pace: 250 }).await;
}

/// A fifth of the jobs of the other test. Both modes leave the same to the next leader, except for batches that are
/// sent again, and a few kills are enough to see those.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside kafka_delivery_is_exactly_once_when_the_leader_dies"]
async fn kafka_repetitions_have_the_same_id_while_leaders_are_killed() {
    run(Plan { name: "storm-least", delivery: Delivery::AtLeastOnce, jobs: 4_000, kills: 4, pace: 300 }).await;
}

async fn run(plan: Plan) {
    let apache = Apache::shared().await;
    let tasks = Tasks::new();
    let fixture = Fixture::new(&apache.bootstrap, plan.name, plan.delivery, &tasks);
    let mut cluster = Cluster::start_as(3, 0, &fixture.network, fixture.settings()).await;
    cluster.add_noop_worker();
    cluster.add_noop_worker();
    cluster.workers_online(2).await;
    fixture.topic(&fixture.topics.jobs).await;

    let (messages, produced) = script(&fixture, &plan, &mut StdRng::seed_from_u64(cluster.rng.random()));
    println!("{} records for {} jobs, {} poison", messages.len(), produced.good.len(), produced.poison.len());
    let client = cluster.client.clone();
    let produced_all = AtomicBool::new(false);
    let producing = async {
        produce(&fixture, &client, &messages, plan.pace).await;
        produced_all.store(true, Ordering::Relaxed);
    };
    let ((), killed) = tokio::join!(producing, break_leaders(&mut cluster, plan.kills, &produced_all));
    println!("{}: {killed} leaders were killed", plan.name);
    cluster.heal().await;
    let started = ciro_base::clock::instant();
    let repeats = checks::check_all(&cluster.client, &fixture, &produced).await;
    println!("{}: {repeats:?}, judged in {:?}", plan.name, started.elapsed());
    cluster.finish().await;
    tasks.cancel();
}

/// All records that clients will produce, in order.
fn script(fixture: &Fixture, plan: &Plan, rng: &mut StdRng) -> (Vec<Message>, Produced) {
    let mut produced = Produced::default();
    let mut slots: Vec<(f64, Message)> = vec![];
    for number in 0..plan.jobs {
        let name = format!("job-{number:05}");
        let at = number as f64;
        slots.push((at, job(fixture, &name, number)));
        if rng.random_range(0..100) < RETRIES_PERCENT {
            // At once, or so late that the job may have ended.
            let later = if rng.random() { 0.5 } else { rng.random_range(1.0..5_000.0) };
            slots.push((at + later, job(fixture, &name, number)));
        }
        produced.good.insert(name);
    }
    let mut places: Vec<usize> = (0..plan.jobs).collect();
    places.shuffle(rng);
    for (number, at) in places.into_iter().take(plan.jobs * POISON_PERCENT / 100).enumerate() {
        let name = format!("poison-{number:04}");
        slots.push((at as f64 + 0.25, poison(fixture, &name, number)));
        produced.poison.insert(name);
        slots.push((at as f64 + 0.75, tombstone(fixture, &format!("tombstone-{number:04}"))));
    }
    slots.sort_by(|a, b| a.0.total_cmp(&b.0));
    (slots.into_iter().map(|(_, message)| message).collect(), produced)
}

/// The broker has no faults in this test, so every record is sent once.
async fn produce(fixture: &Fixture, client: &Client, messages: &[Message], pace: usize) {
    let mut ticks = tokio::time::interval(Duration::from_millis(200));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for portion in messages.chunks(pace / 5) {
        ticks.tick().await;
        until(secs(120), "jobs end", async || (open_jobs(client).await? <= OPEN_MAX).then_some(())).await;
        fixture.produce(portion.to_vec()).await;
    }
}

/// The number of jobs that have not ended, from the first node that answers.
async fn open_jobs(client: &Client) -> Option<u64> {
    for node in 0..client.nodes() {
        let Some(answer) = client.get_within(node, "/status", secs(2)).await else { continue };
        let open = answer.body["jobs"].as_object()?.iter().filter(|(state, _)| !FINALS.contains(&state.as_str()));
        return Some(open.filter_map(|(_, count)| count.as_u64()).sum());
    }
    None
}

/// Kills the leader at least `kills` times and until `over` is set. One leader is paused beyond its lease instead.
/// Returns how many were killed.
async fn break_leaders(cluster: &mut Cluster, kills: usize, over: &AtomicBool) -> usize {
    let mut rounds = 0;
    while rounds <= kills || !over.load(Ordering::Relaxed) {
        rounds += 1;
        let pause = Duration::from_millis(cluster.rng.random_range(800..2_500));
        tokio::time::sleep(pause).await;
        let leader = cluster.leader().await;
        if rounds == kills / 2 {
            println!("round {rounds}: node {leader}, the leader, sleeps");
            cluster.pause(leader);
            tokio::time::sleep(secs(5)).await;
            cluster.resume(leader);
            continue;
        }
        println!("round {rounds}: node {leader}, the leader, is killed");
        cluster.kill(leader);
        let dead = Duration::from_millis(cluster.rng.random_range(0..1_500));
        tokio::time::sleep(dead).await;
        cluster.restart(leader).await;
    }
    rounds - 1
}
