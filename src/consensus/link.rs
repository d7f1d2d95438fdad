//! Typed requests to other members. Before anything else, both sides exchange hellos, see [`super::handshake`].

use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use ciro_base::clock;
use ciro_base::pace::Bandwidth;
use ciro_domain::NodeId;
use ciro_mesh::{self as mesh, Lane};

use super::handshake::Peers;
use super::messages::{self, Frame};
use super::trackers::snapshots::{Sends, Snapshots};
use super::transport::{Failure, Transport};

/// Time limit for sending one frame of a snapshot or segment and receiving its answer.
pub(super) const FRAME_LIMIT: Duration = Duration::from_secs(10);

/// Sends frames to members. Cheap to clone.
#[derive(Clone)]
pub(super) struct Link {
    pub transport: Arc<dyn Transport>,
    peers: Arc<Peers>,
    /// Whether snapshots can be written and sent.
    pub snapshots: Arc<Snapshots>,
    /// The limit for all snapshots and segments that this node sends and fetches, so that they do not delay log entries.
    pub pace: Arc<Bandwidth>,
    pub sends: Arc<Sends>,
    /// Entries before this index are no longer replicated: a member that lacks them gets a snapshot.
    pub log_from: Arc<AtomicU64>,
}

impl Link {
    pub fn new(transport: Arc<dyn Transport>, peers: Arc<Peers>, snapshots: Arc<Snapshots>, pace: Bandwidth) -> Self {
        let (pace, sends, log_from) = (Arc::new(pace), Arc::default(), Arc::default());
        Self { transport, peers, snapshots, pace, sends, log_from }
    }

    /// Sends one frame, after a hello if this member has not had one yet.
    pub async fn send<F: Frame>(
        &self,
        peer: NodeId,
        lane: Lane,
        frame: &F,
        limit: Duration,
    ) -> Result<F::Answer, Failure> {
        let begun = clock::instant();
        self.peers.greet(&*self.transport, peer, limit).await?;
        let body = messages::request(frame).map_err(not_sent)?;
        let sent = self.transport.request(peer, lane, body, limit.saturating_sub(begun.elapsed())).await;
        if let Err(mesh::Error::Refused { .. }) = sent {
            // The member may have restarted and forgotten this node: say hello again next time.
            self.peers.forget(peer);
        }
        messages::read_answer::<F>(&sent?).map_err(|error| Failure::Lost(error.to_string()))
    }
}

fn not_sent(error: io::Error) -> Failure {
    Failure::NotSent(error.to_string())
}
