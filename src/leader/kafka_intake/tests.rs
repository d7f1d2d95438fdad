//! Runs the duty with a broker over TCP, a log on disk, and changing leaders.
//!
//! The broker is librdkafka's mock cluster. Another Kafka cluster at the same address, and partitions that are added
//! later, are tested with Apache Kafka in `tests/cluster`.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use ciro_base::clock;
use ciro_base::tasks::Tasks;
use ciro_base::telemetry::{gauges, metrics};
use ciro_consensus as consensus;
use ciro_consensus::testing::cluster::{Cluster, submission, wait_until};
use ciro_domain::journal::kafka::{Intake, Partition};
use ciro_domain::{Command, JobId, State, Timestamp};
use ciro_kafka::broker::Broker;
use ciro_kafka::testing::{hostile, read_two_more};
use ciro_kafka::{Delivery, Handle, Message, Mode, Options, Security, Start, Timing, Topics};
use ciro_submission::json_format;

use super::{KafkaIntake, session};

mod access;

const PARTITIONS: u32 = 3;
const LIMIT: Duration = Duration::from_secs(30);

/// A broker, a single-node log, and a Kafka handle.
struct Stage {
    broker: Broker,
    cluster: Cluster,
    client: consensus::Handle,
    term: u64,
    handle: Handle,
    tasks: Tasks,
}

impl Stage {
    async fn new(max_in_flight_jobs: usize) -> Self {
        Self::over(Cluster::new(1).await, max_in_flight_jobs).await
    }

    async fn over(cluster: Cluster, max_in_flight_jobs: usize) -> Self {
        let broker = Broker::start(1, &[("jobs".to_owned(), PARTITIONS)]).unwrap();
        let (leader, term) = cluster.leader().await;
        let (client, tasks) = (cluster.client(leader), Tasks::new());
        let topics = Topics { jobs: "jobs".to_owned(), workers: "workers".to_owned(), results: "results".to_owned() };
        let options = Options {
            bootstrap_servers: vec![broker.bootstrap_servers()],
            mode: Mode::Embedded,
            delivery: Delivery::AtLeastOnce,
            topics,
            cluster_name: "test".to_owned(),
            client_id: "ciro-test".to_owned(),
            create_topics: false,
            intake: ciro_kafka::Intake {
                from: Start::Earliest,
                max_in_flight_jobs,
                batch_records: 40,
                batch_bytes: 1 << 20,
            },
            security: Security::plaintext(),
            timing: Timing { probe: Duration::from_millis(200), ..Timing::default() },
        };
        let handle = Handle::start(options, &tasks).unwrap();
        Self { broker, cluster, client, term, handle, tasks }
    }

    /// Replaces the broker by another Kafka cluster with the same topic.
    fn change_broker(&mut self) {
        let broker = Broker::start(1, &[("jobs".to_owned(), PARTITIONS)]).unwrap();
        let options = Options { bootstrap_servers: vec![broker.bootstrap_servers()], ..self.handle.options().clone() };
        (self.broker, self.handle) = (broker, Handle::start(options, &self.tasks).unwrap());
    }

    /// Runs the duty as leader of `term` until the returned tasks are cancelled.
    fn lead(&self, term: u64) -> Tasks {
        self.lead_counted(term).0
    }

    /// The same; also returns the number of answers that the duty got from the log.
    fn lead_counted(&self, term: u64) -> (Tasks, Arc<AtomicUsize>) {
        let duty = self.duty(term);
        let (tasks, answers) = (duty.tasks.clone(), Arc::clone(&duty.answers));
        tasks.spawn_until_stopped("ingest", duty.run());
        (tasks, answers)
    }

    fn duty(&self, term: u64) -> KafkaIntake {
        let (client, handle, tasks) = (self.client.clone(), self.handle.clone(), self.tasks.child());
        KafkaIntake {
            client,
            term,
            handle,
            tasks,
            submission_limits: 1_000.into(),
            chain: None,
            answers: Arc::default(),
        }
    }

    async fn produce(&self, messages: impl Iterator<Item = Message>) {
        self.handle.writer().unwrap().send(messages.collect()).await.unwrap();
    }

