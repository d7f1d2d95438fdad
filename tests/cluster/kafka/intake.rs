//! The job topic is missing, gets more partitions, loses records, or belongs to another Kafka cluster.

use std::collections::BTreeSet;

use ciro_base::tasks::Tasks;
use ciro_kafka::{Delivery, Message};
use serde_json::{Value, json};

use crate::harness::cluster::Cluster;
use crate::kafka::broker::Apache;
use crate::kafka::checks::{self, Produced};
use crate::kafka::fixture::Fixture;
use crate::kafka::records::job;
use crate::{secs, until};

async fn cluster_for(fixture: &Fixture, more: &[(&str, &str)]) -> Cluster {
    let more = more.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    let settings = fixture.settings().into_iter().chain(more).collect();
    let mut cluster = Cluster::start_as(3, 0, &fixture.network, settings).await;
    cluster.add_noop_worker();
    cluster.workers_online(1).await;
    cluster
}

/// Produces `count` new jobs.
async fn produce(fixture: &Fixture, produced: &mut Produced, count: usize) {
    fixture.produce(jobs(fixture, produced, count)).await;
}

fn jobs(fixture: &Fixture, produced: &mut Produced, count: usize) -> Vec<Message> {
    let mut messages = vec![];
    for _ in 0..count {
        let name = format!("job-{:05}", produced.good.len());
        messages.push(job(fixture, &name, produced.good.len()));
        produced.good.insert(name);
    }
    messages
}

/// Waits until `node` reports the alarm, and returns the Kafka status.
async fn alarm(cluster: &Cluster, node: usize, code: &str) -> Value {
    until(secs(30), &format!("alarm {code}"), async || {
        let status = cluster.client.get(node, "/kafka/status").await?.body;
        status["alarms"].as_array()?.iter().any(|alarm| alarm["code"] == *code).then_some(status)
    })
    .await
}

