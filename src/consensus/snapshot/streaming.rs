//! Transfer of snapshots from the leader to a member that fell behind the log.
//!
//! A transfer is a begin, chunks in order, and an end with the checksum. Each is a request with an answer, so the
//! sender never runs ahead. This file is the sender; the other side is [`super::receiver`] and [`super::install`].
//!
//! The sender verifies the file's own checksum while it reads. A damaged snapshot is set aside, and none is sent
//! until a new one is written: an older one may end before the log begins, and the member would ask again and again.
//!
//! After a snapshot, a member needs the log entries that follow it, which the next snapshot would purge. So the link
//! records whether a transfer is running or has just ended, and [`crate::leadership`] delays the next
//! snapshot. That also lets an interrupted transfer find the same file again.

use std::io;
use std::path::Path;
use std::time::Duration;

use blake3::Hasher;
use bytes::Bytes;
use ciro_base::clock;
use ciro_domain::NodeId;
use ciro_mesh::Lane;
use openraft::raft::SnapshotResponse;
use tokio::io::{AsyncReadExt, AsyncSeekExt};

use crate::codec::Blob;
use crate::link::{FRAME_LIMIT, Link};
use crate::messages::{SnapshotBegin, SnapshotChunk, SnapshotEnd};
use crate::snapshot::{self, Snapshot};
use crate::transport::Failure;
use crate::types::{TypeConfig, Vote};

pub(crate) const CHUNK: usize = 256 << 10;

/// Time limit for the receiver to check, load and install the snapshot.
const INSTALL_LIMIT: Duration = Duration::from_secs(120);

/// Sends a snapshot file, and waits until it is installed.
pub(crate) async fn send(
    link: &Link,
    target: NodeId,
    vote: Vote,
    snapshot: &Snapshot,
) -> Result<SnapshotResponse<TypeConfig>, Failure> {
    if let Some(why) = link.snapshots.damaged() {
        return Err(Failure::NotSent(why));
    }
    let begun = clock::instant();
    let unreadable = |error: io::Error| {
        // A missing file was replaced by a newer snapshot.
        if error.kind() != io::ErrorKind::NotFound && link.snapshots.mark_damaged(begun, &error) {
            snapshot.snapshot.set_aside(&error);
        }
        Failure::NotSent(format!("read snapshot: {error}"))
    };
    let mut file = Outgoing::open(&snapshot.snapshot.path).await.map_err(unreadable)?;
    let length = file.length;
    let transfer = rand::random();
    let begin = SnapshotBegin { transfer, meta: snapshot.meta.clone(), length };
    let from = link.send(target, Lane::Snapshot, &begin, FRAME_LIMIT).await?;
    let _sending = link.sends.begin();
    if from > 0 {
        tracing::info!(%target, from, length, "resuming an interrupted snapshot transfer");
    }

    while file.offset < length {
        // The part that the receiver has already is hashed, but not sent.
        let offset = file.offset;
        let stop = if offset < from { from.min(length) } else { length };
        let bytes = file.read(stop).await.map_err(unreadable)?;
        if offset >= from {
            let size = bytes.len();
            let chunk = SnapshotChunk { transfer, offset, bytes: Blob(Bytes::from(bytes)) };
            link.send(target, Lane::Snapshot, &chunk, FRAME_LIMIT).await?;
            link.pace.passed(size).await;
        }
    }
    let end = SnapshotEnd { transfer, vote, hash: file.hash.finalize().into() };
    link.send(target, Lane::Snapshot, &end, INSTALL_LIMIT).await
}

/// A snapshot file that is read once, from beginning to end.
struct Outgoing {
    file: tokio::fs::File,
    length: u64,
    offset: u64,
    /// Hash of all bytes read so far.
    hash: Hasher,
    /// The checksum in the file's last bytes: the expected hash of all bytes before them.
    expected: [u8; snapshot::HASH],
}

impl Outgoing {
    async fn open(path: &Path) -> io::Result<Self> {
        let mut file = tokio::fs::File::open(path).await?;
        let mut expected = [0; snapshot::HASH];
        let body = file.seek(io::SeekFrom::End(-(snapshot::HASH as i64))).await?;
        file.read_exact(&mut expected).await?;
        file.rewind().await?;
        Ok(Self { file, length: body + snapshot::HASH as u64, offset: 0, hash: Hasher::new(), expected })
    }

    /// Reads the next bytes: at most a chunk, and none from `stop` on.
    async fn read(&mut self, stop: u64) -> io::Result<Vec<u8>> {
        let body = self.length - snapshot::HASH as u64;
        let stop = if self.offset < body { stop.min(body) } else { stop };
        let mut bytes = vec![0; CHUNK.min(usize::try_from(stop - self.offset).unwrap_or(CHUNK))];
        self.file.read_exact(&mut bytes).await?;
        self.hash.update(&bytes);
        self.offset += bytes.len() as u64;
        if self.offset == body && *self.hash.finalize().as_bytes() != self.expected {
            return Err(snapshot::altered());
        }
        Ok(bytes)
    }
}
