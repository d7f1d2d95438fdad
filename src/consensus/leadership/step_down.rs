//! Detection of a leader that should not lead, and the choice of a better one.
//!
//! Every write waits for the leader's disk. If that is slow or full, the cluster is slow, refuses jobs, or late
//! followers can not catch up, although another member could do better. So the leader checks itself every second. If it
//! has no room for new jobs, if its syncs have been slower than [`crate::Options::slow_disk`] for long enough, if it can
//! not write or serve a snapshot or store files, or if its clock is wrong, it asks the other voters for their condition.
//! It hands over to the one with the fastest disk that is clearly better off and has the log.
//!
//! Invariants
//!
//! * Leadership stays if no other voter is better off, for instance with all disks slow or full. That and [`COOL_DOWN`]
//!   keep it from moving back and forth.
//! * Only leadership changes: no lease of a job is revoked, no member leaves.

use std::sync::Arc;
use std::time::{Duration, Instant};

use ciro_base::clock;
use ciro_domain::NodeId;
use ciro_mesh::Lane;
use futures::future::join_all;

use super::transfer;
use crate::Leadership;
use crate::context::NodeContext;
use crate::messages::{MemberHealth, MemberHealthRequest};
use crate::trackers::hand_over::Reason;

/// Interval of checks of this node's own disk.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// After a hand-over, a node does not give leadership away again for this many times `slow_disk_for`.
const COOL_DOWN: u32 = 6;

/// The interval of attempts while the disk is full. It has no cool-down, because no job is accepted meanwhile.
const FULL_INTERVAL: Duration = Duration::from_secs(10);

/// Another member's syncs must be this many times faster than the limit.
const CLEARLY: u32 = 2;

/// Period over which a member's syncs are measured.
const WINDOW: Duration = Duration::from_secs(10);

/// Time limits for a member's answer, and for the hand-over.
const ASK_LIMIT: Duration = Duration::from_millis(500);
const MOVE_LIMIT: Duration = Duration::from_secs(5);

pub(crate) fn condition(context: &NodeContext) -> MemberHealth {
    let since = clock::instant().checked_sub(WINDOW);
    let stats = since.map_or_else(|| context.store.sync_stats(), |since| context.store.sync_stats_since(since));
    MemberHealth { sync_p99_us: stats.p99_us, sound: has_room(context) && reason_to_step_down(context).is_none() }
}

fn has_room(context: &NodeContext) -> bool {
    context.free_bytes().is_ok_and(|free| free >= context.options.min_free_bytes)
}

/// Checks this node's own disk. Runs as long as the node.
pub(crate) async fn watch(context: Arc<NodeContext>) {
    let mut watch = Watch::default();
    loop {
        let begun = clock::instant();
        clock::tick(CHECK_INTERVAL).await;
        let stats = context.store.sync_stats_since(begun);
        let look = Look {
            at: clock::instant(),
            leads: *context.leadership.borrow() != Leadership::Following,
            p99: (stats.barriers > 0).then(|| Duration::from_micros(stats.p99_us)),
        };
        let slow = watch.slow_disk(look, context.options.slow_disk, context.options.slow_disk_for);
        let full = (look.leads && !has_room(&context)).then_some(Reason::StorageFull);
        let reason = full.or(slow).or_else(|| reason_to_step_down(&context).filter(|_| look.leads));
        if let Some(reason) = reason.filter(|reason| watch.may_move(reason, look.at, context.options.slow_disk_for)) {
            let gave = give_away(&context, reason).await;
            let now = Some(clock::instant());
            (watch.tried, watch.moved) = (now, if gave { now } else { watch.moved });
        }
    }
}

/// A reason other than a slow or full disk why this node should not lead.
fn reason_to_step_down(context: &NodeContext) -> Option<Reason> {
    let snapshot = context.snapshots.problem().map(Reason::Snapshot);
    let files = || context.file_copies.problem.lock().clone().map(Reason::Files);
    snapshot.or_else(|| context.wall_clocks.problem().map(Reason::Clock)).or_else(files)
}

#[derive(Clone, Copy)]
struct Look {
    at: Instant,
    leads: bool,
    /// `None`: there was nothing to sync.
    p99: Option<Duration>,
}

#[derive(Default)]
struct Watch {
    slow_since: Option<Instant>,
    slowest: Duration,
    /// When this node last tried to give leadership away, and when it last succeeded.
    tried: Option<Instant>,
    moved: Option<Instant>,
}

impl Watch {
    /// The reason to step down if the disk has been too slow for `for_long`; `limit` 0: never.
    fn slow_disk(&mut self, look: Look, limit: Duration, for_long: Duration) -> Option<Reason> {
        match look.p99 {
            _ if limit.is_zero() || !look.leads => self.slow_since = None,
            Some(p99) if p99 > limit => {
                let fresh = self.slow_since.is_none();
                self.slow_since.get_or_insert(look.at);
                self.slowest = if fresh { p99 } else { self.slowest.max(p99) };
            }
            Some(_) => self.slow_since = None,
            None => {}
        }
        let lasted = look.at.saturating_duration_since(self.slow_since?);
        let detail = || {
            format!(
                "the p99 of disk syncs has been above {} ms for {} s, with a maximum of {} ms",
                limit.as_millis(),
                lasted.as_secs(),
                self.slowest.as_millis()
            )
        };
        (lasted >= for_long).then(|| Reason::SlowDisk(detail()))
    }

