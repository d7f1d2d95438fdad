//! A directory of files that are named by their SHA-256, with a limit on their total size.
//!
//! A worker has one for large outputs and one for fetched inputs, and a node has one without limits. A file is written
//! through a [`BlobWriter`], synced, and only then renamed to its digest, so every named file is complete, also after a
//! crash. Next to it are the digests of its blocks: each block that is read is checked, so data that the disk damaged is
//! never returned. These digests are BLAKE3; workers up to state format 12 wrote SHA-256.
//!
//! At the limit the oldest files are removed, except pinned ones; if that is not enough, the write fails. Unfinished
//! files count as they grow. Each file counts with the disk space that it takes ([`footprint`]), which also limits the
//! number of tiny files. Files older than the maximum age are removed as well.
//!
//! Invariants
//!
//! * Files get and lose their names under the lock of the index, so every indexed file exists.
//! * Only names that the store makes are ever removed, and damage alone removes nothing: see [`damage`].
//!
//! Deliberately absent: protection against other writers in the directory.

mod damage;
mod names;
mod reader;
mod room;
#[cfg(test)]
mod tests;
mod writer;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Bound::{Excluded, Unbounded};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ciro_base::clock;
use ciro_domain::{Digest, Timestamp};
use parking_lot::{Mutex, MutexGuard};

pub use self::damage::Condition;
use self::names::{BLOCKS, DAMAGED, DRAFT};
use self::reader::BegunBlocks;
pub use self::room::Reserved;
pub use self::writer::BlobWriter;

/// Bytes of a block. Each block has its own digest.
pub const BLOCK: u64 = 256 * 1024;

/// Least disk space that a file takes, in bytes.
const DISK_BLOCK: u64 = 4 * 1024;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("not enough space: this worker stores at most {0} bytes")]
    Full(u64),
    #[error("{0}")]
    File(#[from] io::Error),
}

/// Why a part of a file cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum Missing {
    #[error("the file is not stored here")]
    Gone,
    #[error("the file is damaged")]
    Damaged,
    #[error("the file is shorter than the requested part")]
    Range,
    #[error("the file cannot be read")]
    File(#[from] io::Error),
}

/// Disk space for a file of `size` bytes and the digests of its blocks, in bytes.
pub fn footprint(size: u64) -> u64 {
    let digests = size.div_ceil(BLOCK) * 32;
    size.max(DISK_BLOCK).saturating_add(digests + DISK_BLOCK)
}

/// Offsets and lengths of the parts of `range`. Parts end at multiples of `size`, which is below 4 GiB.
pub fn parts(range: Range<u64>, size: u64) -> impl Iterator<Item = (u64, u32)> {
    let end_of = move |offset: u64| ((offset / size + 1) * size).min(range.end);
    let offsets = std::iter::successors(Some(range.start), move |offset| Some(end_of(*offset)));
    let offsets = offsets.take_while(move |offset| *offset < range.end);
    offsets.map(move |offset| (offset, u32::try_from(end_of(offset) - offset).unwrap_or(u32::MAX)))
}

/// Cheap to clone.
#[derive(Clone, Debug)]
pub struct BlobStore(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    directory: PathBuf,
    max_bytes: AtomicU64,
    max_age: Duration,
    drafts: AtomicU64,
    index: Mutex<Index>,
    begun: Mutex<BegunBlocks>,
}

#[derive(Debug, Default)]
struct Index {
    files: BTreeMap<Digest, Entry>,
    by_age: BTreeSet<(Timestamp, Digest)>,
    /// Total footprint of all files, finished or not.
    used: u64,
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    size: u64,
    since: Timestamp,
    pins: u32,
    condition: Condition,
}

impl Index {
    fn insert(&mut self, digest: Digest, size: u64, since: Timestamp, condition: Condition) {
        let pins = self.remove(&digest).map_or(0, |known| known.pins);
        self.files.insert(digest, Entry { size, since, pins, condition });
        self.by_age.insert((since, digest));
        self.used += footprint(size);
    }

    fn remove(&mut self, digest: &Digest) -> Option<Entry> {
        let entry = self.files.remove(digest)?;
        self.by_age.remove(&(entry.since, *digest));
        self.used -= footprint(entry.size);
        Some(entry)
    }

    /// Removes the oldest unpinned files from the index as long as `wanted` returns true.
    fn forget(&mut self, wanted: impl Fn(&Self, Timestamp) -> bool) -> Vec<Digest> {
        let mut gone = Vec::new();
        let mut next = self.by_age.first().copied();
        while let Some((since, digest)) = next.filter(|(since, _)| wanted(self, *since)) {
            next = self.by_age.range((Excluded((since, digest)), Unbounded)).next().copied();
            if self.files.get(&digest).is_some_and(|entry| entry.pins == 0) {
                self.remove(&digest);
                gone.push(digest);
            }
        }
        gone
    }
}

