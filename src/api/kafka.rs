//! Kafka over REST: status, statistics, dead letters, and changes to intake and delivery.
//!
//! Every node shows its own connection and the replicated state, see [`summary`]. Writes go through the log, so they
//! work on any node, also on one that is not connected to Kafka.

mod admin;
mod alarms;
mod dead_letters;
mod gauges;
mod summary;
#[cfg(test)]
mod tests;

use serde::Serialize;
use utoipa::ToSchema;
use warp::reply::Response;

pub use self::summary::Summary;

use super::problem::Problem;
use super::request::Request;
use super::route::Route;
use super::{Api, json_format, respond};
use alarms::Alarm;
use ciro_base::clock;
use ciro_base::telemetry::topic_rates::{self, Rate};
use ciro_domain::access::Right;
use ciro_domain::journal::kafka::OutputTopic;
use ciro_domain::state::LIMITS;
use summary::Reading;

pub fn routes() -> Vec<Route> {
    let mut routes = vec![
        Route::get(
            Right::Read,
            "/kafka/status",
            "Status of Kafka: connection, reading of jobs and delivery of events",
            status,
        )
        .fresh()
        .answers::<KafkaStatus>(200, "The connection is this node's own; the rest is the same on all nodes"),
        Route::get(Right::Read, "/kafka/stats", "Messages, lag and rates of each topic", stats)
            .fresh()
            .answers::<KafkaStats>(200, "The statistics"),
    ];
    routes.extend(dead_letters::routes());
    routes.extend(admin::routes());
    routes
}

#[derive(Serialize, ToSchema)]
struct KafkaStatus {
    /// State of this node's connection to Kafka.
    #[schema(pattern = "^(connected|connecting|down|disabled)$")]
    state: &'static str,
    bootstrap_servers: Vec<String>,
    /// embedded or external; null while disabled.
    mode: Option<&'static str>,
    /// at_least_once or exactly_once; null while disabled.
    delivery: Option<&'static str>,
    /// Id of the Kafka cluster to which this node is connected; null if it is not known.
    cluster_id: Option<String>,
    /// Id of the Kafka cluster to which the stored offsets belong; null before the first record was read.
    recorded_cluster_id: Option<String>,
    brokers: Vec<String>,
    topics: Option<TopicNames>,
    intake: Vec<IntakeBody>,
    /// Number of the newest event that Kafka has acknowledged.
    journal_cursor: Option<u64>,
    /// Number of events that Kafka has not acknowledged.
    undelivered: u64,
    /// Maximum of `undelivered`. Beyond it, new jobs are refused.
    undelivered_limit: u64,
    /// Number of dead letters in the queue.
    dead_letters: u64,
    dead_letter_bytes: u64,
    /// Problems that need an operator.
    alarms: Vec<Alarm>,
    /// Error of this node's last failed connection.
    last_error: Option<String>,
    /// When this node last got an answer from a broker.
    #[schema(format = DateTime)]
    as_of: Option<String>,
    applied_index: u64,
}

/// The topics that this node is configured with.
#[derive(Serialize, ToSchema)]
#[schema(as = KafkaTopics)]
struct TopicNames {
    jobs: String,
    workers: String,
    results: String,
    dead_letters: String,
}

#[derive(Serialize, ToSchema)]
#[schema(as = KafkaIntake)]
struct IntakeBody {
    topic: String,
    partition: u32,
    /// Offset of the next record to read; null if nothing of the partition was read yet.
    next_offset: Option<u64>,
    /// Oldest offset of the partition, as this node last saw it; null if it has not. `high_watermark` is the offset
    /// after the newest record.
    low_watermark: Option<u64>,
    high_watermark: Option<u64>,
    /// Number of unread records; null if it is not known.
    lag: Option<u64>,
    /// Number of records that became jobs.
    jobs: u64,
    /// Number of records for jobs that were already accepted.
    repeats: u64,
    /// Number of records that became dead letters.
    dead_letters: u64,
}

impl IntakeBody {
    fn of(reading: &Reading) -> Self {
        let intake = reading.intake.unwrap_or_default();
        Self {
            topic: reading.partition.topic.to_string(),
            partition: reading.partition.number,
            next_offset: reading.intake.map(|intake| intake.next),
            low_watermark: reading.watermarks.map(|(low, _)| low),
            high_watermark: reading.watermarks.map(|(_, high)| high),
            lag: reading.lag(),
            jobs: intake.jobs,
            repeats: intake.repeats,
            dead_letters: intake.letters,
        }
    }
}

