//! This node's copies: their room on the disk, and the grace that protects a new one.

use std::collections::HashMap;
use std::io;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use ciro_base::clock;
use ciro_blobs::blob_store::{self, BlobStore, BlobWriter};
use ciro_blobs::disk;
use ciro_domain::Digest;
use ciro_domain::files::FileRef;
use parking_lot::Mutex;

use super::{Error, Options};

pub(super) struct Disk {
    pub blobs: BlobStore,
    pub total_bytes: u64,
    directory: PathBuf,
    min_free_bytes: u64,
    grace: Mutex<Grace>,
}

/// When copies were last confirmed. All count as confirmed at the start, since an earlier process may have done so.
pub(super) struct Grace {
    length: Duration,
    started: Instant,
    confirmed: HashMap<Digest, Instant>,
}

impl Grace {
    pub fn new(length: Duration, started: Instant) -> Self {
        Self { length, started, confirmed: HashMap::new() }
    }

    pub fn confirm(&mut self, sha256: Digest, now: Instant) {
        self.confirmed.insert(sha256, now);
    }

    pub fn is_over(&self, sha256: Digest, at: Instant) -> bool {
        *self.confirmed.get(&sha256).unwrap_or(&self.started) + self.length <= at
    }
}

impl Disk {
    pub fn open(options: &Options) -> io::Result<Self> {
        let Options { directory, min_free_bytes, copy_grace, .. } = options.clone();
        let blobs = BlobStore::open(&directory, u64::MAX, Duration::MAX)?;
        let grace = Mutex::new(Grace::new(copy_grace, clock::instant()));
        Ok(Self { blobs, total_bytes: disk::space(&directory)?.total_bytes, directory, min_free_bytes, grace })
    }

    pub fn check_room(&self, bytes: u64) -> Result<(), Error> {
        let free = disk::space(&self.directory).map_err(|error| failure(error.into()))?.free_bytes;
        if free >= self.min_free_bytes.saturating_add(bytes) { Ok(()) } else { Err(Error::NoRoom("this node")) }
    }

    pub async fn draft(&self, size: u64) -> Result<BlobWriter, Error> {
        self.check_room(size)?;
        self.blobs.draft().await.map_err(failure)
    }

    /// No room is reserved, or idle uploads could take all of it. So each write checks it again.
    pub async fn write(&self, draft: &mut BlobWriter, bytes: &[u8]) -> Result<(), Error> {
        self.check_room(bytes.len() as u64)?;
        draft.write(bytes).await.map_err(failure)
    }

    pub async fn keep(&self, draft: BlobWriter, sha256: Digest) -> Result<(), Error> {
        if draft.digest() != sha256 {
            return Err(Error::Digest(draft.digest()));
        }
        self.grace.lock().confirm(sha256, clock::instant());
        draft.keep().await.map_err(failure)?;
        self.grace.lock().confirm(sha256, clock::instant());
        Ok(())
    }

    pub fn has(&self, file: FileRef) -> bool {
        self.blobs.size(&file.sha256) == Some(file.size)
    }

    /// Whether this node has the file. If so, its grace begins anew.
    pub fn confirm(&self, file: FileRef) -> bool {
        let mut grace = self.grace.lock();
        grace.confirm(file.sha256, clock::instant());
        self.has(file)
    }

    /// The copies whose grace is over at `at`.
    pub fn past_grace(&self, at: Instant) -> Vec<Digest> {
        let mut digests = self.blobs.digests();
        let mut grace = self.grace.lock();
        let length = grace.length;
        grace.confirmed.retain(|_, confirmed| *confirmed + length > at);
        digests.retain(|sha256| grace.is_over(*sha256, at));
        digests
    }

    /// Deletes a copy that no state since `at` names, unless its grace lasted then. Blocking.
    pub fn delete(&self, sha256: Digest, at: Instant) {
        let grace = self.grace.lock();
        if grace.is_over(sha256, at) {
            self.blobs.discard(&sha256);
        }
    }
}

fn failure(error: blob_store::Error) -> Error {
    match error {
        blob_store::Error::File(error) if error.kind() != io::ErrorKind::StorageFull => {
            tracing::error!(%error, "can not store a file");
            Error::Unavailable("the disk of this node has failed".to_owned())
        }
        _ => Error::NoRoom("this node"),
    }
}
