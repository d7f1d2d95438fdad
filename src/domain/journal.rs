//! The journal: events in the order of the log, for everything that reports them to the outside.
//! This folder also has what [Kafka](kafka) has read and got. It may use `basics`, `jobs`, `workers` and `command`.
//!
//! `apply` appends entries; each sink reads from its replicated cursor. Sequence numbers are never reused and never
//! change. Entries that every registered sink has are dropped, except for the newest [`KEEP`].
//!
//! A sink is registered when its cursor is set for the first time: by `Delivered`, or for settlement by the first
//! leader that raises the epoch. Entries after its cursor are kept beyond [`KEEP`], up to [`JOURNAL_MAX`]; from then on
//! new submissions are refused. Jobs that were already accepted continue, and may fill the journal up to [`OVERRUN`]
//! times that limit. Then the oldest entries are dropped, and a sink that far behind sees [`Journal::first_seq`] jump
//! past its cursor.
//!
//! Invariants
//!
//! * Sequence numbers start at 1 and have no gaps, except for ranges that were skipped when a backup was restored, see
//!   [`crate::apply::restore`].
//! * A cursor never decreases and never exceeds the newest sequence number.

pub mod kafka;
pub mod sink_backlog;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::basics::cow_map::Map;
use crate::basics::ids::{JobId, WorkerId};
use crate::basics::time::Timestamp;
use crate::jobs::job::{Cause, JobState};
use crate::workers::worker::WorkerState;

/// Entries kept for readers without a cursor (server-sent events).
pub const KEEP: usize = 50_000;

/// Entries kept for lagging sinks. At this limit submissions are refused.
pub const JOURNAL_MAX: usize = 1_000_000;

/// At this many times [`JOURNAL_MAX`], entries are dropped even if a sink lacks them.
pub const OVERRUN: usize = 2;

named_enum! {
    /// A reader of the journal with a replicated cursor.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
    #[serde(rename_all = "snake_case")]
    pub enum Sink {
        Kafka = "kafka",
        /// Settlement. Its cursor says which entries are planned, see [`crate::money::chain`].
        Chain = "chain",
        History = "history",
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    pub seq: u64,
    pub at: Timestamp,
    /// Index and term of the log entry that caused it.
    pub index: u64,
    pub term: u64,
    pub event: Event,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Event {
    Job {
        job: JobId,
        state: JobState,
        attempt: u32,
        cause: Cause,
        worker: Option<WorkerId>,
    },
    Worker {
        worker: WorkerId,
        state: WorkerState,
    },
    WorkerGone {
        worker: WorkerId,
    },
    /// A Kafka record became a dead letter, whose id is this entry's sequence number.
    Letter,
    /// A dead letter is sent back to its topic.
    Replay {
        letter: u64,
    },
    /// A new worker registered.
    WorkerCame {
        worker: WorkerId,
    },
}

/// Cloning shares the entries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Journal {
    last_seq: u64,
    entries: Map<u64, Entry>,
    cursors: BTreeMap<Sink, u64>,
    pub(super) passed: Passed,
}

/// Sequence numbers that were skipped because a backup was restored. The entries that had them are unknown here, but
/// may be known outside.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Passed {
    /// First and last of each range, ascending. One per restore, as long as older entries are needed.
    pub ranges: Vec<(u64, u64)>,
    /// The next entry takes its sequence number from the clock, which skips all numbers that may be known outside.
    pub due: bool,
}

/// Sequence numbers per second since 1970, when one is taken from the clock: more than a cluster uses, and few enough
/// that all are exact in a double until 2242.
const PER_SECOND: u64 = 1 << 20;

impl Journal {
    /// Sequence number of the newest entry; 0 before the first one.
    pub fn last_seq(&self) -> u64 {
        self.last_seq
    }

    /// Sequence number of the oldest entry kept; [`Self::last_seq`] + 1 if there is none.
    pub fn first_seq(&self) -> u64 {
        self.entries.first().map_or(self.last_seq + 1, |(seq, _)| *seq)
    }

    pub(super) fn newest(&self) -> Option<&Entry> {
        self.entries.get(&self.last_seq)
    }

    /// At most `limit` entries after `seq`, oldest first.
    pub fn after(&self, seq: u64, limit: usize) -> Vec<Entry> {
        self.entries.after(Some(seq)).take(limit).map(|(_, entry)| entry.clone()).collect()
    }

    /// Entries after `seq` through `last`, oldest first.
    pub(super) fn after_while(&self, seq: u64, last: u64) -> impl Iterator<Item = &Entry> {
        self.entries.after(Some(seq)).map(|(_, entry)| entry).take_while(move |entry| entry.seq <= last)
    }

    /// Number of entries that the slowest sink lacks; 0 without sinks.
    pub fn undelivered(&self) -> u64 {
        self.slowest().map_or(0, |(_, cursor)| self.count_after(cursor))
    }

    /// Number of entries ever written after `cursor`.
    pub fn count_after(&self, cursor: u64) -> u64 {
        self.count_between(cursor, self.last_seq)
    }

