//! Who takes part in gossip while the cluster is closed: members and admitted workers only.
//!
//! Announcements name jobs, clients and inputs, so outsiders must not read them. Gossipsub has no list of allowed
//! subscribers, but it sends no message to a peer with a low score, and takes none with a negative score into the mesh
//! of a topic. So an outsider gets a low score as soon as it connects, before gossipsub reads its subscriptions. When
//! it is admitted, the score returns to normal, and the connection stays.
//!
//! An outsider needs no time limit for its registration or invitation, because these use the lane for workers and no
//! gossip. The other lanes serve members only. So an outsider learns no more than the addresses of the coordinators.
//!
//! Gossipsub keeps a peer that it refused out of the mesh of a topic for a minute. For so long a worker that was just
//! admitted, or a node that has just joined, gets messages from their publishers, but forwarded ones reach it late.

use ciro_domain::PeerId;
use tracing::debug;

use super::{EventLoop, MEMBER_SCORE};
use crate::identity::{from_libp2p, to_libp2p};

/// Application-specific gossip score of an outsider. Gossipsub multiplies it by 10: the result is below its threshold
/// for publishing (-50), and above the one under which it ignores a peer's requests
/// ([`crate::gossip::GRAYLIST_SCORE`]).
const OUTSIDER_SCORE: f64 = -7.0;

impl EventLoop {
    /// Handles a change of the admitted workers. A peer that has lost its place is disconnected: otherwise it would
    /// stay in the mesh of a topic for a moment, and good marks from earlier would raise its score. The peer may
    /// connect again as an outsider.
    pub(super) fn on_admitted(&mut self) {
        let former = std::mem::replace(&mut self.admitted, self.shared.admitted());
        self.rank_peers();
        for peer in self.connected() {
            let had_place = former.as_ref().is_none_or(|former| former.contains(&peer));
            if had_place && self.shared.is_outsider(peer) {
                debug!(%peer, "disconnected, because only admitted workers may take part");
                let _ = self.swarm.disconnect_peer_id(to_libp2p(peer));
            }
        }
    }

    /// Sets the gossip score of every connected peer.
    pub(super) fn rank_peers(&mut self) {
        for peer in self.connected() {
            self.rank_peer(peer);
        }
    }

    /// Sets the gossip score of a connected peer.
    pub(super) fn rank_peer(&mut self, peer: PeerId) {
        let score = if self.is_member(peer) {
            MEMBER_SCORE
        } else if self.shared.is_outsider(peer) {
            OUTSIDER_SCORE
        } else {
            0.0
        };
        self.set_score(peer, score);
    }

    fn connected(&self) -> Vec<PeerId> {
        self.swarm.connected_peers().filter_map(from_libp2p).collect()
    }
}
