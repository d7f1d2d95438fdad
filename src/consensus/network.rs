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
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{Stream, StreamExt as _, TryStreamExt as _};
use openraft::errors::{NetworkError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use openraft::{RPCTypes, RaftNetworkFactory, RaftNetworkV2};
use parking_lot::Mutex;
use tracing::warn;

use super::link::{FRAME_LIMIT, Link};
use super::messages::{Append, Ballot, Frame, PreBallot, Transfer};
use super::raft_messages::VoteWanted;
use super::snapshot::{self, Snapshot, streaming};
use super::trackers::elections::{Elections, PATIENCE_MAX};
use super::transport::Failure;
use super::types::{RpcError, TypeConfig, Vote};
use super::{Options, pipeline};

/// Creates a client for each member and purpose.
pub(super) struct Factory {
    pub link: Link,
    pub options: Options,
    /// Records how long votes take.
    pub elections: Arc<Elections>,
}

impl Factory {
    fn client(&self, target: NodeId, lane: Lane) -> Handle {
        let (link, elections) = (self.link.clone(), self.elections.clone());
        // Raft's own limit is one heartbeat. A far member or a slow disk needs longer, and sending again helps neither.
        let limit = if lane == Lane::Control { self.options.lease() } else { self.options.append_limit() };
        Handle { link, target, lane, limit, elections, acknowledged: Mutex::default() }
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
    /// The lane for entries or heartbeats, and the time limit for their answers.
    lane: Lane,
    limit: Duration,
    elections: Arc<Elections>,
    /// The highest index that the member acknowledged to this client; `None`: it acknowledged none.
    acknowledged: Mutex<Option<u64>>,
}

impl Handle {
    async fn append(&self, rpc: AppendEntriesRequest<TypeConfig>) -> Result<AppendResult<TypeConfig>, RpcError> {
        // This error makes Raft release the log and send a snapshot. Heartbeats have no entries and are not affected.
        let log_from = self.link.log_from.load(Ordering::Relaxed);
        if rpc.entries.first().is_some_and(|first| first.log_id.index < log_from) {
            return Err(RpcError::Unreachable(Unreachable::from_string(
                "the member needs log entries that were removed: sending a snapshot",
            )));
        }
        let (before, last) = (rpc.prev_log_id, rpc.last_log_id());
        let answer = self.link.send(self.target, self.lane, &Append(rpc), self.limit).await;
        let answer = answer.map_err(|failure| self.rpc_error(failure, RPCTypes::AppendEntries, self.limit))?;
        let unfit = || RpcError::Network(NetworkError::from_string("the answer does not fit the request"));
        answer.into_raft(before, last).ok_or_else(unfit)
    }

    /// Compares a member's answer with what it acknowledged before: if it has less now, it has lost data.
    fn compare(&self, answer: &AppendResult<TypeConfig>) {
        let mut acknowledged = self.acknowledged.lock();
        match answer {
            Ok(through) => *acknowledged = (*acknowledged).max(through.map(|id| id.index)),
            Err(AppendError::Conflict { log_id: missing, .. }) if Some(missing.index) <= *acknowledged => {
                let acknowledged = acknowledged.take();
                warn!(
                    member = %self.target,
                    acknowledged,
                    missing = missing.index,
                    "a member has lost log entries and gets them again. Check the member: its data directory was \
                     restored from a copy, a copy runs elsewhere with the same key, or its disk lost writes"
                );
            }
            Err(_) => {}
        }
    }

    /// Sends a request that must not wait behind entries. A voter answers once its vote is durable, so the limit
    /// suits slow disks.
    async fn control<F: Frame>(&self, frame: &F, action: RPCTypes) -> Result<F::Answer, RpcError> {
        let sent = self.link.send(self.target, Lane::Control, frame, PATIENCE_MAX).await;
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
        _option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RpcError> {
        self.append(rpc).await
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult<TypeConfig>, RpcError>>, RpcError>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    {
        let this: &Self = self;
        let depth = move || pipeline::depth(this.link.transport.round_trip(this.target));
        let answers = pipeline::answers(input, depth, move |rpc| this.append(rpc));
        Box::pin(std::future::ready(Ok(answers.inspect_ok(move |answer| this.compare(answer)).boxed())))
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        let begun = clock::instant();
        let answer = self.control(&Ballot(VoteWanted::from_raft(&rpc)), RPCTypes::Vote).await?;
        self.elections.took(begun.elapsed());
        self.elections.answer(self.target, answer.vote_granted);
        Ok(answer)
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        let answer = self.control(&PreBallot(VoteWanted::from_raft(&rpc)), RPCTypes::Vote).await?;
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
