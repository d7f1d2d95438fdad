//! Helpers for tests, also those of other crates.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a failed expectation is the message of a test")]

pub mod hostile;

use std::time::Duration;

use ciro_base::clock;
use ciro_domain::journal::kafka::Partition;

use crate::{Reader, Record};

/// Longer than any wait in tests takes, even on a busy machine.
pub const SOON: Duration = Duration::from_secs(30);

/// Reads until there are `count` records, or the time is up.
pub async fn read(reader: &mut Reader, count: usize) -> Vec<Record> {
    let mut records = vec![];
    let until = clock::instant() + SOON;
    while records.len() < count && clock::instant() < until {
        records.extend(read_once(reader, count - records.len(), 1 << 20, Duration::from_secs(1)).await);
    }
    records
}

/// Reads again after a passing error, as the intake does. The library reports that all brokers are down also when it
/// has only closed its first connection before the next one is open.
pub async fn read_once(reader: &mut Reader, most: usize, bytes: usize, wait: Duration) -> Vec<Record> {
    let until = clock::instant() + SOON;
    loop {
        match reader.read(most, bytes, wait).await {
            Err(error) if error.is_retryable() && clock::instant() < until => {}
            read => return read.unwrap(),
        }
    }
}

/// Reads the first `written` records of a partition and makes the reader believe that two more came from the same
/// partition leader. The mock broker cannot lose records, so these two never exist.
pub async fn read_two_more(reader: &mut Reader, partition: &Partition, written: u64) {
    reader.assign(&[(partition.clone(), 0)]).await.unwrap();
    read(reader, usize::try_from(written).unwrap()).await;
    let (behind, epoch) = reader.epochs[partition];
    assert_eq!(behind, written);
    reader.epochs.insert(partition.clone(), (written + 2, epoch));
}
