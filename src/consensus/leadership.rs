//! Watches Raft: who leads, who is a member, when to take a snapshot, which errors are fatal.
//!
//! [`Leadership::Leading`] is reported only after the first entry of this term is applied, and with it everything
//! committed before, only from the floor on, and only while a quorum answers.

pub(super) mod election;
pub(super) mod step_down;
pub(super) mod transfer;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use ciro_base::clock;
use ciro_domain::{NodeId, State};
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use tokio::time::{sleep, timeout};

use super::context::NodeContext;
use super::membership::initial_members;
use super::types::{LogId, Metrics};
use super::{Error, Leadership, linearizable_read};

/// Interval of checks that depend on time alone: quorum age, idle snapshot transfers.
const TICK: Duration = Duration::from_millis(100);

/// If the log holds more than this many times `snapshot_every_bytes`, no entries are kept behind a snapshot. sled
/// holds most of the log in memory too, and a follower that lacks this much is helped faster by a snapshot.
const LOG_SNAPSHOTS: u64 = 1;

/// While a member receives a snapshot, the next one is delayed until this many times the usual amount was logged.
const LATE_SNAPSHOTS: u64 = 4;

/// Raft keeps log entries for as long as a member receives them: for ever, if the member is slower than the writes.
/// If the log holds more than this many times `snapshot_every_bytes`, members behind the newest snapshot are sent
/// that instead. The factor exceeds what may be logged between two snapshots, so that a member can continue with the
/// log after a snapshot.
const HELD_SNAPSHOTS: u64 = 2 * LATE_SNAPSHOTS;

/// A requested snapshot that is still missing is requested again after this time, for instance after a lack of disk
/// space.
const SNAPSHOT_AGAIN: Duration = Duration::from_secs(10);

/// How long a started node waits for the committed index per request, and the pause between requests.
const ASKED_FOR: Duration = Duration::from_secs(5);
const ASKED_AGAIN: Duration = Duration::from_millis(50);

/// Interval of saying hello to members that this node has not met.
const GREET_INTERVAL: Duration = Duration::from_secs(1);

/// Follows Raft until it ends.
pub(super) async fn watch(context: Arc<NodeContext>) {
    let mut metrics = context.raft.metrics();
    let mut members = None;
    let mut kept = Kept::default();
    loop {
        let now = metrics.borrow_and_update().clone();
        if let Err(fatal) = &now.running_state {
            context.leadership.send_if_modified(|leadership| step_to(leadership, Leadership::Following));
            if !context.tasks.token().is_cancelled() {
                tracing::error!(%fatal, "raft has stopped");
                // If the disk was the cause, its own error is more precise.
                let disk = timeout(TICK, context.store.failed()).await;
                context.fail(disk.map_or_else(|_| Error::Setup(format!("raft has stopped: {fatal}")), Error::Storage));
            }
            return;
        }
        let leadership = leadership(&context, &now);
        context.leadership.send_if_modified(|current| step_to(current, leadership));
        follow_members(&context, &now, &mut members);
        follow_snapshots(&context, &now, &mut kept).await;
        tokio::select! {
            changed = metrics.changed() => if changed.is_err() { return },
            () = clock::tick(TICK) => context.receiver.expire(),
        }
    }
}

fn step_to(current: &mut Leadership, next: Leadership) -> bool {
    if *current == next {
        return false;
    }
    *current = next;
    match next {
        Leadership::Leading { term } => tracing::info!(term, "leading"),
        Leadership::Following => tracing::info!("following"),
    }
    true
}

fn leadership(context: &NodeContext, metrics: &Metrics) -> Leadership {
    let elected = metrics.state == ServerState::Leader && metrics.current_leader == Some(context.node);
    let term = metrics.current_term;
    let caught_up = metrics.last_applied.is_some_and(|id| id.leader_id.term == term);
    let heard = context.quorum_age(metrics).is_some_and(|age| age <= context.options.leader_timeout());
    let serves = || !context.applied.read(State::is_below_floor);
    if elected && caught_up && heard && serves() { Leadership::Leading { term } } else { Leadership::Following }
}

/// Keeps the mesh's list of members equal to that of the log.
fn follow_members(context: &NodeContext, metrics: &Metrics, known: &mut Option<(Option<LogId>, u64)>) {
    let membership = &metrics.membership_config;
    let seen = (*membership.log_id(), context.trusted.version());
    if *known == Some(seen) {
        return;
    }
    *known = Some(seen);
    let mut members: BTreeSet<NodeId> = membership.nodes().map(|(id, _)| *id).collect();
    if context.heeds_trusted(metrics) {
        members.extend(context.trusted.all());
    }
    members.extend(context.peers.dismissed());
    context.transport.set_members(members);
}

/// What was last done to bound the log.
#[derive(Default)]
struct Kept {
    snapshot: Option<LogId>,
    /// When the next snapshot was last requested.
    asked: Option<Instant>,
    /// The log was purged up to this snapshot.
    cut: Option<LogId>,
}

