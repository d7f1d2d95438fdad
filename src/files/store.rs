//! From bytes on this node's disk to an entry in the log.

use std::collections::BTreeSet;
use std::time::Duration;

use ciro_domain::files::{Copies, File, FileCommand, FileError, FileKey, FileRef, Kind, Object, Owner, Place};
use ciro_domain::{Digest, Rejection};
use tokio::time::timeout;

use super::copies::Asking;
use super::{Error, Files, LOG_LIMIT};

/// How often the copies are confirmed again, because that took long or the voters have changed.
const ROUNDS_MAX: usize = 5;

/// How long a request waits for the check of a known file's copies. The check goes on, and a later request gets its
/// result. Meanwhile the bytes that are offered are taken.
const CHECK_WAIT: Duration = Duration::from_secs(5);

impl Files {
    /// Stores the values of a job's secrets. They never go into a bucket.
    ///
    /// # Errors
    ///
    /// See [`Error`].
    pub async fn put_secrets(&self, owner: Owner, bytes: &[u8]) -> Result<FileRef, Error> {
        let file = FileRef { sha256: Digest::of(bytes), size: bytes.len() as u64 };
        let mut draft = self.draft(file.size).await?;
        self.0.disk.write(&mut draft, bytes).await?;
        self.0.disk.keep(draft, file.sha256).await?;
        let key = FileKey { owner, sha256: file.sha256 };
        self.store_on_members(file, |copies| FileCommand::Put { key, size: file.size, kind: Kind::Secrets, copies })
            .await?;
        Ok(file)
    }

    /// Starts the time of a file anew. False if it has no entry of this size, or is not known to be as safe as a
    /// new file would be.
    ///
    /// # Errors
    ///
    /// See [`Error`].
    pub async fn renew(&self, key: FileKey, size: u64, kind: Kind) -> Result<bool, Error> {
        let is_whole = |file: &File| file.size == size && file.place != Place::Parts;
        let Some(file) = self.0.client.read(|state| state.files().get(&key)).filter(is_whole) else {
            return Ok(false);
        };
        if !self.is_safe(key.sha256, file).await? {
            return Ok(false);
        }
        match self.commit(FileCommand::Renew { key, kind }).await {
            Err(Error::Refused(Rejection::File(FileError::Unknown(_)))) => Ok(false),
            renewed => renewed.map(|()| true),
        }
    }

    /// Whether the bucket has the end of the file, or a majority of the voters has intact copies.
    async fn is_safe(&self, sha256: Digest, file: File) -> Result<bool, Error> {
        if file.place != Place::Members {
            let Some(last) = file.size.checked_sub(1) else { return Ok(true) };
            return match self.read_part(sha256, file, last, 1).await {
                Err(Error::Lost(_)) => Ok(false),
                read => read.map(|_| true),
            };
        }
        let check = async {
            // A lost file fails here, before much of it is copied.
            self.probe_piece(sha256, file).await?;
            let file = FileRef { sha256, size: file.size };
            match self.copy(file, None).await {
                Ok(()) => self.replicate(file, Asking::All).await.map(drop),
                // The other voters may still be a majority.
                Err(Error::NoRoom(_) | Error::DiskFailed(_)) => {
                    self.have_majority_copy(file, BTreeSet::new(), Asking::All).await.map(drop)
                }
                Err(error) => Err(error),
            }
        };
        Ok(timeout(CHECK_WAIT, check).await.is_ok_and(|checked| checked.is_ok()))
    }

    /// Tests the bucket at the start, and while it has an error.
    pub(super) async fn watch_bucket(self) {
        let Some(bucket) = &self.0.bucket else { return };
        let (mut has_passed, least) = (false, self.0.options.copy_grace / 4);
        let mut pause = least;
        self.0.client.wait_until(|state| state.cluster_id() != 0).await;
        loop {
            if !has_passed || bucket.error().is_some() {
                has_passed = bucket.test(self.0.client.read(|state| state.cluster_id())).await.is_ok();
            }
            tokio::time::sleep(pause).await;
            // A test leaves an object if the key may not delete.
            pause = if has_passed { least } else { (pause + least).min(least * 30) };
        }
    }

    /// Makes a file of this node's disk durable, and commits the command that gives it its entry.
    pub(super) async fn store(&self, file: FileRef, command: impl Fn(Copies) -> FileCommand) -> Result<(), Error> {
        let Some(bucket) = &self.0.bucket else { return self.store_on_members(file, command).await };
        let cluster_id = self.0.client.read(|state| state.cluster_id());
        let object = Object { cluster_id, uuid: ciro_base::clock::uuid().into_bytes() };
        bucket.put(object, &self.0.disk.blobs, file).await?;
        self.commit(command(Copies::Bucket(object))).await
    }

    /// The entry must be made before a member may delete its copy. So the command is sent only in the first half of the
    /// grace, and if it took longer than all of it, the copies are confirmed once more.
    async fn store_on_members(&self, file: FileRef, command: impl Fn(Copies) -> FileCommand) -> Result<(), Error> {
        let grace = self.0.options.copy_grace;
        for round in 0..ROUNDS_MAX {
            let asking = if round == 0 { Asking::MajorityFirst } else { Asking::All };
            let (holders, begun) = self.replicate(file, asking).await?;
            if begun.elapsed() > grace / 2 {
                continue;
            }
            match self.commit(command(Copies::Members(holders))).await {
                Ok(()) if begun.elapsed() > grace => return self.replicate(file, Asking::All).await.map(drop),
                Err(Error::Refused(Rejection::File(FileError::TooFewCopies))) => {}
                committed => return committed,
            }
        }
        Err(Error::Unavailable("the voters confirm their copies too slowly".to_owned()))
    }

    pub(super) async fn catch_up(&self) -> Result<(), Error> {
        Ok(self.0.client.wait_linearizable(LOG_LIMIT).await.map(drop)?)
    }
}