impl BlobStore {
    /// Opens the store in `directory`, with the files that earlier processes finished. Old ones stay until the first
    /// [sweep](Self::sweep): they may be undelivered after a long stop, or the clock may be wrong at a start.
    ///
    /// # Errors
    ///
    /// The directory cannot be created or listed.
    pub fn open(directory: &Path, max_bytes: u64, max_age: Duration) -> io::Result<Self> {
        ciro_base::files::make_directory(directory)?;
        let mut index = Index::default();
        for found in names::scan(directory)? {
            index.insert(found.digest, found.size, found.since, found.condition);
        }
        let directory = directory.to_owned();
        let inner = Inner {
            directory,
            max_bytes: max_bytes.into(),
            max_age,
            drafts: AtomicU64::new(0),
            index: Mutex::new(index),
            begun: Mutex::default(),
        };
        let blobs = Self(Arc::new(inner));
        blobs.remove_excess(Timestamp(0));
        Ok(blobs)
    }

    /// Removes files that are too old or over the size limit.
    pub fn sweep(&self) {
        let age = u64::try_from(self.0.max_age.as_millis()).unwrap_or(u64::MAX);
        self.remove_excess(Timestamp(clock::now().0.saturating_sub(age)));
    }

    fn remove_excess(&self, oldest: Timestamp) {
        let most = self.limit();
        let mut index = self.lock();
        let gone = index.forget(|index, since| since < oldest || index.used > most);
        self.unlink(&index, &gone);
    }

    /// Protects a file from removal as long as the pin exists. `None` if there is no such file.
    pub fn pin(&self, digest: &Digest) -> Option<Pin> {
        self.lock().files.get_mut(digest)?.pins += 1;
        Some(Pin { blobs: self.clone(), digest: *digest, is_last_use: false })
    }

    pub fn size(&self, digest: &Digest) -> Option<u64> {
        self.lock().files.get(digest).map(|entry| entry.size)
    }

    /// When the newest file was stored.
    pub fn newest(&self) -> Option<Timestamp> {
        self.lock().by_age.last().map(|(since, _)| *since)
    }

    pub fn digests(&self) -> Vec<Digest> {
        self.lock().files.keys().copied().collect()
    }

    /// Removes a file, unless it is pinned.
    pub fn discard(&self, digest: &Digest) {
        let mut index = self.lock();
        if index.files.get(digest).is_some_and(|entry| entry.pins == 0) {
            index.remove(digest);
            self.unlink(&index, &[*digest]);
        }
    }

    /// Makes room for `more` bytes of an unfinished file, and counts them.
    fn grow(&self, more: u64) -> Result<(), Error> {
        let most = self.limit();
        let mut index = self.lock();
        let fits = |index: &Index| index.used.saturating_add(more) <= most;
        let gone = if fits(&index) { Vec::new() } else { index.forget(|index, _| !fits(index)) };
        let fits = fits(&index);
        if fits {
            index.used += more;
        }
        self.unlink(&index, &gone);
        if fits { Ok(()) } else { Err(Error::Full(most)) }
    }

    fn draft_path(&self) -> PathBuf {
        self.0.directory.join(format!("{}.{DRAFT}", self.0.drafts.fetch_add(1, Ordering::Relaxed)))
    }

    fn path(&self, digest: &Digest) -> PathBuf {
        self.0.directory.join(hex::encode(digest.0))
    }

    /// Deletes files. Requires the lock, because a finished file may be about to get the same name.
    fn unlink(&self, _: &MutexGuard<'_, Index>, gone: &[Digest]) {
        for digest in gone {
            let path = self.path(digest);
            [path.with_extension(BLOCKS), path.with_extension(DAMAGED), path]
                .iter()
                .for_each(|path| names::remove(path));
        }
    }

    fn lock(&self) -> MutexGuard<'_, Index> {
        self.0.index.lock()
    }
}

/// Protects a file from removal.
#[derive(Debug)]
pub struct Pin {
    blobs: BlobStore,
    digest: Digest,
    is_last_use: bool,
}

impl Pin {
    /// The file is removed with this pin, unless it has another.
    #[must_use]
    pub fn last_use(mut self) -> Self {
        self.is_last_use = true;
        self
    }

    pub fn path(&self) -> PathBuf {
        self.blobs.path(&self.digest)
    }
}

impl Drop for Pin {
    fn drop(&mut self) {
        if let Some(entry) = self.blobs.lock().files.get_mut(&self.digest) {
            entry.pins -= 1;
        }
        if self.is_last_use {
            self.blobs.discard(&self.digest);
        }
    }
}
