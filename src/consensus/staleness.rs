//! Staleness of a follower's state.
//!
//! A follower that hears the leader may still lag behind: it receives heartbeats all the time while its state is
//! seconds old. So a leader's message proves freshness, as of its arrival, only when this node has applied the commit
//! index in it. A new leader's commit index counts only after it has committed an entry of its own term: before, it
//! may not know everything that its predecessor acknowledged.

use std::time::Instant;

#[derive(Default)]
pub(super) struct Freshness {
    /// Arrival of the newest message whose commit index is applied here.
    reached: Option<Instant>,
    /// A later message: its commit index, which is not applied yet, and its arrival.
    ahead: Option<(u64, Instant)>,
}

impl Freshness {
    /// Records a leader's message that arrived at `at` with the commit index `committed`.
    pub fn on_leader_message(&mut self, committed: u64, applied: u64, at: Instant) {
        self.note_applied(applied);
        if committed <= applied {
            (self.reached, self.ahead) = (Some(at), None);
        } else if self.ahead.is_none() {
            // Keeps the earliest one: under a steady stream of writes, the latest would never be reached.
            self.ahead = Some((committed, at));
        }
    }

    /// The time up to which the state is known to be complete.
    pub fn since(&mut self, applied: u64) -> Option<Instant> {
        self.note_applied(applied);
        self.reached
    }

    fn note_applied(&mut self, applied: u64) {
        if let Some((_, at)) = self.ahead.take_if(|(committed, _)| *committed <= applied) {
            self.reached = Some(at);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ciro_base::clock;

    use super::Freshness;

    #[test]
    fn a_message_counts_after_its_commit_index_is_applied() {
        let start = clock::instant();
        let at = |ms| start + Duration::from_millis(ms);
        let mut fresh = Freshness::default();
        assert_eq!(fresh.since(5), None, "no leader was heard");
        fresh.on_leader_message(5, 5, at(0));
        assert_eq!(fresh.since(5), Some(at(0)));
        fresh.on_leader_message(9, 5, at(100));
        fresh.on_leader_message(9, 6, at(200));
        assert_eq!(fresh.since(8), Some(at(0)), "the node hears the leader, but is behind");
        assert_eq!(fresh.since(9), Some(at(100)));
        fresh.on_leader_message(9, 9, at(300));
        assert_eq!(fresh.since(9), Some(at(300)));
    }

    #[test]
    fn a_node_slightly_behind_a_steady_load_is_slightly_stale() {
        let start = clock::instant();
        let mut fresh = Freshness::default();
        for turn in 0..100 {
            fresh.on_leader_message(turn + 1, turn, start + Duration::from_millis(turn * 10));
            let since = fresh.since(turn + 1).unwrap();
            assert_eq!(since, start + Duration::from_millis(turn * 10));
        }
    }
}
