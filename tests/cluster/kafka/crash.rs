//! The leader is killed at each critical moment of reading from and writing to Kafka, without hooks in the program.
//!
//! While both followers are paused, nothing is committed, and while the broker is paused, nothing is acknowledged. So
//! each moment can be kept open until it is observed, and then the leader is killed:
//!
//! | the leader dies | how the moment is held |
//! |---|---|
//! | before read records are committed | followers paused, records read |
//! | after that | a follower shows the offsets |
//! | before the broker has sent records | broker paused, jobs have ended |
//! | between the broker's acknowledgement and the commit of the cursor | results can be read, followers paused |
//! | after that | a follower shows the cursor at the end |
//!
//! The third moment is not exact: a paused broker still has open sockets. Records that the leader wrote before it died
//! may be read when the broker continues, without an acknowledgement. The successor can not distinguish the two cases
//! either. The fourth row, where a repetition is certain, checks that records were sent twice.

use std::time::Duration;

use ciro_base::tasks::Tasks;
use ciro_kafka::Delivery;
use serde_json::json;

use crate::harness::cluster::Cluster;
use crate::kafka::broker::Apache;
use crate::kafka::checks::{self, Produced, Repeats};
use crate::kafka::fixture::{Fixture, Follow};
use crate::kafka::records::{job, poison};
use crate::{secs, until};

