//! The workers and the jobs that they hold, at one moment. Two views are compared without reading what they share, so
//! the leader finds the few changed workers among thousands.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::worker::Liveness;
use crate::basics::cow_map::Map;
use crate::{JobId, State, Worker, WorkerId};

#[derive(Clone, Default)]
pub struct WorkerView {
    workers: Map<WorkerId, Arc<Worker>>,
    held: Map<WorkerId, Arc<BTreeSet<JobId>>>,
}

impl WorkerView {
    /// Moves the view to `state`. Returns the workers whose record or held jobs may have changed.
    pub fn advance(&mut self, state: &State) -> BTreeSet<WorkerId> {
        let mut changed = BTreeSet::from_iter(self.workers.changed_keys(&state.workers));
        changed.extend(self.held.changed_keys(&state.index.held));
        *self = Self { workers: state.workers.clone(), held: state.index.held.clone() };
        changed
    }

    pub fn held_count(&self, worker: WorkerId) -> usize {
        self.held.get(&worker).map_or(0, |jobs| jobs.len())
    }

    /// All workers once, beginning with the one after `last`.
    pub fn in_turn(&self, last: WorkerId) -> impl Iterator<Item = WorkerId> {
        self.workers.after(Some(last)).chain(self.workers.iter()).take(self.workers.len()).map(|(id, _)| *id)
    }
}

/// A cluster with more workers than this is a crowd. Offline ones do not count.
const CROWD: usize = 64;

impl Worker {
    pub(crate) fn is_present(&self) -> bool {
        self.verdict != Liveness::Offline
    }
}

impl State {
    /// Whether each worker sends its heartbeats to one node, and few of them while it is idle.
    pub fn is_crowd(&self) -> bool {
        self.present_workers > CROWD
    }
}