    fn read<R>(&self, look: impl FnOnce(&State) -> R) -> R {
        self.client.read(look)
    }

    /// The sums over all partitions.
    fn taken(&self) -> Intake {
        self.read(|state| {
            state.kafka().intake().fold(Intake::default(), |sum, (_, one)| Intake {
                next: sum.next + one.next,
                jobs: sum.jobs + one.jobs,
                repeats: sum.repeats + one.repeats,
                letters: sum.letters + one.letters,
                stuck: sum.stuck || one.stuck,
            })
        })
    }

    async fn wait_until_taken(&self, next: u64) {
        wait_until("records to be taken", || self.taken().next == next).await;
    }

    async fn alarm(&self, word: &str) {
        let there = || self.handle.view().alarms.iter().any(|alarm| alarm.detail.contains(word));
        wait_until(word, there).await;
    }

    async fn command(&self, command: Command) {
        self.client.submit(command, LIMIT).await.unwrap().1.unwrap();
    }

    async fn end(self) {
        self.tasks.cancel();
        self.cluster.shutdown().await;
    }
}

async fn stop(term: Tasks) {
    term.cancel();
    assert!(term.join(LIMIT).await, "the duty did not end");
}

fn partition(number: u32) -> Partition {
    Partition { topic: "jobs".into(), number }
}

