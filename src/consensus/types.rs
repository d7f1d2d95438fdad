//! Types for openraft: ids, entries and answers.
//!
//! Terms are standard Raft: at most one leader per term, so a term identifies a leadership everywhere in the system.

use ciro_domain::NodeId;
use ciro_domain::command::Reply;
use openraft::alias;

use super::codec::EncodedEntry;

openraft::declare_raft_types!(
    /// A node's data in the membership is its multiaddr.
    pub(super) TypeConfig:
        D = EncodedEntry,
        R = Vec<Reply>,
        NodeId = NodeId,
        Node = String,
        LeaderId = openraft::impls::leader_id_std::LeaderId<Self::Term, Self::NodeId>,
);

pub(super) type Entry = alias::EntryOf<TypeConfig>;
pub(super) type LogId = alias::LogIdOf<TypeConfig>;
/// The term of a log position.
pub(super) type LogTerm = alias::CommittedLeaderIdOf<TypeConfig>;
pub(super) type Vote = alias::VoteOf<TypeConfig>;
pub(super) type Membership = alias::StoredMembershipOf<TypeConfig>;
pub(super) type SnapshotMeta = alias::SnapshotMetaOf<TypeConfig>;
pub(super) type Metrics = openraft::RaftMetrics<TypeConfig>;

/// Raft's result for a proposal.
pub(super) type Written = openraft::raft::ClientWriteResult<TypeConfig>;
pub(super) type WriteError = openraft::errors::ClientWriteError<TypeConfig>;
pub(super) type RpcError = openraft::errors::RPCError<TypeConfig>;
