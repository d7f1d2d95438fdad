//! Linearizable reads: get the committed index from the leader, then wait until it is applied here.
//!
//! The leader answers after a quorum has confirmed that it still leads. If lease reads are enabled, it may answer
//! under its lease instead: a quorum acknowledged it so recently that no other leader can have been elected. An index
//! is used for one read only. A retry asks again, because it must see what was committed in between.
//!
//! A lease relies on clocks. A quorum that acknowledged a message sent at `t` elects nobody before `t` + the lease,
//! by its own clocks; the leader relies on two thirds of the configured lease, by its own clock. So a lease is wrong only if a
//! voter's clock runs 1.5 times as fast as the leader's, or if the leader's whole machine is suspended, with its
//! clock. Stopping only the process does no harm: the clock continues, and the lease is checked when the process
//! does. A restarted voter has forgotten what it acknowledged, so Raft's library lets it keep a whole lease
//! from its start.

use std::time::{Duration, Instant};

use ciro_base::clock;
use ciro_base::telemetry::request;
use ciro_domain::NodeId;
use ciro_mesh::Lane;
use openraft::storage::RaftStateMachine;
use openraft::type_config::TypeConfigExt as _;
use openraft::{LinearizerOption, Raft, RaftTypeConfig, ReadPolicy};
use tokio::time::{sleep, timeout};

use super::context::{NodeContext, Route};
use super::messages::{Frame, LeaseIndex, ReadIndex, RemoteError};
use super::transport::jitter;
use super::{Error, Options};

/// Waits until this node has applied everything that was committed before the call.
pub(super) async fn linearize(context: &NodeContext, limit: Duration) -> Result<u64, Error> {
    let deadline = clock::instant() + limit;
    let index = committed(context, deadline).await?;
    context.wait_applied(index, deadline.saturating_duration_since(clock::instant())).await.map(|()| index)
}

/// Like [`linearize`], but uses the leader's lease if it holds one.
pub(super) async fn linearize_by_lease(context: &NodeContext, limit: Duration) -> Result<u64, Error> {
    let deadline = clock::instant() + limit;
    let leased = match context.route() {
        Route::Here { .. } => lease_index(&context.raft, &context.options).await.ok(),
        Route::There(leader) => ask(context, leader, &LeaseIndex {}, limit).await,
        Route::Nowhere => None,
    };
    let index = match leased {
        Some(index) => index,
        None => committed(context, deadline).await?,
    };
    context.wait_applied(index, deadline.saturating_duration_since(clock::instant())).await.map(|()| index)
}

/// Returns an index that covers everything committed before the call, confirmed by a quorum.
pub(super) async fn committed(context: &NodeContext, deadline: Instant) -> Result<u64, Error> {
    loop {
        let (route, left) = context.route_by(deadline).await?;
        let asked = match route {
            Route::Here { .. } => read_index(&context.raft, left).await.ok(),
            Route::Nowhere => None,
            Route::There(leader) => {
                // The leader's quorum may be farther away than this node.
                let limit = left.min(context.options.lease());
                let limit_ms = u64::try_from(limit.as_millis()).unwrap_or(u64::MAX);
                let frame = ReadIndex { limit_ms, request_id: request::current().map(|id| id.to_string()) };
                ask(context, leader, &frame, left).await
            }
        };
        if let Some(index) = asked {
            return Ok(index);
        }
        sleep(jitter().min(left)).await;
    }
}

/// The leader's answer, unless `left` is over or another node leads before it comes.
async fn ask<F>(context: &NodeContext, leader: NodeId, frame: &F, left: Duration) -> Option<u64>
where
    F: Frame<Answer = Result<u64, RemoteError>> + Sync,
{
    let asked = context.link.send(leader, Lane::Forward, frame, context.options.lease());
    tokio::select! {
        answer = timeout(left, asked) => answer.ok()?.ok()?.ok(),
        () = context.route_changed(Route::There(leader)) => None,
    }
}

/// On the leader: an index that covers everything committed, confirmed by a quorum.
pub(super) async fn read_index<C, SM>(raft: &Raft<C, SM>, limit: Duration) -> Result<u64, Error>
where
    C: RaftTypeConfig,
    SM: RaftStateMachine<C>,
{
    // In a box, or the types of the callers' futures are too deep for the compiler.
    let confirmed = C::timeout(limit, Box::pin(raft.get_read_linearizer(ReadPolicy::ReadIndex))).await;
    let linearizer = confirmed.map_err(|_| Error::Timeout)?.map_err(|_| Error::NoLeader)?;
    Ok(linearizer.read_log_id().index())
}

/// On the leader: like [`read_index`], under its lease. Fails at once if the leader holds none, is handing over, or
/// lease reads are disabled.
pub(super) async fn lease_index<C, SM>(raft: &Raft<C, SM>, options: &Options) -> Result<u64, Error>
where
    C: RaftTypeConfig,
    SM: RaftStateMachine<C>,
{
    if !options.lease_reads {
        return Err(Error::NoLeader);
    }
    let trusted = options.configured_lease() * 2 / 3;
    let option = LinearizerOption::new(Some(trusted), false).with_wait_timeout(Duration::ZERO);
    // Raft answers at once, unless it is blocked by a disk that hangs.
    let leased = C::timeout(options.lease(), raft.get_read_linearizer(option)).await;
    let linearizer = leased.ok().and_then(Result::ok).ok_or(Error::NoLeader)?;
    Ok(linearizer.read_log_id().index())
}
