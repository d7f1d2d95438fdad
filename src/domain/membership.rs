//! Members of the cluster, the planned changes, and invitations.
//! This folder is about coordinators only. It may use `basics`.
//!
//! Raft's own membership lists the voters and learners at a log entry. This module adds what Raft does not
//! store: the role that each node shall have (`desired_role`), its data directory, its last address, and the
//! invitations. The leader compares `desired_role` with the role in Raft (`current_role`) and makes the next
//! [`Move`]. So a new leader continues an unfinished change from the state alone.
//!
//! Invariants
//!
//! * One change at a time: while `desired_role` and `current_role` of a node differ, other changes are refused, and
//!   the error names the change under way.
//! * A node that left is remembered with its data directory. The same key with another directory is refused
//!   for good, because such a node has lost its Raft votes.
//! * An invitation is stored as the digest of its secret. It admits one node, which may repeat its request.
//! * Every list is bounded; the oldest entries that are no longer needed are dropped first.

mod command;
mod invitation_token;
mod next_change;
mod successor;

pub use command::{MembershipCommand, MembershipError};
pub use invitation_token::{Secret, Token};
pub use next_change::Move;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::basics::ids::{Digest, NodeId};
use crate::basics::time::Timestamp;

/// Maximum number of members, learners included.
pub const MEMBERS_MAX: usize = 31;

/// Nodes remembered, former members included. Beyond this the one that left first is forgotten.
pub const KNOWN_MAX: usize = 4_096;

/// Invitations remembered. At the limit the oldest used or expired one is dropped; if all are open, no new one is made.
pub const INVITATIONS_MAX: usize = 256;

/// Longest address, in bytes.
pub const ADDRESS_MAX: usize = 256;

/// Longest validity of an invitation, in milliseconds.
pub const TTL_MAX_MS: u64 = 30 * 86_400_000;

/// Number of voters that may fail without loss of the majority.
pub fn tolerated_failures(voters: usize) -> usize {
    voters.saturating_sub(1) / 2
}

/// The role that a node shall have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DesiredRole {
    Voter,
    Learner,
    Gone,
}

/// The role that a node has in Raft's membership.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CurrentRole {
    Voter,
    Learner,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberRecord {
    /// Multiaddr with `/p2p/…`. It may be outdated.
    pub address: Box<str>,
    /// The data directory that the node joined with; `None` until it has connected.
    pub incarnation: Option<u128>,
    pub desired_role: DesiredRole,
    pub current_role: Option<CurrentRole>,
    /// When the node was last admitted, or left.
    pub at: Timestamp,
}

impl MemberRecord {
    /// Whether the node has the role that it shall have.
    pub fn is_stable(&self) -> bool {
        matches!(
            (self.desired_role, self.current_role),
            (DesiredRole::Voter, Some(CurrentRole::Voter))
                | (DesiredRole::Learner, Some(CurrentRole::Learner))
                | (DesiredRole::Gone, None)
        )
    }

    /// Whether the node is a member or is being admitted.
    pub fn is_wanted(&self) -> bool {
        self.desired_role != DesiredRole::Gone
    }

    /// The change under way, as a verb for messages.
    pub fn under_way(&self) -> &'static str {
        match (self.desired_role, self.current_role) {
            (DesiredRole::Gone, _) => "removing",
            (DesiredRole::Voter, None) => "admitting, as a voter,",
            (DesiredRole::Learner, None) => "admitting, as a learner,",
            (DesiredRole::Voter, Some(_)) => "promoting",
            (DesiredRole::Learner, Some(_)) => "demoting",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invitation {
    pub voter: bool,
    pub issued_at: Timestamp,
    pub expires_at: Timestamp,
    pub used: Option<(NodeId, Timestamp)>,
}

impl Invitation {
    pub fn is_open(&self, now: Timestamp) -> bool {
        self.used.is_none() && now <= self.expires_at
    }
}

/// All known nodes and invitations.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Members {
    nodes: BTreeMap<NodeId, MemberRecord>,
    invitations: BTreeMap<Digest, Invitation>,
    /// Raft is in a joint configuration.
    joint: bool,
}

impl Members {
    pub fn known(&self, node: NodeId) -> Option<&MemberRecord> {
        self.nodes.get(&node)
    }

