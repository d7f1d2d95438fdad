//! Leadership transfer to another member: on request, before stopping, or because this node should not lead.
//!
//! During a transfer writes wait: the old leader accepts none, and all nodes hold them until they know the new
//! leader. So the next leader must have the log already. A member that lags behind gets some time to catch up first.
//! If it does not, the transfer is refused, and the leader continues to lead.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use ciro_base::clock;
use ciro_base::telemetry::{metrics, request};
use ciro_domain::NodeId;
use ciro_mesh::Lane;
use futures::future::join_all;
use openraft::{Instant as _, ServerState};
use tokio::time::{sleep, timeout};

use crate::context::{NodeContext, Route};
use crate::messages::{HandOver, MemberHealthRequest, RemoteError};
use crate::trackers::hand_over::{HandedOver, Reason};
use crate::transport::{Failure, jitter};
use crate::{Error, types};

/// A member that acknowledged an append or heartbeat within this time counts as alive.
const RECENT: Duration = Duration::from_millis(1_500);

/// Log entries that the next leader may lack when the transfer begins. It gets them before it stands for election.
const LAG_MAX: u64 = 256;

/// How long to wait for a member that lacks more than that.
const CATCH_UP: Duration = Duration::from_secs(3);

/// Interval of checks how far it is.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// How long to wait for a member that lacks less. Writes continue meanwhile.
const CATCH_UP_WAIT: Duration = Duration::from_secs(1);

/// Interval of checks whether another voter is reachable.
const MEMBERS_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Moves leadership to `to`, or to the voter with the newest log, whichever node leads. The request is repeated only
/// if it certainly had no effect: without a target, a second one would move leadership on from the new leader.
pub(crate) async fn transfer(context: &NodeContext, to: Option<NodeId>, limit: Duration) -> Result<NodeId, Error> {
    let deadline = clock::instant() + limit;
    loop {
        let (route, left) = context.route_by(deadline).await?;
        let leader = match route {
            Route::Here { .. } => match hand_over(context, to, Reason::Asked, left).await {
                // Another node became leader first.
                Err(Error::NoLeader) => continue,
                moved => return moved,
            },
            Route::There(leader) if to == Some(leader) => return Ok(leader),
            Route::There(leader) => leader,
            Route::Nowhere => continue,
        };
        let limit_ms = u64::try_from(left.as_millis()).unwrap_or(u64::MAX) / 10 * 9;
        let frame = HandOver { to, limit_ms, request_id: request::current().map(|id| id.to_string()) };
        match context.link.send(leader, Lane::Forward, &frame, left).await {
            Ok(Ok(moved)) => return Ok(moved),
            Ok(Err(RemoteError::NoLeader)) | Err(Failure::NotSent(_)) => sleep(jitter().min(left)).await,
            Ok(Err(fault)) => return Err(fault.into()),
            Err(Failure::Timeout | Failure::Lost(_)) => return Err(Error::Timeout),
        }
    }
}

/// On the leader: moves leadership away from this node. Returns the new leader.
pub(crate) async fn hand_over(
    context: &NodeContext,
    to: Option<NodeId>,
    reason: Reason,
    limit: Duration,
) -> Result<NodeId, Error> {
    let deadline = clock::instant() + limit;
    loop {
        let metrics = context.metrics();
        if metrics.state != ServerState::Leader {
            return Err(Error::NoLeader);
        }
        let (term, to) = (metrics.current_term, choose(context.node, &metrics, to)?);
        if to == context.node {
            return Ok(to);
        }
        catch_up(context, to, term, deadline).await?;
        context.raft.trigger().transfer_leader(to).await.map_err(|_| Error::Stopping)?;
        let left = deadline.saturating_duration_since(clock::instant());
        let taken = |metrics: &types::Metrics| metrics.current_term > term && metrics.current_leader.is_some();
        let moved = context.raft.wait(Some(left)).metrics(taken, "another node took over leadership").await;
        match moved.map_err(|_| Error::Timeout)?.current_leader {
            Some(leader) if leader != context.node => {
                note(context, leader, reason);
                return Ok(leader);
            }
            // No other voter took over in time, and this node was elected again: retry until the deadline.
            _ => tracing::info!(%to, "leadership came back, handing it over again"),
        }
    }
}

