//! Messages between members: one byte for the kind, then bincode.
//!
//! An answer is bincode alone, because its type follows from the request. On the Raft lanes an error is a refusal by
//! the mesh. On the forward lane the answer contains the error, because it must tell whether the request may have had
//! an effect.

use std::io;
use std::path::PathBuf;

use bytes::Bytes;
use ciro_domain::command::Reply;
use ciro_domain::membership::MembershipError;
use ciro_domain::{Digest, NodeId, Timestamp};
use ciro_storage as storage;
use openraft::raft::{
    AppendEntriesRequest, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteResponse,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::Error;
use super::codec::{Blob, Encoded, decode, encode};
use super::membership::change::{Change, Changed};
use super::raft_messages::{Appended, VoteWanted};
use super::trackers::state_hashes::Hashes;
use super::types::{SnapshotMeta, TypeConfig, Vote};

/// Protocol version. Members with different ones refuse each other, so it can not change in a rolling upgrade. A
/// changed message gets a new kind instead, which is used from some feature level on. A kind is never used again for
/// another message: 9 was one.
pub(super) const VERSION: u32 = 3;

/// A request, and the type of its answer.
pub(super) trait Frame: Serialize + DeserializeOwned + Send {
    const KIND: u8;
    type Answer: Serialize + DeserializeOwned + Send;
}

macro_rules! frames {
    ($($kind:literal $name:ty => $answer:ty;)*) => {
        $(impl Frame for $name {
            const KIND: u8 = $kind;
            type Answer = $answer;
        })*

        /// All kinds.
        #[cfg(test)]
        pub(super) const KINDS: &[u8] = &[$($kind),*];
    };
}

frames! {
    1 Hello => Hello;
    2 Append => Appended;
    3 Ballot => VoteResponse<TypeConfig>;
    4 PreBallot => VoteResponse<TypeConfig>;
    5 Transfer => TransferLeaderResponse<TypeConfig>;
    6 SnapshotBegin => u64;
    7 SnapshotChunk => ();
    8 SnapshotEnd => SnapshotResponse<TypeConfig>;
    24 Submit => Result<Submitted, RemoteError>;
    10 ReadIndex => Result<u64, RemoteError>;
    11 HandOver => Result<NodeId, RemoteError>;
    12 ChangeMembers => Result<Result<Changed, MembershipError>, RemoteError>;
    13 JoinRequest => Answer;
    14 ForwardedJoinRequest => Answer;
    30 SegmentRead => Option<Blob>;
    20 LeaseIndex => Result<u64, RemoteError>;
    21 MemberHealthRequest => MemberHealth;
    22 StateHashRequest => Hashes;
    23 ClockRequest => Timestamp;
}

/// Introduces the sender, and says what it knows of the receiver.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Hello {
    pub version: u32,
    pub node: NodeId,
    pub incarnation: u128,
    /// The receiver's incarnation as the sender has it on record.
    pub known: Option<u128>,
    /// The highest feature level that the sender supports.
    pub newest_level: u32,
}

#[derive(Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct Append(pub AppendEntriesRequest<TypeConfig>);

#[derive(Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct Ballot(pub VoteWanted);

#[derive(Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct PreBallot(pub VoteWanted);

/// Raft's request in serialisable parts.
#[derive(Serialize, Deserialize)]
pub(super) struct Transfer {
    pub from: Vote,
    pub to: NodeId,
    pub last: Option<super::types::LogId>,
}

impl Transfer {
    pub fn from_raft(request: &TransferLeaderRequest<TypeConfig>) -> Self {
        Self { from: *request.from_leader(), to: *request.to_node_id(), last: request.last_log_id().copied() }
    }

    pub fn into_raft(self) -> TransferLeaderRequest<TypeConfig> {
        TransferLeaderRequest::new(self.from, self.to, self.last)
    }
}

/// Requests a part of an archive segment; the answer is `None` if the member does not have it.
#[derive(Serialize, Deserialize)]
pub(super) struct SegmentRead {
    pub number: u64,
    pub sha256: Digest,
    pub offset: u64,
}

/// Begins a transfer. The answer is the offset from which to send, so that an interrupted transfer is resumed.
#[derive(Serialize, Deserialize)]
pub(super) struct SnapshotBegin {
    pub transfer: u64,
    pub meta: SnapshotMeta,
    pub length: u64,
}

#[derive(Serialize, Deserialize)]
pub(super) struct SnapshotChunk {
    pub transfer: u64,
    pub offset: u64,
    pub bytes: Blob,
}

#[derive(Serialize, Deserialize)]
pub(super) struct SnapshotEnd {
    pub transfer: u64,
    pub vote: Vote,
    pub hash: [u8; 32],
}

