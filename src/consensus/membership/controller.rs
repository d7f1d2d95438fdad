//! The membership controller: the leader's task that makes Raft's membership match the requested one.
//!
//! The controller compares the replicated state with Raft's membership, takes one step through Raft, and repeats. If
//! the leader dies in between, the next one continues from there, even in the middle of a joint change.
//!
//! The controller also logs members that are dead or do not catch up, see [`crate::trackers::followers`].
//! If the configuration allows it, it replaces a dead voter by a learner. In a cluster with a secret, a new node takes
//! the place of a dead voter.

use std::collections::BTreeSet;
use std::time::Duration;

use ciro_domain::command::Command;
use ciro_domain::membership::{MembershipCommand, Move};
use ciro_domain::{NodeId, Timestamp};
use openraft::ChangeMembers;
use tokio::time::timeout;

use super::ALIVE;
use crate::Leadership;
use crate::context::NodeContext;
use crate::handle::Handle;
use crate::leadership::transfer;
use crate::trackers::followers::is_late;
use crate::trackers::hand_over::Reason;
use crate::types::Metrics;

/// Interval of comparisons.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// How long to wait for one step. A slower one continues in the background, and is checked again.
const MOVE_LIMIT: Duration = Duration::from_secs(5);

/// Log entries that a learner may lack when it becomes a voter.
pub(crate) const CLOSE: u64 = 500;

/// Runs until Raft ends.
pub(crate) async fn watch(client: Handle) {
    let context = client.context.clone();
    let mut watched: Option<(u64, Reported)> = None;
    loop {
        ciro_base::clock::tick(CHECK_INTERVAL).await;
        let Leadership::Leading { term } = *context.leadership.borrow() else {
            if watched.take().is_some() {
                context.followers.forget();
            }
            continue;
        };
        if watched.as_ref().is_none_or(|(known, _)| *known != term) {
            watched = Some((term, Reported::default()));
        }
        let seen = context.metrics();
        context.followers.update(context.node, &seen);
        if let Some((_, reported)) = &mut watched {
            reported.report(&context);
        }
        step(&client, term, &seen).await;
    }
}

async fn step(client: &Handle, term: u64, seen: &Metrics) {
    let context = &client.context;
    let ready = |node: NodeId| is_ready(context, seen, node);
    if let Some(act) = missing(client).or_else(|| succession(client)).or_else(|| replacement(client, ready)) {
        let written = client.submit_as_leader(term, vec![Command::Member(act.clone())], MOVE_LIMIT).await;
        tracing::debug!(?act, ?written, "membership recorded");
        return;
    }
    let Some(next) = client.read(|state| state.members().next_move(context.node, ready)) else {
        return context.file_copies.reset();
    };
    let joint = seen.membership_config.membership().get_joint_config().len() > 1;
    if let Move::SetVoters(target) = &next
        && !joint
        && !can_commit(context, seen, target)
    {
        tracing::debug!(?target, "change of voters delayed: too few of the new voters answer");
        return;
    }
    if !joint && !keeps_files(context, &next) {
        tracing::debug!(?next, "change of members delayed: the voters still copy files");
        return;
    }
    context.file_copies.reset();
    tracing::info!(?next, "changing the members");
    match timeout(MOVE_LIMIT, take(context, next)).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::warn!(error, "change the members"),
        Err(_) => tracing::warn!("the change of the members takes long"),
    }
}

async fn take(context: &NodeContext, next: Move) -> Result<(), String> {
    let raft = &context.raft;
    let done = match next {
        Move::Admit { node, address } => raft.add_learner(node, address, false).await,
        Move::SetVoters(voters) => raft.change_membership(voters, true).await,
        Move::Drop(node) => raft.change_membership(ChangeMembers::RemoveNodes([node].into()), true).await,
        Move::HandOver => {
            let moved = transfer::hand_over(context, None, Reason::Asked, MOVE_LIMIT).await;
            return moved.map(drop).map_err(|error| error.to_string());
        }
    };
    done.map(drop).map_err(|error| error.to_string())
}

/// Whether a learner may become a voter: it answers, and lacks little.
pub(crate) fn is_ready(context: &NodeContext, seen: &Metrics, node: NodeId) -> bool {
    let matched = seen.replication.as_ref().and_then(|replication| *replication.get(&node)?);
    let last = seen.last_log_index.unwrap_or(0);
    let close = matched.is_some_and(|matched| last.saturating_sub(matched.index) <= CLOSE);
    close && context.has_answered(seen, node, ALIVE)
}

