//! The members that this node is connected to, but can not dial at their recorded addresses.

use std::collections::BTreeSet;
use std::sync::Arc;

use ciro_domain::NodeId;
use parking_lot::Mutex;

#[derive(Clone, Default)]
pub struct UnreachableMembers(Arc<Mutex<BTreeSet<(NodeId, String)>>>);

impl UnreachableMembers {
    pub const ADVICE: &str = "it accepts no connections at its address, so workers and other members may not reach it: \
                              open or forward its network.p2p_port, or set network.external_addresses on it";

    pub fn set(&self, members: BTreeSet<(NodeId, String)>) {
        *self.0.lock() = members;
    }

    /// Each member with its address.
    pub fn get(&self) -> BTreeSet<(NodeId, String)> {
        self.0.lock().clone()
    }
}