async fn no_alarm(cluster: &Cluster, node: usize) {
    until(secs(30), "no alarm is left", async || {
        let status = cluster.client.get(node, "/kafka/status").await?.body;
        status["alarms"].as_array()?.is_empty().then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside kafka_delivery_is_exactly_once_when_the_leader_dies"]
async fn kafka_topics_may_be_created_and_extended_later() {
    let apache = Apache::shared().await;
    let tasks = Tasks::new();
    let fixture = Fixture::new(&apache.bootstrap, "grows", Delivery::AtLeastOnce, &tasks);
    let mut cluster = cluster_for(&fixture, &[("CIRO__KAFKA__CREATE_TOPICS", "false")]).await;
    let leader = cluster.leader().await;
    alarm(&cluster, leader, "topic_missing").await;
    for topic in
        [&fixture.topics.jobs, &fixture.topics.results, &fixture.topics.workers, &fixture.topics.dead_letters()]
    {
        apache.create_topic(topic, 1);
    }
    let mut produced = Produced::default();
    produce(&fixture, &mut produced, 50).await;
    checks::offsets_reach_the_end(&cluster.client, &fixture).await;
    no_alarm(&cluster, leader).await;

    apache.add_partitions(&fixture.topics.jobs, 5);
    until(secs(30), "clients see the new partitions", async || (fixture.ends().await.len() == 5).then_some(())).await;
    until(secs(60), "every partition has records", async || {
        produce(&fixture, &mut produced, 50).await;
        fixture.ends().await.values().all(|end| *end > 0).then_some(())
    })
    .await;
    checks::check_all(&cluster.client, &fixture, &produced).await;
    cluster.finish().await;
    tasks.cancel();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside kafka_delivery_is_exactly_once_when_the_leader_dies"]
async fn kafka_records_deleted_unread_stop_intake_until_an_operator_decides() {
    let apache = Apache::shared().await;
    let tasks = Tasks::new();
    let fixture = Fixture::new(&apache.bootstrap, "deleted", Delivery::AtLeastOnce, &tasks);
    apache.create_topic(&fixture.topics.jobs, 1);
    let mut cluster = cluster_for(&fixture, &[]).await;
    let mut produced = Produced::default();
    produce(&fixture, &mut produced, 30).await;
    checks::offsets_reach_the_end(&cluster.client, &fixture).await;

    for node in 0..3 {
        cluster.kill(node);
    }
    // These records are deleted unread.
    fixture.produce((0..20).map(|number| job(&fixture, &format!("never-{number}"), number)).collect()).await;
    produce(&fixture, &mut produced, 20).await;
    apache.delete_records(&fixture.topics.jobs, 0, 50);
    cluster.heal().await;
    let leader = cluster.leader().await;
    let status = alarm(&cluster, leader, "records_gone").await;
    assert_eq!(status["intake"][0]["next_offset"], 30, "deleted records were skipped without a decision: {status}");
    tokio::time::sleep(secs(3)).await;
    let still = cluster.client.get(leader, "/kafka/status").await.expect("the node answers").body;
    assert_eq!(still["intake"][0]["next_offset"], 30, "{still}");

    let body = json!({"topic": fixture.topics.jobs, "partition": 0, "offset": 50});
    let answer = cluster.client.post(leader, "/kafka/intake/seek", "seek", &body).await.expect("the node answers");
    assert_eq!(answer.status, 200, "{answer:?}");
    checks::check_all(&cluster.client, &fixture, &produced).await;
    no_alarm(&cluster, leader).await;
    cluster.finish().await;
    tasks.cancel();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside kafka_delivery_is_exactly_once_when_the_leader_dies"]
async fn kafka_transaction_markers_count_neither_as_lag_nor_as_loss() {
    let apache = Apache::shared().await;
    let tasks = Tasks::new();
    let fixture = Fixture::new(&apache.bootstrap, "marks", Delivery::AtLeastOnce, &tasks);
    apache.create_topic(&fixture.topics.jobs, 1);
    apache.create_topic(&fixture.topics.progress(), 1);
    let mut cluster = cluster_for(&fixture, &[]).await;
    let mut produced = Produced::default();
    fixture.produce_together(jobs(&fixture, &mut produced, 10)).await;
    let ended = async || (fixture.ends().await.get(&0) == Some(&11)).then_some(());
    until(secs(30), "ten records and the end of the transaction are there", ended).await;
    checks::offsets_reach_the_end(&cluster.client, &fixture).await;

    // Retention removes all records, so the next leader begins after them.
    apache.delete_records(&fixture.topics.jobs, 0, 11);
    let leader = cluster.leader().await;
    cluster.kill(leader);
    cluster.heal().await;
    fixture.produce_together(jobs(&fixture, &mut produced, 10)).await;
    checks::check_all(&cluster.client, &fixture, &produced).await;
    for node in 0..3 {
        no_alarm(&cluster, node).await;
    }
    cluster.finish().await;
    tasks.cancel();
}

/// Jobs that end while Kafka is stopped.
const UNDELIVERED: usize = 20;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside kafka_delivery_is_exactly_once_when_the_leader_dies"]
async fn kafka_cluster_with_another_id_is_not_used_until_an_operator_decides() {
    let first = Apache::start(None);
    let tasks = Tasks::new();
    let fixture = Fixture::new(&first.bootstrap, "other", Delivery::AtLeastOnce, &tasks);
    let mut cluster = cluster_for(&fixture, &[]).await;
    fixture.topic(&fixture.topics.jobs).await;
    let mut produced = Produced::default();
    produce(&fixture, &mut produced, 30).await;
    checks::offsets_reach_the_end(&cluster.client, &fixture).await;
    checks::all_delivered(&cluster.client).await;
    let leader = cluster.leader().await;

    // Their results can not be delivered yet.
    first.stop();
    for number in 0..UNDELIVERED {
        let name = format!("untold-{number}");
        let body = json!({"type": "noop", "payload": "", "tags": [name]});
        cluster.client.accepted(number % 3, &name, &body).await;
    }
    let completed = async |count: usize| {
        until(secs(60), &format!("{count} jobs end"), async || {
            (cluster.client.get(0, "/status").await?.body["jobs"]["completed"] == count).then_some(())
        })
        .await;
    };
    completed(30 + UNDELIVERED).await;
    let second = Apache::start(Some(first.port()));
    // A new client for the new Kafka cluster.
    let theirs = Fixture::new(&second.bootstrap, "other", Delivery::AtLeastOnce, &tasks);
    theirs.topic(&theirs.topics.jobs).await;
    theirs.topic(&theirs.topics.results).await;
    produce(&theirs, &mut produced, 30).await;
    let status = alarm(&cluster, leader, "other_cluster").await;
    tokio::time::sleep(secs(3)).await;
    let jobs = cluster.client.get(leader, "/status").await.expect("the node answers").body["jobs"].clone();
    assert_eq!(jobs["completed"], 30 + UNDELIVERED, "records of the other cluster were read: {jobs}");
    assert_eq!(theirs.all(&theirs.topics.results).await.len(), 0, "results were sent to the other cluster");
    let waiting = cluster.client.get(leader, "/kafka/status").await.expect("the node answers").body;
    assert!(waiting["undelivered"].as_u64() >= Some(UNDELIVERED as u64), "undelivered results were dropped: {waiting}");

    let body = json!({"cluster_id": status["cluster_id"]});
    let answer = cluster.client.post(leader, "/kafka/intake/reset", "reset", &body).await.expect("the node answers");
    assert_eq!(answer.status, 200, "{answer:?}");
    checks::offsets_reach_the_end(&cluster.client, &theirs).await;
    completed(60 + UNDELIVERED).await;
    checks::all_delivered(&cluster.client).await;
    let reported = theirs.all(&theirs.topics.results).await;
    let reported: BTreeSet<_> = reported.into_iter().map(|record| record.key).collect();
    assert_eq!(
        reported.len(),
        30 + UNDELIVERED,
        "the new cluster must get results of its own jobs and of the waiting ones"
    );
    no_alarm(&cluster, leader).await;
    cluster.finish().await;
    tasks.cancel();
    second.stop();
}