fn note(context: &NodeContext, to: NodeId, reason: Reason) {
    match reason {
        Reason::Asked | Reason::Stopping => {
            tracing::info!(%to, reason = reason.as_str(), "leadership handed over");
        }
        Reason::SlowDisk(_) | Reason::Snapshot(_) | Reason::Clock(_) | Reason::Files(_) | Reason::StorageFull => {
            tracing::warn!(%to, reason = reason.as_str(), detail = reason.detail(), "leadership given away");
        }
    }
    metrics::leadership_given_away(reason.as_str());
    let handed = HandedOver { at: clock::now(), to, reason };
    *context.handed_over.lock() = Some(handed);
}

/// Waits until `to` answers and has almost all of the log, because a leader that has begun a transfer no longer
/// leads. If it does not take long, waits for all of the log: a member with a slow disk refuses to lead until the
/// newest entries are durable there.
async fn catch_up(context: &NodeContext, to: NodeId, term: u64, deadline: Instant) -> Result<(), Error> {
    let begun = clock::instant();
    let deadline = deadline.min(begun + CATCH_UP);
    loop {
        let metrics = context.metrics();
        if metrics.state != ServerState::Leader || metrics.current_term != term {
            return Err(Error::NoLeader);
        }
        let (entries, alive) = (lag(&metrics, to), is_alive(&metrics, to));
        if alive && (entries == 0 || (entries <= LAG_MAX && begun.elapsed() >= CATCH_UP_WAIT)) {
            return Ok(());
        }
        if clock::instant() >= deadline {
            return Err(Error::Behind { node: to, entries });
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Number of entries that a member is not known to have.
fn lag(metrics: &types::Metrics, member: NodeId) -> u64 {
    let matched = metrics.replication.as_ref().and_then(|replication| *replication.get(&member)?);
    metrics.last_log_index.unwrap_or(0).saturating_sub(matched.map_or(0, |id| id.index))
}

/// Whether a member could take over quickly: it answers, and lacks little.
pub(super) fn is_close(metrics: &types::Metrics, member: NodeId) -> bool {
    is_alive(metrics, member) && lag(metrics, member) <= LAG_MAX
}

/// Whether a member has answered the leader recently.
fn is_alive(metrics: &types::Metrics, member: NodeId) -> bool {
    let acked = metrics.heartbeat.as_ref().and_then(|acked| *acked.get(&member)?);
    acked.is_some_and(|at| at.elapsed() < RECENT)
}

fn choose(node: NodeId, metrics: &types::Metrics, to: Option<NodeId>) -> Result<NodeId, Error> {
    let voters: BTreeSet<NodeId> = metrics.membership_config.membership().voter_ids().collect();
    if let Some(to) = to {
        let known = voters.contains(&to);
        return if known { Ok(to) } else { Err(Error::Setup(format!("{to} is not a voter of this cluster"))) };
    }
    // Prefer members that answer, and among them the one with the newest log.
    let fitness = |id: &NodeId| {
        let matched = metrics.replication.as_ref().and_then(|replication| *replication.get(id)?);
        (is_alive(metrics, *id), matched)
    };
    let others = voters.into_iter().filter(|id| *id != node);
    others.max_by_key(fitness).ok_or_else(|| Error::Setup("there is no other voter that could lead".into()))
}

/// Waits until no other voter can be reached: often all nodes are told to stop at once.
async fn all_gone(context: &NodeContext) {
    loop {
        sleep(MEMBERS_POLL_INTERVAL).await;
        let voters: Vec<NodeId> = context.metrics().membership_config.membership().voter_ids().collect();
        let others = voters.into_iter().filter(|id| *id != context.node);
        let asked = others.map(|id| context.link.send(id, Lane::Forward, &MemberHealthRequest {}, RECENT));
        if join_all(asked).await.iter().all(|answer| matches!(answer, Err(Failure::NotSent(_)))) {
            return;
        }
    }
}

/// Hands over before this node stops, if it leads and there are other voters.
pub(crate) async fn before_stop(context: &NodeContext, limit: Duration) {
    let others = context.metrics().membership_config.membership().voter_ids().count() > 1;
    if !others || !context.raft.is_leader() {
        return;
    }
    let moved = tokio::select! {
        moved = hand_over(context, None, Reason::Stopping, limit) => moved,
        () = all_gone(context) => return tracing::info!("there is no voter to hand leadership to"),
    };
    if let Err(error) = moved {
        tracing::warn!(%error, "hand leadership over");
        return;
    }
    // Requests that reach this node can be forwarded only once it knows the new leader.
    let routed = async {
        while !matches!(context.route(), Route::There(_)) {
            context.route_changed(context.route()).await
        }
    };
    let _ = timeout(RECENT, routed).await;
}
