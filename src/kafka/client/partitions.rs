//! Partitions and offsets, converted from and to librdkafka's types.

use ciro_domain::journal::kafka::Partition;
use rdkafka::{Offset, TopicPartitionList};

use super::errors;
use crate::Error;

pub(super) fn partition(topic: &str, number: i32) -> Partition {
    Partition { topic: topic.into(), number: u32::try_from(number).unwrap_or_default() }
}

pub(super) fn offsets(at: &[(Partition, u64)]) -> Result<TopicPartitionList, Error> {
    let mut list = TopicPartitionList::with_capacity(at.len());
    for (partition, offset) in at {
        let offset = Offset::Offset(i64::try_from(*offset).unwrap_or(i64::MAX));
        list.add_partition_offset(&partition.topic, signed(partition.number), offset)
            .map_err(|error| errors::of(&error, None, &partition.topic))?;
    }
    Ok(list)
}

pub(super) fn names(partitions: &[Partition]) -> TopicPartitionList {
    let mut list = TopicPartitionList::with_capacity(partitions.len());
    for partition in partitions {
        list.add_partition(&partition.topic, signed(partition.number));
    }
    list
}

pub(super) fn signed(number: u32) -> i32 {
    i32::try_from(number).unwrap_or(i32::MAX)
}