#[derive(Serialize, ToSchema)]
struct KafkaStats {
    #[schema(pattern = "^(connected|connecting|down|disabled)$")]
    state: &'static str,
    topics: Vec<TopicFigures>,
    published: Published,
    applied_index: u64,
}

#[derive(Serialize, ToSchema)]
struct TopicFigures {
    topic: String,
    /// Number of records read: jobs, repeats and dead letters.
    messages_in: u64,
    /// Number of records whose delivery was recorded.
    messages_out: u64,
    /// Number of unread records; null if it is not known, or if the topic is only written.
    lag: Option<u64>,
    /// Records read and written per second, over the last minute; null during the first ten seconds.
    messages_per_second: Option<f64>,
    in_per_second: Option<f64>,
    out_per_second: Option<f64>,
}

/// Number of records written since the cluster was created, by type.
#[derive(Serialize, ToSchema)]
#[schema(as = KafkaPublished)]
struct Published {
    results: u64,
    workers: u64,
    dead_letters: u64,
    replays: u64,
}

async fn status(api: Api, _request: Request) -> Result<Response, Problem> {
    respond::json(&status_of(Summary::of(&api.context)))
}

fn status_of(summary: Summary) -> KafkaStatus {
    let own = summary.own.as_ref();
    KafkaStatus {
        state: summary.state(),
        bootstrap_servers: own.map(|own| own.bootstrap_servers.clone()).unwrap_or_default(),
        mode: own.map(|own| own.mode),
        delivery: own.map(|own| own.delivery),
        cluster_id: own.and_then(|own| own.cluster_id.clone()),
        brokers: own.map(|own| own.brokers.clone()).unwrap_or_default(),
        topics: own.map(|own| TopicNames {
            jobs: own.topics.jobs.clone(),
            workers: own.topics.workers.clone(),
            results: own.topics.results.clone(),
            dead_letters: own.topics.dead_letters(),
        }),
        intake: summary.readings.iter().map(IntakeBody::of).collect(),
        journal_cursor: summary.cursor,
        undelivered: summary.undelivered,
        undelivered_limit: LIMITS.journal_max as u64,
        dead_letters: summary.letters,
        dead_letter_bytes: summary.letter_bytes,
        alarms: summary.alarms(),
        last_error: own.and_then(|own| own.last_error.clone()),
        as_of: own.and_then(|own| own.as_of).map(json_format::time),
        applied_index: summary.applied_index,
        recorded_cluster_id: summary.recorded_cluster,
    }
}

async fn stats(api: Api, _request: Request) -> Result<Response, Problem> {
    respond::json(&stats_of(&Summary::of(&api.context)))
}

fn stats_of(summary: &Summary) -> KafkaStats {
    let traffic = summary.traffic();
    let rates = topic_rates::rates(clock::instant(), &traffic);
    let rate = |topic: &str, of: fn(&Rate) -> f64| rates.as_ref().and_then(|rates| rates.get(topic)).map(of);
    let topics = traffic.iter().map(|(topic, traffic)| TopicFigures {
        topic: topic.clone(),
        messages_in: traffic.read,
        messages_out: traffic.written,
        lag: lag_of(summary, topic),
        messages_per_second: rate(topic, |rate| rate.read + rate.written),
        in_per_second: rate(topic, |rate| rate.read),
        out_per_second: rate(topic, |rate| rate.written),
    });
    KafkaStats {
        state: summary.state(),
        topics: topics.collect(),
        published: Published {
            results: summary.published(OutputTopic::Results),
            workers: summary.published(OutputTopic::Workers),
            dead_letters: summary.published(OutputTopic::DeadLetters),
            replays: summary.published(OutputTopic::Replays),
        },
        applied_index: summary.applied_index,
    }
}

/// `None` if nothing is read from the topic, or the lag of one of its partitions is not known.
fn lag_of(summary: &Summary, topic: &str) -> Option<u64> {
    let mut of_topic = summary.readings.iter().filter(|reading| &*reading.partition.topic == topic).peekable();
    of_topic.peek()?;
    of_topic.map(Reading::lag).sum()
}
