//! Progress of the other members, as the leader sees it: when each was last heard, and how long it has lagged behind.
//!
//! A member may answer every heartbeat and still make no progress: its disk is slow, its log is damaged, or it
//! receives one snapshot after the other. So silence alone is not enough. Each member has a goal: the end of the log
//! at some moment. When it reaches the goal, the current end of the log becomes the next one. Until then it has
//! lagged since that moment.
//!
//! Deliberately absent: reactions. Those are in [`crate::membership::controller`].

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use ciro_base::clock;
use ciro_domain::NodeId;
use openraft::Instant as _;
use parking_lot::{Mutex, MutexGuard};

use crate::types::Metrics;

/// A member that has lagged behind for this long is reported.
const LATE_AFTER: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(crate) struct Followers(Mutex<BTreeMap<NodeId, Follower>>);

#[derive(Clone, Copy)]
struct Follower {
    heard: Instant,
    /// The end of the log at `since`.
    goal: u64,
    since: Instant,
    /// How long it had lagged behind at the last check.
    behind: Duration,
}

impl Follower {
    fn new(last: u64, now: Instant) -> Self {
        Self { heard: now, goal: last, since: now, behind: Duration::ZERO }
    }

    /// Updates the progress: the log ends at `last` on the leader and at `matched` on this member.
    fn update(&mut self, matched: u64, last: u64, now: Instant) {
        if matched >= self.goal {
            (self.goal, self.since) = (last, now);
        }
        self.behind = now.saturating_duration_since(self.since);
    }
}

impl Followers {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, Follower>> {
        self.0.lock()
    }

    /// Updates all members from Raft's metrics. A member that was not heard in this term counts as heard at its
    /// beginning.
    pub fn update(&self, node: NodeId, seen: &Metrics) {
        let now = clock::instant();
        let last = seen.last_log_index.unwrap_or(0);
        let members = seen.membership_config.membership().nodes();
        let others: BTreeSet<NodeId> = members.map(|(id, _)| *id).filter(|id| *id != node).collect();
        let mut followers = self.lock();
        followers.retain(|id, _| others.contains(id));
        for id in others {
            let acked = seen.heartbeat.as_ref().and_then(|acked| *acked.get(&id)?);
            let heard = acked.and_then(|at| now.checked_sub(at.elapsed()));
            let matched = seen.replication.as_ref().and_then(|matched| *matched.get(&id)?).map_or(0, |id| id.index);
            let follower = followers.entry(id).or_insert_with(|| Follower::new(last, now));
            follower.heard = heard.map_or(follower.heard, |at| at.max(follower.heard));
            follower.update(matched, last, now);
        }
    }

    /// Drops everything, when this node no longer leads.
    pub fn forget(&self) {
        self.lock().clear();
    }

    /// Time since a member was last heard.
    pub fn silence(&self, member: NodeId) -> Option<Duration> {
        self.lock().get(&member).map(|follower| follower.heard.elapsed())
    }

    /// How long a member has lagged behind the leader's log.
    pub fn behind(&self, member: NodeId) -> Option<Duration> {
        self.lock().get(&member).map(|follower| follower.behind)
    }
}

/// Whether a member that has lagged for this long is to be reported.
pub(crate) fn is_late(behind: Option<Duration>) -> bool {
    behind.is_some_and(|behind| behind >= LATE_AFTER)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_is_behind_since_its_first_missing_entry() {
        let start = clock::instant();
        let at = |secs| start + Duration::from_secs(secs);
        let mut follower = Follower::new(10, start);
        let mut behind = |matched, last, secs| {
            follower.update(matched, last, at(secs));
            follower.behind.as_secs()
        };
        assert_eq!(behind(10, 50, 1), 0);
        assert_eq!(behind(50, 90, 2), 0, "just behind a steady stream");
        assert_eq!(behind(60, 500, 3), 1, "entries 61 to 90 are missing since then");
        assert_eq!(behind(60, 900, 20), 18, "the member makes no progress");
        assert_eq!(behind(89, 900, 21), 19, "the member makes progress, but lacks entries");
        assert_eq!(behind(90, 900, 22), 0);
        assert_eq!(behind(899, 900, 30), 8);
        assert_eq!(behind(900, 900, 31), 0);
        assert_eq!(behind(900, 900, 99), 0, "there are no new entries");
    }
}