    /// All known nodes, former members included.
    pub fn all(&self) -> impl Iterator<Item = (NodeId, &MemberRecord)> {
        self.nodes.iter().map(|(node, known)| (*node, known))
    }

    /// Members according to Raft.
    pub fn raft_members(&self) -> impl Iterator<Item = (NodeId, &MemberRecord)> {
        self.all().filter(|(_, known)| known.current_role.is_some())
    }

    pub fn voters(&self) -> BTreeSet<NodeId> {
        self.raft_members()
            .filter(|(_, known)| known.current_role == Some(CurrentRole::Voter))
            .map(|(node, _)| node)
            .collect()
    }

    pub fn invitations(&self) -> impl Iterator<Item = (&Digest, &Invitation)> {
        self.invitations.iter()
    }

    pub fn invitation(&self, id: &Digest) -> Option<&Invitation> {
        self.invitations.get(id)
    }

    /// The node and the kind of the change under way.
    pub fn in_flight(&self) -> Option<(NodeId, &'static str)> {
        let odd = self.all().find(|(_, known)| !known.is_stable()).map(|(node, known)| (node, known.under_way()));
        odd.or_else(|| {
            let voter = self.raft_members().next().filter(|_| self.joint)?;
            Some((voter.0, "settling the voters with"))
        })
    }

    /// Whether no change of `node` is under way.
    pub fn is_stable(&self, node: NodeId) -> bool {
        !self.joint && self.known(node).is_none_or(MemberRecord::is_stable)
    }

    /// Fails if a change of another node is under way. The two nodes of a replacement count as one.
    fn free_but_for(&self, node: Option<NodeId>) -> Result<(), MembershipError> {
        let pair = [node, node.and_then(|node| self.partner(node))];
        let others = self.all().find(|(id, known)| !pair.contains(&Some(*id)) && !known.is_stable());
        let other = others.map(|(node, known)| (node, known.under_way()));
        match other.or_else(|| self.in_flight().filter(|_| self.joint)) {
            Some((node, what)) => Err(MembershipError::InFlight { node, what: what.to_owned() }),
            None => Ok(()),
        }
    }

    /// Takes over a new membership from Raft. A node that is no longer in it has left, whatever its `desired_role`
    /// was.
    pub(super) fn set_raft_members(
        &mut self,
        configs: &[BTreeSet<NodeId>],
        nodes: &BTreeMap<NodeId, String>,
        now: Timestamp,
    ) {
        self.joint = configs.len() > 1;
        let votes = |node: &NodeId| configs.iter().any(|voters| voters.contains(node));
        for (node, known) in &mut self.nodes {
            let current_role =
                nodes.contains_key(node).then(|| if votes(node) { CurrentRole::Voter } else { CurrentRole::Learner });
            if known.current_role.is_some() && current_role.is_none() {
                known.desired_role = DesiredRole::Gone;
                known.at = now;
            }
            known.current_role = current_role;
        }
        for (node, address) in nodes {
            let (desired_role, current_role) = if votes(node) {
                (DesiredRole::Voter, CurrentRole::Voter)
            } else {
                (DesiredRole::Learner, CurrentRole::Learner)
            };
            let address = address.clone().into_boxed_str();
            let fresh =
                MemberRecord { address, incarnation: None, desired_role, current_role: Some(current_role), at: now };
            self.nodes.entry(*node).or_insert(fresh);
        }
        self.bound();
    }

    /// Whether the command would change anything now.
    ///
    /// # Errors
    ///
    /// The same as when the command is applied.
    pub fn check(&self, act: &MembershipCommand, now: Timestamp) -> Result<bool, MembershipError> {
        self.clone().act(act, now)
    }

