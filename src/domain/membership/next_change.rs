//! The leader's next step toward the planned membership.

use std::collections::BTreeSet;

use super::{CurrentRole, DesiredRole, MemberRecord, Members};
use crate::basics::ids::NodeId;

/// A step that changes Raft's membership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Move {
    Admit {
        node: NodeId,
        address: String,
    },
    /// Sets the voters. Also completes a joint configuration.
    SetVoters(BTreeSet<NodeId>),
    /// Removes a learner.
    Drop(NodeId),
    /// The leader itself must stop voting, so it first transfers leadership.
    HandOver,
}

impl Members {
    /// The next step for the leader `me`. `ready` says whether a learner is reachable and nearly has the whole log.
    pub fn next_move(&self, me: NodeId, ready: impl Fn(NodeId) -> bool) -> Option<Move> {
        let voters = self.voters();
        let mut target: BTreeSet<NodeId> = BTreeSet::new();
        let mut waiting = false;
        for (node, known) in self.all() {
            match (known.desired_role, known.current_role) {
                (DesiredRole::Voter, Some(CurrentRole::Voter)) => drop(target.insert(node)),
                (DesiredRole::Voter, Some(CurrentRole::Learner)) if ready(node) => drop(target.insert(node)),
                // The voter that this learner replaces stays until the learner is ready.
                (DesiredRole::Voter, Some(CurrentRole::Learner)) => waiting = true,
                _ => {}
            }
        }
        if self.joint || (target != voters && !waiting) {
            // A joint configuration must be completed first, even if a learner is not ready.
            return if target.contains(&me) {
                Some(Move::SetVoters(target))
            } else {
                (!target.is_empty()).then_some(Move::HandOver)
            };
        }
        let unseated =
            |known: &MemberRecord| known.is_wanted() && known.current_role.is_none() && known.incarnation.is_some();
        if let Some((node, known)) = self.all().find(|(_, known)| unseated(known)) {
            return Some(Move::Admit { node, address: known.address.to_string() });
        }
        let leaving = |known: &MemberRecord| {
            known.desired_role == DesiredRole::Gone && known.current_role == Some(CurrentRole::Learner)
        };
        self.all().find(|(_, known)| leaving(known)).map(|(node, _)| Move::Drop(node))
    }

    /// The other node of a [`super::MembershipCommand::Replace`] that has not happened yet.
    pub(super) fn partner(&self, node: NodeId) -> Option<NodeId> {
        let swap = |known: &MemberRecord, desired_role, current_role| {
            (known.desired_role, known.current_role) == (desired_role, Some(current_role))
        };
        let goes = self.all().find(|(_, known)| swap(known, DesiredRole::Learner, CurrentRole::Voter))?.0;
        let comes = self.all().find(|(_, known)| swap(known, DesiredRole::Voter, CurrentRole::Learner))?.0;
        match node {
            _ if node == goes => Some(comes),
            _ if node == comes => Some(goes),
            _ => None,
        }
    }

    /// A dead voter and the learner to replace it: the first one that is ready, if a majority of the voters is
    /// alive.
    pub fn replacement(
        &self,
        dead: impl Fn(NodeId) -> bool,
        ready: impl Fn(NodeId) -> bool,
    ) -> Option<(NodeId, NodeId)> {
        if self.in_flight().is_some() {
            return None;
        }
        let voters = self.voters();
        let alive = voters.iter().filter(|voter| !dead(**voter)).count();
        // The change needs a majority of the present voters.
        if alive * 2 <= voters.len() {
            return None;
        }
        let gone = voters.into_iter().find(|voter| dead(*voter))?;
        let learner = |known: &MemberRecord| known.current_role == Some(CurrentRole::Learner) && known.is_wanted();
        let by = self.raft_members().find(|(node, known)| learner(known) && ready(*node))?;
        Some((gone, by.0))
    }
}
