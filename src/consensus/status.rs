//! This node's role, log positions and members, as the API shows them.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use ciro_domain::{NodeId, State};
use openraft::async_runtime::WatchReceiver;
use openraft::{Instant as _, ServerState};

use super::context::NodeContext;
use super::leadership::election;
use super::trackers::followers;
use super::types::Metrics;
use super::{Leadership, Member, NodeSummary, Role, Status, wall_clocks};

/// The summary in every API response. Copies nothing that grows with the cluster.
pub(super) fn summary(context: &NodeContext) -> NodeSummary {
    let metrics = context.raft.metrics();
    summary_from(context, &metrics.borrow_watched())
}

fn summary_from(context: &NodeContext, metrics: &Metrics) -> NodeSummary {
    let deposed = context.may_be_deposed(metrics);
    NodeSummary {
        node: context.node,
        role: if deposed { Role::Candidate } else { role(metrics.state) },
        term: metrics.current_term,
        leader: metrics.current_leader.filter(|_| !deposed && !is_leader_silent(context, metrics)),
        staleness_ms: context.staleness_by(metrics).map(|age| u64::try_from(age.as_millis()).unwrap_or(u64::MAX)),
    }
}

/// Whether this node follows, and has not heard a leader since its start or for so long that the leader counts as dead.
/// Raft names the last leader until there is a new one, so for ever without a majority.
fn is_leader_silent(context: &NodeContext, metrics: &Metrics) -> bool {
    metrics.state != ServerState::Leader && context.silence_by(metrics).is_none_or(|age| age >= context.dead_after())
}

pub(super) fn status(context: &NodeContext) -> Status {
    let metrics = context.metrics();
    let NodeSummary { node, role, term, leader, staleness_ms } = summary_from(context, &metrics);
    let leading = metrics.state == ServerState::Leader;
    let caught_up = !leading || *context.leadership.borrow() != Leadership::Following;
    let is_recovered = context.recovered.load(Ordering::Acquire) && !context.applied.read(State::is_below_floor);
    Status {
        node,
        role,
        term,
        leader,
        applied: *context.applied.index().borrow(),
        committed: metrics.local_committed.map_or(0, |id| id.index),
        last_log: metrics.last_log_index.unwrap_or(0),
        snapshot: metrics.snapshot.map_or(0, |id| id.index),
        purged: metrics.purged.map_or(0, |id| id.index),
        staleness_ms,
        level: context.applied.read(State::level),
        members: members(context, &metrics),
        removed: context.removed.load(Ordering::Acquire),
        states_differ: context.states_differ.load(Ordering::Relaxed),
        ready: is_recovered && caught_up && context.has_leader(),
        waits_for_raise: context.waits_for_raise(),
        silence: context.silence_by(&metrics),
        // That of a leader is from before its election.
        candidacy: election::candidacy(context).filter(|_| !leading),
        forming: context.formation.waiting.lock().clone(),
        clock: context.wall_clocks.problem(),
        log_clock: wall_clocks::log_problem(context),
    }
}

fn role(state: ServerState) -> Role {
    match state {
        ServerState::Leader => Role::Leader,
        ServerState::Candidate => Role::Candidate,
        ServerState::Learner => Role::Learner,
        ServerState::Follower | ServerState::Shutdown => Role::Follower,
    }
}

fn members(context: &NodeContext, metrics: &Metrics) -> Vec<Member> {
    let node = context.node;
    let leads = metrics.state == ServerState::Leader;
    // Not read from the state: the caller may hold its lock.
    let moved = context.moved.lock();
    let membership = metrics.membership_config.membership();
    let voters: BTreeSet<NodeId> = membership.voter_ids().collect();
    let matched = |id: &NodeId| {
        let replication = metrics.replication.as_ref()?;
        if *id == node { metrics.last_log_index } else { (*replication.get(id)?).map(|log_id| log_id.index) }
    };
    let behind = |id: &NodeId| context.followers.behind(*id).filter(|_| leads);
    // Raft's own record, which a leader also has after it has lost its majority.
    let since_answer = |id: &NodeId| {
        let answers = metrics.heartbeat.as_ref().filter(|_| leads && *id != node)?;
        (*answers.get(id)?).map(|at| at.elapsed())
    };
    // Other nodes know the leader's silence, and their own connections.
    let absence = |id: &NodeId| {
        let as_leader = context.silence_by(metrics).filter(|_| metrics.current_leader == Some(*id) && !leads);
        let as_follower = context.followers.silence(*id).filter(|_| leads).or_else(|| since_answer(id));
        as_follower.or_else(|| context.disconnected.duration(*id).max(as_leader))
    };
    let long_absence = |id: &NodeId| absence(id).filter(|absence| *absence >= context.dead_after());
    let member = |(id, address): (&NodeId, &String)| Member {
        id: *id,
        address: moved.get(id).unwrap_or(address).clone(),
        voter: voters.contains(id),
        matched: matched(id),
        newest_level: context.newest_level_of(*id),
        silence: since_answer(id).or_else(|| long_absence(id).filter(|_| leads)),
        dead: long_absence(id).is_some(),
        behind: behind(id),
        late: followers::is_late(behind(id)),
    };
    membership.nodes().map(member).collect()
}
