//! Finished jobs on disk: the segments that `apply` seals, and the position of each job in them.
//!
//! `apply` queues a sealed segment, and a task writes it. A snapshot waits until every segment that its state names
//! is on disk, and the log is purged only after that. So a segment that is lost before is sealed again when the log
//! is replayed. The position of each job ([`index::RecordLocation`]) is kept in memory, and is read from the
//! segments' own indexes at start.
//!
//! A missing or damaged segment is never served: a request for a job in it gets an error with the segment's name, and
//! [`fetch`] gets the segment from another member. Backups leave out segments that no member has.
//!
//! Invariants
//!
//! * A job is in the archive before any reader can see that it left the state.
//! * A file with a segment's name is complete and durable, unless the disk damaged it.
//! * At most [`WAITING_MAX`] segments wait to be written, besides those that the last log entry sealed. `apply`
//!   writes the excess before the next entry. That happens while a node starts, when the disk is far behind, or when
//!   very many jobs leave memory at once. The time counts in `ciro_raft_apply`.
//! * A file is deleted only when neither of the two kept snapshots names it, nor a backup that is being written.

mod backup_copy;
mod ends;
pub(super) mod fetch;
mod files;
mod index;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::io;
use std::ops::Bound;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock, Weak};

use ciro_base::tasks::Tasks;
use ciro_domain::state::archive::{Archived, SealedSegment, Segment};
use ciro_domain::{Digest, JobId, JobState, State, Timestamp};
use parking_lot::{Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};
use tokio::sync::Notify;

use super::Error;
use backup_copy::Hold;
pub use backup_copy::SegmentFile;
pub use ends::Ends;
pub(super) use files::Files;
use index::{At, Held, Inner, YIELD_AFTER};

/// The directory of the segments, below the store's directory for files.
pub(super) const DIR: &str = "archive";

/// Segments that may wait to be written. `apply` writes the excess itself.
const WAITING_MAX: usize = 64;

/// Why an archived job can not be read on this node now.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("segment {segment} of the archive cannot be read: {why}")]
pub struct Unreadable {
    /// The file's name.
    pub segment: String,
    pub why: String,
}

/// Counters of segments, for metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ArchiveView {
    /// Segments that wait to be written.
    pub waiting: u64,
    /// Segments that are missing or damaged here, until they are fetched from another member.
    pub missing: u64,
}

/// Cheap to clone.
#[derive(Clone)]
pub(super) struct Archive {
    shared: Arc<Shared>,
}

struct Shared {
    files: Files,
    inner: RwLock<Inner>,
    failure: OnceLock<String>,
    /// Notified when there are segments to write; `repair` when there are some to fetch.
    work: Notify,
    repair: Notify,
    /// Segments that backups have yet to copy. Locked while files are deleted.
    holds: Mutex<Vec<Weak<Hold>>>,
}

impl Archive {
    /// Opens an archive that knows no segments until [`Self::follow`]. Blocking.
    pub fn open(path: PathBuf) -> io::Result<Self> {
        let shared = Shared {
            files: Files::open(path)?,
            inner: RwLock::default(),
            failure: OnceLock::new(),
            work: Notify::new(),
            repair: Notify::new(),
            holds: Mutex::default(),
        };
        Ok(Self { shared: Arc::new(shared) })
    }

