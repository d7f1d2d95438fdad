//! Reading a stored file, wherever its bytes are: on this node, on another member, or in the bucket.
//!
//! A file can be read as long as each of its blocks is intact on some member that answers.

use std::ops::Range;

use bytes::{Bytes, BytesMut};
use ciro_blobs::blob_store::{self, BLOCK, Condition, Missing, Pin};
use ciro_domain::files::{File, FileError, FileKey, FileRef, Kind, Place};
use ciro_domain::{Digest, State};
use ciro_mesh::fetch::{self, Missed, Source};
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};

use super::{Error, Files};

/// Size of a part from the bucket, where each request costs time and money.
const BUCKET_PART: u64 = 8 * BLOCK;

/// Bytes that one reader requests ahead.
const AHEAD: u64 = 16 * BLOCK;

/// The parts of a file, in order. The reader stops at the first error.
pub type Parts = BoxStream<'static, Result<Bytes, Error>>;

type Piece = (Digest, File, Range<u64>);

impl Files {
    /// Parts from members are checked against what was stored. Those from a bucket are not, nor is the digest of a file
    /// that is split.
    pub fn read(&self, key: FileKey, file: File, range: Range<u64>) -> Parts {
        let (files, pieces) = (self.clone(), self.pieces(key, file, range));
        let read = move |(sha256, piece, range)| files.read_piece(sha256, piece, range);
        pieces.map_or_else(
            |error| stream::iter([Err(error)]).boxed(),
            |pieces| stream::iter(pieces).flat_map(read).boxed(),
        )
    }

    /// The entries that have a range of a file's bytes, each with its own range.
    pub(super) fn pieces(&self, key: FileKey, file: File, range: Range<u64>) -> Result<Vec<Piece>, Error> {
        if file.place != Place::Parts {
            return Ok(vec![(key.sha256, file, range)]);
        }
        let (mut pieces, mut start) = (Vec::new(), 0);
        for (part, piece) in self.0.client.read(|state| state.files().pieces(key)) {
            let own = range.start.saturating_sub(start)..range.end.saturating_sub(start).min(piece.size);
            start += piece.size;
            pieces.extend((!own.is_empty()).then_some((part.sha256, piece, own)));
        }
        if start == file.size { Ok(pieces) } else { Err(FileError::Unknown(key.sha256).into()) }
    }

    fn read_piece(&self, sha256: Digest, file: File, range: Range<u64>) -> Parts {
        let (files, size) = (self.clone(), if file.place == Place::Members { BLOCK } else { BUCKET_PART });
        let read = move |(offset, length)| {
            let files = files.clone();
            async move { files.read_part(sha256, file, offset, length).await }
        };
        let ahead = usize::try_from(AHEAD / size).unwrap_or(1);
        stream::iter(blob_store::parts(range, size)).map(read).buffered(ahead).boxed()
    }

    /// All parts of a file that the members keep.
    pub fn read_on_members(&self, file: FileRef) -> Parts {
        let files = self.clone();
        let read = move |(offset, length)| {
            let files = files.clone();
            async move { files.read_or_repair(file, offset, length).await }
        };
        stream::iter(blob_store::parts(0..file.size, BLOCK)).map(read).buffered((AHEAD / BLOCK) as usize).boxed()
    }

    /// Keeps this node's copies of the files that `state` lists, until the pins are dropped. A backup needs that, since a
    /// checkpoint is removed within minutes.
    pub fn keep_copies(&self, state: &State) -> Vec<Pin> {
        let listed = state.files().after(None).filter(|(_, file)| file.kind != Kind::Secrets);
        listed.filter_map(|(key, _)| self.0.disk.blobs.pin(&key.sha256)).collect()
    }

    /// Checks that the bytes of a file exist: by reading one of a block that was lost, or else the first.
    ///
    /// # Errors
    ///
    /// The bytes are lost, or can not be reached now.
    pub async fn probe(&self, key: FileKey, file: File) -> Result<(), Error> {
        for (sha256, piece, _) in self.pieces(key, file, 0..file.size)? {
            self.probe_piece(sha256, piece).await?;
        }
        Ok(())
    }

    pub(super) async fn probe_piece(&self, sha256: Digest, file: File) -> Result<(), Error> {
        let offset = self.0.inventory.lock().lost_at(sha256).unwrap_or(0);
        if offset >= file.size { Ok(()) } else { self.read_part(sha256, file, offset, 1).await.map(drop) }
    }

    /// Whether this node has found a block of the file on no member.
    pub fn counts_as_lost(&self, sha256: Digest) -> bool {
        self.0.inventory.lock().lost_at(sha256).is_some()
    }

    /// As [`Self::read_part`], for a reader that goes on with the next bytes.
    pub(super) async fn read_in_order(
        &self,
        sha256: Digest,
        file: File,
        offset: u64,
        length: u32,
    ) -> Result<Bytes, Error> {
        let (Place::Bucket(object), Some(bucket)) = (file.place, &self.0.bucket) else {
            return self.read_part(sha256, file, offset, length).await;
        };
        let mut bytes = BytesMut::new();
        for (offset, piece) in blob_store::parts(offset..offset + u64::from(length), BUCKET_PART) {
            let start = offset / BUCKET_PART * BUCKET_PART;
            let size = u32::try_from(BUCKET_PART.min(file.size - start)).unwrap_or_default();
            let part = bucket.read_ahead.part(object, start);
            let part = part.get_or_try_init(|| self.read_part(sha256, file, start, size)).await?;
            bytes.extend_from_slice(&part[usize::try_from(offset - start).unwrap_or_default()..][..piece as usize]);
        }
        Ok(bytes.freeze())
    }

