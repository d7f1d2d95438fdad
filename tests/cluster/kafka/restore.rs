//! A cluster that delivers to Kafka is lost, and a cluster that was restored from its backup takes over.

use ciro_base::tasks::Tasks;
use ciro_kafka::Delivery;

use crate::kafka::broker::Apache;
use crate::kafka::checks::{self, Repeats};
use crate::kafka::dev_broker::DevBroker;
use crate::kafka::outage::Setup;
use crate::kafka::records::job;
use crate::{secs, until};

/// The numbers of jobs whose results were delivered before the backup, could not be delivered then, and ended after it.
const DELIVERED: u64 = 100;
const UNDELIVERED: u64 = 30;
const LATER: u64 = 40;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside kafka_delivery_is_exactly_once_when_the_leader_dies"]
async fn kafka_results_from_a_restored_cluster_keep_their_ids() {
    let repeats = restored_over_mock("restored", &[]).await;
    assert!(
        repeats.results >= UNDELIVERED as usize,
        "the new cluster did not deliver the results that were undelivered in the backup"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside kafka_delivery_is_exactly_once_when_the_leader_dies"]
async fn kafka_results_are_skipped_by_a_restored_cluster_if_the_operator_says_so() {
    let repeats = restored_over_mock("skipped", &["--kafka", "skip"]).await;
    // A few repetitions may come from the old cluster, when its broker came back.
    assert!(repeats.results < UNDELIVERED as usize, "the new cluster repeated delivered results");
}

/// No option is needed: the published sequence number in Kafka shows what was delivered after the backup.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside kafka_delivery_is_exactly_once_when_the_leader_dies"]
async fn kafka_results_come_exactly_once_from_a_cluster_and_its_restored_copy() {
    let apache = Apache::shared().await;
    let _resume = apache.resume_on_drop();
    let silence = |silent| if silent { apache.pause() } else { apache.resume() };
    let repeats = restored(&apache.bootstrap, "restored-exact", Delivery::ExactlyOnce, silence, &[]).await;
    assert_eq!(repeats, Repeats { results: 0, letters: 0 });
}

async fn restored_over_mock(name: &str, more: &[&str]) -> Repeats {
    let topics = [("jobs", 4), ("jobs.dlq", 1), ("results", 4), ("workers", 4)];
    let topics = topics.map(|(topic, partitions)| (format!("{name}.{topic}"), partitions));
    let mut broker =
        DevBroker::start(&topics.each_ref().map(|(topic, partitions)| (topic.as_str(), *partitions))).await;
    let bootstrap = broker.bootstrap.clone();
    let silence = |silent| broker.order(if silent { "down" } else { "up" });
    restored(&bootstrap, name, Delivery::AtLeastOnce, silence, more).await
}

/// `silence` stops and resumes the broker. `more`: further arguments of `cluster restore`.
async fn restored(
    bootstrap: &str,
    name: &str,
    delivery: Delivery,
    mut silence: impl FnMut(bool),
    more: &[&str],
) -> Repeats {
    let tasks = Tasks::new();
    let mut setup = Setup::start(bootstrap, name, delivery, &tasks).await;
    setup.fixture.topic(&setup.fixture.topics.jobs).await;
    setup.produce(DELIVERED as usize).await;
    until_delivered(&setup, DELIVERED).await;

    // The backup contains results that the old cluster delivers only after it.
    silence(true);
    setup.submit(UNDELIVERED as usize).await;
    until(secs(60), "jobs end meanwhile", async || (setup.completed(0).await >= DELIVERED + UNDELIVERED).then_some(()))
        .await;
    assert!(setup.kafka(0).await["undelivered"].as_u64() >= Some(UNDELIVERED));
    let file = setup.cluster.file("a.ciro-backup", b"");
    setup.cluster.cli(0, &["cluster", "backup", &file]);
    silence(false);
    until_delivered(&setup, DELIVERED + UNDELIVERED).await;

    // The backup does not contain these jobs.
    let later: Vec<String> = (0..LATER).map(|number| format!("later-{number}")).collect();
    let records = later.iter().zip(0..).map(|(name, number)| job(&setup.fixture, name, number)).collect();
    setup.fixture.produce(records).await;
    until_delivered(&setup, DELIVERED + UNDELIVERED + LATER).await;
    setup.produced.good.extend(later.clone());
    setup.produced.forgotten.extend(later);

    let Setup { mut cluster, fixture, produced } = setup;
    (0..3).for_each(|node| cluster.kill(node));
    cluster.kill_worker(0);
    cluster.replace_nodes();
    for node in 0..3 {
        let (code, _, why) = cluster.cli_on_stopped(node, &[&["cluster", "restore", file.as_str()], more].concat());
        assert_eq!(code, Some(0), "{why}");
        cluster.launch(node);
    }
    cluster.all_ready().await;
    cluster.launch_worker(0);
    let repeats = checks::check_all(&cluster.client, &fixture, &produced).await;
    cluster.finish().await;
    tasks.cancel();
    repeats
}

/// Waits until so many jobs are completed, and all events are delivered.
async fn until_delivered(setup: &Setup, count: u64) {
    until(secs(60), &format!("{count} jobs end"), async || (setup.completed(0).await >= count).then_some(())).await;
    checks::all_delivered(&setup.cluster.client).await;
}
