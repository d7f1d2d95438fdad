//! A mesh in memory: requests are function calls, and tests can inject faults.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ciro_domain::NodeId;
use ciro_mesh::{Error, Lane};
use futures::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{oneshot, watch};

use crate::Raft;
#[cfg(test)]
use crate::messages::Frame;
use crate::transport::Transport;

#[derive(Clone, Default)]
pub struct Hub {
    wires: Arc<Mutex<Wires>>,
    paused: Arc<watch::Sender<BTreeSet<NodeId>>>,
}

#[derive(Default)]
struct Wires {
    nodes: BTreeMap<NodeId, Arc<Raft>>,
    members: BTreeMap<NodeId, BTreeSet<NodeId>>,
    isolated: BTreeSet<NodeId>,
    /// One side of a network partition.
    side: BTreeSet<NodeId>,
    deaf: BTreeSet<Lane>,
    delay: Duration,
    /// Additional duration of each node's syncs.
    slow: BTreeMap<NodeId, Duration>,
    /// Number of delivered requests, by kind.
    carried: BTreeMap<u8, u64>,
    /// Number of lost answers, by kind of request.
    lost: BTreeMap<u8, u64>,
    penalties: BTreeMap<NodeId, u64>,
    /// The newest request on the append lane to each receiver, with its sender.
    appends: BTreeMap<NodeId, (NodeId, Bytes)>,
    /// A sender that releases each held answer of the append lane, the oldest first. `None`: answers do not wait.
    held: Option<Vec<oneshot::Sender<()>>>,
}

impl Wires {
    fn cut(&self, a: NodeId, b: NodeId) -> bool {
        self.isolated.contains(&a) || self.isolated.contains(&b) || self.side.contains(&a) != self.side.contains(&b)
    }
}

impl Hub {
    fn wires(&self) -> MutexGuard<'_, Wires> {
        self.wires.lock()
    }

    pub fn plug(&self, node: NodeId, raft: Arc<Raft>) {
        self.wires().nodes.insert(node, raft);
    }

    pub fn unplug(&self, node: NodeId) {
        self.wires().nodes.remove(&node);
    }

    /// Isolates these nodes from all others.
    pub fn isolate(&self, nodes: impl IntoIterator<Item = NodeId>) {
        self.wires().isolated.extend(nodes);
    }

    /// Separates these nodes from the others.
    pub fn split(&self, side: impl IntoIterator<Item = NodeId>) {
        self.wires().side = side.into_iter().collect();
    }

    pub fn heal(&self) {
        let mut wires = self.wires();
        wires.side.clear();
        wires.isolated.clear();
        wires.deaf.clear();
        wires.delay = Duration::ZERO;
        wires.slow.clear();
        drop(wires);
        self.paused.send_replace(BTreeSet::new());
    }

    /// Loses the answers to requests on this lane that arrive before [`Self::heal`]. The requests take effect.
    pub fn lose_answers(&self, lane: Lane) {
        self.wires().deaf.insert(lane);
    }

    /// Lets the answers on the append lane wait, as they do in the socket of a stopped process.
    pub fn hold_answers(&self) {
        self.wires().held = Some(Vec::new());
    }

    pub fn held_answers(&self) -> usize {
        self.wires().held.as_ref().map_or(0, Vec::len)
    }

    /// Holds no further answers. Each of those that wait is delivered when its item is dropped.
    pub fn take_held_answers(&self) -> Vec<oneshot::Sender<()>> {
        self.wires().held.take().unwrap_or_default()
    }

    pub fn delay(&self, delay: Duration) {
        self.wires().delay = delay;
    }

    /// Slows down all syncs of this node, for votes and entries.
    pub fn slow(&self, node: NodeId, sync: Duration) {
        self.wires().slow.insert(node, sync);
    }

    pub fn slowness(&self, node: NodeId) -> Duration {
        self.wires().slow.get(&node).copied().unwrap_or_default()
    }

    /// Blocks requests from and to this node until [`Self::heal`].
    pub fn pause(&self, node: NodeId) {
        self.paused.send_modify(|paused| {
            paused.insert(node);
        });
    }

    /// The number of delivered requests of this kind.
    #[cfg(test)]
    pub(crate) fn carried<F: Frame>(&self) -> u64 {
        self.wires().carried.get(&F::KIND).copied().unwrap_or(0)
    }

    /// The number of lost answers to requests of this kind.
    #[cfg(test)]
    pub(crate) fn lost<F: Frame>(&self) -> u64 {
        self.wires().lost.get(&F::KIND).copied().unwrap_or(0)
    }

    /// How often `peer` was reported for a forbidden request.
    pub fn penalties(&self, peer: NodeId) -> u64 {
        self.wires().penalties.get(&peer).copied().unwrap_or(0)
    }

    /// Delivers the newest append request to this node again, like a message that was stuck in a broken link.
    pub async fn repeat_append(&self, node: NodeId) {
        let (raft, leader, body) = {
            let wires = self.wires();
            let (leader, body) = wires.appends[&node].clone();
            (wires.nodes[&node].clone(), leader, body)
        };
        raft.serve(leader, Lane::Append, body).await.unwrap();
    }

    /// The nodes that `node` allows to use the members' lanes.
    pub fn members_of(&self, node: NodeId) -> BTreeSet<NodeId> {
        self.wires().members.get(&node).cloned().unwrap_or_default()
    }

    pub(crate) fn wire(&self, me: NodeId) -> Arc<dyn Transport> {
        Arc::new(Wire { hub: self.clone(), me })
    }

    fn target(&self, me: NodeId, peer: NodeId, kind: u8) -> Result<(Arc<Raft>, Duration), Error> {
        let mut wires = self.wires();
        if wires.cut(me, peer) {
            return Err(Error::Unreachable(peer));
        }
        let raft = wires.nodes.get(&peer).cloned().ok_or(Error::Unreachable(peer))?;
        *wires.carried.entry(kind).or_default() += 1;
        Ok((raft, wires.delay))
    }

    fn answer_lost(&self, me: NodeId, peer: NodeId, deaf: bool, lane: Lane, kind: u8) -> bool {
        let mut wires = self.wires();
        let lost = deaf || wires.deaf.contains(&lane) || wires.cut(me, peer);
        *wires.lost.entry(kind).or_default() += u64::from(lost);
        lost
    }

    async fn released(&self) {
        let (release, released) = oneshot::channel();
        match &mut self.wires().held {
            Some(held) => held.push(release),
            None => return,
        }
        let _ = released.await;
    }

    async fn unpaused(&self, me: NodeId, peer: NodeId) {
        let mut paused = self.paused.subscribe();
        let _ = paused.wait_for(|paused| !paused.contains(&me) && !paused.contains(&peer)).await;
    }
}

