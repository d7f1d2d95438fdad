//! The members to which this node has no connection, and since when.
//!
//! Only the leader exchanges Raft's messages with all members. On other nodes, this is the evidence that one is dead.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ciro_base::clock;
use ciro_domain::NodeId;
use parking_lot::Mutex;

#[derive(Default)]
pub(crate) struct Disconnected(Mutex<BTreeMap<NodeId, Instant>>);

impl Disconnected {
    /// `members` are all that have no connection now.
    pub fn update(&self, members: impl Iterator<Item = NodeId>) {
        let (mut since, now) = (self.0.lock(), clock::instant());
        *since = members.map(|id| (id, since.get(&id).copied().unwrap_or(now))).collect();
    }

    /// How long a member has had no connection.
    pub fn duration(&self, member: NodeId) -> Option<Duration> {
        self.0.lock().get(&member).map(Instant::elapsed)
    }
}
