//! The archive of finished jobs.
//!
//! The newest finished jobs stay in memory. When there is one batch more than `State::memory_limits` allows, the
//! oldest jobs that every sink has are *sealed* into a segment: a numbered sequence of bytes that never changes and is
//! the same on every node. The state keeps only the metadata of segments. The caller of `apply` takes the bytes
//! (`State::take_sealed`) and writes them to disk before the log entries are purged; replaying the log makes them
//! again.
//!
//! Jobs with unfinished settlement stay in memory, because a segment cannot be updated. Their number is bounded. If
//! memory is full of them, they are archived nevertheless.
//!
//! Retention removes the oldest segments ([`Retain::Drop`]), and old jobs that are still in memory
//! ([`Retain::Expire`]).
//!
//! Invariants
//!
//! * Segments are numbered from 1 without gaps; only the oldest are removed.
//! * A segment is sealed when it is full, or its jobs are very large. So there are no large numbers of small
//!   segments.
//! * `apply` never reads a segment. Of an archived job it knows the id and the fingerprint, if the job was
//!   submitted with an idempotency key.

mod sealing;
mod segment;

use std::sync::Arc;

use serde::{Deserialize, Serialize};

pub(crate) use segment::seal;
pub use segment::{Archived, Damage, Entry, HEAD, Head, head, index, record};

use crate::basics::cow_map::Map;
use crate::basics::ids::Digest;
use crate::basics::time::Timestamp;
use crate::jobs::job::JobState;

/// The final states, in the order in which they are counted.
pub const FINAL: [JobState; 3] = [JobState::Completed, JobState::Failed, JobState::Cancelled];

/// Maximum size of a segment, in bytes. Readers hold a whole segment in memory.
pub const LENGTH_MAX: u64 = 64 << 20;

/// Retention commands of the leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Retain {
    /// Sets how many finished jobs stay in memory, and how many are archived together, within
    /// [`super::LIMITS`].
    Hold { hot: u32, batch: u32 },
    /// Removes the segments up to this number.
    Drop { through: u64 },
    /// Removes jobs in memory that ended before this time, oldest first, a limited number per command.
    Expire { before: Timestamp },
}

/// Metadata of a segment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Segment {
    pub number: u64,
    /// Digest of the whole segment.
    pub sha256: Digest,
    pub bytes: u64,
    /// Number of jobs by final state, see [`FINAL`].
    pub jobs: [u64; 3],
    /// End time of the first and the last job.
    pub first: Timestamp,
    pub last: Timestamp,
}

impl Segment {
    pub fn count(&self) -> u64 {
        self.jobs.iter().sum()
    }

    /// The file name, the same on every node.
    pub fn name(&self) -> String {
        let digest = self.sha256.to_string();
        format!("{:010}-{}.seg", self.number, digest.get(2..18).unwrap_or_default())
    }
}

/// A segment with its bytes, to be written to disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SealedSegment {
    pub segment: Arc<Segment>,
    pub bytes: Arc<[u8]>,
}

/// Metadata of the archive.
#[derive(Clone, Debug, Default)]
pub struct Archive {
    /// See [`Retain::Hold`]; `None`: as in [`super::Limits`].
    pub(crate) hold: Option<(u32, u32)>,
    segments: Map<u64, Arc<Segment>>,
    jobs: [u64; 3],
    bytes: u64,
    /// Number of the newest segment ever sealed.
    last: u64,
    /// Segments up to this number were removed.
    dropped: u64,
    /// Jobs removed from segments and from memory.
    pub(crate) removed_total: u64,
    /// Sealed segments that were not taken yet. They are taken after every record, so snapshots do not have them.
    fresh: Vec<SealedSegment>,
}

impl Archive {
    /// `None` if the parts contradict each other.
    pub(crate) fn from_parts(
        hold: Option<(u32, u32)>,
        [last, dropped, removed_total]: [u64; 3],
        segments: Map<u64, Arc<Segment>>,
    ) -> Option<Self> {
        let count = u64::try_from(segments.len()).ok()?;
        let contiguous = last.checked_sub(dropped)? == count && last < u64::from(u32::MAX);
        let numbers = segments.iter().map(|(number, _)| *number);
        if !contiguous || !numbers.eq(dropped + 1..=last) {
            return None;
        }
        let mut archive = Self { hold, last, dropped, removed_total, ..Self::default() };
        for (_, segment) in segments.iter() {
            if segment.bytes > LENGTH_MAX {
                return None;
            }
            archive.count(segment, true)?;
        }
        archive.segments = segments;
        Some(archive)
    }

    fn count(&mut self, segment: &Segment, add: bool) -> Option<()> {
        let change = |sum: u64, by: u64| if add { sum.checked_add(by) } else { sum.checked_sub(by) };
        for (sum, by) in self.jobs.iter_mut().zip(segment.jobs) {
            *sum = change(*sum, by)?;
        }
        self.bytes = change(self.bytes, segment.bytes)?;
        Some(())
    }

    /// All segments, oldest first.
    pub fn segments(&self) -> impl Iterator<Item = &Arc<Segment>> {
        self.segments.iter().map(|(_, segment)| segment)
    }

    pub fn segment_count(&self) -> usize {
        self.segments.len()
    }

    /// Number of archived jobs in a final state; 0 for other states.
    pub fn jobs_in(&self, state: JobState) -> u64 {
        FINAL.iter().zip(self.jobs).find(|(of, _)| **of == state).map_or(0, |(_, count)| count)
    }

    /// Number of archived jobs.
    pub fn jobs(&self) -> u64 {
        self.jobs.iter().sum()
    }

    /// Total size of all segments.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Segments up to this number were removed.
    pub fn dropped(&self) -> u64 {
        self.dropped
    }

    /// Number of the newest segment ever sealed; 0 before the first one.
    pub fn last(&self) -> u64 {
        self.last
    }

    /// Number of jobs that retention has removed.
    pub fn removed_total(&self) -> u64 {
        self.removed_total
    }

    pub(crate) fn keeps(&self, number: u64) -> bool {
        number > self.dropped && number <= self.last
    }

    pub(crate) fn add(&mut self, sealed: SealedSegment) {
        self.last = sealed.segment.number;
        let _ = self.count(&sealed.segment, true);
        self.segments.insert(self.last, Arc::clone(&sealed.segment));
        self.fresh.push(sealed);
    }

    /// Removes the oldest segment; `None` if there is none.
    pub(crate) fn drop_oldest(&mut self) -> Option<()> {
        let (&number, segment) = self.segments.first()?;
        let segment = Arc::clone(segment);
        self.segments.remove(&number);
        self.count(&segment, false)?;
        self.dropped = number;
        self.removed_total = self.removed_total.saturating_add(segment.count());
        self.fresh.retain(|sealed| sealed.segment.number > number);
        Some(())
    }

    /// Represents the archive in the state's hash.
    pub(crate) fn summary(&self) -> (Option<(u32, u32)>, [u64; 3], Option<Digest>) {
        let newest = self.segments.get(&self.last).map(|segment| segment.sha256);
        (self.hold, [self.last, self.dropped, self.removed_total], newest)
    }
}