struct Wire {
    hub: Hub,
    me: NodeId,
}

impl Transport for Wire {
    fn id(&self) -> NodeId {
        self.me
    }

    fn request(&self, peer: NodeId, lane: Lane, body: Bytes, limit: Duration) -> BoxFuture<'_, Result<Bytes, Error>> {
        Box::pin(async move {
            let kind = body[0];
            let (raft, delay) = self.hub.target(self.me, peer, kind)?;
            if lane == Lane::Append {
                self.hub.wires().appends.insert(peer, (self.me, body.clone()));
            }
            let carried = async {
                self.hub.unpaused(self.me, peer).await;
                if !delay.is_zero() {
                    tokio::time::sleep(delay).await;
                }
                let deaf = self.hub.wires().deaf.contains(&lane);
                let served = raft.serve(self.me, lane, body).await;
                self.hub.unpaused(self.me, peer).await;
                if self.hub.answer_lost(self.me, peer, deaf, lane, kind) {
                    return Err(Error::Lost(peer));
                }
                if lane == Lane::Append {
                    self.hub.released().await;
                }
                served.map_err(|error| Error::Refused { peer, reason: error.to_string() })
            };
            tokio::time::timeout(limit, carried).await.map_err(|_| Error::Timeout(peer))?
        })
    }

    fn set_members(&self, members: BTreeSet<NodeId>) {
        self.hub.wires().members.insert(self.me, members);
    }

    fn addresses(&self) -> Vec<String> {
        vec![format!("/memory/{}/p2p/{}", self.me.0[0], self.me)]
    }

    fn learn(&self, _addresses: Vec<(NodeId, String)>) {}

    fn is_connected(&self, peer: NodeId) -> bool {
        let wires = self.hub.wires();
        wires.nodes.contains_key(&peer) && !wires.cut(self.me, peer)
    }

    fn round_trip(&self, _peer: NodeId) -> Duration {
        self.hub.wires().delay
    }

    fn is_gone(&self, peer: NodeId) -> BoxFuture<'_, bool> {
        let wires = self.hub.wires();
        Box::pin(std::future::ready(!wires.nodes.contains_key(&peer) && !wires.cut(self.me, peer)))
    }

    fn penalise(&self, peer: NodeId, _reason: &'static str) {
        *self.hub.wires().penalties.entry(peer).or_default() += 1;
    }
}
