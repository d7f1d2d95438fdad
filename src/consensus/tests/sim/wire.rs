//! The network between simulated nodes.

use std::future::{Future, pending};
use std::time::Duration;

use bytes::Bytes;
use ciro_domain::NodeId;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{Stream, StreamExt as _};
use openraft::errors::{NetworkError, RPCError, RaftError, ReplicationClosed, StreamingError};
use openraft::network::RPCOption;
use openraft::raft::{AppendEntriesRequest, AppendResult, SnapshotResponse, VoteRequest, VoteResponse};
use openraft::{AsyncRuntime as _, Instant as _};
use openraft::{RaftNetworkFactory, RaftNetworkV2};
use rand::RngExt as _;

use super::runtime::{Instant, Runtime, spawn_in};
use super::voter::Voter;
use super::{Bug, Incarnation, Raft, Simulated, settings};
use crate::pipeline;
use crate::raft_messages::follows;
use crate::types::Vote;

type Error = RPCError<Simulated>;
type Snapshot = openraft::alias::SnapshotOf<Simulated, Bytes>;
type Append = AppendEntriesRequest<Simulated>;
type AppendAnswer = AppendResult<Simulated>;
type Ballot = VoteRequest<Simulated>;

/// Time limit for a vote, which must become durable on the other node.
const VOTE: Duration = Duration::from_secs(10);

/// Time limit for the installation of a snapshot.
const SNAPSHOT: Duration = Duration::from_secs(3);

/// Creates the connections of one node to the others.
pub struct Wires(pub Incarnation);

/// A connection from one process of a node to another node.
#[derive(Clone)]
pub struct Wire {
    from: Incarnation,
    to: usize,
    heartbeats: bool,
}

impl RaftNetworkFactory<Simulated> for Wires {
    type Network = Wire;

    async fn new_client(&mut self, target: NodeId, _: &String) -> Wire {
        Wire { from: self.0.clone(), to: usize::from(target.0[0]), heartbeats: false }
    }

    async fn new_heartbeat_client(&mut self, target: NodeId, node: &String) -> Wire {
        Wire { heartbeats: true, ..self.new_client(target, node).await }
    }
}

impl Wire {
    async fn append(&self, rpc: Append) -> Result<AppendAnswer, Error> {
        if self.heartbeats && self.takes_an_old_answer() {
            return Ok(Ok(rpc.last_log_id()));
        }
        let limit = if self.heartbeats { settings().lease() } else { settings().append_limit() };
        let answer = self.ask(limit, move |raft, incarnation| follow(raft, incarnation, rpc.clone())).await?;
        if answer.is_ok() {
            self.from.world.with(|it| it.answered[self.from.node()][self.to] = Some(Instant::now()));
        }
        Ok(answer)
    }

    fn takes_an_old_answer(&self) -> bool {
        self.from.world.with(|it| {
            let answered = it.answered[self.from.node()][self.to].take();
            it.bug == Some(Bug::OldAnswers) && answered.is_some_and(|at| at.elapsed() < Duration::from_millis(5))
        })
    }

    /// The transport of one message. `None` if the message is lost.
    async fn pass(&self) -> Option<()> {
        let (delay, lost) = self.from.world.with(|it| {
            let cut = it.cut[self.from.node()] || it.cut[self.to];
            (
                Duration::from_millis(it.rng.random_range(1..=it.delay)) + it.round_trip(self.from.node(), self.to) / 2,
                cut || it.rng.random_range(0..1_000) < it.loss,
            )
        });
        Runtime::sleep(delay).await;
        (!lost && !self.from.is_over()).then_some(())
    }