    /// Returns whether anything changed.
    pub(super) fn act(&mut self, act: &MembershipCommand, now: Timestamp) -> Result<bool, MembershipError> {
        match act {
            MembershipCommand::Invite { id, voter, ttl_ms } => self.invite(*id, *voter, *ttl_ms, now),
            MembershipCommand::Revoke { id } => match self.invitations.get(id) {
                None => Err(MembershipError::UnknownInvitation),
                Some(invitation) if invitation.used.is_some() => Err(MembershipError::Used),
                Some(_) => Ok(self.invitations.remove(id).is_some()),
            },
            MembershipCommand::Redeem { id, node, incarnation, address } => {
                self.redeem(*id, *node, *incarnation, address, now)
            }
            MembershipCommand::Add { node, address, voter } => self.add(*node, address, *voter, now),
            MembershipCommand::Met { node, incarnation } => self.met(*node, *incarnation),
            MembershipCommand::Moved { node, address } => {
                let known = self.nodes.get_mut(node).filter(|known| known.is_wanted());
                let known = known.ok_or(MembershipError::NotAMember(*node))?;
                let moved = *known.address != **address;
                known.address = address.as_str().into();
                Ok(moved)
            }
            MembershipCommand::SetVoter { node, voter } => self.set_voter(*node, *voter),
            MembershipCommand::Replace { dead, by } => self.replace(*dead, *by),
            MembershipCommand::Remove { node } => self.remove(*node, now),
        }
    }

    fn invite(&mut self, id: Digest, voter: bool, ttl_ms: u64, now: Timestamp) -> Result<bool, MembershipError> {
        if self.invitations.contains_key(&id) {
            return Ok(false);
        }
        if self.invitations.len() >= INVITATIONS_MAX {
            let idle = self.invitations.iter().filter(|(_, invitation)| !invitation.is_open(now));
            let oldest = idle.min_by_key(|(id, invitation)| (invitation.issued_at, **id)).map(|(id, _)| *id);
            let oldest = oldest.ok_or(MembershipError::InvitationsFull { limit: INVITATIONS_MAX as u64 })?;
            self.invitations.remove(&oldest);
        }
        let expires_at = now.after_ms(ttl_ms);
        self.invitations.insert(id, Invitation { voter, issued_at: now, expires_at, used: None });
        Ok(true)
    }

    fn redeem(
        &mut self,
        id: Digest,
        node: NodeId,
        incarnation: u128,
        address: &str,
        now: Timestamp,
    ) -> Result<bool, MembershipError> {
        self.same_store(node, incarnation)?;
        if self.nodes.get(&node).is_some_and(MemberRecord::is_wanted) {
            return self.met(node, incarnation);
        }
        let invitation = self.invitations.get(&id).ok_or(MembershipError::UnknownInvitation)?;
        if invitation.used.is_some() {
            return Err(MembershipError::Used);
        }
        if !invitation.is_open(now) {
            return Err(MembershipError::Expired);
        }
        let voter = invitation.voter;
        self.admit(node, address, voter, now)?;
        self.met(node, incarnation)?;
        if let Some(invitation) = self.invitations.get_mut(&id) {
            invitation.used = Some((node, now));
        }
        Ok(true)
    }

    fn add(&mut self, node: NodeId, address: &str, voter: bool, now: Timestamp) -> Result<bool, MembershipError> {
        if self.nodes.get(&node).is_some_and(MemberRecord::is_wanted) {
            return self.set_voter(node, voter);
        }
        self.admit(node, address, voter, now)?;
        Ok(true)
    }

    fn admit(&mut self, node: NodeId, address: &str, voter: bool, now: Timestamp) -> Result<(), MembershipError> {
        self.free_but_for(Some(node))?;
        if self.all().filter(|(_, known)| known.is_wanted()).count() >= MEMBERS_MAX {
            return Err(MembershipError::Full { limit: MEMBERS_MAX as u64 });
        }
        let before = self.nodes.get(&node);
        let (incarnation, current_role) =
            (before.and_then(|known| known.incarnation), before.and_then(|known| known.current_role));
        let desired_role = if voter { DesiredRole::Voter } else { DesiredRole::Learner };
        self.nodes
            .insert(node, MemberRecord { address: address.into(), incarnation, desired_role, current_role, at: now });
        self.bound();
        Ok(())
    }

