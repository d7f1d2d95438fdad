//! The receiving side of a snapshot transfer, see [`super::streaming`].
//!
//! The receiver accepts one transfer at a time: a new one replaces the old. An interrupted transfer of the same
//! snapshot is resumed where it stopped. The file of a transfer that is abandoned, or whose checksum is wrong, is
//! deleted.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use blake3::Hasher;
use ciro_base::clock;
use ciro_domain::NodeId;
use parking_lot::Mutex;
use tokio::io::AsyncWriteExt;

use super::Directory;
use crate::messages::{SnapshotBegin, SnapshotChunk, SnapshotEnd};
use crate::types::SnapshotMeta;
use crate::{Error, snapshot};

/// A transfer without a frame for this long is abandoned.
const IDLE_LIMIT: Duration = Duration::from_secs(300);

/// Interval of warnings about a full disk.
const WARN_EVERY: Duration = Duration::from_secs(30);

/// Largest snapshot that is accepted.
const LENGTH_MAX: u64 = 64 << 30;

pub(crate) struct Receiver {
    directory: Directory,
    current: Mutex<Option<Receiving>>,
    /// When the last warning about a full disk was logged.
    warned: Mutex<Option<Instant>>,
}

pub(super) struct Receiving {
    peer: NodeId,
    transfer: u64,
    pub meta: SnapshotMeta,
    length: u64,
    offset: u64,
    hash: Hasher,
    out: tokio::fs::File,
    pub file: snapshot::File,
    heard: Instant,
}

impl Receiver {
    pub fn new(directory: Directory) -> Self {
        Self { directory, current: Mutex::default(), warned: Mutex::default() }
    }

    /// Abandons a transfer whose sender is silent.
    pub fn expire(&self) {
        let mut current = self.current.lock();
        if current.as_ref().is_some_and(|receiving| receiving.heard.elapsed() > IDLE_LIMIT) {
            tracing::warn!("snapshot transfer given up: the sender no longer answers");
            *current = None;
        }
    }

    /// Prepares for a snapshot, if `room` bytes of disk are enough for it. Returns the offset from which to send.
    pub async fn begin(&self, peer: NodeId, begin: SnapshotBegin, room: u64) -> Result<u64, Error> {
        if begin.length > LENGTH_MAX {
            return Err(refused("the snapshot is too long"));
        }
        if let Some(offset) = self.resume(peer, &begin) {
            return Ok(offset);
        }
        self.check_room(begin.length, room)?;
        self.replace(None);
        let path: PathBuf = self.directory.part(&format!("receive-{:016x}", begin.transfer));
        let file = snapshot::File::received(path.clone());
        let out = tokio::fs::File::create(&path).await.map_err(|error| disk(&error))?;
        let SnapshotBegin { transfer, meta, length } = begin;
        let (hash, heard) = (Hasher::new(), clock::instant());
        self.replace(Some(Receiving { peer, transfer, meta, length, offset: 0, hash, out, file, heard }));
        Ok(0)
    }

    /// Resumes an interrupted transfer of the same snapshot, from any sender: the checksum at the end shows whether
    /// it was the same.
    fn resume(&self, peer: NodeId, begin: &SnapshotBegin) -> Option<u64> {
        let mut current = self.current.lock();
        let same = |receiving: &&mut Receiving| receiving.meta == begin.meta && receiving.length == begin.length;
        let receiving = current.as_mut().filter(same)?;
        (receiving.peer, receiving.transfer, receiving.heard) = (peer, begin.transfer, clock::instant());
        Some(receiving.offset)
    }

    pub async fn chunk(&self, peer: NodeId, chunk: SnapshotChunk) -> Result<(), Error> {
        let mut receiving = self.take(peer, chunk.transfer)?;
        let length = chunk.bytes.0.len() as u64;
        if chunk.offset != receiving.offset || receiving.offset + length > receiving.length {
            self.replace(Some(receiving));
            return Err(refused("a chunk is out of order"));
        }
        receiving.out.write_all(&chunk.bytes.0).await.map_err(|error| disk(&error))?;
        receiving.hash.update(&chunk.bytes.0);
        receiving.offset += length;
        receiving.heard = clock::instant();
        self.replace(Some(receiving));
        Ok(())
    }

    /// Takes the transfer out, if it is complete and has the right checksum, and makes its file durable.
    pub(super) async fn finish(&self, peer: NodeId, end: &SnapshotEnd) -> Result<Receiving, Error> {
        let mut receiving = self.take(peer, end.transfer)?;
        let whole = receiving.offset == receiving.length;
        if !whole || *receiving.hash.finalize().as_bytes() != end.hash {
            return Err(refused("the snapshot arrived damaged"));
        }
        receiving.out.flush().await.map_err(|error| disk(&error))?;
        receiving.out.sync_all().await.map_err(|error| disk(&error))?;
        Ok(receiving)
    }

    /// Keeps a finished transfer that could not be installed yet, for the sender's next request.
    pub(super) fn put_back(&self, mut receiving: Receiving) {
        receiving.heard = clock::instant();
        self.replace(Some(receiving));
    }

    /// Warns only now and then, because the leader asks several times a second.
    pub(super) fn check_room(&self, length: u64, room: u64) -> Result<(), Error> {
        if length <= room {
            return Ok(());
        }
        let mut warned = self.warned.lock();
        if warned.is_none_or(|at| at.elapsed() > WARN_EVERY) {
            *warned = Some(clock::instant());
            tracing::warn!(length, room, "snapshot from the leader refused: not enough disk space");
        }
        Err(refused("not enough disk space for the snapshot"))
    }

    fn replace(&self, receiving: Option<Receiving>) {
        *self.current.lock() = receiving;
    }

    /// Takes the transfer out while one of its frames is processed. An error then ends the transfer.
    fn take(&self, peer: NodeId, transfer: u64) -> Result<Receiving, Error> {
        let mut current = self.current.lock();
        let ours = current.as_ref().is_some_and(|receiving| receiving.peer == peer && receiving.transfer == transfer);
        if ours { current.take().ok_or_else(|| refused("no such transfer")) } else { Err(refused("no such transfer")) }
    }
}

pub(super) fn refused(why: &str) -> Error {
    Error::Setup(format!("snapshot transfer: {why}"))
}

fn disk(error: &std::io::Error) -> Error {
    Error::Setup(format!("snapshot transfer: write: {error}"))
}
