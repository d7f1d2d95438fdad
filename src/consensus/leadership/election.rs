//! Election timing: decides when this node stands for election.
//!
//! Raft's library would use timers of a fixed length. But a vote counts only once it is durable, on the candidate and
//! on a majority: where syncs take longer than such a timer, each election is cut short by the next, and nobody is
//! ever elected. So those timers are off. A voter that misses the leader waits for the end of the lease and a random
//! time. During an election, its own or another's, it waits as long as the disks need, and twice as long after each
//! failed election.
//!
//! If the leader's process has ended, its host says so when asked. Then a voter stands as soon as the lease is over.
//!
//! Invariants
//!
//! * Raft ensures that a voter neither stands nor votes while the lease of a leader that it heard lasts, and that a
//!   pre-vote that is not granted changes nothing. So a candidacy that comes too early costs time, never safety.
//! * With fast disks no election waits for them.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use ciro_base::clock;
use ciro_domain::NodeId;
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use tokio::time::sleep;

use super::step_down;
use crate::context::{NodeContext, Route};
use crate::trackers::elections::{Candidacy, TURN};
use crate::types::Metrics;

/// Interval of checks whether an election is due.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Interval of log messages about a missing leader, and of the candidacies of a removed node.
const SAY_EVERY: Duration = Duration::from_secs(10);

/// The role of this node in the next election.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Part {
    /// The node leads, or is not a voter.
    None,
    Voter,
    /// There is no other voter to wait for.
    OnlyVoter,
}

fn part(context: &NodeContext) -> Part {
    let metrics = context.raft.metrics();
    let metrics = metrics.borrow_watched();
    let membership = metrics.membership_config.membership();
    let votes = membership.voter_ids().any(|id| id == context.node);
    match membership.voter_ids().count() {
        _ if !votes || metrics.state == ServerState::Leader => Part::None,
        1 => Part::OnlyVoter,
        _ => Part::Voter,
    }
}

/// Stands for election whenever that is due. Runs as long as the node.
pub(crate) async fn watch(context: Arc<NodeContext>) {
    // Half the lease is early enough to find out whether the leader's process has ended before the lease is over.
    let missed = (context.options.lease() / 2).max(context.options.heartbeat);
    let (mut draw, mut turn) = (draw(&context), None);
    let (mut ask_at, mut say_at) = (clock::instant(), clock::instant() + SAY_EVERY);
    loop {
        let (part, now) = (part(&context), clock::instant());
        if context.unheard() < missed {
            turn = None;
        } else if part == Part::Voter && now >= ask_at {
            // Limits how often a slow leader's host is asked.
            ask_at = now + missed;
            turn = gone_turn(&context).await;
        }
        // A removed node stands rarely. Its removal may be incomplete, and the others may need its log to finish it.
        let is_removed = context.removed.load(Ordering::Acquire);
        let due = due(&context, part, turn.unwrap_or(draw)).map(|due| if is_removed { due.max(say_at) } else { due });
        if due.is_some_and(|due| due <= now) {
            if now >= say_at {
                say_at = now + SAY_EVERY;
                report(&context);
            }
            stand(&context, part).await;
            (draw, turn) = (self::draw(&context), None);
        }
        let left = due.map_or(CHECK_INTERVAL, |due| due.saturating_duration_since(clock::instant()));
        sleep(left.clamp(Duration::from_millis(1), CHECK_INTERVAL)).await;
    }
}

fn due(context: &NodeContext, part: Part, draw: Duration) -> Option<Instant> {
    let elections = context.elections();
    match part {
        Part::None => None,
        Part::Voter => elections.due(context.heard_at(), context.options.lease(), draw, sync_time(context)),
        Part::OnlyVoter => elections.due(None, Duration::ZERO, Duration::ZERO, Duration::ZERO),
    }
}

async fn stand(context: &NodeContext, part: Part) {
    let metrics = context.metrics();
    let voters = metrics.membership_config.membership().voter_ids();
    context.elections().stand(voters.filter(|id| *id != context.node));
    if let Err(fatal) = context.raft.trigger().elect(part == Part::Voter).await {
        tracing::debug!(%fatal, "not starting an election");
    }
}

/// Why there is no leader, as far as this node can tell; `None` if it has not stood since it last heard one.
pub(crate) fn candidacy(context: &NodeContext) -> Option<Candidacy> {
    context.elections().candidacy(sync_time(context))
}

fn report(context: &NodeContext) {
    if let Some(candidacy) = candidacy(context) {
        tracing::warn!(
            silent_secs = context.heard_at().map(|at| at.elapsed().as_secs()),
            "this node hears no leader: {candidacy}"
        );
    }
}

fn draw(context: &NodeContext) -> Duration {
    rand::random_range(context.options.draws())
}

/// How long syncs take: the slower of the last seconds and of all remembered syncs.
fn sync_time(context: &NodeContext) -> Duration {
    let recent = step_down::condition(context).sync_p99_us;
    Duration::from_micros(recent.max(context.store.sync_stats().p99_us))
}

/// This node's delay after the lease if the leader's process has ended. `None` if the leader's host does not report
/// that.
async fn gone_turn(context: &NodeContext) -> Option<Duration> {
    let Route::There(leader) = context.route() else { return None };
    if !context.transport.is_gone(leader).await {
        return None;
    }
    tracing::debug!(%leader, "the leader's process has ended");
    Some(TURN * turn(&context.metrics(), context.node, leader)?)
}

/// The number of voters that stand before `node`, in a ring that begins after `gone`. `None` if it is not a voter.
fn turn(metrics: &Metrics, node: NodeId, gone: NodeId) -> Option<u32> {
    let mut voters: Vec<NodeId> = metrics.membership_config.membership().voter_ids().filter(|id| *id != gone).collect();
    voters.sort_by_key(|id| (*id < gone, *id));
    voters.iter().position(|id| *id == node).and_then(|at| u32::try_from(at).ok())
}
