//! Tests the client against a broker over TCP that misbehaves on command.
//!
//! The broker is librdkafka's mock cluster. It has no transactions, so `TransactionalWriter` is tested with Apache
//! Kafka, in `tests/cluster`.

mod down;
mod hostile;
mod read;
mod write;

use std::future::Future;
use std::time::{Duration, Instant};

use ciro_base::clock;
use ciro_base::tasks::Tasks;
use ciro_base::telemetry::alarms::{self, AlarmKind};
use ciro_domain::journal::kafka::{Header, Partition};

use super::broker::Broker;
use super::testing::{SOON, read, read_once, read_two_more};
use crate::{
    Delivery, Error, HEADERS_MAX, Handle, Intake, Message, Mode, Options, Reader, Record, Security, Start, State,
    Timing, Topics, View,
};

/// A broker, and a node's handle for it.
struct Stage {
    broker: Broker,
    handle: Handle,
    tasks: Tasks,
}

impl Stage {
    fn new(topics: &[(&str, u32)]) -> Self {
        let topics: Vec<_> = topics.iter().map(|(name, partitions)| ((*name).to_owned(), *partitions)).collect();
        let broker = Broker::start(1, &topics).unwrap();
        let (handle, tasks) = connect(options(&broker.bootstrap_servers()));
        Self { broker, handle, tasks }
    }

    fn order(&self, line: &str) {
        self.broker.execute(line).unwrap();
    }

    async fn produce(&self, topic: &str, values: std::ops::Range<usize>) {
        let messages = values.map(|n| message(topic, &n.to_string())).collect();
        self.handle.writer().unwrap().send(messages).await.unwrap();
    }

    /// A reader of one partition.
    async fn reader(&self, topic: &str, at: u64) -> Reader {
        let mut reader = self.handle.reader().unwrap();
        reader.assign(&[(partition(topic, 0), at)]).await.unwrap();
        reader
    }
}

impl Drop for Stage {
    fn drop(&mut self) {
        self.tasks.cancel();
    }
}

fn connect(options: Options) -> (Handle, Tasks) {
    let tasks = Tasks::new();
    (Handle::start(options, &tasks).unwrap(), tasks)
}

fn options(servers: &str) -> Options {
    Options {
        bootstrap_servers: vec![servers.to_owned()],
        mode: Mode::Embedded,
        delivery: Delivery::AtLeastOnce,
        topics: Topics { jobs: "jobs".to_owned(), workers: "workers".to_owned(), results: "results".to_owned() },
        cluster_name: "test".to_owned(),
        client_id: "ciro-test".to_owned(),
        create_topics: false,
        intake: Intake { from: Start::Earliest, max_in_flight_jobs: 100, batch_records: 100, batch_bytes: 1 << 20 },
        security: Security::plaintext(),
        timing: Timing { probe: Duration::from_millis(200), ..Timing::default() },
    }
}

fn partition(topic: &str, number: u32) -> Partition {
    Partition { topic: topic.into(), number }
}

fn message(topic: &str, value: &str) -> Message {
    Message {
        topic: topic.to_owned(),
        partition: Some(0),
        key: None,
        value: Some(value.as_bytes().to_vec()),
        headers: vec![],
    }
}

fn values(records: &[Record]) -> Vec<String> {
    let text = |record: &Record| String::from_utf8(record.value.clone().unwrap()).unwrap();
    records.iter().map(text).collect()
}

/// Waits until the handle's view meets a condition.
async fn view(handle: &Handle, wanted: impl Fn(&View) -> bool) -> View {
    let until = clock::instant() + SOON;
    loop {
        let view = handle.view();
        if wanted(&view) {
            return view;
        }
        assert!(clock::instant() < until, "still {view:?}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// The output of `work`, and how long it took.
async fn timed<T>(work: impl Future<Output = T>) -> (T, Duration) {
    let begun: Instant = clock::instant();
    let done = work.await;
    (done, begun.elapsed())
}

#[test]
fn no_debug_output_or_error_contains_a_secret() {
    let mut told = options("127.0.0.1:9");
    told.security = Security {
        protocol: crate::Protocol::SaslPlaintext,
        mechanism: Some("GUESS".to_owned()),
        username: Some(crate::Secret::new("hunter2")),
        password: Some(crate::Secret::new("hunter3")),
        ..Security::plaintext()
    };
    assert!(!format!("{told:?}").contains("hunter"), "{told:?}");
    let refused = Handle::start(told, &Tasks::new()).unwrap_err();
    assert!(matches!(refused, Error::Refused(_)), "{refused}");
    assert!(!format!("{refused} {refused:?}").contains("hunter"), "{refused}");
}

#[test]
fn credentials_are_accepted_without_tls() {
    let mut told = options("127.0.0.1:9");
    told.security = Security {
        protocol: crate::Protocol::SaslPlaintext,
        mechanism: Some("PLAIN".to_owned()),
        username: Some(crate::Secret::new("hunter2")),
        password: Some(crate::Secret::new("hunter3")),
        ..Security::plaintext()
    };
    let (handle, tasks) = connect(told);
    handle.reader().unwrap();
    handle.writer().unwrap();
    assert!(!format!("{handle:?}").contains("hunter"));
    tasks.cancel();
}

#[tokio::test]
async fn an_alarm_ends_with_its_duty() {
    let stage = Stage::new(&[]);
    let (ingest, publish) = (stage.handle.alarm("ingest"), stage.handle.alarm("publish"));
    publish.note(AlarmKind::PublishingFails, Some("no room".to_owned()));
    ingest.note(AlarmKind::Intake, Some("other cluster".to_owned()));
    let alarms = || alarms::text(&stage.handle.view().alarms);
    assert_eq!(alarms(), "ingest: other cluster; publish: no room");
    publish.note(AlarmKind::PublishingFails, None);
    assert_eq!(alarms(), "ingest: other cluster");
    drop(ingest);
    assert_eq!(alarms(), "");
    assert!(matches!(stage.handle.view().state, State::Connecting | State::Connected));
}

fn header(name: &str, value: Option<&[u8]>) -> Header {
    Header { name: name.into(), value: value.map(<[u8]>::to_vec) }
}
