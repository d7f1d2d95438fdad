//! Kafka as this node knows it at one moment: the replicated state and the node's own connection.
//!
//! The replicated part (offsets, dead letters, counts, cursor) is the same on every node at the same index. Each node
//! has its own connection, also a follower, so a follower that can not reach Kafka reports that before it has to lead.
//!
//! Status, statistics, health and metrics are all made from one [`Summary`], so that they can not disagree. Unknown
//! values are `None`, never 0.

use std::collections::BTreeMap;

use ciro_base::telemetry::alarms::DutyAlarm;
use ciro_base::telemetry::topic_rates::Traffic;
use ciro_domain::journal::Sink;
use ciro_domain::journal::kafka::{Intake, OutputTopic, Partition};
use ciro_domain::journal::sink_backlog::Backlog;
use ciro_domain::{State, Timestamp};
use ciro_kafka::{self as kafka, Topics};

use crate::Context;

/// This node's connection to Kafka, and how it is configured.
#[derive(Clone, Debug)]
pub struct LocalView {
    pub state: &'static str,
    pub bootstrap_servers: Vec<String>,
    pub mode: &'static str,
    pub delivery: &'static str,
    pub topics: Topics,
    /// Where reading begins in a partition that was never read.
    pub from: kafka::Start,
    pub cluster_id: Option<String>,
    pub brokers: Vec<String>,
    /// Low and high watermark of each partition of all configured topics.
    pub watermarks: BTreeMap<Partition, (u64, u64)>,
    /// Configured topics that do not exist.
    pub missing: Vec<String>,
    pub last_error: Option<String>,
    /// Alarms of this node's duties; only the leader has any.
    pub duty_alarms: Vec<DutyAlarm>,
    /// When the node last asked a broker.
    pub as_of: Option<Timestamp>,
}

/// One partition of a topic that is read.
#[derive(Clone, Debug)]
pub struct Reading {
    pub partition: Partition,
    /// Replicated; `None` if no record of the partition was ever read.
    pub intake: Option<Intake>,
    /// Low and high watermark.
    pub watermarks: Option<(u64, u64)>,
    /// The first offset to read in a partition that was never read, if this node knows it.
    pub begin: Option<u64>,
}

impl Reading {
    /// Number of unread records; `None` if this node does not know it.
    pub fn lag(&self) -> Option<u64> {
        let (_, high) = self.watermarks?;
        Some(high.saturating_sub(self.intake.map(|intake| intake.next).or(self.begin)?))
    }

    /// Records that were read: each made a job, repeated one, or became a dead letter.
    pub fn taken(&self) -> u64 {
        self.intake.map_or(0, |intake| intake.jobs.saturating_add(intake.repeats).saturating_add(intake.letters))
    }
}

#[derive(Clone, Debug)]
pub struct Summary {
    /// `None`: Kafka is disabled on this node.
    pub own: Option<LocalView>,
    /// The Kafka cluster that the replicated offsets belong to.
    pub recorded_cluster: Option<String>,
    pub readings: Vec<Reading>,
    pub published: BTreeMap<OutputTopic, u64>,
    pub letters: u64,
    pub letter_bytes: u64,
    pub cursor: Option<u64>,
    /// Events of the journal that are not delivered to Kafka yet.
    pub undelivered: u64,
    /// Time of the oldest undelivered event.
    pub waiting_since: Option<Timestamp>,
    /// Time of the log's clock, which also stamps the events.
    pub now: Timestamp,
    /// Usage of the limits on data that is kept until Kafka has it; `None` if nothing is kept for Kafka.
    pub kept: Option<Backlog>,
    /// Events that were dropped undelivered, because Kafka lagged for too long.
    pub lost: u64,
    pub applied_index: u64,
}

impl Summary {
    pub fn of(context: &Context) -> Self {
        let own = context.kafka.as_ref().map(own);
        let now = context.client.log_now();
        Self { now, ..context.client.read(|state| Self::from_parts(own, state)) }
    }

