//! Election timing: decides when this node stands for election.
//!
//! Raft's library would use timers of a fixed length. But a vote counts only once it is durable, on the candidate and
//! on a majority: where syncs take longer than such a timer, each election is cut short by the next, and nobody is
//! ever elected. So those timers are off. A voter that misses the leader waits for the end of the lease and a random
//! time. During an election, its own or another's, it waits as long as the disks and the distances need, and twice as
//! long after each failed election.
//!
//! If the leader's process has ended, its host says so when asked. Then a voter ends the lease and stands in its
//! turn. With lease reads it keeps the lease, because a firewall can answer as the host of an ended process does.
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
use openraft::raft::TransferLeaderRequest;
use tokio::time::sleep;

use super::step_down;
use crate::context::{NodeContext, Route};
use crate::trackers::elections::{Candidacy, Pace, TURN};

/// Interval of checks whether an election is due.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Time for the other voters to find out as well that the leader's process has ended.
const PROBES_DONE: Duration = Duration::from_millis(10);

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
    let (mut draw, mut is_gone) = (draw(&context), false);
    let (mut ask_at, mut say_at) = (clock::instant(), clock::instant() + SAY_EVERY);
    loop {
        let (part, now) = (part(&context), clock::instant());
        let missed = context.options.missed_after(context.leader_round_trip());
        if context.unheard() < missed {
            is_gone = false;
        } else if part == Part::Voter && !is_gone && now >= ask_at {
            // Limits how often a slow leader's host is asked.
            ask_at = now + missed;
            is_gone = release_gone_leader(&context).await;
        }
        // A removed node stands rarely. Its removal may be incomplete, and the others may need its log to finish it.
        let is_removed = context.removed.load(Ordering::Acquire);
        let due = due(&context, part, draw, is_gone.then_some(missed));
        let due = due.map(|due| if is_removed { due.max(say_at) } else { due });
        if due.is_some_and(|due| due <= now) {
            if now >= say_at {
                say_at = now + SAY_EVERY;
                report(&context);
            }
            stand(&context, part).await;
            (draw, is_gone) = (self::draw(&context), false);
        }
        let missed_at = context.heard_at().map(|at| at + missed).filter(|at| *at > now);
        let next = due.into_iter().chain(missed_at).fold(clock::next_tick(CHECK_INTERVAL), Instant::min);
        sleep(next.saturating_duration_since(clock::instant()).max(Duration::from_millis(1))).await;
    }
}

/// When this node stands. `gone_after`: the leader's process has ended, which voters find out after this silence.
fn due(context: &NodeContext, part: Part, draw: Duration, gone_after: Option<Duration>) -> Option<Instant> {
    let (elections, heard) = (context.elections(), context.heard_at());
    match part {
        Part::None => None,
        Part::OnlyVoter => elections.due(None, Duration::ZERO, Duration::ZERO, Pace::default()),
        Part::Voter => {
            let (pace, turn) = pace_and_turn(context);
            let (lease, delay) = match gone_after {
                Some(missed) => (missed + PROBES_DONE, TURN * turn),
                // A restarted voter keeps a whole lease for the leader that it followed.
                None if heard.is_some() || context.route() != Route::Nowhere => (context.options.lease(), draw),
                None => (context.options.configured_lease(), draw),
            };
            elections.due(heard, lease, delay + pace.stagger(turn), pace)
        }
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

/// Ends the lease of the leader if its host reports that the process has ended. Returns whether it did.
async fn release_gone_leader(context: &NodeContext) -> bool {
    let metrics = context.metrics();
    let Some(leader) = metrics.current_leader.filter(|_| !context.options.lease_reads) else { return false };
    if !context.transport.is_gone(leader).await {
        return false;
    }
    tracing::debug!(%leader, "the leader's process has ended");
    // A transfer to another node ends this voter's lease, and nothing else. It is ignored if the vote has changed.
    context.raft.handle_transfer_leader(TransferLeaderRequest::new(metrics.vote, leader, None)).await.is_ok()
}

/// How quick an election can be, and the number of voters that stand before this node. They form a ring that begins
/// after the last leader.
fn pace_and_turn(context: &NodeContext) -> (Pace, u32) {
    let (mut voters, last) = {
        let metrics = context.raft.metrics();
        let metrics = metrics.borrow_watched();
        (metrics.membership_config.membership().voter_ids().collect::<Vec<NodeId>>(), metrics.current_leader)
    };
    voters.retain(|id| Some(*id) != last);
    voters.sort_by_key(|id| (Some(*id) < last, *id));
    let round_trip = voters.iter().map(|id| context.transport.round_trip(*id)).max().unwrap_or_default();
    let turn = voters.iter().position(|id| *id == context.node).and_then(|at| u32::try_from(at).ok());
    (Pace { sync: sync_time(context), round_trip }, turn.unwrap_or(0))
}