/// Whether a majority of `voters` has answered this leader recently. Others may be dead.
fn can_commit(context: &NodeContext, seen: &Metrics, voters: &BTreeSet<NodeId>) -> bool {
    voters.iter().filter(|voter| context.has_answered(seen, **voter, ALIVE)).count() * 2 > voters.len()
}

/// Whether stored files allow the step. A majority of the voters must have them before a living member goes, or new
/// voters dilute the holders. A change that makes up for a dead voter does not wait for copies.
fn keeps_files(context: &NodeContext, next: &Move) -> bool {
    let (has_files, voters, applied) =
        context.applied.read(|state| (state.files().are_any_on_members(), state.members().voters(), state.applied()));
    let is_dead = |node: &NodeId| context.followers.silence(*node).is_some_and(|time| time >= context.dead_after());
    let holders = match next {
        Move::SetVoters(target) if !(voters.iter().any(is_dead) && voters.difference(target).all(is_dead)) => target,
        Move::Drop(node) if context.has_answered(&context.metrics(), *node, ALIVE) => &voters,
        _ => return true,
    };
    !has_files || context.file_copies.are_on_majority(holders, applied)
}

/// Records the data directory of a member, if this node knows it and the replicated state does not.
fn missing(client: &Handle) -> Option<MembershipCommand> {
    let context = &client.context;
    let unmet: Vec<NodeId> = client.read(|state| {
        state.members().raft_members().filter(|(_, known)| known.incarnation.is_none()).map(|(node, _)| node).collect()
    });
    let known = |node: &NodeId| {
        if *node == context.node { Some(context.store.incarnation()) } else { context.peers.known(*node) }
    };
    unmet.into_iter().find_map(|node| Some(MembershipCommand::Met { node, incarnation: known(&node)? }))
}

/// In a cluster with a secret: takes the vote from a dead voter whose machine was replaced.
fn succession(client: &Handle) -> Option<MembershipCommand> {
    let context = &client.context;
    let expected = context.options.formation.as_ref()?.expect as usize;
    let now = context.log_now();
    let died_at = |node: NodeId| {
        let silence = context.followers.silence(node).filter(|silence| *silence >= context.dead_after())?;
        // A new leader counts silence from its election, and a connection ends some seconds after its peer.
        let since = silence.max(context.disconnected.duration(node)? + context.dead_after() * 2);
        Some(Timestamp(now.0.saturating_sub(u64::try_from(since.as_millis()).ok()?)))
    };
    let act = client.read(|state| state.members().succession(expected, died_at))?;
    tracing::warn!(?act, "a node has joined in the place of a dead voter, which no longer votes");
    Some(act)
}

fn replacement(client: &Handle, ready: impl Fn(NodeId) -> bool) -> Option<MembershipCommand> {
    let context = &client.context;
    let after = context.options.autopilot?.max(context.dead_after());
    let dead = |node: NodeId| context.followers.silence(node).is_some_and(|silence| silence >= after);
    let (dead, by) = client.read(|state| state.members().replacement(dead, ready))?;
    tracing::warn!(%dead, %by, "a dead voter is replaced by a learner");
    Some(MembershipCommand::Replace { dead, by })
}

/// The dead and late members that were logged as such.
#[derive(Default)]
struct Reported {
    dead: BTreeSet<NodeId>,
    late: BTreeSet<NodeId>,
}

impl Reported {
    /// Logs when a member becomes dead or late, and when it recovers.
    fn report(&mut self, context: &NodeContext) {
        let (voters, others) = context.applied.read(|state| {
            let members = state.members();
            (members.voters(), members.raft_members().map(|(id, _)| id).collect::<BTreeSet<NodeId>>())
        });
        let silence = |id: &NodeId| context.followers.silence(*id).unwrap_or_default();
        let behind = |id: &NodeId| context.followers.behind(*id).unwrap_or_default();
        let dead: BTreeSet<NodeId> =
            voters.into_iter().filter(|voter| silence(voter) >= context.dead_after()).collect();
        let late = others.into_iter().filter(|id| !dead.contains(id) && is_late(Some(behind(id)))).collect();
        for voter in dead.difference(&self.dead) {
            let silent_secs = silence(voter).as_secs();
            tracing::warn!(%voter, silent_secs, "a voter is dead: replace or remove it before another one fails");
        }
        for voter in self.dead.difference(&dead) {
            tracing::info!(%voter, "the voter answers again");
        }
        for member in self.late.difference(&late) {
            tracing::info!(%member, "the member has caught up, or no longer answers");
        }
        for member in late.difference(&self.late) {
            let behind_secs = behind(member).as_secs();
            tracing::warn!(%member, behind_secs, "a member answers but does not catch up: check its log and its disk");
        }
        (self.dead, self.late) = (dead, late);
    }
}