async fn follow_snapshots(context: &NodeContext, metrics: &Metrics, kept: &mut Kept) {
    if kept.snapshot != metrics.snapshot {
        // Bytes logged before this start, or while the requested snapshot was being written, count towards the next
        // one.
        if kept.snapshot.is_some() && kept.asked.is_none() {
            context.log.forget_appended();
        }
        (kept.snapshot, kept.asked) = (metrics.snapshot, None);
    }
    let asked = kept.asked.is_some_and(|at| at.elapsed() < SNAPSHOT_AGAIN);
    // A new snapshot replaces one that is damaged or could not be written. On an idle cluster none would be due.
    if !asked && (context.snapshots.problem().is_some() || is_snapshot_due(context, metrics)) {
        kept.asked = Some(clock::instant());
        context.log.forget_appended();
        if let Err(fatal) = context.raft.trigger().snapshot().await {
            tracing::warn!(%fatal, "trigger a snapshot");
        }
    }
    let is_over = |times| context.log.stored_bytes() > context.options.snapshot_every_bytes.saturating_mul(times);
    // Large entries behind the snapshot are not worth their disk space.
    if let Some(snapshot) = kept.snapshot.filter(|_| is_over(LOG_SNAPSHOTS) && kept.cut != kept.snapshot) {
        kept.cut = kept.snapshot;
        if let Err(fatal) = context.raft.trigger().purge_log(snapshot.index).await {
            tracing::warn!(%fatal, "trigger a purge");
        }
    }
    if let Some(cut) = kept.cut.filter(|_| is_over(HELD_SNAPSHOTS)) {
        context.link.log_from.store(cut.index + 1, Ordering::Relaxed);
    }
}

/// Whether enough was logged since the newest snapshot. A snapshot purges the log before it, which a member needs
/// that is just receiving the previous one: under load it would get one snapshot after the other. So the next
/// snapshot is delayed for such a member, if the disk has room.
fn is_snapshot_due(context: &NodeContext, metrics: &Metrics) -> bool {
    let (every, every_bytes) = (context.options.snapshot_every, context.options.snapshot_every_bytes);
    let index = |id: Option<LogId>| id.map_or(0, |id| id.index);
    let entries = index(metrics.last_applied).saturating_sub(index(metrics.snapshot));
    let bytes = context.log.appended_bytes();
    let is_over = |times| entries >= every.saturating_mul(times) || bytes > every_bytes.saturating_mul(times);
    let has_room = || context.room().is_ok_and(|room| room > every_bytes.saturating_mul(LATE_SNAPSHOTS));
    is_over(1) && (is_over(LATE_SNAPSHOTS) || !context.link.sends.are_recent() || !has_room())
}

/// Says hello to every member, also to those that Raft does not contact: a node that lost its data must reach a
/// member that remembers it. Also records which members have no connection.
pub(super) async fn greet_members(context: Arc<NodeContext>) {
    loop {
        clock::tick(GREET_INTERVAL).await;
        let others = context.sources(None);
        context.disconnected.update(others.iter().copied().filter(|id| !context.transport.is_connected(*id)));
        let strangers: Vec<NodeId> = others.into_iter().filter(|id| !context.peers.is_greeted(*id)).collect();
        for peer in strangers.into_iter().chain(context.peers.dismissed()) {
            if let Err(failure) = context.peers.greet(&*context.transport, peer, GREET_INTERVAL).await {
                tracing::debug!(%peer, ?failure, "not met");
            }
        }
    }
}

/// Reports this node as ready once it has applied everything that was committed when it started.
///
/// Received messages do not prove what is committed: they may be older than this start, or come from a leader that
/// has not committed anything yet. So the leader is asked; it answers after a quorum has confirmed it.
pub(super) async fn recover(context: Arc<NodeContext>) {
    let target = loop {
        match linearizable_read::committed(&context, clock::instant() + ASKED_FOR).await {
            Ok(index) => break index,
            Err(error) => tracing::debug!(%error, "the committed index is not known yet"),
        }
        sleep(ASKED_AGAIN).await;
    };
    if context.raft.wait(None).applied_index_at_least(Some(target), "recovered").await.is_ok() {
        warn_of_strangers(&context);
        context.recovered.store(true, Ordering::Release);
        tracing::info!(applied = *context.applied.index().borrow(), "recovered");
    }
}

/// Warns if `cluster.initial_members` names nodes that were never members: a node that was first started without that
/// list has formed a cluster of its own. Former members are remembered, so they cause no warning.
fn warn_of_strangers(context: &NodeContext) {
    let initial = initial_members::parse(&context.options.initial_members).unwrap_or_default();
    let never = |node: &NodeId| context.applied.read(|state| state.members().known(*node).is_none());
    let strangers: Vec<String> = initial.keys().filter(|node| never(node)).map(ToString::to_string).collect();
    if !strangers.is_empty() {
        tracing::warn!(
            nodes = strangers.join(", "),
            "cluster.initial_members contains nodes that were never members. The key is only used for new clusters, \
             and a node that was first started without it is a cluster of its own. To join the others, empty this \
             node's data directory, including the key, and start it with an invitation"
        );
    }
}
