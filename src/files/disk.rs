//! This node's copies: their room on the disk, the grace that protects a new one, and whether the disk can be written.

use std::collections::HashMap;
use std::io;
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use ciro_base::clock;
use ciro_blobs::blob_store::{self, BLOCK, BlobStore, BlobWriter, Condition};
use ciro_blobs::disk;
use ciro_domain::Digest;
use ciro_domain::files::FileRef;
use parking_lot::Mutex;

use super::directory::Directory;
use super::{Error, Options, THIS_NODE};

/// How long a copy that was written or read whole counts as intact without another read.
const CHECKED_FOR: Duration = Duration::from_secs(300);

/// How long a lack of room for an output counts as a problem, unless the room is there sooner.
const LACK_FOR: Duration = Duration::from_secs(600);

pub(super) struct Disk {
    pub blobs: BlobStore,
    pub total_bytes: u64,
    pub directory: Directory,
    min_free_bytes: u64,
    grace: Mutex<Grace>,
    checks: Mutex<HashMap<Digest, Check>>,
    /// The error of the last write, if it failed for another reason than room.
    failure: Mutex<Option<String>>,
    /// The size of the last output without room, and when that was.
    lack: Mutex<Option<(u64, Instant)>>,
}

/// A copy was found intact.
#[derive(Clone, Copy)]
pub(super) struct Check {
    at: Instant,
    modified: Option<SystemTime>,
    pub was_repaired: bool,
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
        let directory = Directory::lock(&options.directory)?;
        Ok(Self {
            blobs: BlobStore::open(directory.path(), u64::MAX, Duration::MAX)?,
            total_bytes: disk::space(directory.path())?.total_bytes,
            directory,
            min_free_bytes: options.min_free_bytes,
            grace: Mutex::new(Grace::new(options.copy_grace, clock::instant())),
            checks: Mutex::default(),
            failure: Mutex::default(),
            lack: Mutex::default(),
        })
    }

    /// How many bytes must be freed before `bytes` may be written.
    pub fn shortfall(&self, bytes: u64) -> Result<u64, Error> {
        let free = disk::space(self.directory.path()).map_err(|error| self.failed(error.into()))?.free_bytes;
        Ok(self.min_free_bytes.saturating_add(bytes).saturating_sub(free))
    }

    pub fn check_room(&self, bytes: u64) -> Result<(), Error> {
        if self.shortfall(bytes)? == 0 { Ok(()) } else { Err(Error::NoRoom(THIS_NODE)) }
    }

    pub async fn draft(&self, size: u64) -> Result<BlobWriter, Error> {
        self.check_room(size)?;
        self.blobs.draft().await.map_err(|error| self.failed(error))
    }

    /// No room is reserved, or idle uploads could take all of it. So it is checked again for each block.
    pub async fn write(&self, draft: &mut BlobWriter, bytes: &[u8]) -> Result<(), Error> {
        self.check_room_of_block(draft, bytes)?;
        draft.write(bytes).await.map_err(|error| self.failed(error))
    }

    /// As [`Self::write`], for a part from the mesh.
    pub async fn write_part(&self, draft: &mut BlobWriter, part: Bytes) -> Result<(), Error> {
        self.check_room_of_block(draft, &part)?;
        draft.write_part(part).await.map_err(|error| self.failed(error))
    }

    fn check_room_of_block(&self, draft: &BlobWriter, bytes: &[u8]) -> Result<(), Error> {
        let length = bytes.len() as u64;
        if draft.size() % BLOCK + length >= BLOCK { self.check_room(length) } else { Ok(()) }
    }

    pub async fn keep(&self, mut draft: BlobWriter, sha256: Digest) -> Result<(), Error> {
        let found = draft.digest().await.map_err(|error| self.failed(error))?;
        if found != sha256 {
            return Err(Error::Digest(found));
        }
        self.grace.lock().confirm(sha256, clock::instant());
        draft.keep().await.map_err(|error| self.failed(error))?;
        self.note_checked(sha256, false);
        self.grace.lock().confirm(sha256, clock::instant());
        Ok(())
    }

    /// Whether there is a copy without known damage.
    pub fn has(&self, file: FileRef) -> bool {
        self.blobs.size(&file.sha256) == Some(file.size) && self.blobs.condition(&file.sha256) == Some(Condition::Sound)
    }

    /// The last check of a copy, unless it is old or the file has changed since.
    pub fn recent_check(&self, file: FileRef) -> Option<Check> {
        let check = self.checks.lock().get(&file.sha256).copied().filter(|check| check.at.elapsed() < CHECKED_FOR)?;
        (self.has(file) && check.modified == self.blobs.modified(&file.sha256)).then_some(check)
    }

    pub fn note_checked(&self, sha256: Digest, was_repaired: bool) {
        let check = Check { at: clock::instant(), modified: self.blobs.modified(&sha256), was_repaired };
        self.checks.lock().insert(sha256, check);
    }

    pub fn forget_check(&self, sha256: Digest) {
        self.checks.lock().remove(&sha256);
    }

    /// Whether this node has the file. If so, its grace begins anew.
    pub fn confirm(&self, file: FileRef) -> bool {
        let mut grace = self.grace.lock();
        grace.confirm(file.sha256, clock::instant());
        self.has(file)
    }

    /// The copies whose grace is over at `at`.
    pub fn past_grace(&self, at: Instant) -> Vec<Digest> {
        self.checks.lock().retain(|_, check| check.at.elapsed() < CHECKED_FOR);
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
            let bytes = self.blobs.size(&sha256);
            self.blobs.discard(&sha256);
            if self.blobs.size(&sha256).is_none() {
                tracing::info!(%sha256, bytes, "copy deleted: the cluster does not list the file");
            }
        }
    }

    /// Records the error of a write, and returns it as clients see it.
    pub fn failed(&self, error: blob_store::Error) -> Error {
        match error {
            blob_store::Error::File(error) if !is_full(&error) => {
                if self.failure.lock().replace(error.to_string()).is_none() {
                    tracing::error!(directory = %self.directory.path().display(), %error, "cannot write files");
                }
                Error::DiskFailed(THIS_NODE)
            }
            _ => Error::NoRoom(THIS_NODE),
        }
    }

    pub fn failure(&self) -> Option<String> {
        self.failure.lock().clone()
    }

    /// Ends a failure if the directory can be written again. Blocking.
    pub fn try_writing(&self) {
        if self.directory.try_writing().is_ok() && self.failure.lock().take().is_some() {
            tracing::info!("files can be written again");
        }
    }

    pub fn note_no_room_for_output(&self, size: u64) {
        *self.lack.lock() = Some((size, clock::instant()));
    }

    /// Why another node should copy the outputs.
    pub fn problem(&self) -> Option<String> {
        let lack = *self.lack.lock();
        let lack = lack.filter(|(size, at)| at.elapsed() < LACK_FOR && self.check_room(*size).is_err());
        let no_room = lack.map(|(size, _)| format!("its disk has no room for an output of {size} bytes"));
        self.failure().map(|error| format!("it cannot write files: {error}")).or(no_room)
    }
}

fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}
