//! Kafka is down, slow, refuses requests, or is disabled. Everything else continues, and nothing is lost.

use std::time::Duration;

use ciro_base::tasks::Tasks;
use ciro_kafka::Delivery;
use serde_json::{Value, json};

use crate::harness::cluster::Cluster;
use crate::kafka::broker::Apache;
use crate::kafka::checks::{self, Produced};
use crate::kafka::dev_broker::DevBroker;
use crate::kafka::fixture::Fixture;
use crate::kafka::records::{job, poison};
use crate::{secs, until};

const OUTAGE: Duration = secs(30);

pub struct Setup {
    pub cluster: Cluster,
    pub fixture: Fixture,
    pub produced: Produced,
}

impl Setup {
    pub async fn start(bootstrap: &str, name: &str, delivery: Delivery, tasks: &Tasks) -> Self {
        let fixture = Fixture::new(bootstrap, name, delivery, tasks);
        let mut cluster = Cluster::start_as(3, 0, &fixture.network, fixture.settings()).await;
        cluster.add_noop_worker();
        cluster.workers_online(1).await;
        Self { cluster, fixture, produced: Produced::default() }
    }

    /// Produces jobs and one invalid record.
    pub async fn produce(&mut self, count: usize) {
        let mut messages = vec![];
        for _ in 0..count {
            let name = self.name();
            messages.push(job(&self.fixture, &name, self.produced.good.len()));
        }
        let name = format!("poison-{:05}", self.produced.poison.len());
        messages.push(poison(&self.fixture, &name, self.produced.poison.len()));
        self.produced.poison.insert(name);
        self.fixture.produce(messages).await;
    }

    /// Submits jobs with the REST API, to one node after the other.
    pub async fn submit(&mut self, count: usize) {
        for turn in 0..count {
            let name = self.name();
            let body = json!({"type": "noop", "payload": "", "tags": [name]});
            self.cluster.client.accepted(turn % 3, &name, &body).await;
        }
    }

    fn name(&mut self) -> String {
        let name = format!("job-{:05}", self.produced.good.len());
        self.produced.good.insert(name.clone());
        name
    }

    /// Waits until every node reports this health of Kafka. The nodes themselves must stay healthy.
    async fn health(&self, of_kafka: &str) {
        for node in 0..3 {
            let mut last = Value::Null;
            until(secs(40), &format!("node {node} says that kafka is {of_kafka}"), async || {
                let answer = self.cluster.client.get(node, "/health").await?;
                assert_eq!(answer.status, 200, "the node serves whatever Kafka does: {answer:?}");
                let kafka = answer.body["components"]["kafka"].clone();
                if kafka != last {
                    println!("node {node}: kafka is {kafka}");
                    last = kafka.clone();
                }
                (kafka["status"] == of_kafka).then_some(())
            })
            .await;
        }
    }

    pub async fn completed(&self, node: usize) -> u64 {
        let status = self.cluster.client.get(node, "/status").await.expect("the node answers").body;
        status["jobs"]["completed"].as_u64().unwrap_or(0)
    }

    pub async fn kafka(&self, node: usize) -> Value {
        self.cluster.client.get(node, "/kafka/status").await.expect("the node answers").body
    }

    async fn finish(self) {
        checks::check_all(&self.cluster.client, &self.fixture, &self.produced).await;
        self.cluster.finish().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside kafka_delivery_is_exactly_once_when_the_leader_dies"]
async fn kafka_broker_that_is_paused_causes_no_loss() {
    let apache = Apache::shared().await;
    let tasks = Tasks::new();
    let mut setup = Setup::start(&apache.bootstrap, "asleep", Delivery::ExactlyOnce, &tasks).await;
    setup.fixture.topic(&setup.fixture.topics.jobs).await;
    setup.health("healthy").await;
    setup.produce(200).await;
    let _resume = apache.resume_on_drop();
    apache.pause();
    let began = ciro_base::clock::instant();
    setup.health("degraded").await;
    setup.submit(60).await;
    until(secs(20), "jobs by REST end meanwhile", async || (setup.completed(0).await >= 60).then_some(())).await;
    // Right after the pause, the leader may report an error before it reports the broker as unreachable.
    for node in 0..3 {
        let down = async || (setup.kafka(node).await["state"] == "down").then_some(());
        until(secs(20), &format!("node {node} says that no broker is reachable"), down).await;
    }
    tokio::time::sleep(OUTAGE.saturating_sub(began.elapsed())).await;
    apache.resume();
    setup.health("healthy").await;
    setup.produce(200).await;
    setup.finish().await;
    tasks.cancel();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside kafka_delivery_is_exactly_once_when_the_leader_dies"]
async fn kafka_broker_that_is_killed_and_restarted_causes_no_loss() {
    let apache = Apache::shared().await;
    let tasks = Tasks::new();
    let mut setup = Setup::start(&apache.bootstrap, "killed", Delivery::ExactlyOnce, &tasks).await;
    setup.fixture.topic(&setup.fixture.topics.jobs).await;
    setup.produce(500).await;
    apache.kill();
    setup.submit(30).await;
    apache.start_again();
    setup.health("healthy").await;
    setup.produce(100).await;
    setup.finish().await;
    tasks.cancel();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside kafka_delivery_is_exactly_once_when_the_leader_dies"]
async fn kafka_broker_that_is_slow_or_refuses_causes_no_loss() {
    let mut broker =
        DevBroker::start(&[("slow.jobs", 4), ("slow.jobs.dlq", 1), ("slow.results", 4), ("slow.workers", 4)]).await;
    let tasks = Tasks::new();
    let mut setup = Setup::start(&broker.bootstrap, "slow", Delivery::AtLeastOnce, &tasks).await;
    setup.produce(100).await;
    broker.order("rtt 500");
    setup.produce(100).await;
    broker.order("errors produce not_enough_replicas 20");
    setup.submit(50).await;
    setup.produce(50).await;
    checks::offsets_reach_the_end(&setup.cluster.client, &setup.fixture).await;
    checks::all_delivered(&setup.cluster.client).await;
    broker.order("rtt 0");
    broker.order("down");
    setup.health("degraded").await;
    setup.submit(20).await;
    broker.order("up");
    setup.health("healthy").await;
    setup.finish().await;
    tasks.cancel();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside kafka_delivery_is_exactly_once_when_the_leader_dies"]
async fn kafka_can_be_disabled_and_enabled_without_loss() {
    let apache = Apache::shared().await;
    let tasks = Tasks::new();
    let mut setup = Setup::start(&apache.bootstrap, "switch", Delivery::AtLeastOnce, &tasks).await;
    setup.fixture.topic(&setup.fixture.topics.jobs).await;
    setup.produce(100).await;
    checks::offsets_reach_the_end(&setup.cluster.client, &setup.fixture).await;
    switch(&mut setup.cluster, "false").await;
    setup.submit(100).await;
    setup.produce(100).await;
    until(secs(30), "jobs by REST end", async || (setup.completed(0).await >= 200).then_some(())).await;
    let status = setup.kafka(0).await;
    assert_eq!(status["state"], "disabled", "{status}");
    assert!(status["undelivered"].as_u64() >= Some(100), "undelivered events were dropped: {status}");
    switch(&mut setup.cluster, "true").await;
    setup.finish().await;
    tasks.cancel();
}

/// Restarts one node after the other with this setting.
async fn switch(cluster: &mut Cluster, enabled: &str) {
    cluster.set("CIRO__KAFKA__ENABLED", enabled);
    for node in 0..3 {
        cluster.kill(node);
        cluster.restart(node).await;
    }
    cluster.leader().await;
}