/// With paused followers a leader stops its duties after the longer of these times, by default 0.6 seconds. Until then
/// it must have read all records, or a broker that was just resumed must have received what the leader sends.
const ELECTION: [(&str, &str); 2] =
    [("CIRO__CLUSTER__ELECTION_MIN_MS", "3000"), ("CIRO__CLUSTER__ELECTION_MAX_MS", "6000")];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kafka_delivery_is_exactly_once_when_the_leader_dies() {
    let repeats = crash_table("crash-exact", Delivery::ExactlyOnce).await;
    assert_eq!(repeats, Repeats { results: 0, letters: 0 });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside kafka_delivery_is_exactly_once_when_the_leader_dies"]
async fn kafka_delivery_is_at_least_once_when_the_leader_dies() {
    let repeats = crash_table("crash-least", Delivery::AtLeastOnce).await;
    assert!(repeats.results > 0, "no batch was sent again, so the moment after the acknowledgement was missed");
}

async fn crash_table(name: &str, delivery: Delivery) -> Repeats {
    let apache = Apache::shared().await;
    let tasks = Tasks::new();
    let fixture = Fixture::new(&apache.bootstrap, name, delivery, &tasks);
    let mut settings = fixture.settings();
    settings.extend(ELECTION.map(|(name, value)| (name.to_owned(), value.to_owned())));
    let mut cluster = Cluster::start_as(3, 0, &fixture.network, settings).await;
    cluster.add_noop_worker();
    cluster.workers_online(1).await;
    fixture.topic(&fixture.topics.results).await;
    let mut table = Table { cluster, fixture, apache, produced: Produced::default(), number: 0 };
    let _resume = apache.resume_on_drop();
    table.warm_up().await;
    table.before_intake_commits().await;
    table.after_intake_committed().await;
    table.before_the_broker_has_it().await;
    table.between_acknowledgement_and_cursor().await;
    table.after_the_cursor().await;
    let repeats = checks::check_all(&table.cluster.client, &table.fixture, &table.produced).await;
    println!("{name}: {repeats:?}");
    table.cluster.finish().await;
    tasks.cancel();
    repeats
}

struct Table {
    cluster: Cluster,
    fixture: Fixture,
    apache: &'static Apache,
    produced: Produced,
    number: usize,
}

/// Valid jobs per row.
const JOBS: usize = 40;

impl Table {
    /// Produces one row's records: jobs, and one invalid record among them.
    async fn produce(&mut self) {
        let mut messages = vec![];
        for _ in 0..JOBS {
            let name = format!("job-{:05}", self.number);
            messages.push(job(&self.fixture, &name, self.number));
            self.produced.good.insert(name);
            self.number += 1;
        }
        let name = format!("poison-{:05}", self.number);
        messages.insert(JOBS / 2, poison(&self.fixture, &name, self.number));
        self.produced.poison.insert(name);
        self.fixture.produce(messages).await;
    }

    /// Waits until all records are read, and all events are delivered.
    async fn settled(&mut self) {
        self.cluster.heal().await;
        checks::offsets_reach_the_end(&self.cluster.client, &self.fixture).await;
        checks::all_delivered(&self.cluster.client).await;
    }

    async fn warm_up(&mut self) {
        self.produce().await;
        self.settled().await;
    }

    async fn followers(&mut self) -> (usize, Vec<usize>) {
        let leader = self.cluster.leader().await;
        (leader, self.cluster.running().into_iter().filter(|node| *node != leader).collect())
    }

    /// Kills the leader, resumes the paused nodes, and waits until everything is settled.
    async fn dies(&mut self, leader: usize, paused: &[usize]) {
        self.cluster.kill(leader);
        for node in paused {
            self.cluster.resume(*node);
        }
        self.settled().await;
    }

    async fn before_intake_commits(&mut self) {
        println!("row: before intake is committed");
        let (leader, followers) = self.followers().await;
        let before = self.taken(followers[0]).await;
        let read = self.read(leader).await;
        followers.iter().for_each(|node| self.cluster.pause(*node));
        self.produce().await;
        until(secs(10), "the leader has read records that it cannot commit", async || {
            (self.read(leader).await > read).then_some(())
        })
        .await;
        assert_eq!(self.taken(leader).await, before, "committed without a majority");
        self.dies(leader, &followers).await;
    }

    async fn after_intake_committed(&mut self) {
        println!("row: after intake is committed");
        let (leader, followers) = self.followers().await;
        self.produce().await;
        let ends = self.fixture.ends().await;
        until(secs(20), "a follower has all offsets", async || {
            let intake = checks::intake_of(&self.cluster.client, followers[0], &self.fixture.topics.jobs).await?;
            ends.iter().all(|(number, end)| *end == 0 || intake.get(number) == Some(end)).then_some(())
        })
        .await;
        self.dies(leader, &[]).await;
    }

    async fn before_the_broker_has_it(&mut self) {
        println!("row: before the broker has what is sent");
        let (leader, followers) = self.followers().await;
        self.apache.pause();
        self.undelivered(followers[0]).await;
        // Gives the leader time to begin sending.
        tokio::time::sleep(Duration::from_millis(500)).await;
        self.cluster.kill(leader);
        self.apache.resume();
        self.settled().await;
    }

    async fn between_acknowledgement_and_cursor(&mut self) {
        println!("row: between acknowledgement and cursor");
        let (leader, followers) = self.followers().await;
        let mut results = self.fixture.follow(&self.fixture.topics.results).await;
        results.drain().await;
        let before = results.records.len();
        self.apache.pause();
        self.undelivered(followers[0]).await;
        followers.iter().for_each(|node| self.cluster.pause(*node));
        self.apache.resume();
        self.arrive(&mut results, before).await;
        self.dies(leader, &followers).await;
    }

    async fn after_the_cursor(&mut self) {
        println!("row: after the cursor");
        let (leader, followers) = self.followers().await;
        let marks = self.rest_jobs().await;
        until(secs(30), "a follower has the cursor at the end", async || {
            let ended = self.cluster.client.get(followers[0], "/status").await?.body["jobs"]["completed"].as_u64()?;
            let status = self.cluster.client.get(followers[0], "/kafka/status").await?.body;
            (ended >= marks && status["undelivered"] == 0).then_some(())
        })
        .await;
        self.dies(leader, &[]).await;
    }

    /// Completes jobs whose results Kafka can not get yet, and waits until `node` knows that they ended.
    async fn undelivered(&mut self, node: usize) {
        let completed = self.rest_jobs().await;
        until(secs(20), "jobs end while the broker sleeps", async || {
            let status = self.cluster.client.get(node, "/status").await?.body;
            (status["jobs"]["completed"].as_u64()? >= completed).then_some(())
        })
        .await;
    }

    /// Submits jobs with the REST API. Returns how many jobs must be completed afterwards.
    async fn rest_jobs(&mut self) -> u64 {
        let node = self.cluster.running()[0];
        for _ in 0..JOBS {
            let name = format!("job-{:05}", self.number);
            let body = json!({"type": "noop", "payload": "", "tags": [name]});
            self.cluster.client.accepted(node, &name, &body).await;
            self.produced.good.insert(name);
            self.number += 1;
        }
        self.produced.good.len() as u64
    }

    async fn arrive(&self, results: &mut Follow, before: usize) {
        results.until(secs(30), "results of this row", |records| records.len() > before).await;
    }

    /// The number of records that `node` has read from Kafka since its start, whether or not they were committed.
    async fn read(&self, node: usize) -> u64 {
        let metrics = self.cluster.client.get(node, "/metrics?format=json").await.expect("the node answers").body;
        let samples = metrics["metrics"]["ciro_kafka_intake_read_total"]["samples"].as_array().cloned();
        samples.unwrap_or_default().iter().filter_map(|sample| sample["value"].as_f64()).sum::<f64>() as u64
    }

    /// The number of records of the job topic that `node` shows as read and committed.
    async fn taken(&self, node: usize) -> u64 {
        let intake = checks::intake_of(&self.cluster.client, node, &self.fixture.topics.jobs).await;
        intake.expect("the node answers").values().sum()
    }
}
