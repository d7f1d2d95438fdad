//! Installation of a snapshot that has arrived from the leader.
//!
//! A snapshot names segments of the archive. Missing ones are fetched before the snapshot is installed. If that takes
//! too long, the sender repeats its request, and the segments that have arrived are kept. A segment that no member
//! has does not block the installation: this node looks for it as long as it runs.

use std::sync::Arc;
use std::time::Duration;

use ciro_domain::NodeId;
use ciro_domain::state::archive::Segment;
use openraft::raft::SnapshotResponse;

use super::Snapshot;
use super::receiver::{Receiving, refused};
use crate::archive::fetch::fetch;
use crate::context::NodeContext;
use crate::messages::SnapshotEnd;
use crate::types::TypeConfig;
use crate::{Error, snapshot};

/// Time limit for fetching segments, after which the sender has to repeat its request.
const FETCH_LIMIT: Duration = Duration::from_secs(60);

/// Answers the last frame of a transfer: installs the snapshot.
pub(crate) async fn end(
    context: &NodeContext,
    peer: NodeId,
    end: SnapshotEnd,
) -> Result<SnapshotResponse<TypeConfig>, Error> {
    let received = context.receiver.finish(peer, &end).await?;
    let segments = readable(context, &received).await?;
    if let Err(error) = complete(context, peer, segments, context.room()?).await {
        context.receiver.put_back(received);
        return Err(error);
    }
    let snapshot = Snapshot { meta: received.meta, snapshot: received.file };
    context.raft.install_full_snapshot(end.vote, snapshot).await.map_err(|fatal| refused(&fatal.to_string()))
}

/// Checks that a snapshot can be installed here, and returns the segments that it names. Raft would stop this
/// node over an unreadable one, and the leader would send it again after every restart. So it is refused before
/// Raft gets it.
async fn readable(context: &NodeContext, received: &Receiving) -> Result<Vec<Arc<Segment>>, Error> {
    let (path, meta) = (received.file.path.clone(), received.meta.clone());
    let load = move || match snapshot::load(&path) {
        Ok((found, state)) if found == meta => Ok(state.archive().segments().cloned().collect()),
        Ok(_) => Err(refused("the snapshot is not the announced one")),
        Err(error) => Err(refused(&error.to_string())),
    };
    let loaded = context.tasks.spawn_blocking(load).await.map_err(|error| refused(&error.to_string()))?;
    loaded.inspect_err(|error| tracing::warn!(%error, "snapshot from the leader not installed"))
}

/// Fetches the missing segments, from the sender or from any member, if `room` bytes of disk are enough.
pub(crate) async fn complete(
    context: &NodeContext,
    peer: NodeId,
    segments: Vec<Arc<Segment>>,
    room: u64,
) -> Result<(), Error> {
    let archive = context.archive.clone();
    let lacking = context.tasks.spawn_blocking(move || archive.lacking(segments)).await;
    let lacking = lacking.map_err(|error| refused(&error.to_string()))?;
    if lacking.is_empty() {
        return Ok(());
    }
    context.receiver.check_room(lacking.iter().map(|segment| segment.bytes).sum(), room)?;
    tracing::info!(segments = lacking.len(), from = %peer, "downloading segments of the snapshot");
    let fetched = fetch(context, Some(peer), lacking);
    match tokio::time::timeout(FETCH_LIMIT, fetched).await {
        Ok(Ok(lost)) => {
            if let Some(first) = lost.first() {
                let (segments, first) = (lost.len(), first.name());
                tracing::warn!(
                    segments,
                    first,
                    "no member could send these segments: installing the snapshot without them"
                );
            }
            Ok(())
        }
        Ok(Err(why)) => Err(refused(&why)),
        Err(_) => Err(refused("its segments are still being downloaded")),
    }
}
