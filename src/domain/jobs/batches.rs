//! The members of batches. A batch is the jobs of one client with one tag; checked batches are in [`crate::trust::lots`].
//!
//! An update stores a [`List`] of the members that it has chosen. Earlier jobs with the tag that are not in the list
//! have left the batch, and a later update can take them back. Jobs that get the tag after the list join the batch.
//! Clients of version 0.5.0 use the marks of [`Replaced`] instead, which hold for all tags.
//!
//! Invariants
//!
//! * A list changes no job, and no other tag's batch.
//! * A list outlives its members, so that a reader can tell that one is gone.
//! * Lists belong to feature level [`LEVEL_7`](crate::basics::feature_level::LEVEL_7).

mod outdated;
mod same_output;

use std::sync::Arc;

use serde::{Deserialize, Serialize};

pub use self::outdated::{Outdated, Outdating, STAGES_MAX, Stage};
use crate::access::ClientId;
use crate::basics::cow_map::Map;
use crate::jobs::job::Source;
use crate::jobs::replaced::Replaced;
use crate::{Digest, Job, JobId, State, Timestamp};

/// The most memory for one list, for those of one client, and for all. One list must fit into a frame of a snapshot.
pub const LIST_BYTES: u64 = 20 << 20;
pub const CLIENT_BYTES: u64 = 64 << 20;
pub const ALL_BYTES: u64 = 256 << 20;

/// The memory of a list without entries, of an entry without its name, and of a stage.
const HEAD_BYTES: u64 = 512;
const ENTRY_BYTES: u64 = 48;
const STAGE_BYTES: u64 = 320;

/// A list has the names of at most so many former members.
pub const FORMER_MAX: usize = 10_000;

/// A command has entries of at most about this size.
const PART_BYTES: u64 = 1 << 20;

const NAME_MAX: usize = 256;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct BatchKey {
    pub tag: Box<str>,
    /// `None` for jobs without a token.
    pub client: Option<ClientId>,
}

/// A member, or the name of a former one.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Entry {
    /// [`Self::FORMER`] for a former member.
    pub job: JobId,
    /// The name of the member's output, which may differ from that of its job. Empty if it has none.
    pub name: Box<str>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct List {
    /// The log index at which the last update finished, and its time. The index is 0 during the first update.
    pub revision: u64,
    pub at: Timestamp,
    /// An update has begun, and has not finished.
    pub is_open: bool,
    /// See [`digest_of`].
    pub digest: Digest,
    /// The earlier stages from which the members were made.
    pub stages: Box<[Stage]>,
    /// Sorted, so former members come first.
    pub(crate) entries: Arc<Vec<Entry>>,
    pub(crate) entry_bytes: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BatchCommand {
    /// An update is about to submit jobs. It is refused now if entries of this size would not fit later.
    Open { key: BatchKey, entry_bytes: u64 },
    /// The entries from position `first` on. The last part has the stages, and finishes the update.
    Set { key: BatchKey, digest: Digest, first: u64, entries: Vec<Entry>, stages: Option<Box<[Stage]>> },
}

/// A clone is cheap.
#[derive(Clone, Debug, Default)]
pub struct Batches {
    pub(crate) lists: Map<BatchKey, Arc<List>>,
    pub(crate) replaced: Replaced,
}

/// What a job is to the batch of one of its tags.
#[derive(Clone, Copy, Debug)]
pub enum Place<'a> {
    /// An update has chosen it.
    Listed(&'a List, &'a Entry),
    /// No update has decided on it.
    Joined,
    Left,
}

impl BatchKey {
    /// `None` for jobs from Kafka and from the contract, which no update changes.
    pub fn of(source: Source, tag: &str) -> Option<Self> {
        let client = match source {
            Source::Api => None,
            Source::Client(client) => Some(client),
            Source::Kafka | Source::Chain => return None,
        };
        Some(Self { tag: tag.into(), client })
    }

    pub fn source(&self) -> Source {
        self.client.map_or(Source::Api, Source::Client)
    }
}

impl Entry {
    pub const FORMER: JobId = JobId([0; 16]);
}

/// The memory of so many entries, whose names have this length together.
pub fn entry_bytes(count: u64, name_bytes: u64) -> u64 {
    count.saturating_mul(ENTRY_BYTES).saturating_add(name_bytes)
}

pub(crate) fn bytes_of(entries: &[Entry]) -> u64 {
    entry_bytes(entries.len() as u64, entries.iter().map(|entry| entry.name.len() as u64).sum())
}