    pub(super) async fn read_part(&self, sha256: Digest, file: File, offset: u64, length: u32) -> Result<Bytes, Error> {
        let Place::Bucket(object) = file.place else {
            return self.read_from_members(FileRef { sha256, size: file.size }, offset, length).await;
        };
        let no_bucket =
            || Error::Unavailable("the file is in a bucket, and this node has no files.s3_bucket".to_owned());
        let read = self.0.bucket.as_ref().ok_or_else(no_bucket)?.read(object, offset, length).await;
        match &read {
            Ok(_) => drop(self.0.lost_objects.lock().remove(&object)),
            Err(error @ Error::Lost(_)) if self.0.lost_objects.lock().insert(object) => {
                tracing::warn!(%sha256, "{error}: upload it again, or remove it");
            }
            Err(_) => {}
        }
        read
    }

    /// Each block that the part touches may come from another member.
    async fn read_from_members(&self, file: FileRef, offset: u64, length: u32) -> Result<Bytes, Error> {
        let mut bytes = BytesMut::new();
        for (offset, piece) in blob_store::parts(offset..offset + u64::from(length), BLOCK) {
            let read = self.read_or_repair(file, offset, piece).await?;
            if piece == length {
                return Ok(read);
            }
            bytes.extend_from_slice(&read);
        }
        Ok(bytes.freeze())
    }

    /// Reads within one block. If no member delivers it, the own block may be intact, and only its digest damaged.
    async fn read_or_repair(&self, file: FileRef, offset: u64, length: u32) -> Result<Bytes, Error> {
        let lost_at = self.0.inventory.lock().lost_at(file.sha256);
        let read = self.read_from_any(file.sha256, offset, length).await;
        let is_damaged = self.0.disk.blobs.condition(&file.sha256).is_some_and(|it| it != Condition::Sound);
        match read {
            Ok(_) if lost_at.is_some_and(|lost| lost / BLOCK == offset / BLOCK) => self.ask_again(file.sha256),
            Err(_) if lost_at.is_none() && (is_damaged || self.0.disk.has(file)) => {
                self.copy(file, None).await?;
                return self.read_from_any(file.sha256, offset, length).await;
            }
            _ => {}
        }
        read
    }

    /// Reads within one block: from this node's copy, or else from the first member that has the block intact.
    pub(super) async fn read_from_any(&self, sha256: Digest, offset: u64, length: u32) -> Result<Bytes, Error> {
        let mut is_lost = match self.read_own(sha256, offset, length).await {
            Ok(bytes) => return Ok(bytes),
            Err(missing) => !matches!(missing, Missing::File(_)),
        };
        for member in self.other_members() {
            match fetch::part(&self.0.mesh, Source::Node(member), &sha256, offset, length).await {
                Ok(bytes) => return Ok(bytes),
                Err(missed) => is_lost &= is_final(&missed),
            }
        }
        Err(if is_lost {
            Error::Lost("every member")
        } else {
            Error::Unavailable("no member with the file is reachable".to_owned())
        })
    }

    /// Reads this node's copy. A block that does not match its digest makes the copy suspect, and starts its repair.
    pub(super) async fn read_own(&self, sha256: Digest, offset: u64, length: u32) -> Result<Bytes, Missing> {
        let read = self.0.disk.blobs.read(&sha256, offset, length).await;
        match &read {
            Err(Missing::Damaged) if self.0.disk.blobs.suspect(&sha256) => {
                tracing::warn!(%sha256, offset, "this node's copy of a file is damaged: it is repaired");
                let size = self.0.disk.blobs.size(&sha256).unwrap_or(0);
                self.0.inventory.lock().note_damaged(FileRef { sha256, size });
                self.0.repair.wake();
            }
            Err(Missing::File(error)) => tracing::error!(%sha256, %error, "cannot read a file"),
            _ => {}
        }
        read
    }

    /// Decides whether a suspect copy is whole. The work goes on without the caller.
    pub(super) async fn examine_own(&self, sha256: Digest) {
        let is_suspect = move |files: &Self| files.0.disk.blobs.condition(&sha256) == Some(Condition::Suspect);
        if !is_suspect(self) {
            return;
        }
        let files = self.clone();
        let examine = async move {
            let _turn = files.0.examining.lock().await;
            let progress = |bytes| files.0.downloads.note_progress(bytes);
            if is_suspect(&files)
                && let Err(error) = files.0.disk.blobs.examine(&sha256, progress).await
            {
                files.0.disk.failed(error.into());
            }
        };
        let stop = self.0.tasks.token().clone();
        let _ = self.0.tasks.spawn("files-examine", stop.run_until_cancelled_owned(examine)).await;
    }
}

/// Whether the peer has no intact copy.
pub(super) fn is_final(missed: &Missed) -> bool {
    !matches!(missed, Missed::Unreachable(_) | Missed::Busy(_))
}
