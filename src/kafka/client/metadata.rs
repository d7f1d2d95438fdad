//! Queries topics: their partitions, and the offsets that these hold.

use std::thread;
use std::time::Duration;

use ciro_domain::journal::kafka::Partition;
use rdkafka::client::Client;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use rdkafka::metadata::MetadataPartition;
use rdkafka::{Offset, TopicPartitionList};

use super::blocking::{Deadline, STEP_MAX};
use super::context::ClientCallbacks;
use super::errors;
use crate::catch_panic::guarded;
use crate::{Error, OffsetRange, TopicState};

/// The maximum number of librdkafka's events that are handled in one call.
const EVENTS_AT_ONCE: usize = 64;

/// A topic according to the brokers.
pub(super) struct TopicMetadata {
    /// `host:port`.
    pub(super) brokers: Vec<String>,
    /// The numbers of its partitions; `None` if the topic does not exist.
    pub(super) partitions: Option<Vec<i32>>,
}

pub(super) fn survey(
    consumer: &BaseConsumer<ClientCallbacks>,
    topic: &str,
    deadline: &Deadline,
) -> Result<TopicState, Error> {
    let shape = shape(consumer, topic, deadline)?;
    let numbers = shape.partitions.ok_or_else(|| Error::NoTopic(topic.to_owned()))?;
    let cluster_id = cluster_id(consumer.client(), deadline)?;
    let partitions: Vec<_> = numbers.into_iter().map(|number| (topic.to_owned(), number)).collect();
    Ok(TopicState { cluster_id, partitions: watermarks(consumer, &partitions, deadline)?.ranges })
}

/// Requests a topic's partitions, without creating the topic.
pub(super) fn shape(
    consumer: &BaseConsumer<ClientCallbacks>,
    topic: &str,
    deadline: &Deadline,
) -> Result<TopicMetadata, Error> {
    let left = deadline.left()?;
    let asked = guarded(|| {
        let metadata = consumer.fetch_metadata(Some(topic), left)?;
        let brokers = metadata.brokers().iter().map(|broker| format!("{}:{}", broker.host(), broker.port())).collect();
        let found = metadata.topics().iter().find(|found| found.name() == topic).map(|found| {
            let mut numbers: Vec<i32> = found.partitions().iter().map(MetadataPartition::id).collect();
            numbers.sort_unstable();
            (numbers, found.error().map(Code::from))
        });
        Ok((brokers, found))
    });
    let (brokers, found) = asked
        .ok_or_else(|| Error::Refused("the brokers' answer cannot be read".to_owned()))?
        .map_err(|error| with_reason(consumer, &error, topic))?;
    let partitions = match found {
        Some((_, Some(Code::UnknownTopicOrPartition | Code::UnknownTopic))) | None => None,
        Some((numbers, None | Some(Code::NoError))) if !numbers.is_empty() => Some(numbers),
        // The topic is being created.
        Some((_, None | Some(Code::NoError | Code::LeaderNotAvailable))) => None,
        Some((_, Some(code))) => return Err(errors::error(code, None, topic)),
    };
    Ok(TopicMetadata { brokers, partitions })
}

/// The id of the Kafka cluster that answers now. `topic`: one that the client uses.
pub(super) fn answering(client: &Client<ClientCallbacks>, topic: &str, deadline: &Deadline) -> Result<String, Error> {
    // librdkafka caches the cluster's id, which may be of an earlier cluster. This request updates it.
    client.fetch_metadata(Some(topic), deadline.left()?).map_err(|error| errors::of(&error, None, topic))?;
    cluster_id(client, deadline)
}

/// The id of the Kafka cluster that answered last.
pub(super) fn cluster_id(client: &Client<ClientCallbacks>, deadline: &Deadline) -> Result<String, Error> {
    let id = ciro_kafka_native::cluster_id(client, deadline.left()?);
    id.ok_or_else(|| Error::Down("the brokers do not report their cluster id".to_owned()))
}

/// The offsets that partitions hold.
#[derive(Debug, Default)]
pub(super) struct Marks {
    pub(super) ranges: Vec<OffsetRange>,
    /// Partitions without a leader, whose offsets are unknown.
    pub(super) leaderless: Vec<Partition>,
}

/// Queries the offsets of partitions, with two requests per broker however many partitions there are.
pub(super) fn watermarks(
    consumer: &BaseConsumer<ClientCallbacks>,
    partitions: &[(String, i32)],
    deadline: &Deadline,
) -> Result<Marks, Error> {
    let mut watermarks = Marks::default();
    if partitions.is_empty() {
        return Ok(watermarks);
    }
    let low = ends(consumer, partitions, Offset::Beginning, deadline)?;
    let high = ends(consumer, partitions, Offset::End, deadline)?;
    for ((topic, number), (low, high)) in partitions.iter().zip(low.into_iter().zip(high)) {
        let partition = Partition { topic: topic.as_str().into(), number: u32::try_from(*number).unwrap_or_default() };
        match (low, high) {
            (Some(low), Some(high)) => watermarks.ranges.push(OffsetRange { partition, low, high: high.max(low) }),
            _ => watermarks.leaderless.push(partition),
        }
    }
    Ok(watermarks)
}

/// The first or last offset of each partition, in the order of `partitions`; `None` if it has no leader.
///
/// A partition whose leader has just moved fails the request for all of them. librdkafka then looks for the new leader,
/// but leaves it to the caller to ask again.
fn ends(
    consumer: &BaseConsumer<ClientCallbacks>,
    partitions: &[(String, i32)],
    end: Offset,
    deadline: &Deadline,
) -> Result<Vec<Option<u64>>, Error> {
    let mut asked = TopicPartitionList::with_capacity(partitions.len());
    for (topic, number) in partitions {
        asked.add_partition_offset(topic, *number, end).map_err(|error| errors::of(&error, None, topic))?;
    }
    let first = partitions.first().map_or("", |(topic, _)| topic);
    let found = loop {
        match consumer.offsets_for_times(asked.clone(), deadline.left()?) {
            Err(error) if error.rdkafka_error_code().is_some_and(errors::is_leader_moving) => {
                thread::sleep(deadline.step(STEP_MAX)?);
            }
            answer => break answer.map_err(|error| with_reason(consumer, &error, first))?,
        }
    };
    let offset = |(topic, number): &(String, i32)| {
        let element = found
            .find_partition(topic, *number)
            .ok_or_else(|| Error::Down(format!("no answer for {topic}/{number}")))?;
        match (element.error(), element.offset()) {
            (Err(error), _) if error.rdkafka_error_code() == Some(Code::LeaderNotAvailable) => Ok(None),
            (Err(error), _) => Err(errors::of(&error, None, topic)),
            (Ok(()), Offset::Offset(offset)) => Ok(Some(u64::try_from(offset).unwrap_or_default())),
            (Ok(()), _) => Err(Error::Down(format!("no offset of {topic}/{number}"))),
        }
    };
    partitions.iter().map(offset).collect()
}

/// Converts an error, with the reason that librdkafka reported.
fn with_reason(consumer: &BaseConsumer<ClientCallbacks>, error: &KafkaError, topic: &str) -> Error {
    errors::of(error, consumer.client().context().reason(), topic)
}

/// Handles the events of a client that reads nothing: log lines and errors.
pub(super) fn serve(consumer: &BaseConsumer<ClientCallbacks>) {
    for _ in 0..EVENTS_AT_ONCE {
        // The result does not tell whether a callback was called or no event was there.
        let _ = consumer.poll(Duration::ZERO);
    }
}
