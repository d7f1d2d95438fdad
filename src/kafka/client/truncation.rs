//! Detects that the broker replaced records that were already read.
//!
//! After an unclean leader election, a partition may lack its newest records and get new ones with the same offsets.
//! The next offset then exists, but the new records before it were never read. Kafka numbers its partition leaders
//! (*epochs*) and knows where the records of each epoch end. So the reader stores the epoch of the last record beside
//! the position, and compares it with the broker.
//!
//! The caller stores the epoch beside the replicated offset and tells it to a new reader ([`Reader::learn_epoch`]). A
//! reader that is told nothing detects only what happens after its first record.
//!
//! [`Reader::learn_epoch`]: super::Reader::learn_epoch

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ciro_base::clock;
use ciro_domain::journal::kafka::Partition;
use rdkafka::TopicPartitionList;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::message::Message;

use super::blocking::{Deadline, STEP_MAX};
use super::context::ClientCallbacks;
use super::partitions::{offsets, partition, signed};
use super::{errors, settings};
use crate::{Error, OffsetRange, Options};

/// The next offset of each partition, and the leader epoch of the record before it.
pub(super) type Epochs = BTreeMap<Partition, (u64, i32)>;

/// How long a fully read partition may take to report that it now ends earlier, besides twice the time that
/// its consumer took to start. That time grows with the distance to the brokers.
const SILENCE: Duration = Duration::from_secs(1);

/// Pause before a refused request is repeated.
const RETRY_DELAY: Duration = Duration::from_millis(5);

/// The offsets for whose preceding record an epoch is known, with that epoch. An epoch applies to offsets up to its own
/// position, not beyond.
pub(super) fn known(at: &[(Partition, u64)], epochs: &Epochs) -> Result<TopicPartitionList, Error> {
    let epoch = |partition, next| epochs.get(partition).filter(|(behind, _)| next <= *behind).map(|(_, epoch)| *epoch);
    let with: Vec<_> = at.iter().filter(|(partition, next)| epoch(partition, *next).is_some()).cloned().collect();
    let mut list = offsets(&with)?;
    for (partition, next) in &with {
        if let Some(epoch) = epoch(partition, *next) {
            ciro_kafka_native::set_leader_epoch(&mut list, &partition.topic, signed(partition.number), epoch);
        }
    }
    Ok(list)
}

/// Makes librdkafka compare the `known` epochs with the brokers before it reads on. It reports a difference as an
/// error.
pub(super) fn compare(
    consumer: &BaseConsumer<ClientCallbacks>,
    known: &TopicPartitionList,
    deadline: &Deadline,
) -> Result<(), Error> {
    while known.count() > 0 {
        let sought = consumer.seek_partitions(known.clone(), deadline.left()?);
        let sought = sought.map_err(|error| errors::of(&error, None, ""))?;
        let is_early = |error: rdkafka::error::KafkaError| error.rdkafka_error_code() == Some(Code::State);
        if !sought.elements().iter().any(|element| element.error().is_err_and(is_early)) {
            return Ok(());
        }
        std::thread::sleep(deadline.step(RETRY_DELAY)?);
    }
    Ok(())
}

/// Finds a partition whose records before the offset were replaced, and the first of the new ones.
///
/// To find that record, a consumer that may reset its position is started: it begins where the records differ.
pub(super) fn find(
    options: &Options,
    at: &[(Partition, u64)],
    epochs: &Epochs,
    watermarks: &[OffsetRange],
    deadline: &Deadline,
) -> Result<Option<Error>, Error> {
    let known = known(at, epochs)?;
    if known.count() == 0 {
        return Ok(None);
    }
    let created = clock::instant();
    let consumer: BaseConsumer<ClientCallbacks> = settings::consumer(options, Some(&options.intake_group()))
        .set("auto.offset.reset", "earliest")
        .create_with_context(ClientCallbacks::new("truncation"))
        .map_err(|error| errors::of(&error, None, ""))?;
    consumer.assign(&known).map_err(|error| errors::of(&error, None, ""))?;
    compare(&consumer, &known, deadline)?;
    let next: BTreeMap<&Partition, u64> = at.iter().map(|(partition, next)| (partition, *next)).collect();
    let is_asked = |one: &Partition| known.find_partition(&one.topic, signed(one.number)).is_some();
    let has_more = |mark: &&OffsetRange| next.get(&mark.partition).is_some_and(|next| *next < mark.high);
    let mut silent: BTreeSet<&Partition> =
        watermarks.iter().filter(has_more).map(|mark| &mark.partition).filter(|one| is_asked(one)).collect();
    let (begun, silence) = (clock::instant(), SILENCE + created.elapsed() * 2);
    while !silent.is_empty() || begun.elapsed() < silence {
        let Some(message) = consumer.poll(deadline.step(STEP_MAX)?) else { continue };
        let message = message.map_err(|error| errors::of(&error, None, ""))?;
        let partition = partition(message.topic(), message.partition());
        let from = u64::try_from(message.offset()).unwrap_or_default();
        silent.remove(&partition);
        match next.get(&partition) {
            Some(next) if from < *next => return Ok(Some(Error::Truncated { partition, next: *next, from })),
            _ => {}
        }
    }
    Ok(None)
}
