//! Chooses the node from which a file is downloaded: one that answers and has its own copy, and of the nearest ones
//! an idle one, or else any. Otherwise all workers of a site would use the uplink of the same node.

use std::collections::BTreeSet;
use std::time::Duration;

use ciro_domain::{Digest, NodeId};

/// A node is as near as the nearest if its round trip is at most a quarter and this much longer.
const NOISE: Duration = Duration::from_millis(5);

#[derive(Clone, Copy)]
pub(super) struct Node {
    pub id: NodeId,
    pub answers: bool,
    pub round_trip: Duration,
}

/// The choice for one file.
pub(super) struct Choice {
    seed: [u8; 8],
    /// Nodes that would have to fetch each part from another one.
    pub without_copy: BTreeSet<NodeId>,
    /// Nodes whose uplink is in use.
    pub sending: BTreeSet<NodeId>,
}

impl Choice {
    pub fn new(seed: u64) -> Self {
        Self { seed: seed.to_be_bytes(), without_copy: BTreeSet::new(), sending: BTreeSet::new() }
    }

    pub fn has_asked(&self, node: NodeId) -> bool {
        self.without_copy.contains(&node) || self.sending.contains(&node)
    }

    pub fn among(&self, nodes: &[Node]) -> Option<NodeId> {
        let drawbacks = |node: &Node| (!node.answers, self.without_copy.contains(&node.id));
        let best = nodes.iter().min_by_key(|node| (drawbacks(node), node.round_trip))?;
        let is_as_good =
            |node: &&Node| drawbacks(node) == drawbacks(best) && node.round_trip <= best.round_trip * 5 / 4 + NOISE;
        let rank = |id: &NodeId| (self.sending.contains(id), Digest::of(&[&self.seed[..], &id.0].concat()));
        nodes.iter().filter(is_as_good).map(|node| node.id).min_by_key(rank)
    }
}

#[cfg(test)]
mod tests {
    use ciro_domain::PeerId;

    use super::*;

    /// The nodes that get at least a fifth of 300 files.
    fn chosen(round_trips_ms: [u64; 3], silent: u8, without_copy: &[u8], sending: &[u8]) -> Vec<u8> {
        let node = |(n, ms)| Node { id: PeerId([n; 32]), answers: n != silent, round_trip: Duration::from_millis(ms) };
        let nodes: Vec<Node> = (1..).zip(round_trips_ms).map(node).collect();
        let ids = |numbers: &[u8]| numbers.iter().map(|n| PeerId([*n; 32])).collect();
        let choice = |seed| Choice { without_copy: ids(without_copy), sending: ids(sending), ..Choice::new(seed) };
        let choose = |seed| choice(seed).among(&nodes).unwrap().0[0];
        let all: Vec<u8> = (0..300).map(choose).collect();
        (1..=3).filter(|n| all.iter().filter(|it| *it == n).count() >= 60).collect()
    }

    #[test]
    fn files_are_spread_over_the_equally_near_nodes_that_answer_and_have_a_copy() {
        assert_eq!(chosen([0, 1, 4], 0, &[], &[]), [1, 2, 3]);
        assert_eq!(chosen([100, 300, 120], 0, &[], &[]), [1, 3]);
        assert_eq!(chosen([1, 20, 21], 0, &[], &[]), [1]);
        assert_eq!(chosen([1, 20, 21], 0, &[1], &[]), [2, 3]);
        assert_eq!(chosen([1, 1, 1], 3, &[1, 2], &[]), [1, 2]);
    }

    #[test]
    fn a_node_that_sends_is_passed_over_only_for_one_that_is_as_good() {
        assert_eq!(chosen([1, 1, 1], 0, &[3], &[1]), [2]);
        assert_eq!(chosen([1, 1, 1], 0, &[3], &[1, 2]), [1, 2]);
        assert_eq!(chosen([1, 20, 21], 0, &[], &[1]), [1]);
    }
}
