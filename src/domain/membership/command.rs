//! Commands that change the members of the cluster, and the reasons for which they are refused.

use serde::{Deserialize, Serialize};

use crate::basics::ids::{Digest, NodeId};

/// Changes of the membership.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MembershipCommand {
    /// Creates an invitation; `id` is the digest of its secret.
    Invite {
        id: Digest,
        voter: bool,
        ttl_ms: u64,
    },
    Revoke {
        id: Digest,
    },
    /// A node joins with the secret of an invitation.
    Redeem {
        id: Digest,
        node: NodeId,
        incarnation: u128,
        address: String,
    },
    /// An operator admits a node without an invitation.
    Add {
        node: NodeId,
        address: String,
        voter: bool,
    },
    /// Records the data directory that a node joined with. Only the first one is accepted.
    Met {
        node: NodeId,
        incarnation: u128,
    },
    /// Records a member's new address.
    Moved {
        node: NodeId,
        address: String,
    },
    SetVoter {
        node: NodeId,
        voter: bool,
    },
    /// Makes a learner a voter in place of a dead voter, which becomes a learner, in one change.
    Replace {
        dead: NodeId,
        by: NodeId,
    },
    Remove {
        node: NodeId,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum MembershipError {
    #[error("{0} is not a member")]
    NotAMember(NodeId),
    #[error("a change is under way: {what} {node}")]
    InFlight { node: NodeId, what: String },
    #[error("{0} is the last voter")]
    LastVoter(NodeId),
    #[error("the cluster has {limit} members, which is its limit")]
    Full { limit: u64 },
    #[error("{limit} invitations are open, which is the limit")]
    InvitationsFull { limit: u64 },
    #[error("the invitation is not known")]
    UnknownInvitation,
    #[error("the invitation has expired")]
    Expired,
    #[error("the invitation was used")]
    Used,
    #[error("{0} was here with another data directory")]
    OtherStore(NodeId),
    #[error("{0} is not heard of")]
    Unreachable(NodeId),
    /// The cluster would lose its majority, so `force` is not accepted either.
    #[error("without {node} {live} of {voters} voters would be alive, and {needed} are needed")]
    QuorumLost { node: NodeId, live: u64, voters: u64, needed: u64 },
    /// Possible, but probably a mistake: needs `force`.
    #[error("{0}")]
    Risky(String),
}

impl MembershipError {
    /// A stable code for programs.
    pub fn code(&self) -> &'static str {
        match self {
            Self::NotAMember(_) => "unknown_member",
            Self::InFlight { .. } => "change_in_flight",
            Self::LastVoter(_) => "last_voter",
            Self::Full { .. } => "members_full",
            Self::InvitationsFull { .. } => "invitations_full",
            Self::UnknownInvitation => "unknown_invitation",
            Self::Expired => "invitation_expired",
            Self::Used => "invitation_used",
            Self::OtherStore(_) => "other_data_directory",
            Self::Unreachable(_) => "member_unreachable",
            Self::QuorumLost { .. } => "quorum_lost",
            Self::Risky(_) => "needs_force",
        }
    }
}
