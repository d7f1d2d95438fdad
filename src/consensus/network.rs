//! Raft's network: requests to other members.
//!
//! Log entries use the append lane. Votes, heartbeats and leadership transfers use the control lane, so they never wait
//! behind entries. Snapshots have a lane of their own.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ciro_base::clock;
use ciro_domain::NodeId;
use ciro_mesh::Lane;
use openraft::errors::{NetworkError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use openraft::{RPCTypes, RaftNetworkFactory, RaftNetworkV2};
use tracing::warn;

use super::link::{FRAME_LIMIT, Link};
use super::messages::{Append, Ballot, Frame, PreBallot, Transfer};
use super::runtime::own_limit;
use super::snapshot::{self, Snapshot, streaming};
use super::trackers::elections::{Elections, PATIENCE_MAX};
use super::transport::Failure;
use super::types::{RpcError, TypeConfig, Vote};

/// Creates a client for each member and purpose.
pub(super) struct Factory {
    pub link: Link,
    /// How long a member may take to make entries durable before they are sent again.
    pub append_limit: Duration,
    /// Records how long votes take.
    pub elections: Arc<Elections>,
}

impl Factory {
    fn client(&self, target: NodeId, lane: Lane) -> Handle {
        let (link, elections) = (self.link.clone(), self.elections.clone());
        Handle { link, target, lane, append_limit: self.append_limit, elections, acknowledged: None }
    }
}

impl RaftNetworkFactory<TypeConfig> for Factory {
    type Network = Handle;

    async fn new_client(&mut self, target: NodeId, _node: &String) -> Handle {
        self.client(target, Lane::Append)
    }

    async fn new_heartbeat_client(&mut self, target: NodeId, _node: &String) -> Handle {
        self.client(target, Lane::Control)
    }
}

pub(super) struct Handle {
    link: Link,
    target: NodeId,
    /// The lane for entries and heartbeats.
    lane: Lane,
    append_limit: Duration,
    elections: Arc<Elections>,
    /// The highest index that the member acknowledged to this client; `None`: it acknowledged none.
    acknowledged: Option<u64>,
}

impl Handle {
    /// Compares a member's answer with what it acknowledged before: if it has less now, it has lost data.
    fn compare(&mut self, before: u64, through: u64, answer: &AppendEntriesResponse<TypeConfig>) {
        match answer {
            AppendEntriesResponse::Success => self.acknowledged = self.acknowledged.max(Some(through)),
            AppendEntriesResponse::Conflict if Some(before) <= self.acknowledged => {
                let acknowledged = self.acknowledged.take();
                warn!(
                    member = %self.target,
                    acknowledged,
                    missing = before,
                    "a member has lost log entries and gets them again. Check the member: its data directory was \
                     restored from a copy, a copy runs elsewhere with the same key, or its disk lost writes"
                );
            }
            _ => {}
        }
    }

    /// Sends a request that must not wait behind entries. A voter answers once its vote is durable, so Raft's own
    /// limit, which suits only fast disks, is replaced.
    async fn control<F: Frame>(&self, frame: &F, action: RPCTypes) -> Result<F::Answer, RpcError> {
        let sent = own_limit(self.link.send(self.target, Lane::Control, frame, PATIENCE_MAX)).await;
        sent.map_err(|failure| self.rpc_error(failure, action, PATIENCE_MAX))
    }

    fn rpc_error(&self, failure: Failure, action: RPCTypes, timeout: Duration) -> RpcError {
        match failure {
            Failure::NotSent(why) => RpcError::Unreachable(Unreachable::from_string(why)),
            Failure::Lost(why) => RpcError::Network(NetworkError::from_string(why)),
            Failure::Timeout => {
                RpcError::Timeout(Timeout { action, id: self.link.transport.id(), target: self.target, timeout })
            }
        }
    }
}

impl RaftNetworkV2<TypeConfig> for Handle {
    type SnapshotData = snapshot::File;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<TypeConfig>, RpcError> {
        // This error makes Raft release the log and send a snapshot. Heartbeats have no entries and are not affected.
        let log_from = self.link.log_from.load(Ordering::Relaxed);
        if rpc.entries.first().is_some_and(|first| first.log_id.index < log_from) {
            return Err(RpcError::Unreachable(Unreachable::from_string(
                "the member needs log entries that were removed: sending a snapshot",
            )));
        }
        // Raft's limit is one heartbeat. A slow disk may need longer, and sending the same entries again would not
        // help it.
        let limit =
            if self.lane == Lane::Control { option.soft_ttl() } else { self.append_limit.max(option.soft_ttl()) };
        let before = rpc.prev_log_id.as_ref().map_or(0, |id| id.index);
        let through = rpc.entries.last().map_or(before, |entry| entry.log_id.index);
        let sent = self.link.send(self.target, self.lane, &Append(rpc), limit).await;
        if let Ok(answer) = &sent {
            self.compare(before, through, answer);
        }
        sent.map_err(|failure| self.rpc_error(failure, RPCTypes::AppendEntries, limit))
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        let begun = clock::instant();
        let answer = self.control(&Ballot(rpc), RPCTypes::Vote).await?;
        self.elections.took(begun.elapsed());
        self.elections.answer(self.target, answer.vote_granted);
        Ok(answer)
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        let answer = self.control(&PreBallot(rpc), RPCTypes::Vote).await?;
        self.elections.answer(self.target, answer.vote_granted);
        Ok(answer)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        tokio::select! {
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = streaming::send(&self.link, self.target, vote, &snapshot) => {
                sent.map_err(|failure| self.rpc_error(failure, RPCTypes::InstallSnapshot, FRAME_LIMIT).into())
            }
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RpcError> {
        self.control(&Transfer::from_raft(&request), RPCTypes::TransferLeader).await
    }
}
