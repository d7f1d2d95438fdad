//! Which members have all stored files. A change that takes a living member away waits for that.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use ciro_domain::NodeId;
use ciro_domain::files::is_majority;
use parking_lot::Mutex;

/// Files with too few copies on the members that answer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScarceFiles {
    pub below_majority: u64,
    /// Those of them that no member which answers has whole.
    pub without_copy: u64,
}

#[derive(Default)]
pub(crate) struct FileCopies {
    /// For each member, the log index of the newest state whose files it is known to have.
    complete_through: Mutex<BTreeMap<NodeId, u64>>,
    /// The log index at which the present change began to wait.
    waits_since: Mutex<Option<u64>>,
    /// On the leader: the result of its last count of the copies.
    pub scarce: Mutex<ScarceFiles>,
    /// Since when a removal waits for a new count.
    pub count_wanted_since: Mutex<Option<Instant>>,
    /// Why this node cannot store files now.
    pub problem: Mutex<Option<String>>,
}

impl FileCopies {
    pub fn record(&self, member: NodeId, index: u64) {
        self.complete_through.lock().insert(member, index);
    }

    /// Whether a majority of `voters` has the files that existed when this was first asked, at index `applied`. Later
    /// files are not waited for, or a stream of uploads would stop every change.
    pub fn are_on_majority(&self, voters: &BTreeSet<NodeId>, applied: u64) -> bool {
        let since = *self.waits_since.lock().get_or_insert(applied);
        let known = self.complete_through.lock();
        is_majority(&known.iter().filter(|(_, index)| **index >= since).map(|(member, _)| *member).collect(), voters)
    }

    /// No change of the voters waits.
    pub fn reset(&self) {
        *self.waits_since.lock() = None;
    }
}