/// The digest of a batch's members, which are sorted.
pub fn digest_of(members: &[Entry]) -> Digest {
    let lines = members.iter().flat_map(|Entry { job, name }| [&job.0, name.as_bytes(), b"\n"]);
    Digest::of(&lines.collect::<Vec<_>>().concat())
}

impl List {
    pub fn former(&self) -> &[Entry] {
        self.split().0
    }

    pub fn members(&self) -> &[Entry] {
        self.split().1
    }

    fn split(&self) -> (&[Entry], &[Entry]) {
        self.entries.split_at(self.entries.partition_point(|entry| entry.job == Entry::FORMER))
    }

    fn member(&self, job: JobId) -> Option<&Entry> {
        self.entries.get(self.entries.binary_search_by_key(&job, |entry| entry.job).ok()?)
    }

    pub(crate) fn bytes(&self) -> u64 {
        (HEAD_BYTES + self.stages.len() as u64 * STAGE_BYTES).saturating_add(self.entry_bytes)
    }
}

impl BatchCommand {
    /// The commands that store a list. Both `former` and `members` are sorted.
    pub fn parts(key: &BatchKey, former: &[Entry], members: &[Entry], stages: &[Stage]) -> Vec<Self> {
        let (digest, all) = (digest_of(members), [former, members].concat());
        let count = usize::try_from(bytes_of(&all).div_ceil(PART_BYTES)).unwrap_or(usize::MAX);
        let size = all.len().div_ceil(count.max(1)).max(1);
        let part = |first: usize| {
            let entries: Vec<Entry> = all.iter().skip(first).take(size).cloned().collect();
            let stages = (first + size >= all.len()).then(|| stages.into());
            Self::Set { key: key.clone(), digest, first: first as u64, entries, stages }
        };
        (0..all.len().max(1)).step_by(size).map(part).collect()
    }

    pub fn key(&self) -> &BatchKey {
        let (Self::Open { key, .. } | Self::Set { key, .. }) = self;
        key
    }

    pub(crate) fn check(&self) -> Result<(), String> {
        let is_valid = match self {
            Self::Open { .. } => true,
            Self::Set { entries, stages, .. } => {
                entries.is_sorted_by(is_before)
                    && entries.iter().all(|entry| entry.name.len() <= NAME_MAX)
                    && stages.as_deref().is_none_or(Stage::are_valid)
            }
        };
        let has_tag = (1..=NAME_MAX).contains(&self.key().tag.len());
        if is_valid && has_tag { Ok(()) } else { Err("the list of a batch is beyond its limits".to_owned()) }
    }
}

/// The order of a list's entries, in which no job occurs twice.
pub(crate) fn is_before(first: &Entry, second: &Entry) -> bool {
    first < second && (first.job != second.job || first.job == Entry::FORMER)
}

impl Batches {
    pub fn list(&self, source: Source, tag: &str) -> Option<&List> {
        self.lists.first()?;
        self.lists.get(&BatchKey::of(source, tag)?).map(AsRef::as_ref)
    }

    /// The lists of all clients for one tag.
    pub fn lists_of<'a>(&'a self, tag: &'a str) -> impl Iterator<Item = (&'a BatchKey, &'a List)> {
        let lists = self.lists.iter().skip_while(move |(key, _)| *key.tag < *tag);
        lists.take_while(move |(key, _)| *key.tag == *tag).map(|(key, list)| (key, &**list))
    }

    /// Whether the job was marked as replaced at or after this time.
    pub fn is_replaced_since(&self, job: JobId, time: Timestamp) -> bool {
        self.replaced.0.get(&job).is_some_and(|at| *at >= time)
    }

    /// If the job has both a mark and a list, the later one decides.
    pub fn place(&self, job: &Job, tag: &str) -> Place<'_> {
        match self.list(job.source, tag).filter(|list| job.submitted_index < list.revision) {
            Some(list) if !self.is_replaced_since(job.id, list.at) => {
                list.member(job.id).map_or(Place::Left, |entry| Place::Listed(list, entry))
            }
            _ if self.replaced.contains(job.id) => Place::Left,
            _ => Place::Joined,
        }
    }

    /// Whether the job has left the batch of this tag. Without a tag: whether it has left all its batches.
    pub fn has_left(&self, job: &Job, tag: Option<&str>) -> bool {
        let has_left = |tag: &str| matches!(self.place(job, tag), Place::Left);
        match tag {
            Some(tag) => has_left(tag),
            None if job.spec.tags.is_empty() => self.replaced.contains(job.id),
            None => job.spec.tags.iter().all(|tag| has_left(tag)),
        }
    }
}

impl State {
    pub fn batches(&self) -> &Batches {
        &self.batches
    }
}
