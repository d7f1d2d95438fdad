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
mod room;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, SeekFrom};
use std::ops::Bound::{Excluded, Unbounded};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use ciro_base::clock;
use ciro_base::tasks::Tasks;
use ciro_domain::{Digest, Timestamp};
use nix::errno::Errno;
use parking_lot::{Mutex, MutexGuard};
use sha2::{Digest as _, Sha256};
use tokio::fs::File;
use tokio::io::{AsyncReadExt as _, AsyncSeekExt as _, AsyncWriteExt as _};

pub use self::damage::Condition;
use self::names::{BLOCKS, DAMAGED, DRAFT};
pub use self::room::Reserved;

/// Bytes of a block. Each block has its own digest.
pub const BLOCK: u64 = 256 * 1024;

/// Least disk space that a file takes, in bytes.
const DISK_BLOCK: u64 = 4 * 1024;

/// Bytes after which a growing file is synced. One sync of gigabytes would stall all others on the disk.
const SYNC_EVERY: u64 = 16 << 20;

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
    /// Opens the store in `directory`, with the files that earlier processes finished.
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
        };
        let blobs = Self(Arc::new(inner));
        blobs.sweep();
        Ok(blobs)
    }

    /// Removes files that are too old or over the size limit.
    pub fn sweep(&self) {
        let age = u64::try_from(self.0.max_age.as_millis()).unwrap_or(u64::MAX);
        let oldest = Timestamp(clock::now().0.saturating_sub(age));
        let most = self.limit();
        let mut index = self.lock();
        let gone = index.forget(|index, since| since < oldest || index.used > most);
        self.unlink(&index, &gone);
    }

    /// Starts a new file. If it is dropped before [`BlobWriter::keep`], it is deleted.
    ///
    /// # Errors
    ///
    /// The file cannot be created, or there is no space for even the smallest file.
    pub async fn draft(&self) -> Result<BlobWriter, Error> {
        let path = self.draft_path();
        let file = match File::create(&path).await {
            // An owner may have removed the directory to free its space.
            Err(error) if error.kind() == io::ErrorKind::NotFound && self.limit() < u64::MAX => {
                ciro_base::files::make_directory(&self.0.directory)?;
                File::create(&path).await?
            }
            created => created?,
        };
        let (whole, block) = (Sha256::new(), blake3::Hasher::new());
        let blocks = Vec::new();
        let mut draft = BlobWriter { blobs: self.clone(), path, file, size: 0, counted: 0, whole, block, blocks };
        draft.count(0)?;
        Ok(draft)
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

    /// Reads a whole file, and checks every block.
    ///
    /// # Errors
    ///
    /// See [`Missing`].
    pub async fn verify(&self, digest: &Digest) -> Result<(), Missing> {
        let size = self.size(digest).ok_or(Missing::Gone)?;
        for (offset, length) in parts(0..size, 4 * BLOCK) {
            self.read(digest, offset, length).await?;
        }
        Ok(())
    }

    /// Removes a file, unless it is pinned.
    pub fn discard(&self, digest: &Digest) {
        let mut index = self.lock();
        if index.files.get(digest).is_some_and(|entry| entry.pins == 0) {
            index.remove(digest);
            self.unlink(&index, &[*digest]);
        }
    }

    /// Reads `length` bytes at `offset`, and checks every block that they touch.
    ///
    /// # Errors
    ///
    /// See [`Missing`].
    pub async fn read(&self, digest: &Digest, offset: u64, length: u32) -> Result<Bytes, Missing> {
        let pin = self.pin(digest).ok_or(Missing::Gone)?;
        let size = self.size(digest).ok_or(Missing::Gone)?;
        let end = offset.checked_add(length.into()).filter(|end| *end <= size).ok_or(Missing::Range)?;
        if length == 0 {
            return Ok(Bytes::new());
        }
        let (first, last) = (offset / BLOCK, (end - 1) / BLOCK);
        let start = first * BLOCK;
        let bytes = self.read_unchecked(digest, start, ((last + 1) * BLOCK).min(size) - start).await?;
        let sums = read_at(&pin.path().with_extension(BLOCKS), first * 32, (last - first + 1) * 32).await;
        let sums = sums.map_err(spoiled)?;
        let blocks = bytes.chunks(usize::try_from(BLOCK).unwrap_or(usize::MAX));
        let is_intact = |(block, sum): (&[u8], &[u8])| blake3::hash(block) == *sum || Digest::of(block).0 == sum;
        if !blocks.zip(sums.chunks(32)).all(is_intact) {
            return Err(Missing::Damaged);
        }
        let from = usize::try_from(offset - start).map_err(|_| Missing::Range)?;
        Ok(Bytes::from(bytes).slice(from..from + length as usize))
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

async fn read_at(path: &Path, offset: u64, length: u64) -> io::Result<Vec<u8>> {
    let mut file = File::open(path).await?;
    file.seek(SeekFrom::Start(offset)).await?;
    let mut bytes = vec![0; usize::try_from(length).map_err(io::Error::other)?];
    file.read_exact(&mut bytes).await?;
    Ok(bytes)
}

/// An indexed file that is missing, too short, or on a sector that the disk cannot read counts as damaged.
fn spoiled(error: io::Error) -> Missing {
    let is_bad_sector =
        error.raw_os_error().is_some_and(|code| matches!(Errno::from_raw(code), Errno::EIO | Errno::EBADMSG));
    match error.kind() {
        _ if is_bad_sector => Missing::Damaged,
        io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof => Missing::Damaged,
        _ => Missing::File(error),
    }
}

/// A file that is being written. It counts towards the store's limit.
#[derive(Debug)]
pub struct BlobWriter {
    blobs: BlobStore,
    path: PathBuf,
    file: File,
    size: u64,
    /// The footprint that the index counts for this file.
    counted: u64,
    whole: Sha256,
    block: blake3::Hasher,
    blocks: Vec<u8>,
}

impl BlobWriter {
    pub fn size(&self) -> u64 {
        self.size
    }

    /// The digest of the bytes written so far.
    pub fn digest(&self) -> Digest {
        Digest(self.whole.clone().finalize().into())
    }

    /// # Errors
    ///
    /// The store is full, or the disk fails. The file cannot be used any more.
    pub async fn write(&mut self, bytes: &[u8]) -> Result<(), Error> {
        let more = u64::try_from(bytes.len()).unwrap_or(u64::MAX);
        self.count(self.size.saturating_add(more))?;
        self.note(bytes);
        self.file.write_all(bytes).await?;
        if self.size % SYNC_EVERY < more {
            self.file.flush().await?;
            self.file.sync_data().await?;
        }
        Ok(())
    }

    /// Reserves the footprint of a file of `size` bytes.
    fn count(&mut self, size: u64) -> Result<(), Error> {
        let footprint = footprint(size);
        self.blobs.grow(footprint - self.counted)?;
        self.counted = footprint;
        Ok(())
    }

    fn note(&mut self, mut bytes: &[u8]) {
        self.whole.update(bytes);
        while !bytes.is_empty() {
            let room = usize::try_from(BLOCK - self.size % BLOCK).unwrap_or(usize::MAX).min(bytes.len());
            let (now, later) = bytes.split_at(room);
            self.block.update(now);
            self.size += now.len() as u64;
            if self.size.is_multiple_of(BLOCK) {
                self.end_block();
            }
            bytes = later;
        }
    }

    fn end_block(&mut self) {
        self.blocks.extend_from_slice(self.block.finalize().as_bytes());
        self.block.reset();
    }

    /// Syncs the file and names it by its digest. Returns digest and size.
    ///
    /// # Errors
    ///
    /// The disk fails.
    pub async fn keep(mut self) -> Result<(Digest, u64), Error> {
        if !self.size.is_multiple_of(BLOCK) {
            self.end_block();
        }
        self.file.flush().await?;
        self.file.sync_all().await?;
        let mut blocks = File::create(self.path.with_extension(BLOCKS)).await?;
        blocks.write_all(&self.blocks).await?;
        blocks.flush().await?;
        blocks.sync_all().await?;
        let named = Tasks::new().spawn_blocking(move || self.take_name()).await;
        Ok(named.map_err(io::Error::other)??)
    }

    /// Renames the file. A file with the same content is replaced atomically, so readers are not disturbed.
    fn take_name(mut self) -> io::Result<(Digest, u64)> {
        let (digest, size) = (self.digest(), self.size);
        let path = self.blobs.path(&digest);
        let mut index = self.blobs.lock();
        std::fs::rename(self.path.with_extension(BLOCKS), path.with_extension(BLOCKS))?;
        std::fs::rename(&self.path, &path)?;
        index.used -= self.counted;
        // The whole file replaces one that was set aside.
        names::remove(&path.with_extension(DAMAGED));
        index.insert(digest, size, clock::now(), Condition::Sound);
        drop(index);
        // The index counts the named file now, so the drop must not subtract it.
        self.counted = 0;
        std::fs::File::open(&self.blobs.0.directory)?.sync_all()?;
        Ok((digest, size))
    }
}

impl Drop for BlobWriter {
    fn drop(&mut self) {
        if self.counted > 0 {
            self.blobs.lock().used -= self.counted;
        }
        // These paths do not exist any more if the file was kept.
        names::remove(&self.path);
        names::remove(&self.path.with_extension(BLOCKS));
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
