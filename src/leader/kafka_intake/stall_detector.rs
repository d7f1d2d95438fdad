//! Detects partitions that are not fetched any more although the broker has more records.
//!
//! librdkafka fetches each partition separately. After an outage, it was seen to continue with all partitions but one,
//! forever and without an error; a new client reads that one again. But the broker may also be slow, or hold records
//! back because of an open transaction. So each replacement of the client that did not help doubles the time until the
//! next.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ciro_domain::journal::kafka::Partition;

/// How long a partition must have stalled before the client is replaced: first and longest time.
const STALL_LIMIT: Duration = Duration::from_secs(15);
const STALL_LIMIT_MAX: Duration = Duration::from_secs(600);

#[derive(Debug)]
pub(super) struct StallDetector {
    /// Partitions that make no progress: the next offset of each, and since when.
    stalled: BTreeMap<Partition, (u64, Instant)>,
    limit: Duration,
}

impl Default for StallDetector {
    fn default() -> Self {
        Self { stalled: BTreeMap::new(), limit: STALL_LIMIT }
    }
}

impl StallDetector {
    /// Returns a partition that has stalled for too long. `not_at_end` has the partitions whose next offset differs
    /// from the broker's end offset, with the next offset.
    pub fn find(&mut self, not_at_end: Vec<(Partition, u64)>, now: Instant) -> Option<Partition> {
        let before = std::mem::take(&mut self.stalled);
        let stand = |(partition, at): (Partition, u64)| {
            let since = before.get(&partition).filter(|(stood, _)| *stood == at).map_or(now, |(_, since)| *since);
            (partition, (at, since))
        };
        self.stalled = not_at_end.into_iter().map(stand).collect();
        let stands = |since: Instant| now.saturating_duration_since(since) >= self.limit;
        let found = self.stalled.iter().find(|(_, (_, since))| stands(*since)).map(|(partition, _)| partition.clone());
        if found.is_some() {
            self.stalled.clear();
            self.limit = (self.limit * 2).min(STALL_LIMIT_MAX);
        } else if self.stalled.is_empty() {
            self.limit = STALL_LIMIT;
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use ciro_base::clock;

    use super::*;

    #[test]
    fn a_partition_that_stands_still_is_found_after_a_time_that_doubles() {
        let start = clock::instant();
        let at = |secs| start + Duration::from_secs(secs);
        let partition = |number| Partition { topic: "jobs".into(), number };
        let mut detector = StallDetector::default();
        let mut look = |zero, one, secs| detector.find(vec![(partition(0), zero), (partition(1), one)], at(secs));
        assert_eq!([look(7, 1, 0), look(7, 2, 10)], [None, None]);
        assert_eq!(look(7, 3, 15), Some(partition(0)), "the other partition advances");
        assert_eq!([look(7, 4, 16), look(7, 5, 31)], [None, None], "the time limit has doubled");
        assert_eq!(look(7, 6, 46), Some(partition(0)));
        assert_eq!(detector.find(vec![], at(47)), None, "everything was read");
        let mut look = |secs| detector.find(vec![(partition(0), 9)], at(secs));
        assert_eq!([look(50), look(65)], [None, Some(partition(0))]);
    }
}
