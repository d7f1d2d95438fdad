//! Rate limits for gossip, by publisher.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use ciro_base::pace::{Pace, Rate};
use ciro_domain::PeerId;

use super::shared::Shared;
use super::{Role, Topic};

/// The most publishers whose pace is known. Beyond this, idle ones are removed.
const SOURCES_MAX: usize = 40_000;

/// A publisher can be removed after this idle time.
const QUIET: Duration = Duration::from_secs(5);

const CLEAR_EVERY: Duration = Duration::from_secs(1);

/// Messages per second, and burst, that one publisher may send on a topic.
///
/// A busy cluster sends several announcements per tick, and a worker answers each of them: both limits allow for the
/// shortest tick and for messages that gather during a pause.
fn allowance(topic: Topic) -> Rate {
    match topic {
        Topic::Announcements | Topic::Bids => Rate::per_second(1_000, 2_000),
        Topic::Heartbeats => Rate::per_second(5, 20),
    }
}

/// Counts messages that `from` sent, including those that [`GossipLimiter`] never sees: duplicates, and messages on
/// foreign topics. Each costs a signature check. Returns how many were over the limit, which is that of the busiest
/// topic. Members are exempt, since they forward messages of others.
pub(super) fn excess(shared: &Shared, from: PeerId, messages: usize, now: Instant) -> usize {
    if shared.is_coordinator(from) || shared.is_newcomer() {
        return 0;
    }
    let rate = allowance(Topic::Bids);
    let over = shared.update(from, |record| {
        let pace = record.gossip.get_or_insert(Pace::new(now));
        (0..messages).filter(|_| pace.admit(rate, now).is_err()).count()
    });
    over.unwrap_or(0)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Admission {
    Pass,
    /// Over the rate of this peer, which is to blame.
    OverRate(PeerId),
    /// The sender has no key of the kind that nodes and workers use.
    Forbidden,
    /// Not decidable yet, so no peer is to blame.
    Unclear,
}

/// Decides which gossip messages reach the inbox.
#[derive(Default)]
pub(super) struct GossipLimiter {
    paces: HashMap<(PeerId, Topic), Pace>,
    /// When idle publishers were last removed.
    cleared: Option<Instant>,
}

impl GossipLimiter {
    /// Checks a message that `source` published and `from` delivered.
    ///
    /// In a closed cluster, bids and heartbeats of outsiders are ignored. They are not to blame: they may have been
    /// admitted a moment ago.
    ///
    /// Announcements of non-members are ignored too, and only [`excess`] limits them. Honest peers send them: a removed
    /// node that does not know it yet, a member that this node has not heard of, or the leader of another cluster. If
    /// they were blocked, they would not learn what is wrong.
    ///
    /// A worker need not know every coordinator: it accepts announcements that a coordinator it trusts has forwarded.
    ///
    /// If a coordinator forwards a message, the message counts against its publisher's rate. If another peer does, it
    /// counts against that peer: old messages stay validly signed, and replaying them must not use up their publisher's
    /// allowance.
    pub fn admit(
        &mut self,
        shared: &Shared,
        topic: Topic,
        source: PeerId,
        from: Option<PeerId>,
        now: Instant,
    ) -> Admission {
        let Some(from) = from else { return Admission::Forbidden };
        let trusted = shared.is_coordinator(from);
        let vouched = shared.role == Role::Worker && trusted;
        if topic == Topic::Announcements && !shared.is_coordinator(source) && !vouched {
            return Admission::Unclear;
        }
        if topic != Topic::Announcements && [source, from].into_iter().any(|peer| shared.is_outsider(peer)) {
            return Admission::Unclear;
        }
        let payer = if trusted { source } else { from };
        let full = self.paces.len() >= SOURCES_MAX && !self.paces.contains_key(&(payer, topic));
        if full && !self.make_room(now) {
            return Admission::Unclear;
        }
        let pace = self.paces.entry((payer, topic)).or_insert(Pace::new(now));
        if pace.admit(allowance(topic), now).is_ok() { Admission::Pass } else { Admission::OverRate(payer) }
    }

    /// Removes idle publishers; false if there is still no room. Runs at most once a second: a flood under ever new ids
    /// must not cause a full scan for each message.
    fn make_room(&mut self, now: Instant) -> bool {
        if self.cleared.is_some_and(|at| now.saturating_duration_since(at) < CLEAR_EVERY) {
            return false;
        }
        self.cleared = Some(now);
        self.paces.retain(|_, pace| pace.idle_time(now) < QUIET);
        self.paces.len() < SOURCES_MAX
    }
}

#[cfg(test)]
mod tests {
    use ciro_base::clock;

    use super::*;

    #[test]
    fn the_rate_limit_allows_the_shortest_auction_rounds() {
        let (leader, start) = (PeerId([1; 32]), clock::instant());
        let shared = Shared::new(PeerId::default(), Role::Coordinator, 1, [leader].into());
        for topic in [Topic::Announcements, Topic::Bids] {
            let mut gate = GossipLimiter::default();
            for n in 0..5_000u32 {
                let now = start + Duration::from_millis(n.into());
                assert_eq!(gate.admit(&shared, topic, leader, Some(leader), now), Admission::Pass, "{topic:?} {n}");
            }
        }
    }

    #[test]
    fn repeated_messages_count_unless_a_member_forwards_them() {
        let (me, member, worker, mallory) = (PeerId::default(), PeerId([1; 32]), PeerId([2; 32]), PeerId([3; 32]));
        let (shared, start) = (Shared::new(me, Role::Coordinator, 1, [me, member].into()), clock::instant());
        // The shortest rounds ask a worker for 200 bids a second.
        for tick in 0..1_000 {
            let now = start + Duration::from_millis(50) * tick;
            assert_eq!(excess(&shared, worker, 11, now), 0);
            assert_eq!(excess(&shared, member, 1_000, now), 0);
        }
        assert_eq!(excess(&shared, mallory, 2_100, start), 100);
        assert_eq!(excess(&shared, mallory, 2_100, start + Duration::from_secs(1)), 1_100);
        shared.set_members([member].into());
        assert_eq!(excess(&shared, mallory, 2_100, start), 0, "a node that has not joined does not know the members");
    }

    #[test]
    fn replayed_messages_count_against_the_peer_that_sends_them() {
        let (member, worker, mallory) = (PeerId([1; 32]), PeerId([2; 32]), PeerId([3; 32]));
        let (shared, now) = (Shared::new(PeerId::default(), Role::Coordinator, 1, [member].into()), clock::instant());
        let mut gate = GossipLimiter::default();
        let mut admit = |from| gate.admit(&shared, Topic::Heartbeats, worker, Some(from), now);
        assert_eq!((0..100).filter(|_| admit(mallory) == Admission::Pass).count(), 20);
        assert_eq!(admit(mallory), Admission::OverRate(mallory));
        assert_eq!(admit(worker), Admission::Pass);
        assert_eq!(
            (0..100).filter(|_| admit(member) == Admission::Pass).count(),
            19,
            "the messages must count against the worker"
        );
        assert_eq!(admit(member), Admission::OverRate(worker));
    }

    #[test]
    fn bids_and_heartbeats_of_outsiders_are_ignored_whoever_forwards_them() {
        let (me, member, worker, outsider) = (PeerId::default(), PeerId([1; 32]), PeerId([2; 32]), PeerId([3; 32]));
        let (shared, now) = (Shared::new(me, Role::Coordinator, 1, [me, member].into()), clock::instant());
        shared.set_admitted(Some([worker].into()));
        let mut gate = GossipLimiter::default();
        for topic in [Topic::Bids, Topic::Heartbeats] {
            let mut admit = |source, from| gate.admit(&shared, topic, source, Some(from), now);
            assert_eq!([admit(worker, worker), admit(worker, member)], [Admission::Pass; 2]);
            for (source, from) in [(outsider, outsider), (outsider, member), (worker, outsider)] {
                assert_eq!(admit(source, from), Admission::Unclear);
            }
        }
    }

    #[test]
    fn idle_publishers_are_removed_at_most_once_a_second() {
        let (shared, start) = (Shared::new(PeerId::default(), Role::Coordinator, 1, [].into()), clock::instant());
        let mut gate = GossipLimiter::default();
        let mut admit = |n: usize, millis| {
            let mut peer = PeerId::default();
            peer.0[..8].copy_from_slice(&n.to_be_bytes());
            gate.admit(&shared, Topic::Heartbeats, peer, Some(peer), start + Duration::from_millis(millis))
        };
        assert!((0..SOURCES_MAX).all(|n| admit(n, 0) == Admission::Pass));
        assert_eq!(admit(SOURCES_MAX, 4_900), Admission::Unclear, "no peer is to blame");
        assert_eq!(admit(0, 4_900), Admission::Pass, "a known publisher must pass");
        assert_eq!(
            admit(SOURCES_MAX, 5_100),
            Admission::Unclear,
            "idle publishers were searched less than a second ago"
        );
        assert_eq!(admit(SOURCES_MAX, 5_900), Admission::Pass);
    }

    #[test]
    fn only_members_and_a_workers_coordinators_may_announce() {
        let (leader, stranger, now) = (PeerId([1; 32]), PeerId([2; 32]), clock::instant());
        let me = PeerId::default();
        let coordinator = Shared::new(me, Role::Coordinator, 1, [me, leader].into());
        let worker = Shared::new(PeerId::default(), Role::Worker, 1, [].into());
        worker.add_persistent(leader);
        coordinator.add_persistent(stranger);
        let mut gate = GossipLimiter::default();
        for shared in [&coordinator, &worker] {
            let mut admit = |topic, source, from| gate.admit(shared, topic, source, Some(from), now);
            assert_eq!(admit(Topic::Announcements, leader, stranger), Admission::Pass);
            assert_eq!(admit(Topic::Announcements, stranger, stranger), Admission::Unclear);
            assert_eq!(admit(Topic::Bids, stranger, stranger), Admission::Pass);
        }
        let vouched = gate.admit(&worker, Topic::Announcements, stranger, Some(leader), now);
        assert_eq!(vouched, Admission::Pass, "a trusted coordinator forwarded the message");
        let vouched = gate.admit(&coordinator, Topic::Announcements, stranger, Some(leader), now);
        assert_eq!(vouched, Admission::Unclear, "coordinators know the members themselves");
    }
}
