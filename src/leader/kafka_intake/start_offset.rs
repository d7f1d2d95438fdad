//! Decides where reading a partition begins, from the replicated offset and the offsets that the broker has.

use ciro_domain::journal::kafka::{Intake, Partition};
use ciro_kafka::{OffsetRange, Start};

/// Where reading a partition begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StartOffset {
    At(u64),
    /// The broker does not have the next offset.
    OutOfRange {
        next: u64,
        low: u64,
        high: u64,
    },
    /// The log records that the partition is stuck at this offset.
    Stuck(u64),
}

/// `known` is the replicated offset, `None` if the partition was never read. `begun`: other partitions of the topic
/// were read before.
///
/// A partition that was added to a topic later begins with its first record, whatever the configuration says: somebody
/// may have written to it before it was discovered.
pub(super) fn start_offset(known: Option<Intake>, watermarks: &OffsetRange, from: Start, begun: bool) -> StartOffset {
    let OffsetRange { low, high, .. } = *watermarks;
    match (known, from) {
        (Some(Intake { next, .. }), _) if !(low..=high).contains(&next) => StartOffset::OutOfRange { next, low, high },
        (Some(Intake { next, stuck: true, .. }), _) => StartOffset::Stuck(next),
        (Some(Intake { next, .. }), _) => StartOffset::At(next),
        (None, Start::Latest) if !begun => StartOffset::At(high),
        (None, _) => StartOffset::At(low),
    }
}

/// The alarm text for a partition whose next offset the broker does not have.
pub(super) fn out_of_range(partition: &Partition, next: u64, low: u64, high: u64) -> String {
    let Partition { topic, number } = partition;
    format!(
        "{topic}/{number} has the offsets {low} to {high}, but {next} is the next to read: choose an offset with \
         `ciro-coordinator kafka seek`"
    )
}

/// The alarm text if the broker has the offset by now.
pub(super) fn was_out_of_range(partition: &Partition, next: u64) -> String {
    let Partition { topic, number } = partition;
    format!(
        "{topic}/{number} did not have offset {next}, the next to read. If it exists now, the topic was created again, \
         and earlier records were not read: choose an offset with `ciro-coordinator kafka seek`"
    )
}

/// The alarm text if the brokers have replaced records that were already read.
pub(super) fn truncated(partition: &Partition, next: u64, from: u64) -> String {
    let Partition { topic, number } = partition;
    format!(
        "{topic}/{number} was read up to offset {next}, but the brokers lost records and have others from offset \
         {from} on, as after an unclean leader election. To read those, run `ciro-coordinator kafka seek {topic} \
         {number} {from}`"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn watermarks(low: u64, high: u64) -> OffsetRange {
        OffsetRange { partition: Partition { topic: "jobs".into(), number: 0 }, low, high }
    }

    #[test]
    fn the_replicated_offset_always_decides_where_to_continue() {
        let at = |next| Some(Intake { next, ..Intake::default() });
        for from in [Start::Earliest, Start::Latest] {
            assert_eq!(start_offset(at(5), &watermarks(5, 9), from, true), StartOffset::At(5));
            assert_eq!(start_offset(at(9), &watermarks(5, 9), from, true), StartOffset::At(9), "everything was read");
            let (low, high) = (5, 9);
            assert_eq!(
                start_offset(at(4), &watermarks(5, 9), from, true),
                StartOffset::OutOfRange { next: 4, low, high }
            );
            assert_eq!(
                start_offset(at(10), &watermarks(5, 9), from, true),
                StartOffset::OutOfRange { next: 10, low, high }
            );
            let stuck = Some(Intake { next: 9, stuck: true, ..Intake::default() });
            assert_eq!(
                start_offset(stuck, &watermarks(5, 9), from, true),
                StartOffset::Stuck(9),
                "a topic that has grown past the offset stays stuck"
            );
        }
    }

    #[test]
    fn a_new_partition_begins_where_the_configuration_says_unless_it_was_added_later() {
        assert_eq!(start_offset(None, &watermarks(5, 9), Start::Earliest, false), StartOffset::At(5));
        assert_eq!(start_offset(None, &watermarks(5, 9), Start::Latest, false), StartOffset::At(9));
        assert_eq!(start_offset(None, &watermarks(5, 9), Start::Latest, true), StartOffset::At(5));
    }
}
