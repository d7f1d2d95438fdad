//! Peers that count as members although this node's own log does not say so: first those of the configuration, then
//! those that a member named in its answer to a join request.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use ciro_domain::NodeId;
use parking_lot::Mutex;

#[derive(Default)]
pub(crate) struct Trusted {
    nodes: Mutex<BTreeSet<NodeId>>,
    /// The log is behind: a member named the current members, and the leader may be one that the log does not know.
    ahead: AtomicBool,
    /// Incremented at each change.
    version: AtomicU64,
}

impl Trusted {
    pub fn new(nodes: BTreeSet<NodeId>) -> Self {
        Self { nodes: Mutex::new(nodes), ahead: false.into(), version: AtomicU64::new(0) }
    }

    pub fn contains(&self, node: NodeId) -> bool {
        self.nodes.lock().contains(&node)
    }

    pub fn all(&self) -> BTreeSet<NodeId> {
        self.nodes.lock().clone()
    }

    pub fn replace(&self, nodes: BTreeSet<NodeId>) {
        let mut known = self.nodes.lock();
        if *known != nodes {
            *known = nodes;
            self.version.fetch_add(1, Ordering::Release);
        }
    }

    pub fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    pub fn is_ahead(&self) -> bool {
        self.ahead.load(Ordering::Acquire)
    }

    /// Sets whether members named the current membership and this node's log may not have it yet.
    pub fn set_ahead(&self, ahead: bool) {
        if self.ahead.swap(ahead, Ordering::AcqRel) != ahead {
            self.version.fetch_add(1, Ordering::Release);
        }
    }
}
