//! All that consensus needs of the mesh, as a trait, so that tests can cut, delay and pause connections.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use ciro_domain::NodeId;
use ciro_mesh::{self as mesh, Lane};
use futures::future::BoxFuture;

pub(super) trait Transport: Send + Sync + 'static {
    fn id(&self) -> NodeId;

    fn request(
        &self,
        peer: NodeId,
        lane: Lane,
        body: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Bytes, mesh::Error>>;

    /// Replaces the set of peers that may use the members' lanes.
    fn set_members(&self, members: BTreeSet<NodeId>);

    /// Addresses of this node, the best first: multiaddrs with `/p2p/…`.
    fn addresses(&self) -> Vec<String>;

    /// Passes addresses of members to the mesh.
    fn learn(&self, addresses: Vec<(NodeId, String)>);

    fn is_connected(&self, peer: NodeId) -> bool;

    /// The distance to a peer; zero if it is not known.
    fn round_trip(&self, peer: NodeId) -> Duration;

    /// Whether a peer's host reports that the peer's process has ended.
    fn is_gone(&self, peer: NodeId) -> BoxFuture<'_, bool>;

    /// Reports a peer that sent a forbidden or malformed request.
    fn penalise(&self, peer: NodeId, reason: &'static str);
}

impl Transport for mesh::Handle {
    fn id(&self) -> NodeId {
        mesh::Handle::id(self)
    }

    fn request(
        &self,
        peer: NodeId,
        lane: Lane,
        body: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Bytes, mesh::Error>> {
        Box::pin(mesh::Handle::request(self, peer, lane, body, timeout))
    }

    fn set_members(&self, members: BTreeSet<NodeId>) {
        mesh::Handle::set_members(self, members);
    }

    fn addresses(&self) -> Vec<String> {
        self.own_addresses()
    }

    fn learn(&self, addresses: Vec<(NodeId, String)>) {
        mesh::Handle::learn(self, &addresses);
    }

    fn is_connected(&self, peer: NodeId) -> bool {
        mesh::Handle::is_connected(self, peer)
    }

    fn round_trip(&self, peer: NodeId) -> Duration {
        mesh::Handle::round_trip(self, peer)
    }

    fn is_gone(&self, peer: NodeId) -> BoxFuture<'_, bool> {
        Box::pin(mesh::Handle::is_process_dead(self, peer))
    }

    fn penalise(&self, peer: NodeId, reason: &'static str) {
        mesh::Handle::penalise(self, peer, reason);
    }
}

/// The outcome of a failed request, as far as the sender knows.
#[derive(Debug)]
pub(super) enum Failure {
    /// The request certainly had no effect.
    NotSent(String),
    /// The request may have had an effect.
    Timeout,
    /// The request may have had an effect.
    Lost(String),
}

impl From<mesh::Error> for Failure {
    fn from(error: mesh::Error) -> Self {
        match error {
            mesh::Error::Timeout(_) => Self::Timeout,
            mesh::Error::Lost(_) => Self::Lost(error.to_string()),
            _ => Self::NotSent(error.to_string()),
        }
    }
}

/// Random delay, so that members do not retry at the same time.
pub(super) fn jitter() -> Duration {
    Duration::from_millis(rand::random_range(5..25))
}
