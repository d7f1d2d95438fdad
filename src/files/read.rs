//! Reading a stored file, wherever its bytes are: on this node, on another member, or in the bucket.

use std::ops::Range;

use bytes::Bytes;
use ciro_blobs::blob_store::{self, BLOCK, Missing};
use ciro_domain::Digest;
use ciro_domain::files::{File, Place};
use ciro_mesh::fetch::{self, Source};
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};

use super::copies::{is_final, not_found};
use super::{Error, Files};

/// Size of a part from the bucket, where each request costs time and money.
const BUCKET_PART: u64 = 8 * BLOCK;

/// Bytes that one reader requests ahead.
const AHEAD: u64 = 16 * BLOCK;

/// The parts of a file, in order. The reader stops at the first error.
pub type Parts = BoxStream<'static, Result<Bytes, Error>>;

impl Files {
    /// Parts from members are checked against what was stored. Those from a bucket are not.
    pub fn read(&self, sha256: Digest, file: File, range: Range<u64>) -> Parts {
        let (files, size) = (self.clone(), if file.place == Place::Members { BLOCK } else { BUCKET_PART });
        let read = move |(offset, length)| {
            let files = files.clone();
            async move { files.read_part(sha256, file, offset, length).await }
        };
        let ahead = usize::try_from(AHEAD / size).unwrap_or(1);
        stream::iter(blob_store::parts(range, size)).map(read).buffered(ahead).boxed()
    }

    /// Checks that the bytes of a file exist, by reading the first.
    ///
    /// # Errors
    ///
    /// The bytes are lost, or can not be reached now.
    pub async fn probe(&self, sha256: Digest, file: File) -> Result<(), Error> {
        if file.size == 0 { Ok(()) } else { self.read_part(sha256, file, 0, 1).await.map(drop) }
    }

    pub(super) async fn read_part(&self, sha256: Digest, file: File, offset: u64, length: u32) -> Result<Bytes, Error> {
        let Place::Bucket(object) = file.place else { return self.read_from_members(sha256, offset, length).await };
        let no_bucket =
            || Error::Unavailable("the file is in a bucket, and this node has no files.s3_bucket".to_owned());
        let read = self.0.bucket.as_ref().ok_or_else(no_bucket)?.read(object, offset, length).await;
        read.inspect_err(|error| self.note_if_lost(sha256, error))
    }

    async fn read_from_members(&self, sha256: Digest, offset: u64, length: u32) -> Result<Bytes, Error> {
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
        Err(not_found(is_lost))
    }

    /// Reads this node's copy. A damaged one is deleted, and copied again.
    pub(super) async fn read_own(&self, sha256: Digest, offset: u64, length: u32) -> Result<Bytes, Missing> {
        let read = self.0.disk.blobs.read(&sha256, offset, length).await;
        match &read {
            Err(Missing::Damaged) => {
                tracing::warn!(%sha256, "this node's copy of a file is damaged: it is copied again");
                self.0.disk.blobs.discard_damaged(&sha256);
                self.0.repair.wake();
            }
            Err(Missing::File(error)) => tracing::error!(%sha256, %error, "can not read a file"),
            _ => {}
        }
        read
    }
}
