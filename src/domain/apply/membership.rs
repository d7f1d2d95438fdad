//! Membership commands, and membership changes from Raft.

use std::collections::{BTreeMap, BTreeSet};

use super::{Applier, Position, Touched};
use crate::basics::ids::NodeId;
use crate::basics::time::Timestamp;
use crate::command::{Applied, Rejection, Reply};
use crate::membership::{Members, MembershipCommand};
use crate::state::State;

impl State {
    /// Removes all members, for a new cluster that starts from this state.
    pub fn forget_members(&mut self) {
        self.members = Members::default();
    }

    /// Sets the members of a new cluster that starts from this state.
    pub fn reset_raft_members(&mut self, voters: &BTreeSet<NodeId>, nodes: &BTreeMap<NodeId, String>) {
        self.members.set_raft_members(std::slice::from_ref(voters), nodes, self.now);
    }

    /// Takes over a new membership from Raft: each set of voters (two while it changes), and all nodes with the
    /// addresses they were admitted with.
    pub fn set_raft_members(
        &mut self,
        position: Position,
        configs: &[BTreeSet<NodeId>],
        nodes: &BTreeMap<NodeId, String>,
    ) {
        self.members.set_raft_members(configs, nodes, self.now);
        let touched = Touched { members: true, ..Touched::default() };
        self.advance(position, Timestamp::default(), &touched, &[]);
    }
}

impl Applier<'_> {
    pub(super) fn member(&mut self, act: &MembershipCommand) -> Reply {
        let changed = self.state.members.act(act, self.state.now).map_err(Rejection::Member)?;
        self.touched.members |= changed;
        Ok(if changed { Applied::Member } else { Applied::Unchanged })
    }
}
