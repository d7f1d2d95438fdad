//! When this node, as the leader, sent the newest request that each member has accepted.
//!
//! Raft's library keeps such times too, but they can be too late. If several requests with the same last entry are under
//! way, it takes the answer to the first as an answer to all. An answer that waited in a socket while another leader was
//! elected would then confirm a read, or renew the lease.
//!
//! Invariants
//!
//! * A time is taken before its request is sent, and recorded only with the answer to that request.
//! * A time counts only for the term of its request.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use ciro_base::clock;
use ciro_domain::NodeId;
use tokio::sync::watch;

/// Each member's newest term and time.
type Times = BTreeMap<NodeId, (u64, Instant)>;

#[derive(Default)]
pub(crate) struct Answered(watch::Sender<Times>);

impl Answered {
    /// Records that `member` has accepted the request of `term` that was sent at `sent`.
    pub fn record(&self, member: NodeId, term: u64, sent: Instant) {
        self.0.send_modify(|times| {
            let newest = times.entry(member).or_insert((term, sent));
            *newest = (*newest).max((term, sent));
        });
    }

    pub fn changes(&self) -> watch::Receiver<Times> {
        self.0.subscribe()
    }

    /// The newest time after which a majority of each set of voters still followed `leader` in `term`.
    pub fn by_quorum(&self, leader: NodeId, term: u64, voter_sets: &[BTreeSet<NodeId>]) -> Option<Instant> {
        let (times, now) = (self.0.borrow(), clock::instant());
        let time_of = |voter: &NodeId| match *voter == leader {
            true => Some(now),
            false => times.get(voter).filter(|(of_term, _)| *of_term == term).map(|(_, sent)| *sent),
        };
        let by_majority = |voters: &BTreeSet<NodeId>| {
            let mut newest_first: Vec<_> = voters.iter().map(time_of).collect();
            newest_first.sort_unstable_by(|a, b| b.cmp(a));
            *newest_first.get(voters.len() / 2)?
        };
        voter_sets.iter().map(by_majority).min()?
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ciro_domain::PeerId;

    use super::*;

    #[test]
    fn a_quorum_is_a_majority_of_each_set_of_voters_in_one_term() {
        let node = |n: u8| PeerId([n; 32]);
        let start = clock::instant();
        let ago = |ms| start.checked_sub(Duration::from_millis(ms)).unwrap();
        let (old, new) = ([1, 2, 3].map(node).into(), [3, 4, 5, 6].map(node).into());
        let sets: [BTreeSet<_>; 2] = [old, new];
        let answered = Answered::default();
        answered.record(node(2), 6, ago(1));
        assert_eq!(answered.by_quorum(node(1), 7, &sets[..1]), None, "the answer is of another term");

        for (member, ms) in [(2, 20), (2, 25), (3, 30), (4, 10)] {
            answered.record(node(member), 7, ago(ms));
        }
        assert_eq!(answered.by_quorum(node(1), 7, &sets[..1]), Some(ago(20)));
        assert_eq!(answered.by_quorum(node(1), 7, &sets), None, "two of four are no majority");
        answered.record(node(5), 7, ago(40));
        assert_eq!(answered.by_quorum(node(1), 7, &sets), Some(ago(40)));
    }
}
