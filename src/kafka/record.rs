//! Records that are read from or written to Kafka, byte for byte.

use ciro_domain::journal::kafka::{Header, Partition};

use super::OffsetRange;

/// The maximum number of headers per record. If a record has more, none is read. An empty header takes 2 bytes in Kafka
/// and 40 in memory.
pub const HEADERS_MAX: usize = 256;

/// A record that was read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    pub partition: Partition,
    pub offset: u64,
    /// The record's timestamp, in ms since 1970.
    pub timestamp_ms: Option<u64>,
    /// `None` differs from an empty key; the same holds for `value`.
    pub key: Option<Vec<u8>>,
    pub value: Option<Vec<u8>>,
    pub headers: Vec<Header>,
    /// The number of headers missing in `headers`: those whose names are not UTF-8, or all if there are more than
    /// [`HEADERS_MAX`].
    pub unreadable_headers: usize,
}

impl Record {
    /// Its size in memory: key, value and headers, and the overhead of each header.
    pub fn size(&self) -> usize {
        size(self.key.as_deref(), self.value.as_deref(), &self.headers) + self.headers.len() * size_of::<Header>()
    }

    /// Whether the headers were not read because there are too many. Their content is then unknown.
    pub fn has_too_many_headers(&self) -> bool {
        self.unreadable_headers > HEADERS_MAX
    }
}

/// A record to write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    pub topic: String,
    /// `None`: chosen by the key, with the hash that Java clients use, or at random without a key.
    pub partition: Option<u32>,
    pub key: Option<Vec<u8>>,
    pub value: Option<Vec<u8>>,
    pub headers: Vec<Header>,
}

impl Message {
    /// The size of key, value and headers.
    pub fn size(&self) -> usize {
        size(self.key.as_deref(), self.value.as_deref(), &self.headers)
    }
}

/// The position of a record in its topic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecordPosition {
    pub partition: u32,
    pub offset: u64,
}

/// The current state of a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicState {
    /// The id of the Kafka cluster that answered.
    pub cluster_id: String,
    /// Sorted by number.
    pub partitions: Vec<OffsetRange>,
}

/// The last journal entry whose records were published, according to the last committed transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PublishedSeq {
    /// The journal's name; empty if unknown.
    pub journal: String,
    pub through: u64,
}

/// The published sequence number stored in a Kafka cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PublishedSeqStatus {
    pub cluster_id: String,
    /// `None` if there was no transaction yet, or the published sequence number has expired.
    pub published_seq: Option<PublishedSeq>,
}

fn size(key: Option<&[u8]>, value: Option<&[u8]>, headers: &[Header]) -> usize {
    let headers: usize =
        headers.iter().map(|header| header.name.len() + header.value.as_ref().map_or(0, Vec::len)).sum();
    key.map_or(0, <[u8]>::len) + value.map_or(0, <[u8]>::len) + headers
}