    /// Number of entries ever written after `after`, up to `through`.
    pub fn count_between(&self, after: u64, through: u64) -> u64 {
        let within = |(first, last): &(u64, u64)| (through.min(*last) + 1).saturating_sub((after + 1).max(*first));
        through.saturating_sub(after).saturating_sub(self.passed.ranges.iter().map(within).sum())
    }

    /// Whether higher sequence numbers may be known outside: a backup was restored, and no entry was written since.
    pub fn may_reuse_numbers(&self) -> bool {
        self.passed.due
    }

    /// Time of the first entry that some sink lacks; `None` if no sink lags.
    pub(super) fn undelivered_since(&self) -> Option<Timestamp> {
        self.first_after(self.slowest()?.1)
    }

    /// Time of the first entry that this sink lacks.
    pub(super) fn lacking_since(&self, sink: Sink) -> Option<Timestamp> {
        self.first_after(self.cursor(sink)?)
    }

    /// Time of the first entry after `cursor`; `None` if there is none.
    pub fn first_after(&self, cursor: u64) -> Option<Timestamp> {
        self.entries.after(Some(cursor)).next().map(|(_, entry)| entry.at)
    }

    /// The slowest sink and its cursor.
    pub(super) fn slowest(&self) -> Option<(Sink, u64)> {
        self.cursors().min_by_key(|(_, cursor)| *cursor)
    }

    /// The cursor of a sink; `None` if it is not registered.
    pub fn cursor(&self, sink: Sink) -> Option<u64> {
        self.cursors.get(&sink).copied()
    }

    /// All registered sinks and their cursors.
    pub fn cursors(&self) -> impl Iterator<Item = (Sink, u64)> {
        self.cursors.iter().map(|(sink, cursor)| (*sink, *cursor))
    }

    /// Number of entries kept.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn is_empty(&self) -> bool {
        self.entries.len() == 0
    }

    pub(super) fn append(&mut self, at: Timestamp, index: u64, term: u64, event: Event) {
        if std::mem::take(&mut self.passed.due) {
            let begin = (at.0 / 1_000).saturating_mul(PER_SECOND).max(self.last_seq);
            if begin > self.last_seq {
                self.passed.ranges.push((self.last_seq + 1, begin));
            }
            self.last_seq = begin;
        }
        self.last_seq += 1;
        self.entries.insert(self.last_seq, Entry { seq: self.last_seq, at, index, term, event });
    }

    /// Moves a cursor forward; `false` if it is there already.
    pub(super) fn deliver(&mut self, sink: Sink, through: u64) -> bool {
        match self.cursors.get_mut(&sink) {
            Some(cursor) if *cursor >= through => false,
            Some(cursor) => {
                *cursor = through;
                true
            }
            None => {
                self.cursors.insert(sink, through);
                true
            }
        }
    }

    /// Unregisters a sink; `false` if it is not registered.
    pub(super) fn forget_sink(&mut self, sink: Sink) -> bool {
        self.cursors.remove(&sink).is_some()
    }

    /// Drops entries that nobody needs, and those beyond the limit.
    pub(super) fn trim(&mut self, keep: usize, max: usize) {
        let delivered = self.slowest().map_or(u64::MAX, |(_, cursor)| cursor);
        while let Some((&oldest, _)) = self.entries.first() {
            let spare = self.entries.len() > keep && oldest <= delivered;
            if !spare && self.entries.len() <= max.saturating_mul(OVERRUN) {
                break;
            }
            self.entries.remove(&oldest);
        }
        let needed = self.first_seq().min(delivered);
        self.passed.ranges.retain(|(_, last)| *last >= needed);
    }

    pub(super) fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.entries.iter().map(|(_, entry)| entry)
    }

    /// Restores a journal; `None` if the parts contradict each other.
    pub(super) fn from_parts(
        last_seq: u64,
        cursors: BTreeMap<Sink, u64>,
        entries: Map<u64, Entry>,
        passed: Passed,
    ) -> Option<Self> {
        let sane = last_seq < u64::MAX / 2
            && passed.ranges.iter().all(|(first, last)| 0 < *first && first <= last && *last <= last_seq)
            && passed.ranges.is_sorted_by(|(_, before), (first, _)| before < first);
        let cursors_fit = cursors.values().all(|cursor| *cursor <= last_seq);
        let journal = Self { last_seq, entries, cursors, passed };
        (sane && cursors_fit && journal.is_contiguous()).then_some(journal)
    }

    /// Whether no entry is missing between the first and the newest number.
    fn is_contiguous(&self) -> bool {
        let mut before = None;
        for (seq, entry) in self.entries.iter() {
            let follows = before.is_none_or(|before| self.count_between(before, *seq) == 1);
            let passed = self.passed.ranges.iter().any(|(first, last)| (*first..=*last).contains(seq));
            if *seq == 0 || *seq > self.last_seq || entry.seq != *seq || !follows || passed {
                return false;
            }
            before = Some(*seq);
        }
        before.is_none_or(|newest| self.count_between(newest, self.last_seq) == 0)
    }
}
