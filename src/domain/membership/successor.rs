//! A new machine that takes the place of a dead voter, in a cluster that admits nodes by its secret.
//!
//! Such a node has a new identity, and joins as one more voter. If the dead one stayed a voter too, the cluster would
//! need a larger majority with no more nodes alive.

use super::{CurrentRole, DesiredRole, MemberRecord, Members, MembershipCommand};
use crate::basics::ids::NodeId;
use crate::basics::time::Timestamp;

impl Members {
    /// The command that takes the vote from a dead voter, if there are more than `expected` voters and one of them
    /// has joined since it died. `died_at` is `None` for a member that is alive.
    ///
    /// The dead voter is removed if its successor has its address. Otherwise it may come back, and stays a learner.
    pub fn succession(
        &self,
        expected: usize,
        died_at: impl Fn(NodeId) -> Option<Timestamp>,
    ) -> Option<MembershipCommand> {
        let votes = |known: &MemberRecord| {
            (known.desired_role, known.current_role) == (DesiredRole::Voter, Some(CurrentRole::Voter))
        };
        let voters: Vec<(NodeId, &MemberRecord)> = self.all().filter(|(_, known)| votes(known)).collect();
        if self.in_flight().is_some() || voters.len() <= expected {
            return None;
        }
        let dead = voters.iter().filter_map(|(node, known)| Some((*node, *known, died_at(*node)?)));
        let pairs = dead.flat_map(|(node, dead, died)| {
            let is_successor = move |new: &MemberRecord| new.at > dead.at && new.at >= died;
            let successors = voters.iter().filter(|(new, _)| died_at(*new).is_none()).map(|(_, new)| *new);
            successors
                .filter(move |new| is_successor(new))
                .map(move |new| (host_and_port(dead) == host_and_port(new), node))
        });
        pairs.max().map(|(has_address, node)| match has_address {
            true => MembershipCommand::Remove { node },
            false => MembershipCommand::SetVoter { node, voter: false },
        })
    }
}

/// The same for a member's address over TCP and over QUIC.
fn host_and_port(member: &MemberRecord) -> Vec<&str> {
    member.address.split('/').skip(2).step_by(2).take(2).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::PeerId;

    /// What becomes of voter 3, which died at `died_at`, after voter 4 has joined at 100 with this address.
    fn succession(address: &str, expected: usize, died_at: u64) -> Option<MembershipCommand> {
        let mut members = Members::default();
        for n in 1..=4 {
            let (address, at) =
                if n == 4 { (address.to_owned(), 100) } else { (format!("/ip4/10.0.0.{n}/tcp/4001/p2p/a"), 1) };
            let (desired_role, current_role) = (DesiredRole::Voter, Some(CurrentRole::Voter));
            let known = MemberRecord {
                address: address.into(),
                incarnation: Some(1),
                desired_role,
                current_role,
                at: Timestamp(at),
            };
            members.nodes.insert(PeerId([n; 32]), known);
        }
        members.succession(expected, |node| (node == PeerId([3; 32])).then_some(Timestamp(died_at)))
    }

    #[test]
    fn a_dead_voter_loses_its_vote_to_a_node_that_joined_after_its_death() {
        let (node, same, other) =
            (PeerId([3; 32]), "/ip4/10.0.0.3/udp/4001/quic-v1/p2p/b", "/ip4/10.0.0.4/tcp/4001/p2p/b");
        assert_eq!(succession(same, 3, 90), Some(MembershipCommand::Remove { node }));
        assert_eq!(succession(other, 3, 90), Some(MembershipCommand::SetVoter { node, voter: false }));
        assert_eq!(succession(other, 3, 110), None, "the cluster had grown before");
        assert_eq!(succession(other, 4, 90), None, "the cluster is meant to have four voters");
    }
}