    /// Delivers a request, and returns the answer. Both travel also while the sender is paused.
    async fn ask<A, E, F>(
        &self,
        limit: Duration,
        ask: impl Fn(Raft, Incarnation) -> F + Send + 'static,
    ) -> Result<A, Error>
    where
        A: Send + 'static,
        E: 'static,
        F: Future<Output = Result<A, E>> + Send + 'static,
    {
        let under_way = spawn_in(None, self.clone().exchange(limit == VOTE, ask));
        let answer = async {
            let Ok(Some(answer)) = under_way.await else { return pending().await };
            // Answers that have waited together are read one by one, and Raft acts in between.
            self.from.world.wait(0, 2).await;
            answer
        };
        let answer = Runtime::timeout(limit, answer).await.ok().and_then(Result::ok);
        answer.ok_or_else(|| RPCError::Network(NetworkError::from_string("no answer")))
    }

    /// `None` if a message is lost, and an error if the receiver is down. Some requests are delivered again, later.
    async fn exchange<A, E, F>(self, is_vote: bool, ask: impl Fn(Raft, Incarnation) -> F) -> Option<Result<A, ()>>
    where
        F: Future<Output = Result<A, E>> + 'static,
    {
        self.pass().await?;
        let world = self.from.world.clone();
        let receiver = if is_vote { world.raft_members(self.to) } else { world.running(self.to) };
        let Some((raft, incarnation)) = receiver else { return Some(Err(())) };
        if world.with(|it| it.rng.random_range(0..1_000) < it.twice) {
            let again = ask(raft.clone(), incarnation.clone());
            spawn_in(None, async move {
                world.wait(1, 500).await;
                drop(again.await);
            });
        }
        let answer = ask(raft, incarnation.clone()).await.ok().filter(|_| !incarnation.is_over());
        let Some(answer) = answer else { return Some(Err(())) };
        self.pass().await?;
        Some(Ok(answer))
    }
}

/// Processes an append request on the receiving node, which may have crashed since.
async fn follow(raft: Raft, incarnation: Incarnation, request: Append) -> Result<AppendAnswer, RaftError<Simulated>> {
    let answer = raft.append_entries(request).await?;
    if follows(&answer) {
        incarnation.vote(Voter::hear);
    }
    Ok(answer)
}

async fn promise(
    raft: Raft,
    incarnation: Incarnation,
    request: Ballot,
) -> Result<VoteResponse<Simulated>, RaftError<Simulated>> {
    let answer = raft.pre_vote(request).await?;
    if answer.vote_granted {
        incarnation.vote(|voter| voter.ballots.promise(Instant::now()));
    }
    Ok(answer)
}

impl RaftNetworkV2<Simulated> for Wire {
    type SnapshotData = Bytes;

    async fn append_entries(&mut self, rpc: Append, _: RPCOption) -> Result<AppendAnswer, Error> {
        self.append(rpc).await
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendAnswer, Error>>, Error>>
    where
        S: Stream<Item = Append> + Send + Unpin + 'static,
    {
        let this: &Self = self;
        let depth = pipeline::depth(this.from.world.with(|it| it.round_trip(this.from.node(), this.to)));
        Box::pin(std::future::ready(Ok(pipeline::answers(input, move || depth, move |rpc| this.append(rpc)).boxed())))
    }

    async fn vote(&mut self, rpc: Ballot, _: RPCOption) -> Result<VoteResponse<Simulated>, Error> {
        let ask = move |raft: Raft, _| {
            let rpc = rpc.clone();
            async move { raft.vote(rpc).await }
        };
        self.ask(VOTE, ask).await
    }

    async fn pre_vote(&mut self, rpc: Ballot, _: RPCOption) -> Result<VoteResponse<Simulated>, Error> {
        self.ask(VOTE, move |raft, incarnation| promise(raft, incarnation, rpc.clone())).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        _: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Simulated>, StreamingError<Simulated>> {
        let ask = move |raft: Raft, _| {
            let snapshot = snapshot.clone();
            async move { raft.install_full_snapshot(vote, snapshot).await }
        };
        Ok(self.ask(SNAPSHOT, ask).await?)
    }
}
