//! Replicated state of Kafka: intake offsets and dead letters.
//!
//! Offsets are committed together with the jobs from those records, so a new leader continues exactly where the log
//! ends. A record that cannot become a job is a *dead letter*: one command moves the offset past it and adds it to
//! the queue and the journal, so it neither blocks the partition nor gets lost.
//!
//! Invariants
//!
//! * A partition's next offset only grows, except by [`Command::SeekIntake`] and [`Command::ResetIntake`], which an
//!   operator sends.
//! * All offsets are of one Kafka cluster, whose id is recorded.
//! * Nothing is taken from a stuck partition until one of these two commands.
//! * The id of a dead letter is the number of the journal entry that published it; ids ascend.
//! * Dead letters are limited in number and bytes. At the limit the oldest published ones are dropped; if none is
//!   published, intake waits for Kafka.
//!
//! Absent: connections, lag and high watermarks, which are local to each node.
//!
//! [`Command::SeekIntake`]: crate::Command::SeekIntake
//! [`Command::ResetIntake`]: crate::Command::ResetIntake

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::Event;
use crate::basics::cow_map::Map;
use crate::basics::time::Timestamp;
use crate::command::Rejection;
use crate::jobs::messages::Submit;

/// Maximum size of key, value and headers in a dead letter. A value that does not fit is left out entirely.
pub const LETTER_BYTES: usize = 1 << 20;

/// A partition of a topic.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Partition {
    pub topic: Box<str>,
    pub number: u32,
}

/// Records read from one partition. Jobs, dead letters and offset are committed together.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ingest {
    /// Id of the Kafka cluster. The first one is recorded; another is refused.
    pub cluster: String,
    pub partition: Partition,
    /// The offset from which the sender expects to continue. If the replicated offset is lower, an operator has
    /// moved it: then nothing is taken, and the reply has the replicated offset.
    pub from: u64,
    /// Ascending by offset. Those below the replicated offset are skipped, since they were taken before.
    pub items: Vec<Item>,
    /// The offset after all items. Greater than the last offset + 1 if the broker left a gap.
    pub next: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Item {
    pub offset: u64,
    pub content: IntakeItem,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum IntakeItem {
    Job(Box<Submit>),
    Letter(Box<DeadLetter>),
}

/// The result of an [`Ingest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ingested {
    /// The partition's next offset.
    pub next: u64,
    /// Why the job at `next` was refused. Nothing after it was taken. `None`: everything was taken.
    pub refused: Option<Box<Rejection>>,
}

/// A header of a record. Names may repeat, and a value may be absent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    pub name: Box<str>,
    #[serde(with = "serde_bytes")]
    pub value: Option<Vec<u8>>,
}

/// A record that could not become a job, unchanged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadLetter {
    pub partition: Partition,
    pub offset: u64,
    /// The record's own timestamp, in milliseconds since 1970.
    pub timestamp_ms: Option<u64>,
    #[serde(with = "serde_bytes")]
    pub key: Option<Vec<u8>>,
    #[serde(with = "serde_bytes")]
    pub value: Option<Vec<u8>>,
    pub headers: Vec<Header>,
    /// Size of a value that is too large to be kept; `value` is `None` then. 0: `value` is complete.
    pub left_out: u64,
    /// A stable code for programs.
    pub code: Box<str>,
    /// An explanation for people.
    pub message: Box<str>,
    /// How often the record was tried: 1, plus 1 for each replay.
    pub attempts: u32,
    /// When it first failed, if it was replayed.
    pub first_failed_at: Option<Timestamp>,
}

impl DeadLetter {
    /// Size beyond the fixed part, in bytes.
    pub fn size(&self) -> usize {
        let bytes = |field: &Option<Vec<u8>>| field.as_ref().map_or(0, Vec::len);
        let headers: usize = self.headers.iter().map(|header| header.name.len() + bytes(&header.value)).sum();
        bytes(&self.key) + bytes(&self.value) + headers + self.message.len() + self.code.len()
    }
}

/// A dead letter in the queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueuedDeadLetter {
    /// Number of the journal entry that publishes it.
    pub id: u64,
    pub failed_at: Timestamp,
    pub letter: Arc<DeadLetter>,
    /// Number of the journal entry that sends it back to its topic. It leaves the queue when that entry is
    /// published.
    pub replay: Option<u64>,
}

