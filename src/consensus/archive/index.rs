//! In-memory index of the archive: where each segment is, and the position of each job.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use ciro_domain::state::archive::{Entry, FINAL, Segment};
use ciro_domain::{JobId, JobState};

use super::Unreadable;

/// Job positions that are read or removed before other tasks get a turn.
pub(super) const YIELD_AFTER: usize = 4_096;

#[derive(Default)]
pub(super) struct Inner {
    segments: BTreeMap<u64, Held>,
    /// Numbers of the segments that are only in memory.
    waiting: BTreeSet<u64>,
    pub places: BTreeMap<JobId, RecordLocation>,
    pub dropped: u64,
    /// How far the removal of dropped segments' jobs from `places` has come; `None`: it is complete.
    sweep: Option<Option<JobId>>,
    /// The last dropped segment as of the last snapshot.
    pub last_snapshot: Option<u64>,
}

#[derive(Clone)]
pub(super) struct Held {
    pub segment: Arc<Segment>,
    pub at: At,
    /// Whether its jobs are in `places`.
    pub indexed: bool,
    /// The segment is missing, and no other member had it when asked.
    pub lost: bool,
}

#[derive(Clone)]
pub(super) enum At {
    Memory(Arc<[u8]>),
    Disk,
    /// Not on this node, or damaged.
    Missing(&'static str),
}

/// Position of a job: its segment and the offset in it, with the final state in the last two bits.
#[derive(Clone, Copy)]
pub(super) struct RecordLocation {
    pub segment: u32,
    packed: u32,
}

impl RecordLocation {
    pub fn of(segment: u64, entry: &Entry) -> Self {
        let state = FINAL.iter().position(|state| *state == entry.state).unwrap_or(0);
        let packed = entry.offset << 2 | u32::try_from(state).unwrap_or(0);
        Self { segment: u32::try_from(segment).unwrap_or(u32::MAX), packed }
    }

    pub fn offset(self) -> u32 {
        self.packed >> 2
    }

    pub fn state(self) -> JobState {
        FINAL.get((self.packed & 3) as usize).copied().unwrap_or(JobState::Completed)
    }
}

impl Inner {
    pub fn segment(&self, number: u64) -> Option<&Held> {
        self.segments.get(&number)
    }

    pub fn segments(&self) -> impl Iterator<Item = &Held> {
        self.segments.values()
    }

    pub fn insert(&mut self, held: Held) {
        let (number, at) = (held.segment.number, held.at.clone());
        self.segments.insert(number, held);
        self.set(number, at);
    }

    /// Records where a segment is now.
    pub fn set(&mut self, number: u64, at: At) {
        let Some(held) = self.segments.get_mut(&number) else { return };
        match at {
            At::Memory(_) => self.waiting.insert(number),
            At::Disk | At::Missing(_) => self.waiting.remove(&number),
        };
        (held.at, held.lost) = (at, false);
    }

    /// Records that no other member has a missing segment.
    pub fn mark_lost(&mut self, number: u64) {
        if let Some(held) = self.segments.get_mut(&number) {
            held.lost = true;
        }
    }

    /// The number of segments that are only in memory.
    pub fn waits(&self) -> usize {
        self.waiting.len()
    }

    /// The segments that are only in memory, oldest first, with their bytes.
    pub fn waiting(&self) -> Vec<(Arc<Segment>, Arc<[u8]>)> {
        let bytes = |held: &Held| match &held.at {
            At::Memory(bytes) => Some((Arc::clone(&held.segment), Arc::clone(bytes))),
            At::Disk | At::Missing(_) => None,
        };
        self.waiting.iter().filter_map(|number| self.segments.get(number).and_then(bytes)).collect()
    }

    pub fn keeps(&self, place: RecordLocation) -> bool {
        u64::from(place.segment) > self.dropped
    }

    /// A segment whose jobs are not known, if there is one.
    pub fn lacking(&self) -> Option<&Held> {
        self.segments.values().find(|held| !held.indexed)
    }

    /// Adds a segment's jobs. If an id exists twice, because its idempotency key was forgotten and reused, the newer
    /// job counts.
    pub fn add_segment(&mut self, segment: &Segment, entries: &[Entry]) {
        for entry in entries {
            let place = RecordLocation::of(segment.number, entry);
            let known = self.places.entry(entry.id).or_insert(place);
            if known.segment < place.segment {
                *known = place;
            }
        }
    }

    /// Removes segments, and the positions of their jobs.
    pub fn forget(&mut self, goes: impl Fn(&Segment) -> bool) {
        let gone = self.segments().filter(|held| goes(&held.segment)).map(|held| held.segment.number);
        let gone: BTreeSet<u64> = gone.collect();
        // Searching all positions is expensive, and rarely necessary.
        if !gone.is_empty() {
            self.segments.retain(|number, _| !gone.contains(number));
            self.waiting.retain(|number| !gone.contains(number));
            self.places.retain(|_, place| !gone.contains(&u64::from(place.segment)));
        }
    }

    pub fn drop_through(&mut self, dropped: u64) {
        if dropped > self.dropped {
            self.dropped = dropped;
            self.sweep = Some(None);
            self.segments = self.segments.split_off(&(dropped + 1));
            self.waiting = self.waiting.split_off(&(dropped + 1));
        }
    }

    /// Removes some positions of dropped segments; `false`: none are left.
    pub fn let_go(&mut self) -> bool {
        let Some(cursor) = self.sweep else { return false };
        let from = cursor.map_or(Bound::Unbounded, Bound::Excluded);
        let slice = self.places.range((from, Bound::Unbounded)).take(YIELD_AFTER);
        let seen: Vec<(JobId, bool)> = slice.map(|(id, place)| (*id, self.keeps(*place))).collect();
        for (id, _) in seen.iter().filter(|(_, kept)| !kept) {
            self.places.remove(id);
        }
        self.sweep = (seen.len() == YIELD_AFTER).then(|| seen.last().map(|(id, _)| *id));
        self.sweep.is_some()
    }
}

impl Held {
    pub fn unreadable(&self, why: &str) -> Unreadable {
        Unreadable { segment: self.segment.name(), why: why.to_owned() }
    }
}
