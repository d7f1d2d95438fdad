//! Writes a new file. Each batch of bytes is hashed and written in one blocking call, while the next one is collected.
//!
//! Invariant: a write that is cancelled has added nothing, so the file can go on.

use std::fs::File;
use std::io::{self, Write as _};
use std::path::PathBuf;

use bytes::{Bytes, BytesMut};
use ciro_base::clock;
use ciro_base::hash::Hasher;
use ciro_base::tasks::Tasks;
use ciro_domain::Digest;
use tokio::task::JoinHandle;

use super::names::{self, BLOCKS, DAMAGED};
use super::{BLOCK, BlobStore, Condition, Error, footprint};

/// Bytes after which a growing file is synced. One sync of gigabytes would stall all others on the disk.
const SYNC_EVERY: u64 = 16 << 20;

/// A file that is being written. It counts towards the store's limit.
#[derive(Debug)]
pub struct BlobWriter {
    draft: Draft,
    size: u64,
    /// The bytes that are not yet on their way to the file.
    batch: BytesMut,
    state: State,
}

#[derive(Debug)]
enum State {
    Idle(Box<Written>),
    Busy(JoinHandle<io::Result<Box<Written>>>),
    Failed,
}

/// The name and the room of an unfinished file. Both are freed when it is dropped.
#[derive(Debug)]
struct Draft {
    blobs: BlobStore,
    path: PathBuf,
    /// The footprint that the index counts for this file.
    counted: u64,
}

/// An open file with the digests of its bytes. Its methods block.
#[derive(Debug)]
struct Written {
    file: File,
    size: u64,
    whole: Hasher,
    block: blake3::Hasher,
    blocks: Vec<u8>,
}

impl BlobStore {
    /// Starts a new file. If it is dropped before [`BlobWriter::keep`], it is deleted.
    ///
    /// # Errors
    ///
    /// The file cannot be created, or there is no space for even the smallest file.
    pub async fn draft(&self) -> Result<BlobWriter, Error> {
        let path = self.draft_path();
        let file = match tokio::fs::File::create(&path).await {
            // An owner may have removed the directory to free its space.
            Err(error) if error.kind() == io::ErrorKind::NotFound && self.limit() < u64::MAX => {
                ciro_base::files::make_directory(&self.0.directory)?;
                tokio::fs::File::create(&path).await?
            }
            created => created?,
        };
        let mut draft = Draft { blobs: self.clone(), path, counted: 0 };
        draft.count(0)?;
        let (whole, block) = (Hasher::default(), blake3::Hasher::new());
        let written = Written { file: file.into_std().await, size: 0, whole, block, blocks: Vec::new() };
        Ok(BlobWriter { draft, size: 0, batch: BytesMut::new(), state: State::Idle(Box::new(written)) })
    }
}

impl BlobWriter {
    pub fn size(&self) -> u64 {
        self.size
    }

    /// # Errors
    ///
    /// The store is full, or the disk has failed on earlier bytes. The file cannot be used any more.
    pub async fn write(&mut self, bytes: &[u8]) -> Result<(), Error> {
        if self.batch.len() as u64 >= BLOCK {
            self.hand_over().await?;
        }
        let size = self.size.saturating_add(bytes.len() as u64);
        self.draft.count(size)?;
        self.batch.extend_from_slice(bytes);
        self.size = size;
        Ok(())
    }

    /// As [`Self::write`]. A whole block that has no other owner is not copied.
    ///
    /// # Errors
    ///
    /// As [`Self::write`].
    pub async fn write_part(&mut self, part: Bytes) -> Result<(), Error> {
        if (part.len() as u64) < BLOCK {
            return self.write(&part).await;
        }
        if !self.batch.is_empty() {
            self.hand_over().await?;
        }
        let size = self.size.saturating_add(part.len() as u64);
        self.draft.count(size)?;
        (self.batch, self.size) = (part.into(), size);
        Ok(())
    }

