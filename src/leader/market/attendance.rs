//! The workers that take part in rounds, as far as heartbeats and answers show. Only changes are examined.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use ciro_base::soft_state::{HeartbeatWatch, Heartbeats};
use ciro_domain::WorkerId;

/// A worker whose heartbeat is overdue by this much takes no part in rounds.
const OVERDUE_MAX: Duration = Duration::from_millis(2_500);

#[derive(Default)]
pub(crate) struct Attendance {
    watch: HeartbeatWatch,
    present: BTreeSet<WorkerId>,
    /// Workers that are left out for now, because they do not answer.
    silent: BTreeSet<WorkerId>,
    /// The workers whose room or attendance may have changed since the last plan, without a log entry.
    pub changed: BTreeSet<WorkerId>,
}

impl Attendance {
    #[cfg(test)]
    pub fn of(present: BTreeSet<WorkerId>) -> Self {
        Self { present, ..Self::default() }
    }

    pub fn includes(&self, worker: WorkerId) -> bool {
        self.present.contains(&worker) && !self.silent.contains(&worker)
    }

    /// Follows the heartbeats, and returns the workers that have left.
    pub fn follow(&mut self, heartbeats: &Heartbeats, now: Instant) -> Vec<WorkerId> {
        let mut left = Vec::new();
        for worker in self.watch.advance(heartbeats, now, OVERDUE_MAX) {
            if heartbeats.read(worker, |it| it.overdue(now) <= OVERDUE_MAX && !it.stopping && !it.paused) == Some(true)
            {
                self.changed.extend(self.present.insert(worker).then_some(worker));
            } else {
                left.extend(self.present.take(&worker));
            }
        }
        self.changed.extend(&left);
        left
    }

    pub fn leave_out(&mut self, silent: BTreeSet<WorkerId>) {
        self.changed.extend(self.silent.symmetric_difference(&silent));
        self.silent = silent;
    }
}