/// One job per number, spread over the partitions.
fn jobs(numbers: Range<u32>) -> impl Iterator<Item = Message> {
    numbers.map(|n| message(n, br#"{"type":"sha256","payload":"aGk="}"#))
}

fn message(n: u32, value: &[u8]) -> Message {
    Message {
        topic: "jobs".to_owned(),
        partition: Some(n % PARTITIONS),
        key: Some(n.to_string().into_bytes()),
        value: Some(value.to_vec()),
        headers: vec![],
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_record_becomes_one_job_or_one_dead_letter_across_leaders() {
    let stage = Stage::new(100_000).await;
    stage.produce(jobs(0..150)).await;
    stage.produce((0..6).map(|n| message(n, b"\xff\xff"))).await;
    let first = stage.lead(stage.term);
    wait_until("the first records", || stage.taken().jobs > 0).await;
    // Stop the leader at a random point.
    stop(first).await;
    let at_stop = stage.taken();
    println!("the first leader took {} records", at_stop.next);
    // The new records include repeated submissions.
    stage.produce(jobs(140..210)).await;
    let second = stage.lead(stage.term);
    stage.wait_until_taken(226).await;
    let taken = stage.taken();
    assert_eq!((taken.jobs, taken.repeats, taken.letters), (210, 10, 6));
    let letters: Vec<(u32, String)> = stage.read(|state| {
        let about = |dead: &ciro_domain::journal::kafka::QueuedDeadLetter| {
            (dead.letter.partition.number, dead.letter.code.to_string())
        };
        state.kafka().letters_after(None).map(about).collect()
    });
    assert_eq!(letters.iter().filter(|(number, code)| *number == 0 && code == "undecodable").count(), 2);
    stop(second).await;
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deposed_leader_commits_no_records() {
    let stage = Stage::new(100_000).await;
    stage.produce(jobs(0..30)).await;
    for other in [stage.term + 7, stage.term - 1] {
        let (deposed, answers) = stage.lead_counted(other);
        wait_until("the log to have refused it", || answers.load(Ordering::SeqCst) > 0).await;
        assert_eq!(stage.taken(), Intake::default());
        stop(deposed).await;
    }
    let leader = stage.lead(stage.term);
    stage.wait_until_taken(30).await;
    stop(leader).await;
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_offset_out_of_range_stops_its_partition_until_a_seek() {
    let stage = Stage::new(100_000).await;
    stage.produce(jobs(0..30)).await;
    let term = stage.lead(stage.term);
    stage.wait_until_taken(30).await;
    stage.command(Command::SeekIntake { partition: partition(1), next: 5_000 }).await;
    stage.alarm("jobs/1 has the offsets 0 to 10, but 5000 is the next to read").await;
    stage.produce(jobs(30..60)).await;
    wait_until("the others", || stage.taken().jobs == 50).await;
    // The next leader finds the same before it reads anything.
    stop(term).await;
    assert!(stage.handle.view().alarms.is_empty(), "only the leader raises alarms");
    let term = stage.lead(stage.term);
    stage.alarm("jobs/1").await;
    // Seek to the start: jobs that were taken before count as repeats.
    stage.command(Command::SeekIntake { partition: partition(1), next: 0 }).await;
    stage.wait_until_taken(60).await;
    let taken = stage.taken();
    assert_eq!((taken.jobs, taken.repeats, taken.letters), (60, 10, 0));
    wait_until("no alarm", || stage.handle.view().alarms.is_empty()).await;
    stop(term).await;
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_partition_stays_stuck_after_the_topic_grew_past_its_offset() {
    let stage = Stage::new(100_000).await;
    stage.produce(jobs(0..30)).await;
    let term = stage.lead(stage.term);
    stage.wait_until_taken(30).await;
    // As with a recreated topic, more was read than the topic has.
    stage.command(Command::SeekIntake { partition: partition(1), next: 15 }).await;
    stage.alarm("jobs/1 has the offsets 0 to 10, but 15 is the next to read").await;
    let known = || stage.read(|state| state.kafka().intake_of(&partition(1))).unwrap();
    wait_until("the log to know", || known().stuck).await;
    stop(term).await;

    stage.produce(jobs(30..60)).await;
    let term = stage.lead(stage.term);
    stage.alarm("jobs/1 did not have offset 15").await;
    wait_until("the others", || stage.taken().jobs == 50).await;
    assert_eq!((known().next, known().stuck), (15, true), "five records would be skipped");
    stage.command(Command::SeekIntake { partition: partition(1), next: 10 }).await;
    stage.wait_until_taken(60).await;
    assert_eq!((stage.taken().jobs, stage.taken().repeats), (60, 0));
    wait_until("no alarm", || stage.handle.view().alarms.is_empty()).await;
    stop(term).await;
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replaced_records_stop_their_partition_until_a_seek() {
    let stage = Stage::new(100_000).await;
    stage.produce(jobs(0..24)).await;
    let term = stage.lead(stage.term);
    stage.wait_until_taken(24).await;
    stop(term).await;

    // The next leader of the partition never had records 8 and 9, which were read, and writes others in their place.
    let mut reader = stage.handle.reader().unwrap();
    read_two_more(&mut reader, &partition(0), 8).await;
    stage.command(Command::SeekIntake { partition: partition(0), next: 10 }).await;
    stage.broker.execute("leader jobs 0 1").unwrap();
    stage.produce(jobs(24..36).step_by(PARTITIONS as usize)).await;
    reader.renew().unwrap();

    let (duty, mut slot) = (stage.duty(stage.term), Some(reader));
    let alarm = duty.handle.alarm("ingest");
    let decided = async {
        stage
            .alarm("jobs/0 was read up to offset 10, but the brokers lost records and have others from offset 8")
            .await;
        assert_eq!(stage.taken().jobs, 24);
        stage.command(Command::SeekIntake { partition: partition(0), next: 8 }).await;
        stage.wait_until_taken(28).await;
        wait_until("no alarm", || stage.handle.view().alarms.is_empty()).await;
    };
    tokio::select! {
        Err(error) = duty.session(&mut slot, &alarm) => panic!("{error}"),
        () = decided => {}
    }
    assert_eq!((stage.taken().jobs, stage.taken().repeats), (28, 0));
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unreadable_records_block_only_their_partition_and_are_not_skipped() {
    let stage = Stage::new(100_000).await;
    stage.produce(jobs(0..30)).await;
    hostile::write(&stage.broker.bootstrap_servers(), "jobs", 0, &hostile::damaged()).await;
    stage.produce(jobs(30..60)).await;
    let term = stage.lead(stage.term);
    stage.alarm("jobs/0 cannot be read from offset 10:").await;
    stage.produce(jobs(60..90)).await;
    wait_until("the others", || stage.taken().jobs == 70).await;
    assert_eq!(stage.read(|state| state.kafka().next_offset(&partition(0))), Some(10));
    stage.command(Command::SeekIntake { partition: partition(0), next: 11 }).await;
    stage.wait_until_taken(91).await;
    assert_eq!((stage.taken().jobs, stage.taken().repeats), (90, 0));
    wait_until("no alarm", || stage.handle.view().alarms.is_empty()).await;
    stop(term).await;
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_without_a_value_are_skipped() {
    let (stage, counted) = (Stage::new(100_000).await, without_value());
    stage.produce(jobs(0..6)).await;
    stage.produce(jobs(6..36).map(|message| Message { value: None, ..message })).await;
    stage.produce(jobs(36..42)).await;
    let term = stage.lead(stage.term);
    stage.wait_until_taken(42).await;
    assert_eq!((stage.taken().jobs, stage.taken().letters), (12, 0));
    assert!(!metrics::enabled() || without_value() >= counted + 30.0, "{counted} before");
    stop(term).await;
    stage.end().await;
}

/// The metric `ciro_kafka_intake_total{outcome="no_value"}` of this process.
fn without_value() -> f64 {
    let shown = metrics::render_json(&gauges::Gauges::default());
    let samples = shown["metrics"]["ciro_kafka_intake_total"]["samples"].as_array().cloned().unwrap_or_default();
    let sample = samples.iter().find(|sample| sample["labels"]["outcome"] == "no_value");
    sample.and_then(|sample| sample["value"].as_f64()).unwrap_or_default()
}

/// The clock of an earlier leader was an hour ahead, and so the log's clock still is.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deadlines_are_compared_with_the_real_time_after_a_clock_was_wrong() {
    const MINUTE: u64 = 60_000;
    let stage = Stage::new(100_000).await;
    let own = clock::now();
    stage.cluster.submit_as_earlier_leader(own.after_ms(60 * MINUTE), &submission(1)).await;
    let due_at = |(n, deadline)| {
        let deadline = json_format::time(deadline);
        message(n, format!(r#"{{"type":"sha256","payload":"aGk=","deadline":"{deadline}"}}"#).as_bytes())
    };
    let (past, ahead) = (Timestamp(own.0 - MINUTE), own.after_ms(50 * MINUTE));
    stage.produce([(0, past), (1, ahead)].into_iter().map(due_at)).await;
    let term = stage.lead(stage.term);
    stage.wait_until_taken(2).await;
    assert_eq!((stage.taken().jobs, stage.taken().letters), (1, 1));
    let letter = stage.read(|state| state.kafka().letters_after(None).next().map(|dead| dead.letter.clone())).unwrap();
    assert_eq!((&letter.partition, &*letter.code), (&partition(0), "expired"));
    stop(term).await;
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partitions_with_a_leader_are_read_while_another_has_none() {
    let stage = Stage::new(100_000).await;
    stage.produce(jobs(0..30)).await;
    stage.broker.execute("leader jobs 1 none").unwrap();
    let term = stage.lead(stage.term);
    stage.wait_until_taken(20).await;
    stage.broker.execute("leader jobs 1 1").unwrap();
    stage.wait_until_taken(30).await;
    assert_eq!(stage.taken().jobs, 30);
    stop(term).await;
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_kafka_cluster_stops_intake_until_a_reset() {
    let stage = Stage::new(100_000).await;
    stage.produce(jobs(0..9)).await;
    stage.command(Command::ResetIntake { cluster: "elsewhere".to_owned() }).await;
    let term = stage.lead(stage.term);
    stage.alarm("the stored offsets are of Kafka cluster \"elsewhere\"").await;
    assert_eq!(stage.taken(), Intake::default());
    wait_until("a look at the brokers", || stage.handle.view().cluster_id.is_some()).await;
    let here = stage.handle.view().cluster_id.unwrap();
    stage.command(Command::ResetIntake { cluster: here }).await;
    stage.wait_until_taken(9).await;
    stop(term).await;
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_without_a_key_are_distinct_from_those_at_the_same_offsets_in_another_kafka() {
    let mut stage = Stage::new(100_000).await;
    let nameless = || jobs(0..9).map(|message| Message { key: None, ..message });
    stage.produce(nameless()).await;
    let term = stage.lead(stage.term);
    stage.wait_until_taken(9).await;
    stop(term).await;

    stage.change_broker();
    stage.produce(nameless()).await;
    wait_until("a look at the brokers", || stage.handle.view().cluster_id.is_some()).await;
    let cluster = stage.handle.view().cluster_id.unwrap();
    stage.command(Command::ResetIntake { cluster }).await;
    let term = stage.lead(stage.term);
    stage.wait_until_taken(9).await;
    assert_eq!((stage.taken().jobs, stage.taken().repeats), (9, 0));
    stop(term).await;
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn intake_pauses_while_too_many_jobs_are_unfinished_and_resumes_at_half() {
    let stage = Stage::new(60).await;
    stage.produce(jobs(0..300)).await;
    let term = stage.lead(stage.term);
    let active = || stage.read(|state| state.active_jobs_after(None).map(|job| job.id).collect::<Vec<_>>());
    let cancel = async |jobs: Vec<JobId>| {
        for job in jobs {
            stage.command(Command::Cancel { job, reason: "done".to_owned() }).await;
        }
    };
    wait_until("the maximum number of jobs", || active().len() == 60).await;
    let full = clock::instant();
    // The pause is not visible from outside, and on a busy machine the duty may be scheduled late.
    wait_until("the duty to see the limit", || full.elapsed() > session::POLL_INTERVAL * 20).await;
    // While more than half of the limit is unfinished, nothing is taken.
    cancel(active().split_off(31)).await;
    let looked = clock::instant();
    wait_until("several checks by the duty", || looked.elapsed() > session::POLL_INTERVAL * 5).await;
    assert_eq!((stage.taken().jobs, active().len()), (60, 31));
    cancel(active()).await;
    while stage.taken().next < 300 {
        wait_until("more jobs", || active().len() > 30 || stage.taken().next == 300).await;
        let under_way = active();
        assert!(under_way.len() <= 60, "{} jobs", under_way.len());
        cancel(under_way).await;
    }
    assert_eq!(stage.taken().jobs, 300);
    stop(term).await;
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_whose_unfinished_jobs_block_intake_is_named() {
    let stage = Stage::new(20).await;
    let greedy = |n| message(n, br#"{"type":"sha256","payload":"aGk=","client_address":"0xa"}"#);
    stage.produce((0..25).map(greedy).chain(jobs(25..28))).await;
    let term = stage.lead(stage.term);
    stage.alarm("are of client 0xa").await;
    assert_eq!(stage.taken().jobs, 20);
    let under_way: Vec<JobId> = stage.read(|state| state.active_jobs_after(None).map(|job| job.id).collect());
    for job in under_way {
        stage.command(Command::Cancel { job, reason: "nobody can run it".to_owned() }).await;
    }
    stage.wait_until_taken(28).await;
    wait_until("no alarm", || stage.handle.view().alarms.is_empty()).await;
    stop(term).await;
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_from_other_sources_do_not_pause_intake() {
    let stage = Stage::new(20).await;
    for n in 0..30 {
        stage.command(submission(n)).await;
    }
    stage.produce(jobs(0..10)).await;
    let term = stage.lead(stage.term);
    stage.wait_until_taken(10).await;
    assert_eq!((stage.taken().jobs, stage.read(State::active_kafka_jobs)), (10, 10));
    stop(term).await;
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reading_continues_after_a_broker_restart() {
    let stage = Stage::new(100_000).await;
    stage.produce(jobs(0..30)).await;
    let term = stage.lead(stage.term);
    stage.wait_until_taken(30).await;
    stage.broker.execute("down").unwrap();
    wait_until("it to be noticed", || stage.handle.view().state == ciro_kafka::State::Down).await;
    stage.broker.execute("up").unwrap();
    wait_until("the connection", || stage.handle.view().state == ciro_kafka::State::Connected).await;
    stage.produce(jobs(30..60)).await;
    stage.wait_until_taken(60).await;
    assert_eq!(stage.taken().jobs, 60);
    stop(term).await;
    stage.end().await;
}