    /// The digest of the bytes so far.
    ///
    /// # Errors
    ///
    /// The disk fails.
    pub async fn digest(&mut self) -> Result<Digest, Error> {
        let written = self.flush().await?;
        let digest = written.whole.digest();
        self.state = State::Idle(written);
        Ok(digest)
    }

    /// Syncs the file and names it by its digest. Returns digest and size.
    ///
    /// # Errors
    ///
    /// The disk fails.
    pub async fn keep(mut self) -> Result<(Digest, u64), Error> {
        let written = self.flush().await?;
        let named = Tasks::new().spawn_blocking(move || self.draft.keep(*written)).await;
        Ok(named.map_err(io::Error::other)??)
    }

    async fn flush(&mut self) -> io::Result<Box<Written>> {
        if !self.batch.is_empty() {
            self.hand_over().await?;
        }
        self.take_written().await
    }

    async fn hand_over(&mut self) -> io::Result<()> {
        let mut written = self.take_written().await?;
        let batch = std::mem::take(&mut self.batch);
        self.state = State::Busy(Tasks::new().spawn_blocking(move || written.add(&batch).map(|()| written)));
        Ok(())
    }

    /// Waits for the batch that is on its way. The writer counts as failed until the caller sets its state.
    async fn take_written(&mut self) -> io::Result<Box<Written>> {
        let ended = match &mut self.state {
            State::Busy(work) => Some(work.await.map_err(io::Error::other).flatten()),
            State::Idle(_) | State::Failed => None,
        };
        match std::mem::replace(&mut self.state, State::Failed) {
            State::Idle(written) => Ok(written),
            State::Busy(_) | State::Failed => ended.unwrap_or_else(|| Err(io::Error::other("an earlier write failed"))),
        }
    }
}

impl Written {
    fn add(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.hash(bytes);
        self.file.write_all(bytes)?;
        if self.size % SYNC_EVERY < bytes.len() as u64 { self.file.sync_data() } else { Ok(()) }
    }

    fn hash(&mut self, mut bytes: &[u8]) {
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
}

impl Draft {
    /// Reserves the footprint of a file of `size` bytes.
    fn count(&mut self, size: u64) -> Result<(), Error> {
        let footprint = footprint(size);
        self.blobs.grow(footprint - self.counted)?;
        self.counted = footprint;
        Ok(())
    }

    fn keep(mut self, mut written: Written) -> io::Result<(Digest, u64)> {
        if !written.size.is_multiple_of(BLOCK) {
            written.end_block();
        }
        written.file.sync_all()?;
        let mut blocks = File::create(self.path.with_extension(BLOCKS))?;
        blocks.write_all(&written.blocks)?;
        blocks.sync_all()?;
        let digest = written.whole.digest();
        self.take_name(digest, written.size)?;
        File::open(&self.blobs.0.directory)?.sync_all()?;
        Ok((digest, written.size))
    }

    /// Renames the file. A file with the same content is replaced atomically, so readers are not disturbed.
    fn take_name(&mut self, digest: Digest, size: u64) -> io::Result<()> {
        let path = self.blobs.path(&digest);
        let mut index = self.blobs.lock();
        std::fs::rename(self.path.with_extension(BLOCKS), path.with_extension(BLOCKS))?;
        std::fs::rename(&self.path, &path)?;
        // The index counts the named file now, so the drop must not subtract it.
        index.used -= std::mem::take(&mut self.counted);
        // The whole file replaces one that was set aside.
        names::remove(&path.with_extension(DAMAGED));
        index.insert(digest, size, clock::now(), Condition::Sound);
        Ok(())
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        if self.counted > 0 {
            self.blobs.lock().used -= self.counted;
        }
        // These paths do not exist any more if the file was kept.
        names::remove(&self.path);
        names::remove(&self.path.with_extension(BLOCKS));
    }
}