    fn may_move(&self, reason: &Reason, now: Instant, for_long: Duration) -> bool {
        let since = |at: Option<Instant>| at.map_or(Duration::MAX, |at| now.saturating_duration_since(at));
        if *reason == Reason::StorageFull {
            return since(self.tried) >= FULL_INTERVAL;
        }
        since(self.moved) >= for_long * COOL_DOWN && since(self.tried) >= for_long
    }
}

/// Hands over to the voter in the best condition, if it is clearly better. Returns whether leadership moved.
async fn give_away(context: &NodeContext, reason: Reason) -> bool {
    let metrics = context.metrics();
    let voters = metrics.membership_config.membership().voter_ids();
    // A member that lags behind has little to write, and would seem to have the fastest disk.
    let able: Vec<NodeId> = voters.filter(|id| *id != context.node && transfer::is_close(&metrics, *id)).collect();
    let asked = join_all(able.into_iter().map(async |id| (id, ask(context, id).await))).await;
    let known = asked.into_iter().filter_map(|(id, condition)| Some((id, condition?)));
    // A slow leader is better than one that refuses all jobs.
    let limit = if reason == Reason::StorageFull { Duration::ZERO } else { context.options.slow_disk };
    let Some(to) = best(known, limit) else {
        let (detail, reason) = (reason.detail(), reason.as_str());
        tracing::warn!(
            reason,
            detail,
            "this node should hand over leadership, but no other voter is in a clearly better condition"
        );
        return false;
    };
    let moved = transfer::hand_over(context, Some(to), reason, MOVE_LIMIT).await;
    moved.inspect_err(|error| tracing::warn!(%to, %error, "cannot hand over leadership")).is_ok()
}

async fn ask(context: &NodeContext, member: NodeId) -> Option<MemberHealth> {
    context.link.send(member, Lane::Forward, &MemberHealthRequest {}, ASK_LIMIT).await.ok()
}

/// The sound member with the fastest disk, if that is fast enough; `limit` 0: any speed will do.
fn best(members: impl Iterator<Item = (NodeId, MemberHealth)>, limit: Duration) -> Option<NodeId> {
    let limit_us = u64::try_from((limit / CLEARLY).as_micros()).unwrap_or(u64::MAX);
    let fit = |condition: &MemberHealth| condition.sound && (limit.is_zero() || condition.sync_p99_us <= limit_us);
    let fit = members.filter(|(_, condition)| fit(condition));
    fit.min_by_key(|(id, condition)| (condition.sync_p99_us, *id)).map(|(id, _)| id)
}

#[cfg(test)]
mod tests {
    use ciro_domain::PeerId;

    use super::*;

    const LIMIT: Duration = Duration::from_millis(100);
    const LONG: Duration = Duration::from_secs(5);

    fn run(looks: &[(u64, bool, Option<u64>)]) -> Vec<bool> {
        let start = clock::instant();
        let mut watch = Watch::default();
        let mut see = |(secs, leads, p99): &(u64, bool, Option<u64>)| {
            let look =
                Look { at: start + Duration::from_secs(*secs), leads: *leads, p99: p99.map(Duration::from_millis) };
            watch.slow_disk(look, LIMIT, LONG).is_some()
        };
        looks.iter().map(&mut see).collect()
    }

    #[test]
    fn only_a_permanently_slow_disk_causes_a_transfer() {
        let slow = |secs| (secs, true, Some(400));
        assert_eq!(run(&[slow(0), slow(1), slow(4), slow(5)]), [false, false, false, true]);
        assert_eq!(
            run(&[slow(0), slow(4), (5, true, Some(20)), slow(6), slow(10)]),
            [false; 5],
            "one fast sync resets the time"
        );
        assert_eq!(
            run(&[slow(0), (3, true, None), slow(6)]),
            [false, false, true],
            "a check without a sync changes nothing"
        );
        assert_eq!(
            run(&[(0, false, Some(400)), (6, false, Some(400)), slow(7), slow(11)]),
            [false; 4],
            "a new leadership resets the time"
        );
    }

    #[test]
    fn leadership_transfers_have_a_minimum_interval() {
        let start = clock::instant();
        let slow = Reason::SlowDisk(String::new());
        let watch = Watch { moved: Some(start), ..Watch::default() };
        assert!(!watch.may_move(&slow, start + LONG * 5, LONG));
        assert!(watch.may_move(&slow, start + LONG * 6, LONG));
        assert!(Watch::default().may_move(&slow, start, LONG));
        let tried = Watch { tried: Some(start), ..Watch::default() };
        assert!(
            !tried.may_move(&slow, start + LONG / 2, LONG) && tried.may_move(&slow, start + LONG, LONG),
            "a failed transfer must be repeated later only"
        );
    }

    #[test]
    fn a_full_disk_does_not_wait_for_the_cool_down() {
        let start = clock::instant();
        let watch = Watch { moved: Some(start), tried: Some(start), ..Watch::default() };
        let may_move = |after| watch.may_move(&Reason::StorageFull, start + after, LONG * 100);
        assert!(!may_move(FULL_INTERVAL / 2) && may_move(FULL_INTERVAL));
    }

    #[test]
    fn the_fastest_healthy_member_is_chosen() {
        let member = |n: u8, ms: u64, sound| (PeerId([n; 32]), MemberHealth { sync_p99_us: ms * 1_000, sound });
        let best = |members: &[(PeerId, MemberHealth)]| best(members.iter().copied(), LIMIT).map(|id| id.0[0]);
        assert_eq!(best(&[member(1, 40, true), member(2, 3, true), member(3, 1, false)]), Some(2));
        assert_eq!(best(&[member(1, 60, true), member(2, 400, true)]), None, "all other members are slow, too");
        assert_eq!(best(&[]), None);
    }
}