    fn read(&self) -> RwLockReadGuard<'_, Inner> {
        self.shared.inner.read()
    }

    fn write(&self) -> RwLockWriteGuard<'_, Inner> {
        self.shared.inner.write()
    }

    /// The entry of exactly this segment: a diverged state may have another one under the same number.
    fn held(&self, segment: &Segment) -> Option<Held> {
        self.read().segment(segment.number).filter(|held| *held.segment == *segment).cloned()
    }

    fn holds(&self) -> MutexGuard<'_, Vec<Weak<Hold>>> {
        self.shared.holds.lock()
    }

    /// Queues the segments that a log entry sealed, and forgets those that it dropped. Short, because the state is
    /// locked.
    pub fn queue_segments(&self, state: &mut State) {
        let sealed = state.take_sealed();
        let dropped = state.archive().dropped();
        if sealed.is_empty() && self.read().dropped == dropped {
            return;
        }
        let mut inner = self.write();
        inner.drop_through(dropped);
        for SealedSegment { segment, bytes } in sealed.into_iter().filter(|sealed| sealed.segment.number > dropped) {
            // A segment that was just sealed in memory is intact.
            let entries = files::entries(&bytes).unwrap_or_default();
            inner.add_segment(&segment, &entries);
            inner.insert(Held { segment, at: At::Memory(bytes), indexed: true, lost: false });
        }
        drop(inner);
        self.shared.work.notify_one();
    }

    /// Learns all segments of a state that was not reached through the log. Blocking: reads their indexes.
    pub fn follow(&self, state: &State) {
        let dropped = state.archive().dropped();
        // The previous state may have diverged, and sealed other segments.
        let named: BTreeSet<Digest> = state.archive().segments().map(|segment| segment.sha256).collect();
        self.write().forget(|segment| segment.number > dropped && !named.contains(&segment.sha256));
        let known = |segment: &&Arc<Segment>| self.read().segment(segment.number).is_some();
        let new: Vec<_> = state.archive().segments().filter(|segment| !known(segment)).cloned().collect();
        for segment in new {
            self.learn(&segment);
        }
        self.write().drop_through(dropped);
        self.shared.repair.notify_one();
    }

    /// Reads a segment's index from its file.
    fn learn(&self, segment: &Arc<Segment>) {
        let found = self.shared.files.index(segment);
        let mut inner = self.write();
        let indexed = found.is_ok() || inner.segment(segment.number).is_some_and(|held| held.indexed);
        let at = match found {
            Ok(entries) => {
                inner.add_segment(segment, &entries);
                At::Disk
            }
            Err(why) => {
                tracing::error!(
                    segment = segment.name(),
                    why,
                    "a segment of the archive is missing or damaged on this node"
                );
                At::Missing(why)
            }
        };
        inner.insert(Held { segment: Arc::clone(segment), at, indexed, lost: false });
    }

    /// Writes only the segments beyond [`WAITING_MAX`], because `apply` waits meanwhile.
    ///
    /// # Errors
    ///
    /// The disk has failed.
    pub async fn write_excess(&self, tasks: &Tasks) -> io::Result<()> {
        if let Some(why) = self.shared.failure.get() {
            return Err(io::Error::other(why.clone()));
        }
        if self.read().waits() <= WAITING_MAX {
            return Ok(());
        }
        let archive = self.clone();
        tasks.spawn_blocking(move || archive.flush_beyond(WAITING_MAX)).await.map_err(io::Error::other)?
    }

    /// Writes the queued segments, the oldest first. Blocking.
    ///
    /// # Errors
    ///
    /// The disk's errors, after which this node must stop.
    pub fn flush(&self) -> io::Result<()> {
        self.flush_beyond(0)
    }

    /// [`Self::flush`] without the first `few` segments, which the background task may be writing.
    fn flush_beyond(&self, few: usize) -> io::Result<()> {
        let waiting = self.read().waiting();
        for (segment, bytes) in waiting.into_iter().skip(few) {
            if let Err(error) = self.shared.files.write(&segment, &bytes) {
                let why = format!("write segment {}: {error}", segment.name());
                let why = self.shared.failure.get_or_init(|| why).clone();
                return Err(io::Error::other(why));
            }
            self.write().set(segment.number, At::Disk);
        }
        Ok(())
    }

    /// Called when a snapshot is durable whose state had dropped segments up to `dropped`. Deletes the files that no
    /// kept snapshot names. A file that a backup holds is deleted after a later snapshot. Blocking.
    pub fn snapshotted(&self, dropped: u64) {
        let before = self.write().last_snapshot.replace(dropped);
        let through = before.map_or(0, |before| before.min(dropped));
        let holds = self.holds();
        let held = |number| holds.iter().filter_map(Weak::upgrade).any(|hold| hold.has(number));
        match self.shared.files.remove(|number| number <= through && !held(number)) {
            Ok(0) => {}
            Ok(removed) => tracing::info!(removed, through, "segments of removed jobs deleted"),
            Err(error) => tracing::warn!(%error, through, "delete segments of removed jobs"),
        }
    }

    /// At most `most` archived jobs after `cursor` in id order, with their final states. Returns some thousand at
    /// most; an empty list is the end.
    pub fn after(&self, cursor: Option<JobId>, most: usize) -> Vec<(JobId, JobState)> {
        let inner = self.read();
        let from = cursor.map_or(Bound::Unbounded, Bound::Excluded);
        let kept = inner.places.range((from, Bound::Unbounded)).filter(|(_, place)| inner.keeps(**place));
        kept.take(most.min(YIELD_AFTER)).map(|(id, place)| (*id, place.state())).collect()
    }

    /// The final state of an archived job; `None`: there is no such job.
    pub fn state_of(&self, id: JobId) -> Option<JobState> {
        let inner = self.read();
        inner.places.get(&id).filter(|place| inner.keeps(**place)).map(|place| place.state())
    }

    /// Whether the job's segment is missing here, and no reachable member has it.
    pub fn is_lost(&self, id: JobId) -> bool {
        let inner = self.read();
        inner.places.get(&id).and_then(|place| inner.segment(u64::from(place.segment))).is_some_and(|held| held.lost)
    }

    /// The last end of a job in such a segment. Lists lack the jobs of these segments.
    pub fn lost_until(&self) -> Option<Timestamp> {
        self.read().segments().filter(|held| held.lost).map(|held| held.segment.last).max()
    }

    /// Fails while the ids of a segment are unknown here, and another member may have it.
    pub fn ensure_listable(&self) -> Result<(), Unreadable> {
        let inner = self.read();
        let awaited = inner.segments().find(|held| !held.indexed && !held.lost);
        awaited.map_or(Ok(()), |held| Err(held.unreadable("it is being downloaded from another member")))
    }

    /// Reads an archived job; `None`: there is no such job. Blocking.
    ///
    /// # Errors
    ///
    /// Its segment is missing or damaged here.
    pub fn get(&self, id: JobId) -> Result<Option<Archived>, Unreadable> {
        let (held, place) = {
            let inner = self.read();
            let Some(place) = inner.places.get(&id).copied().filter(|place| inner.keeps(*place)) else {
                return match inner.lacking() {
                    // The job may be in a segment whose index is not known.
                    Some(held) => Err(held.unreadable("it is being downloaded from another member")),
                    None => Ok(None),
                };
            };
            let Some(held) = inner.segment(u64::from(place.segment)).cloned() else { return Ok(None) };
            (held, place)
        };
        let found = match &held.at {
            At::Memory(bytes) => files::record_in(bytes, place.offset(), id).map_err(files::Error::Damaged),
            At::Disk => self.shared.files.record(&held.segment, place.offset(), id),
            At::Missing(why) => return Err(held.unreadable(why)),
        };
        found.map(Some).map_err(|trouble| self.note(&held, trouble))
    }

    fn note(&self, held: &Held, trouble: files::Error) -> Unreadable {
        match trouble {
            files::Error::Damaged(why) => {
                tracing::error!(segment = held.segment.name(), why, "a segment of the archive is damaged");
                self.write().set(held.segment.number, At::Missing(why));
                self.shared.repair.notify_one();
                held.unreadable(why)
            }
            files::Error::Disk(error) => held.unreadable(&error.to_string()),
        }
    }

    /// Reads a part of a segment for another member; `None`: the segment is not here. Damage shows only after the
    /// last part. Blocking.
    pub fn part(&self, number: u64, sha256: &Digest, offset: u64, most: usize) -> Option<Vec<u8>> {
        let held = self.read().segment(number).filter(|held| held.segment.sha256 == *sha256).cloned()?;
        match &held.at {
            At::Memory(bytes) => {
                let start = usize::try_from(offset).ok()?;
                let part = bytes.get(start..)?;
                Some(part.get(..most.min(part.len()))?.to_vec())
            }
            At::Disk => {
                let part = self.shared.files.part(&held.segment, offset, most);
                part.map_err(|trouble| self.note(&held, trouble)).ok()
            }
            At::Missing(_) => None,
        }
    }

    /// Returns those segments that are not on this disk. Blocking.
    pub fn lacking(&self, segments: Vec<Arc<Segment>>) -> Vec<Arc<Segment>> {
        let here = |segment: &Arc<Segment>| match self.held(segment).map(|held| held.at) {
            Some(At::Memory(_) | At::Disk) => true,
            Some(At::Missing(_)) => false,
            None => self.shared.files.index(segment).is_ok(),
        };
        segments.into_iter().filter(|segment| !here(segment)).collect()
    }

    /// Segments that are missing or damaged here.
    pub fn missing(&self) -> Vec<Arc<Segment>> {
        let inner = self.read();
        let missing = inner.segments().filter(|held| matches!(held.at, At::Missing(_)));
        missing.map(|held| Arc::clone(&held.segment)).collect()
    }

    /// Records that no reachable member has this segment. One that can not be reached now may still have it.
    pub fn mark_unavailable(&self, segment: &Segment) {
        self.write().mark_lost(segment.number);
    }

    /// Stores a segment from another member, whose digest was verified. Blocking.
    pub fn restore(&self, segment: &Arc<Segment>, bytes: &[u8]) -> io::Result<()> {
        self.shared.files.write(segment, bytes)?;
        if self.held(segment).is_some() {
            self.learn(segment);
        }
        Ok(())
    }

    /// Completes when a segment may be missing.
    pub async fn wants_repair(&self) {
        self.shared.repair.notified().await;
    }

    /// Writes sealed segments in the background. Ends when the disk has failed.
    pub async fn run(self, tasks: Tasks) -> Error {
        loop {
            let archive = self.clone();
            match tasks.spawn_blocking(move || archive.flush()).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => return Error::Setup(format!("archive finished jobs: {error}")),
                Err(error) => return Error::Setup(format!("archive finished jobs: {error}")),
            }
            while self.write().let_go() {
                tokio::task::yield_now().await;
            }
            self.shared.work.notified().await;
        }
    }

    pub fn view(&self) -> ArchiveView {
        let inner = self.read();
        let missing = inner.segments().filter(|held| matches!(held.at, At::Missing(_)));
        ArchiveView { waiting: inner.waits() as u64, missing: missing.count() as u64 }
    }

    /// The files of a state's segments, except those that no member has. Writes queued segments first. The files are
    /// not deleted as long as the result lives. Blocking.
    ///
    /// # Errors
    ///
    /// The disk has failed, or a segment is missing here that another member may have.
    pub fn files_of(&self, state: &State) -> Result<Vec<SegmentFile>, Unreadable> {
        let segments: Vec<_> = state.archive().segments().cloned().collect();
        let failed = |why: String| Unreadable { segment: "being written".to_owned(), why };
        self.flush().map_err(|error| failed(error.to_string()))?;
        // Before the check, so that files which it finds are not deleted afterwards.
        let hold = self.hold(state);
        let lacking = self.lacking(segments.clone());
        let is_lost = |segment: &Arc<Segment>| self.held(segment).is_some_and(|held| held.lost);
        if let Some(missing) = lacking.iter().find(|segment| !is_lost(segment)) {
            return Err(Unreadable { segment: missing.name(), why: "it is missing on this node".to_owned() });
        }
        let here = segments.into_iter().filter(|segment| !lacking.contains(segment));
        Ok(here.map(|segment| SegmentFile::new(segment, Arc::clone(&hold))).collect())
    }
}