    pub fn from_parts(own: Option<LocalView>, state: &State) -> Self {
        let (kafka, journal) = (state.kafka(), state.journal());
        let cursor = journal.cursor(Sink::Kafka);
        let dropped = journal.first_seq().saturating_sub(1);
        // Without a cursor, delivery begins with the oldest event in the journal.
        let behind = cursor.unwrap_or(dropped);
        let wanted = cursor.is_some() || own.is_some();
        let all = [OutputTopic::Results, OutputTopic::Workers, OutputTopic::DeadLetters, OutputTopic::Replays];
        Self {
            readings: readings(own.as_ref(), state),
            own,
            recorded_cluster: kafka.cluster().map(str::to_owned),
            published: all.into_iter().map(|lane| (lane, kafka.published(lane))).collect(),
            letters: kafka.letters() as u64,
            letter_bytes: kafka.letter_bytes() as u64,
            cursor,
            undelivered: if wanted { journal.count_after(behind) } else { 0 },
            waiting_since: journal.first_after(behind).filter(|_| wanted),
            now: state.now(),
            kept: state.kept_for(Sink::Kafka),
            lost: cursor.map_or(0, |cursor| journal.count_between(cursor, dropped)),
            applied_index: state.applied(),
        }
    }

    /// connected, connecting, down or disabled.
    pub fn state(&self) -> &'static str {
        self.own.as_ref().map_or("disabled", |own| own.state)
    }

    /// Number of unread records of all partitions; `None` if it is not known for one of them.
    pub fn lag(&self) -> Option<u64> {
        self.readings.iter().map(Reading::lag).sum()
    }

    pub fn published(&self, lane: OutputTopic) -> u64 {
        self.published.get(&lane).copied().unwrap_or(0)
    }

    /// Records read from and written to each topic whose name this node knows.
    pub fn traffic(&self) -> BTreeMap<String, Traffic> {
        let mut topics: BTreeMap<String, Traffic> = BTreeMap::new();
        let mut add = |topic: &str, read: u64, written: u64| {
            let traffic = topics.entry(topic.to_owned()).or_default();
            traffic.read = traffic.read.saturating_add(read);
            traffic.written = traffic.written.saturating_add(written);
        };
        for reading in &self.readings {
            add(&reading.partition.topic, reading.taken(), 0);
        }
        if let Some(LocalView { topics, .. }) = &self.own {
            add(&topics.jobs, 0, self.published(OutputTopic::Replays));
            add(&topics.results, 0, self.published(OutputTopic::Results));
            add(&topics.workers, 0, self.published(OutputTopic::Workers));
            add(&topics.dead_letters(), 0, self.published(OutputTopic::DeadLetters));
        }
        topics
    }
}

/// All partitions that were ever read, and the unread ones of the job topic that this node sees.
fn readings(own: Option<&LocalView>, state: &State) -> Vec<Reading> {
    let mut all: BTreeMap<Partition, Reading> = BTreeMap::new();
    for (partition, intake) in state.kafka().intake() {
        let reading = Reading { partition: partition.clone(), intake: Some(*intake), watermarks: None, begin: None };
        all.insert(partition.clone(), reading);
    }
    let Some(own) = own else { return all.into_values().collect() };
    for (partition, watermarks) in &own.watermarks {
        // With `Start::Latest`, reading begins at the end that the leader sees first, which this node does not know.
        let begin = (own.from == kafka::Start::Earliest).then_some(watermarks.0);
        match all.get_mut(partition) {
            Some(reading) => reading.watermarks = Some(*watermarks),
            None if *partition.topic == *own.topics.jobs => {
                let partition = partition.clone();
                all.insert(
                    partition.clone(),
                    Reading { partition, intake: None, watermarks: Some(*watermarks), begin },
                );
            }
            None => {}
        }
    }
    all.into_values().collect()
}

fn own(handle: &kafka::Handle) -> LocalView {
    let (view, options) = (handle.view(), handle.options());
    LocalView {
        state: view.state.as_str(),
        bootstrap_servers: options.bootstrap_servers.clone(),
        mode: options.mode.as_str(),
        delivery: options.delivery.as_str(),
        topics: options.topics.clone(),
        from: options.intake.from,
        cluster_id: view.cluster_id,
        brokers: view.brokers,
        watermarks: view
            .watermarks
            .into_iter()
            .map(|watermarks| (watermarks.partition, (watermarks.low, watermarks.high)))
            .collect(),
        missing: view.missing,
        last_error: view.last_error,
        duty_alarms: view.alarms,
        as_of: view.as_of,
    }
}
