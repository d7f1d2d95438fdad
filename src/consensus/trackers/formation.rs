//! How far this node has come in forming or joining a cluster with a shared secret.

use parking_lot::Mutex;

use crate::membership::formation_rules::FormationState;

#[derive(Default)]
pub(crate) struct Progress {
    /// `None` until it is certain that this node is new: a member must never answer like a new node.
    pub formation_state: Mutex<Option<FormationState>>,
    /// The reason why this node still waits, in words for the operator.
    pub waiting: Mutex<Option<String>>,
}
