//! The handshake between members, which checks identities: a node id is a key, an incarnation is a data directory.
//!
//! A voter that lost its data directory has forgotten its votes and its log. If it took part again under its old id,
//! acknowledged writes could be lost. So each node records, durably, the first incarnation that it saw of every
//! member. Before any Raft traffic both sides exchange a [`Hello`]. A node with a known id and another incarnation is
//! refused, and learns the reason, whichever side spoke first.
//!
//! A member that was abandoned in a recovery (see [`super::recovery`]) is recorded with [`DISMISSED`] instead of its
//! incarnation. It is not a member, but is still answered, so that it stops and does not form a cluster with others
//! like it.
//!
//! The incarnation of a restored node also names the state that it began with. Nodes that began with different states
//! refuse each other: Raft would take their logs for equal.
//!
//! A member that does not know the floor is refused too. It gets no entry that it cannot read, so its data stays as it is.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ciro_domain::basics::feature_level::{FLOOR, FLOOR_RELEASE};
use ciro_domain::{NodeId, State};
use ciro_mesh::Lane;
use ciro_storage::{Store, Tree};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

use super::Error;
use super::messages::{self, Hello, VERSION};
use super::transport::{Failure, Transport};

/// What to do with a node that lost its data.
pub(super) const WAY_OUT: &str = "remove this node with `ciro-coordinator cluster remove`, move its whole data \
                                  directory away, including node.key, and start it with `--join` and a new invitation \
                                  (`cluster invite`)";
/// Recorded instead of an incarnation: the member was abandoned in a recovery.
const DISMISSED: u128 = u128::MAX;

/// The highest 32 bits of a restored node's incarnation. The next 32 are from its first state, and the rest is random.
const RESTORED: u128 = 0x7265_7374;

/// The incarnation for a new store that begins with this state.
pub fn incarnation_after_restore(state: &State) -> u128 {
    let [a, b, c, d, ..] = state.hash().0;
    RESTORED << 96 | u128::from(u32::from_be_bytes([a, b, c, d])) << 64 | u128::from(rand::random::<u64>())
}

fn began_differently(own: u128, other: u128) -> bool {
    own >> 96 == RESTORED && other >> 96 == RESTORED && own >> 64 != other >> 64
}

/// Why a member that does not know the floor is refused, and what to do.
pub(super) fn too_old(member: NodeId) -> String {
    let version = env!("CARGO_PKG_VERSION");
    format!(
        "member {member} is refused, because it runs a release before {FLOOR_RELEASE}: stop it, install ciro-coordinator \
         {version}, and start it on the same data directory"
    )
}

const TREE: &str = "peers";

/// Records members as dismissed. Not durable before the store's next barrier.
pub(super) fn dismiss(store: &Store, members: impl Iterator<Item = NodeId>) -> Result<(), Error> {
    let tree = store.tree(TREE)?;
    for member in members {
        tree.put(&member.0, &DISMISSED.to_be_bytes())?;
    }
    Ok(())
}

/// What this node knows of its peers.
pub(super) struct Peers {
    node: NodeId,
    store: Store,
    tree: Tree,
    session: Mutex<Session>,
    /// Serialises the recording of new incarnations.
    recording: tokio::sync::Mutex<()>,
    failure: Arc<watch::Sender<Option<Error>>>,
    newest_level: u32,
}

#[derive(Default)]
struct Session {
    /// The recorded incarnations; all are durable.
    known: BTreeMap<NodeId, u128>,
    /// Peers that said hello since this process started, with their recorded incarnation.
    greeted: BTreeSet<NodeId>,
    /// The highest feature level that each peer supports, from its last hello.
    levels: BTreeMap<NodeId, u32>,
    /// Peers whose refusal for that reason is in the log.
    restored_differently: BTreeSet<NodeId>,
}

impl Peers {
    pub fn open(
        store: &Store,
        node: NodeId,
        newest_level: u32,
        failure: Arc<watch::Sender<Option<Error>>>,
    ) -> Result<Self, Error> {
        let tree = store.tree(TREE)?;
        let mut session = Session::default();
        for pair in tree.range(&[], None) {
            let (key, value) = pair?;
            if let (Ok(id), Ok(incarnation)) = (<[u8; 32]>::try_from(&*key), <[u8; 16]>::try_from(&*value)) {
                session.known.insert(ciro_domain::PeerId(id), u128::from_be_bytes(incarnation));
            }
        }
        Ok(Self {
            node,
            store: store.clone(),
            tree,
            session: Mutex::new(session),
            recording: Default::default(),
            failure,
            newest_level,
        })
    }

    /// The recorded incarnation of `peer`.
    pub fn known(&self, peer: NodeId) -> Option<u128> {
        self.session().known.get(&peer).copied().filter(|known| *known != DISMISSED)
    }

    pub fn is_greeted(&self, peer: NodeId) -> bool {
        self.session().greeted.contains(&peer)
    }

    /// The highest feature level that `peer` supports; `None`: no hello since this process started.
    pub fn level_of(&self, peer: NodeId) -> Option<u32> {
        self.session().levels.get(&peer).copied()
    }

    /// Drops the feature level of `peer`, so that the next hello asks for it again.
    pub fn forget_level(&self, peer: NodeId) {
        let mut session = self.session();
        session.greeted.remove(&peer);
        session.levels.remove(&peer);
    }

    /// Members that were abandoned in a recovery, and are to be told so if they come back.
    pub fn dismissed(&self) -> Vec<NodeId> {
        let session = self.session();
        session.known.iter().filter(|(_, known)| **known == DISMISSED).map(|(peer, _)| *peer).collect()
    }