/// The kind of output record that a journal entry becomes, each with its own topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OutputTopic {
    Results,
    Workers,
    DeadLetters,
    /// Dead letters that are sent back to their original topics.
    Replays,
}

impl OutputTopic {
    /// The output of an event; `None` if it is not published.
    pub fn of(event: &Event) -> Option<Self> {
        match event {
            Event::Job { state, .. } if state.is_final() => Some(Self::Results),
            Event::Job { cause: crate::jobs::job::Cause::Awarded, .. }
            | Event::Worker { .. }
            | Event::WorkerCame { .. }
            | Event::WorkerGone { .. } => Some(Self::Workers),
            Event::Job { .. } => None,
            Event::Letter => Some(Self::DeadLetters),
            Event::Replay { .. } => Some(Self::Replays),
        }
    }
}

/// Offset and counters of a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Intake {
    /// The offset at which reading continues.
    pub next: u64,
    /// Records that created a job.
    pub jobs: u64,
    /// Records that repeated an earlier submission.
    pub repeats: u64,
    pub letters: u64,
    /// Kafka did not have the offset `next`, probably because the topic was recreated. Once the new topic has grown
    /// that far, the offset exists again, but with unread records before it. So the fact is kept for later leaders.
    pub stuck: bool,
}

/// An offset of each partition, and the leader epoch of the record before it.
pub(crate) type Epochs = BTreeMap<Partition, (u64, i32)>;

/// The replicated state of Kafka.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Kafka {
    pub(crate) cluster: Option<Box<str>>,
    pub(crate) intake: BTreeMap<Partition, Intake>,
    /// Number of published records by output.
    pub(crate) published: BTreeMap<OutputTopic, u64>,
    pub(crate) letters: Map<u64, QueuedDeadLetter>,
    pub(crate) letter_bytes: usize,
    pub(crate) epochs: Epochs,
}

impl Kafka {
    /// Id of the Kafka cluster that the offsets belong to; `None` before the first record.
    pub fn cluster(&self) -> Option<&str> {
        self.cluster.as_deref()
    }

    /// All partitions that were ever read.
    pub fn intake(&self) -> impl Iterator<Item = (&Partition, &Intake)> {
        self.intake.iter()
    }

    pub fn intake_of(&self, partition: &Partition) -> Option<Intake> {
        self.intake.get(partition).copied()
    }

    pub fn next_offset(&self, partition: &Partition) -> Option<u64> {
        self.intake_of(partition).map(|intake| intake.next)
    }

    /// An offset that was read up to, and the leader epoch of the record before it. Kafka can tell whether that record
    /// was replaced since.
    pub fn epoch(&self, partition: &Partition) -> Option<(u64, i32)> {
        self.epochs.get(partition).copied()
    }

    /// Number of records published to an output, as far as the cursor knows.
    pub fn published(&self, lane: OutputTopic) -> u64 {
        self.published.get(&lane).copied().unwrap_or(0)
    }

    pub fn letter(&self, id: u64) -> Option<&QueuedDeadLetter> {
        self.letters.get(&id)
    }

    /// Dead letters after `cursor`, oldest first.
    pub fn letters_after(&self, cursor: Option<u64>) -> impl Iterator<Item = &QueuedDeadLetter> {
        self.letters.after(cursor).map(|(_, dead)| dead)
    }

    pub fn letters(&self) -> usize {
        self.letters.len()
    }

    pub fn letter_bytes(&self) -> usize {
        self.letter_bytes
    }

    /// Restores stored data.
    pub(crate) fn from_parts(
        cluster: Option<Box<str>>,
        intake: BTreeMap<Partition, Intake>,
        published: BTreeMap<OutputTopic, u64>,
        letters: Map<u64, QueuedDeadLetter>,
        epochs: Epochs,
    ) -> Self {
        let letter_bytes = letters.iter().map(|(_, dead)| dead.letter.size()).sum();
        Self { cluster, intake, published, letters, letter_bytes, epochs }
    }

    pub(crate) fn add(&mut self, dead: QueuedDeadLetter) {
        self.letter_bytes += dead.letter.size();
        self.letters.insert(dead.id, dead);
    }

    pub(crate) fn remove(&mut self, id: u64) -> Option<QueuedDeadLetter> {
        let dead = self.letters.remove(&id)?;
        self.letter_bytes -= dead.letter.size();
        Some(dead)
    }
}
