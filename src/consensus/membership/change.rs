//! A requested change of the membership and its outcome, as the API and other members send them.

use ciro_domain::NodeId;
use ciro_domain::membership::MembershipCommand;
use serde::{Deserialize, Serialize};

/// An operator's request for one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// Admits a node that asks to join without an invitation.
    Add {
        node: NodeId,
        address: String,
        voter: bool,
    },
    SetVoter {
        node: NodeId,
        voter: bool,
    },
    Remove {
        node: NodeId,
    },
}

impl Change {
    pub fn node(&self) -> NodeId {
        match self {
            Self::Add { node, .. } | Self::SetVoter { node, .. } | Self::Remove { node } => *node,
        }
    }

    /// Whether the change takes a voter's vote away.
    pub(super) fn removes_vote(&self) -> bool {
        matches!(self, Self::SetVoter { voter: false, .. } | Self::Remove { .. })
    }

    pub(super) fn promotes(&self) -> bool {
        matches!(self, Self::SetVoter { voter: true, .. } | Self::Add { voter: true, .. })
    }

    pub(super) fn act(&self) -> MembershipCommand {
        match self.clone() {
            Self::Add { node, address, voter } => MembershipCommand::Add { node, address, voter },
            Self::SetVoter { node, voter } => MembershipCommand::SetVoter { node, voter },
            Self::Remove { node } => MembershipCommand::Remove { node },
        }
    }
}

/// The outcome of a change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Changed {
    /// Whether the change is complete; if not, the leader is still working on it.
    pub settled: bool,
    pub warnings: Vec<String>,
}
