//! Fetching segments from other members: those that a snapshot names, and replacements of damaged ones.
//!
//! A segment is fetched in parts, each a request with an answer, and accepted only if its digest matches the
//! replicated state. Completely fetched segments are kept, so an interrupted fetch continues with the next one.
//!
//! A segment is *lost* for now if the members that answer do not have it intact. The leader must be among them, or any
//! member if this node leads. Other members that do not answer make no difference: a node that is down must not block
//! work that can continue without the segment.

use std::sync::Arc;
use std::time::Duration;

use ciro_domain::state::archive::{LENGTH_MAX, Segment};
use ciro_domain::{Digest, NodeId};
use ciro_mesh::Lane;
use futures::{StreamExt as _, stream};

use crate::context::NodeContext;
use crate::link::{FRAME_LIMIT, Link};
use crate::messages::SegmentRead;
use crate::transport::Failure;

/// Bytes of one part.
pub(crate) const PART: usize = 512 << 10;

/// Segments that are fetched at the same time.
const AT_ONCE: usize = 4;

/// Interval of checks for missing segments.
const REPAIR_INTERVAL: Duration = Duration::from_secs(2);

/// Why a member did not supply a segment.
enum FetchError {
    /// The member does not have it, or not with the right content.
    Lacks(&'static str),
    Unheard(Failure),
}

/// Fetches segments into the archive, each from the first member that supplies it. Returns the lost ones.
///
/// # Errors
///
/// Names a segment that could not be requested or written. The other segments were fetched nevertheless.
pub(crate) async fn fetch(
    context: &NodeContext,
    leader: Option<NodeId>,
    segments: Vec<Arc<Segment>>,
) -> Result<Vec<Arc<Segment>>, String> {
    let one = |segment: Arc<Segment>| async move {
        let here = fetch_one(context, leader, &segment).await?;
        Ok((!here).then_some(segment))
    };
    let all: Vec<Result<_, String>> =
        stream::iter(segments.into_iter().map(one)).buffer_unordered(AT_ONCE).collect().await;
    all.into_iter().filter_map(Result::transpose).collect()
}

/// Returns whether the segment is here now; if not, it is lost.
async fn fetch_one(context: &NodeContext, leader: Option<NodeId>, segment: &Arc<Segment>) -> Result<bool, String> {
    let sources = context.sources(leader);
    let mut is_lost = sources.is_empty();
    for source in sources {
        match take(&context.link, source, segment).await {
            Ok(bytes) => {
                let (archive, wanted) = (context.archive.clone(), Arc::clone(segment));
                let stored = context.tasks.spawn_blocking(move || archive.restore(&wanted, &bytes)).await;
                let stored = stored.map_err(|error| error.to_string())?;
                return stored.map(|()| true).map_err(|error| format!("write segment {}: {error}", segment.name()));
            }
            Err(FetchError::Lacks(why)) => {
                tracing::debug!(segment = segment.name(), from = %source, why, "segment not downloaded");
                is_lost |= leader == Some(source) || leader == Some(context.node);
            }
            Err(FetchError::Unheard(why)) => {
                tracing::debug!(segment = segment.name(), from = %source, ?why, "segment not downloaded");
            }
        }
    }
    if is_lost { Ok(false) } else { Err(format!("no member could send segment {}", segment.name())) }
}

async fn take(link: &Link, source: NodeId, segment: &Segment) -> Result<Vec<u8>, FetchError> {
    if segment.bytes > LENGTH_MAX {
        return Err(FetchError::Lacks("it is too long"));
    }
    let mut bytes = Vec::new();
    while (bytes.len() as u64) < segment.bytes {
        let ask = SegmentRead { number: segment.number, sha256: segment.sha256, offset: bytes.len() as u64 };
        let part = link.send(source, Lane::Snapshot, &ask, FRAME_LIMIT).await;
        let part = part.map_err(FetchError::Unheard)?.ok_or(FetchError::Lacks("the member does not have it"))?;
        let fits = !part.0.is_empty() && (bytes.len() + part.0.len()) as u64 <= segment.bytes;
        if !fits {
            return Err(FetchError::Lacks("a part is out of order"));
        }
        bytes.extend_from_slice(&part.0);
        link.pace.passed(part.0.len()).await;
    }
    if Digest::of(&bytes) == segment.sha256 {
        Ok(bytes)
    } else {
        Err(FetchError::Lacks("its content does not have the expected digest"))
    }
}

/// Replaces missing or damaged segments from other members, as long as the node runs.
pub(crate) async fn repair(context: Arc<NodeContext>) {
    let archive = &context.archive;
    loop {
        tokio::select! {
            () = archive.wants_repair() => {}
            () = tokio::time::sleep(REPAIR_INTERVAL) => {}
        }
        for segment in archive.missing() {
            if context.room().is_ok_and(|room| room < segment.bytes) {
                tracing::warn!(segment = segment.name(), "segment of the archive not repaired: not enough disk space");
                break;
            }
            let leader = context.metrics().current_leader;
            match fetch(&context, leader, vec![Arc::clone(&segment)]).await {
                Ok(lost) if lost.is_empty() => {
                    tracing::info!(segment = segment.name(), "segment of the archive repaired")
                }
                Ok(_) => {
                    tracing::debug!(segment = segment.name(), "no member has this segment of the archive");
                    // Without a leader, this node may not know all members.
                    if leader.is_some() {
                        archive.mark_unavailable(&segment);
                    }
                }
                Err(why) => tracing::debug!(segment = segment.name(), why, "segment of the archive not repaired yet"),
            }
        }
    }
}
