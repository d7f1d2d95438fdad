//! The order in which the segments of sled's log become durable.
//!
//! sled writes its log in segments of 4 MiB. The header of each segment names a position before which the log was
//! complete when the segment began. After a crash, sled looks for the end of the log only from the segment of the
//! newest such position on. In older segments it skips what is torn, because it reuses segments whose content it has
//! written again elsewhere.
//!
//! sled considers the log complete as far as it has called `sync_file_range`, which promises nothing after a power
//! loss. If several segments are written between two syncs, the power loss may tear the first and leave the last, whose
//! header then hides the tear: sled reads on behind the hole, or overwrites the only durable copy of a value.
//!
//! Invariants
//!
//! * A batch begins only in a segment whose header is durable. sled names no position behind the beginning of a running
//!   batch, so all headers name one in a segment whose beginning is durable.
//! * If a batch was longer than a segment, a new segment begins after it, and its header is durable before the next
//!   batch. It names a position behind the batch, so that sled can reuse the segments of the batch.
//!
//! The cost is that a writer waits for a sync when the log enters a new segment, unless another sync has covered it.

use sled::LogKind;

/// Keeps a leaf of 17 chunks (see `tree.rs`) below a quarter of a segment, above which sled moves it to a separate
/// file. Fixed for the life of a store.
pub(super) const SEGMENT_BYTES: usize = 4 << 20;

/// Bytes of one message that fills a segment. sled moves messages above a quarter of a segment to separate files.
const FILLER: usize = SEGMENT_BYTES / 16;

/// Up to which position sled has passed its log to the kernel.
pub(super) fn written(db: &sled::Db) -> i64 {
    db.context.pagecache.log.stable_offset()
}

/// The segment in which the next write begins.
pub(super) fn current(db: &sled::Db) -> Result<i64, sled::Error> {
    cancelled(db, 0).map(of)
}

/// The number of the segment of a position.
pub(super) fn of(position: i64) -> i64 {
    position / SEGMENT_BYTES as i64
}

/// Fills the current segment, so that the next one begins.
pub(super) fn fill(db: &sled::Db) -> Result<(), sled::Error> {
    let full = current(db)?;
    while of(cancelled(db, FILLER)?) == full {}
    Ok(())
}

/// Writes a message that sled ignores, and returns its position.
fn cancelled(db: &sled::Db, length: usize) -> Result<i64, sled::Error> {
    let bytes = sled::IVec::from(vec![0; length]);
    let message = db.context.pagecache.log.reserve(LogKind::Free, 0, &bytes, &sled::pin())?;
    message.abort().map(|(position, _)| position)
}
