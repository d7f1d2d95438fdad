//! What a Kafka test works with: topics of its own, a producer, and readers of topics.

use std::collections::BTreeMap;
use std::time::Duration;

use ciro_base::tasks::Tasks;
use ciro_domain::journal::kafka::{Header, Partition};
use ciro_kafka::{
    Delivery, Error, Handle, Intake, Message, Mode, Options, Reader, Record, Security, Start, Timing, Topics, Writer,
};

use crate::{secs, until};

/// A topic counts as read to its end after this time without a record.
const QUIET: Duration = secs(2);

/// The same while not all known records were read, because a slow broker may pause, too.
const SILENT: Duration = secs(20);

pub struct Fixture {
    /// The network name, from which the names of consumer groups and transactions are derived.
    pub network: String,
    pub topics: Topics,
    pub delivery: Delivery,
    bootstrap: String,
    handle: Handle,
    writer: Writer,
}

impl Fixture {
    /// `name`: a name that no other test uses.
    pub fn new(bootstrap: &str, name: &str, delivery: Delivery, tasks: &Tasks) -> Self {
        let topics = Topics {
            jobs: format!("{name}.jobs"),
            workers: format!("{name}.workers"),
            results: format!("{name}.results"),
        };
        let handle = Handle::start(options(bootstrap, name, &topics), tasks).unwrap();
        let writer = handle.writer().unwrap();
        let network = format!("ciro-{name}");
        Self { network, topics, delivery, bootstrap: bootstrap.to_owned(), handle, writer }
    }

    /// The nodes' settings.
    pub fn settings(&self) -> Vec<(String, String)> {
        let pairs = [
            ("ENABLED", "true"),
            ("MODE", "external"),
            ("BOOTSTRAP_SERVERS", &self.bootstrap),
            ("JOB_TOPIC", &self.topics.jobs),
            ("WORKER_TOPIC", &self.topics.workers),
            ("RESULT_TOPIC", &self.topics.results),
            ("DELIVERY", self.delivery.as_str()),
        ];
        pairs.map(|(name, value)| (format!("CIRO__KAFKA__{name}"), value.to_owned())).to_vec()
    }

    /// Returns when the broker has acknowledged all messages. Never repeats one, because the tests count them.
    pub async fn produce(&self, messages: Vec<Message>) {
        self.writer.send(messages).await.expect("the broker takes what clients produce");
    }

    /// Like [`Self::produce`], in one transaction. The transaction's end marker occupies one offset in each partition.
    pub async fn produce_together(&self, messages: Vec<Message>) {
        let (mut writer, _) = self.handle.exact_writer("none").await.expect("a writer of transactions");
        writer.send(messages, 1).await.expect("the broker commits what clients produce");
    }

    /// Waits until the topic exists.
    pub async fn topic(&self, topic: &str) {
        let reader = self.handle.reader().unwrap();
        until(secs(60), &format!("topic {topic} is there"), async || reader.survey(topic).await.ok()).await;
    }

    /// The offset after the last record, for each partition of the job topic.
    pub async fn ends(&self) -> BTreeMap<u32, u64> {
        let reader = self.handle.reader().unwrap();
        let survey =
            until(secs(30), "the job topic's ends", async || reader.survey(&self.topics.jobs).await.ok()).await;
        survey.partitions.into_iter().map(|marks| (marks.partition.number, marks.high)).collect()
    }

    /// Reads a topic from its beginning.
    pub async fn follow(&self, topic: &str) -> Follow {
        let mut reader = self.handle.reader().unwrap();
        let survey = until(secs(60), &format!("{topic} exists"), async || reader.survey(topic).await.ok()).await;
        let starts: Vec<(Partition, u64)> =
            survey.partitions.iter().map(|marks| (marks.partition.clone(), marks.low)).collect();
        reader.assign(&starts).await.unwrap();
        let ends = survey.partitions.into_iter().map(|marks| (marks.partition, marks.high)).collect();
        Follow { reader, ends, records: vec![] }
    }

    /// All committed records of a topic.
    pub async fn all(&self, topic: &str) -> Vec<Record> {
        let mut follow = self.follow(topic).await;
        follow.drain().await;
        follow.records
    }
}

/// A reader of a topic, from its beginning.
pub struct Follow {
    reader: Reader,
    /// The end offset of each partition when reading began.
    ends: Vec<(Partition, u64)>,
    pub records: Vec<Record>,
}

impl Follow {
    /// Reads until `enough` accepts the records.
    pub async fn until(&mut self, limit: Duration, what: &str, mut enough: impl FnMut(&[Record]) -> bool) {
        let start = ciro_base::clock::instant();
        while !enough(&self.records) {
            assert!(start.elapsed() < limit, "not within {limit:?}: {what} ({} records)", self.records.len());
            self.more(Duration::from_millis(200)).await;
        }
    }

    /// Reads everything that was there at the beginning, and further records until none come any more.
    pub async fn drain(&mut self) {
        let mut last = ciro_base::clock::instant();
        loop {
            if self.more(QUIET).await > 0 {
                last = ciro_base::clock::instant();
            } else if self.has_all() || last.elapsed() > SILENT {
                return;
            }
        }
    }

    fn has_all(&self) -> bool {
        let positions = self.reader.positions();
        self.ends.iter().all(|(partition, end)| positions.get(partition) >= Some(end))
    }

    async fn more(&mut self, wait: Duration) -> usize {
        match self.reader.read(10_000, 16 << 20, wait).await {
            Ok(records) => {
                let count = records.len();
                self.records.extend(records);
                count
            }
            Err(Error::Down(_)) => 0,
            Err(error) => panic!("read a topic: {error}"),
        }
    }
}

/// The value of a header as text.
pub fn header(record: &Record, name: &str) -> Option<String> {
    let found = record.headers.iter().find(|header| *header.name == *name)?;
    Some(String::from_utf8_lossy(found.value.as_deref()?).into_owned())
}

pub fn with_headers(mut message: Message, headers: &[(&str, &str)]) -> Message {
    let header = |(name, value): &(&str, &str)| Header { name: (*name).into(), value: Some(value.as_bytes().to_vec()) };
    message.headers.extend(headers.iter().map(header));
    message
}

fn options(bootstrap: &str, name: &str, topics: &Topics) -> Options {
    Options {
        bootstrap_servers: vec![bootstrap.to_owned()],
        mode: Mode::External,
        delivery: Delivery::AtLeastOnce,
        topics: topics.clone(),
        cluster_name: format!("{name}-reader"),
        client_id: format!("{name}-reader"),
        create_topics: false,
        intake: Intake { from: Start::Earliest, max_in_flight_jobs: 1, batch_records: 1, batch_bytes: 1 },
        security: Security::plaintext(),
        timing: Timing::default(),
    }
}