/// Commands from a member that does not lead, with their callers. They are never forwarded again.
#[derive(Serialize, Deserialize)]
pub(super) struct Submit {
    pub commands: Encoded,
    pub limit_ms: u64,
    /// Ids of the client requests that the commands belong to.
    pub request_ids: Vec<String>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Submitted {
    pub index: u64,
    pub term: u64,
    pub replies: Vec<Reply>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct ReadIndex {
    pub limit_ms: u64,
    pub request_id: Option<String>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct HandOver {
    pub to: Option<NodeId>,
    pub limit_ms: u64,
    pub request_id: Option<String>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct ChangeMembers {
    pub change: Change,
    pub force: bool,
    pub limit_ms: u64,
    pub request_id: Option<String>,
}

/// A request to join, or to check its membership, from a node that is not a member or is not sure. On the join lane.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct JoinRequest {
    pub incarnation: u128,
    /// The node's address: a multiaddr with `/p2p/…`.
    pub address: String,
    /// The secret of the node's invitation.
    pub secret: Option<[u8; 32]>,
    pub limit_ms: u64,
}

/// A [`JoinRequest`] that a member forwards to the leader.
#[derive(Serialize, Deserialize)]
pub(super) struct ForwardedJoinRequest {
    pub peer: NodeId,
    pub join_request: JoinRequest,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Answer {
    /// The node is a member, or is being admitted. Lists the members and their addresses.
    Welcome(Vec<(NodeId, String)>),
    /// The node was a member, and was removed.
    Gone,
    /// The node is unknown, and has no invitation.
    Stranger,
    Denied(MembershipError),
    /// A retry may help.
    Later(String),
}

/// Like [`ReadIndex`], but answered at once, under the leader's lease, or refused.
#[derive(Serialize, Deserialize)]
pub(super) struct LeaseIndex {}

/// Asks a voter for its condition, to find a better leader.
#[derive(Serialize, Deserialize)]
pub(super) struct MemberHealthRequest {}

/// A member's condition, as it reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct MemberHealth {
    /// Of the last seconds; 0 if there was nothing to sync.
    pub sync_p99_us: u64,
    /// The member writes and serves snapshots, its disk has room, and its clock is right.
    pub sound: bool,
}

/// Asks for hashes of past states.
#[derive(Serialize, Deserialize)]
pub(super) struct StateHashRequest {}

/// Asks for the time.
#[derive(Serialize, Deserialize)]
pub(super) struct ClockRequest {}

/// [`Error`] in the form in which other members get it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum RemoteError {
    NoLeader,
    Overloaded,
    Unknown(String),
    Timeout,
    TooLarge { size: u64, limit: u64 },
    DiskFull,
    Invalid(String),
    Behind { node: NodeId, entries: u64 },
}

impl From<Error> for RemoteError {
    fn from(error: Error) -> Self {
        match error {
            Error::NoLeader | Error::BelowFloor(_) | Error::Stopping | Error::LostData(_) => Self::NoLeader,
            Error::Overloaded | Error::ClockInDoubt(_) => Self::Overloaded,
            Error::Unknown(why) => Self::Unknown(why),
            Error::Timeout => Self::Timeout,
            Error::TooLarge { size, limit } => Self::TooLarge { size: size as u64, limit: limit as u64 },
            Error::Storage(storage::Error::Full(_)) => Self::DiskFull,
            Error::Storage(error) => Self::Unknown(error.to_string()),
            Error::Setup(why) => Self::Invalid(why),
            error @ Error::NeedsLevel(_) => Self::Invalid(error.to_string()),
            Error::Behind { node, entries } => Self::Behind { node, entries },
        }
    }
}

impl From<RemoteError> for Error {
    fn from(fault: RemoteError) -> Self {
        match fault {
            RemoteError::NoLeader => Self::NoLeader,
            RemoteError::Overloaded => Self::Overloaded,
            RemoteError::Unknown(why) => Self::Unknown(why),
            RemoteError::Timeout => Self::Timeout,
            RemoteError::TooLarge { size, limit } => Self::TooLarge { size: size as usize, limit: limit as usize },
            RemoteError::DiskFull => Self::Storage(storage::Error::Full(PathBuf::from("the leader"))),
            RemoteError::Invalid(why) => Self::Setup(why),
            RemoteError::Behind { node, entries } => Self::Behind { node, entries },
        }
    }
}

/// The bytes of a request.
pub(super) fn request<F: Frame>(frame: &F) -> io::Result<Bytes> {
    let mut bytes = vec![F::KIND];
    bytes.extend(encode(frame)?);
    Ok(bytes.into())
}

/// The bytes of an answer.
pub(super) fn answer<F: Frame>(answer: &F::Answer) -> Result<Bytes, Error> {
    encode(answer).map(Bytes::from).map_err(|error| Error::Setup(format!("encode an answer: {error}")))
}

/// Decodes the answer to an `F`.
pub(super) fn read_answer<F: Frame>(bytes: &[u8]) -> io::Result<F::Answer> {
    decode(bytes)
}

/// Decodes a request whose kind byte said `F`.
pub(super) fn read_request<F: Frame>(body: &[u8]) -> Result<F, Error> {
    decode(body).map_err(|error| Error::Setup(format!("malformed request of kind {}: {error}", F::KIND)))
}
