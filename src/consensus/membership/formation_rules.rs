//! The rules by which new nodes agree on the one that forms their cluster. Pure: [`super::formation`] asks and stores.
//!
//! A node that sees enough new nodes becomes a candidate. The others follow the best candidate, and a candidate with
//! enough followers forms the cluster with them. Nodes that see a member join its cluster instead.
//!
//! Invariants
//!
//! * A node follows one candidacy at a time, also across restarts. It is released only when that candidate itself says
//!   that it has given up, never by a timeout. A candidacy that was given up does not return.
//! * So every node helps to form at most one cluster, and two clusters need twice the expected number of nodes.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use ciro_domain::NodeId;
use serde::{Deserialize, Serialize};

/// A node's part in the formation, as it reports it to the others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum FormationState {
    #[default]
    Idle,
    /// `ballot` is random and names this candidacy. The cluster will have at least `expect` voters.
    Candidate {
        ballot: u64,
        expect: u32,
    },
    /// Bound to a candidacy, or to the cluster of a member.
    Follower {
        of: NodeId,
        ballot: u64,
    },
    Member,
}

impl FormationState {
    /// The state after a restart. A candidate that has not formed its cluster has given up.
    pub fn restarted(self) -> Self {
        if matches!(self, Self::Follower { .. }) { self } else { Self::Idle }
    }

    pub fn follows(self, node: NodeId) -> bool {
        matches!(self, Self::Follower { of, .. } if of == node)
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    Take(FormationState),
    /// Form the cluster with these other nodes.
    Form(Vec<NodeId>),
}

/// A node that belongs to no cluster.
pub(super) struct NewNode {
    pub id: NodeId,
    /// 0: it never becomes a candidate.
    pub expect: u32,
    pub formation_state: FormationState,
}

impl NewNode {
    /// `others`: the answers to questions that were sent after this node entered its state. `new_ballot`: a random
    /// number.
    pub fn step(&self, others: &BTreeMap<NodeId, FormationState>, new_ballot: u64) -> Step {
        let members: Vec<NodeId> =
            others.iter().filter(|(_, it)| **it == FormationState::Member).map(|(id, _)| *id).collect();
        if let Some(&of) = members.iter().find(|member| self.formation_state.follows(**member)).or(members.first()) {
            return Step::Take(FormationState::Follower { of, ballot: 0 });
        }
        match self.formation_state {
            FormationState::Follower { of, ballot } => {
                let has_given_up = |it: &FormationState| !matches!(it, FormationState::Candidate { ballot: own, .. } if *own == ballot);
                Step::Take(if others.get(&of).is_some_and(has_given_up) {
                    FormationState::Idle
                } else {
                    self.formation_state
                })
            }
            FormationState::Candidate { ballot, .. } => {
                let follows =
                    |(_, it): &(&NodeId, &FormationState)| **it == FormationState::Follower { of: self.id, ballot };
                let followers: Vec<NodeId> = others.iter().filter(follows).map(|(id, _)| *id).collect();
                if self.are_enough(followers.len()) { Step::Form(followers) } else { self.choose(others, ballot) }
            }
            FormationState::Idle | FormationState::Member => self.choose(others, new_ballot),
        }
    }

    /// Follows the best candidate, or is it. The best one expects the most nodes, and then has the lowest id.
    fn choose(&self, others: &BTreeMap<NodeId, FormationState>, ballot: u64) -> Step {
        let own = FormationState::Candidate { ballot, expect: self.expect };
        let own = self.are_enough(others.len()).then_some((&self.id, &own));
        let ranked = others.iter().chain(own).filter_map(|(id, formation_state)| match *formation_state {
            FormationState::Candidate { ballot, expect } if expect >= self.expect => {
                Some((Reverse(expect), *id, ballot))
            }
            _ => None,
        });
        Step::Take(match ranked.min() {
            None => FormationState::Idle,
            Some((Reverse(expect), id, ballot)) if id == self.id => FormationState::Candidate { ballot, expect },
            Some((_, of, ballot)) => FormationState::Follower { of, ballot },
        })
    }

    fn are_enough(&self, others: usize) -> bool {
        self.expect > 0 && others + 1 >= self.expect as usize
    }
}

#[cfg(test)]
mod tests {
    use ciro_domain::PeerId;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    /// Nodes, each with the answers of its current round.
    struct World {
        nodes: Vec<(NewNode, BTreeMap<NodeId, FormationState>)>,
        clusters: Vec<Vec<NodeId>>,
        rng: StdRng,
    }

    impl World {
        fn new(expects: &[u32], seed: u64) -> Self {
            let node = |(n, expect): (u8, &u32)| NewNode {
                id: PeerId([n; 32]),
                expect: *expect,
                formation_state: FormationState::Idle,
            };
            let nodes = (0..).zip(expects).map(|it| (node(it), BTreeMap::new())).collect();
            Self { nodes, clusters: vec![], rng: StdRng::seed_from_u64(seed) }
        }

        fn ask(&mut self, asker: usize, other: usize) {
            let NewNode { id, formation_state, .. } = self.nodes[other].0;
            if asker != other {
                self.nodes[asker].1.entry(id).or_insert(formation_state);
            }
        }

        fn end_round(&mut self, index: usize) {
            let (node, answers) = &mut self.nodes[index];
            if node.formation_state == FormationState::Member {
                return;
            }
            node.formation_state = match node.step(&std::mem::take(answers), self.rng.random()) {
                Step::Take(formation_state) => formation_state,
                Step::Form(followers) => {
                    self.clusters.push(followers);
                    FormationState::Member
                }
            };
        }

        /// Answers come late or never, and nodes restart.
        fn disturb(&mut self, events: usize) {
            let count = self.nodes.len();
            for _ in 0..events {
                let (node, other) = (self.rng.random_range(0..count), self.rng.random_range(0..count));
                match self.rng.random_range(0..40) {
                    0 if self.nodes[node].0.formation_state != FormationState::Member => {
                        self.nodes[node].0.formation_state = self.nodes[node].0.formation_state.restarted();
                        self.nodes[node].1.clear();
                    }
                    0..10 => self.end_round(node),
                    _ => self.ask(node, other),
                }
            }
        }

        fn settle(&mut self) {
            for node in (0..self.nodes.len()).cycle().take(50) {
                (0..self.nodes.len()).for_each(|other| self.ask(node, other));
                self.end_round(node);
            }
        }
    }

    #[test]
    fn fewer_than_twice_the_expected_nodes_form_exactly_one_cluster() {
        for seed in 0..3_000 {
            let mut world = World::new(&vec![3; 3 + usize::try_from(seed % 3).unwrap()], seed);
            world.disturb(400);
            world.settle();
            assert!(matches!(&*world.clusters, [others] if others.len() >= 2), "seed {seed}: {:?}", world.clusters);
            let founder =
                world.nodes.iter().find(|(node, _)| node.formation_state == FormationState::Member).unwrap().0.id;
            assert!(
                world.nodes.iter().all(|(node, _)| node.id == founder || node.formation_state.follows(founder)),
                "{seed}"
            );
        }
    }

    #[test]
    fn no_cluster_is_smaller_than_one_of_its_nodes_expects() {
        for (expects, formed) in
            [(&[3, 3][..], false), (&[0, 0, 0], false), (&[3, 3, 5], false), (&[3, 0, 0], true), (&[1], true)]
        {
            let mut world = World::new(expects, 0);
            world.disturb(400);
            world.settle();
            assert_eq!(world.clusters.len(), usize::from(formed), "{expects:?}");
        }
    }
}