    fn same_store(&self, node: NodeId, incarnation: u128) -> Result<(), MembershipError> {
        let known = self.nodes.get(&node).and_then(|known| known.incarnation);
        if known.is_some_and(|known| known != incarnation) { Err(MembershipError::OtherStore(node)) } else { Ok(()) }
    }

    fn met(&mut self, node: NodeId, incarnation: u128) -> Result<bool, MembershipError> {
        self.same_store(node, incarnation)?;
        let known = self.nodes.get_mut(&node).ok_or(MembershipError::NotAMember(node))?;
        Ok(known.incarnation.replace(incarnation).is_none())
    }

    fn set_voter(&mut self, node: NodeId, voter: bool) -> Result<bool, MembershipError> {
        let desired_role = if voter { DesiredRole::Voter } else { DesiredRole::Learner };
        // A node that is being removed may still be kept as a voter.
        let there = |known: &&MemberRecord| known.is_wanted() || (voter && known.current_role.is_some());
        let known = self.nodes.get(&node).filter(there).ok_or(MembershipError::NotAMember(node))?;
        if known.desired_role == desired_role {
            return Ok(false);
        }
        self.free_but_for(Some(node))?;
        if !voter {
            self.not_the_last(node)?;
        }
        self.part(node);
        self.set_desired_role(node, desired_role);
        Ok(true)
    }

    fn replace(&mut self, dead: NodeId, by: NodeId) -> Result<bool, MembershipError> {
        self.free_but_for(None)?;
        let is = |node, current_role| {
            self.known(node).is_some_and(|known| known.is_wanted() && known.current_role == Some(current_role))
        };
        for (node, current_role) in [(dead, CurrentRole::Voter), (by, CurrentRole::Learner)] {
            if !is(node, current_role) {
                return Err(MembershipError::NotAMember(node));
            }
        }
        self.set_desired_role(dead, DesiredRole::Learner);
        self.set_desired_role(by, DesiredRole::Voter);
        Ok(true)
    }

    fn remove(&mut self, node: NodeId, now: Timestamp) -> Result<bool, MembershipError> {
        let known = self.nodes.get(&node).ok_or(MembershipError::NotAMember(node))?;
        if !known.is_wanted() {
            return Ok(false);
        }
        self.free_but_for(Some(node))?;
        self.not_the_last(node)?;
        self.part(node);
        self.set_desired_role(node, DesiredRole::Gone);
        if let Some(known) = self.nodes.get_mut(&node) {
            known.at = now;
        }
        Ok(true)
    }

    /// Cancels a replacement that has not happened yet: the other node keeps its role.
    fn part(&mut self, node: NodeId) {
        let Some(other) = self.partner(node) else { return };
        let votes = self.known(other).is_some_and(|known| known.current_role == Some(CurrentRole::Voter));
        self.set_desired_role(other, if votes { DesiredRole::Voter } else { DesiredRole::Learner });
    }

    fn not_the_last(&self, node: NodeId) -> Result<(), MembershipError> {
        let others = self.voters().into_iter().any(|voter| voter != node);
        let votes = self.known(node).is_some_and(|known| known.current_role == Some(CurrentRole::Voter));
        if votes && !others { Err(MembershipError::LastVoter(node)) } else { Ok(()) }
    }

    fn set_desired_role(&mut self, node: NodeId, desired_role: DesiredRole) {
        if let Some(known) = self.nodes.get_mut(&node) {
            known.desired_role = desired_role;
        }
    }

    /// Forgets the nodes that left first, beyond the limit.
    fn bound(&mut self) {
        while self.nodes.len() > KNOWN_MAX {
            let gone = self.all().filter(|(_, known)| !known.is_wanted() && known.current_role.is_none());
            let Some(first) = gone.min_by_key(|(node, known)| (known.at, *node)).map(|(node, _)| node) else { return };
            self.nodes.remove(&first);
        }
    }

    /// Whether the limits hold; false for a damaged or forged snapshot.
    pub(super) fn is_sound(&self) -> bool {
        self.invitations.len() <= INVITATIONS_MAX
            && self.nodes.values().all(|known| known.address.len() <= ADDRESS_MAX)
            && self.invitations.values().all(|invitation| invitation.issued_at <= invitation.expires_at)
    }
}