    pub fn is_dismissed(&self, peer: NodeId) -> bool {
        self.session().known.get(&peer) == Some(&DISMISSED)
    }

    /// Makes the next request begin with a hello.
    pub fn forget(&self, peer: NodeId) {
        self.session().greeted.remove(&peer);
    }

    /// Exchanges hellos with `peer`, unless that was done.
    pub async fn greet(&self, transport: &dyn Transport, peer: NodeId, limit: Duration) -> Result<(), Failure> {
        if self.is_greeted(peer) {
            return Ok(());
        }
        let not_sent = |error: std::io::Error| Failure::NotSent(error.to_string());
        let body = messages::request(&self.hello(peer)).map_err(not_sent)?;
        // Whatever happens to the hello, the actual request has not been sent.
        let sent = transport.request(peer, Lane::Control, body, limit).await;
        let answer = sent.map_err(|error| Failure::NotSent(format!("handshake failed: {error}")))?;
        let hello = messages::read_answer::<Hello>(&answer).map_err(not_sent)?;
        self.learn(peer, &hello).await.map_err(|error| Failure::NotSent(error.to_string()))
    }

    /// Answers a hello. The answer contains the incarnation that is recorded for the other side.
    pub async fn answer(&self, peer: NodeId, hello: &Hello) -> Result<Hello, Error> {
        match self.learn(peer, hello).await {
            Err(error @ Error::Storage(_)) => Err(error),
            // Such a peer would take a hello for consent.
            Err(error) if hello.newest_level < FLOOR => Err(error),
            // Accepted or refused, the peer learns the reason from the answer.
            _ => Ok(self.hello(peer)),
        }
    }

    fn hello(&self, peer: NodeId) -> Hello {
        let known = self.session().known.get(&peer).copied();
        let (incarnation, newest_level) = (self.store.incarnation(), self.newest_level);
        Hello { version: VERSION, node: self.node, incarnation, known, newest_level }
    }

    /// Processes a peer's hello; `Ok` if both sides agree with what is recorded.
    async fn learn(&self, peer: NodeId, hello: &Hello) -> Result<(), Error> {
        if hello.version != VERSION {
            return Err(Error::Setup(format!("peer {peer} uses version {} of the protocol", hello.version)));
        }
        if hello.node != peer {
            return Err(Error::Setup(format!("peer {peer} claims to be {}", hello.node)));
        }
        if hello.newest_level < FLOOR {
            return Err(self.refuse_too_old(peer, hello.newest_level));
        }
        if began_differently(self.store.incarnation(), hello.incarnation) {
            let why = "it was restored from another backup than this node, or with other members or options. Empty the \
                       odd node's data directory but for its key, and restore it like the others";
            if self.session().restored_differently.insert(peer) {
                tracing::error!(%peer, "member refused: {why}");
            }
            return Err(Error::Setup(format!("peer {peer} is refused: {why}")));
        }
        match hello.known {
            Some(DISMISSED) => return Err(self.given_up(peer)),
            Some(known) if known != self.store.incarnation() => return Err(self.lost_data(peer)),
            _ => {}
        }
        self.record(peer, hello.incarnation).await?;
        let mut session = self.session();
        session.greeted.insert(peer);
        session.levels.insert(peer, hello.newest_level);
        Ok(())
    }

    fn refuse_too_old(&self, peer: NodeId, newest_level: u32) -> Error {
        let why = too_old(peer);
        let mut session = self.session();
        session.greeted.remove(&peer);
        if session.levels.insert(peer, newest_level) != Some(newest_level) {
            tracing::error!("{why}");
        }
        Error::Setup(why)
    }

    async fn record(&self, peer: NodeId, incarnation: u128) -> Result<(), Error> {
        let _one = self.recording.lock().await;
        let known = self.session().known.get(&peer).copied();
        match known {
            Some(known) if known == incarnation => Ok(()),
            Some(DISMISSED) => Err(Error::Setup(format!("peer {peer} was removed when this cluster was recovered"))),
            Some(_) => {
                self.session().greeted.remove(&peer);
                tracing::warn!(
                    %peer,
                    "member refused: it has another data directory than before. Restore the original directory, never \
                     an older copy. The cluster continues without this member"
                );
                Err(Error::Setup(format!("peer {peer} lost its data directory")))
            }
            None => {
                self.tree.put(&peer.0, &incarnation.to_be_bytes())?;
                self.store.barrier().await?;
                self.session().known.insert(peer, incarnation);
                Ok(())
            }
        }
    }

    fn given_up(&self, peer: NodeId) -> Error {
        let error = Error::LostData(format!(
            "the cluster was recovered on {peer} without this node {}, which is no longer a member. Data that only \
             this node has is not in the cluster. Keep its data directory if you may need the data, and start the node \
             with a new key and a new data directory",
            self.node
        ));
        fail(&self.failure, error.clone());
        error
    }

    fn lost_data(&self, peer: NodeId) -> Error {
        let error = Error::LostData(format!(
            "{peer} knows this node {} with another data directory. A voter that lost its data could lose acknowledged \
             writes. Restore the original directory, never an older copy. If that is not possible: {WAY_OUT}",
            self.node
        ));
        fail(&self.failure, error.clone());
        error
    }

    fn session(&self) -> MutexGuard<'_, Session> {
        self.session.lock()
    }
}

/// Records why the node can not continue, and keeps the first reason.
pub(super) fn fail(failure: &watch::Sender<Option<Error>>, error: Error) {
    failure.send_if_modified(|failure| {
        let first = failure.is_none();
        failure.get_or_insert(error);
        first
    });
}
