//! The number of jobs that are served before a given one.
//!
//! The order between flows can only be found by simulating awards ([`super::queue`]), so the position is exact
//! only among the first [`EXACT`] jobs. Beyond that, the earlier jobs of the same flow are counted, which is
//! exact if no other flow waits. Nothing here is stored or affects decisions.

use super::fair_queueing::Flow;
use super::queue_key::{FIRST, LAST, PriorityKey, QueueHead, QueueKey};
use crate::basics::cow_map::Set;
use crate::basics::time::Timestamp;
use crate::jobs::job::Job;
use crate::state::State;
use crate::workers::matching::{Class, may_win};
use crate::workers::worker::Liveness;

/// Number of awards simulated to find a position.
pub const EXACT: usize = 1_024;

/// Number of classes that are compared with all workers to find one that nobody can run.
const OLDEST_CLASSES: usize = 32;

/// The position of an open job in the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueuePosition {
    /// Number of jobs served before it.
    pub ahead: usize,
    /// `false`: `ahead` is a lower bound.
    pub exact: bool,
}

impl State {
    /// The position of a job that is open at `now`, which may be ahead of the log's clock.
    pub fn queue_position(&self, job: &Job, now: Timestamp) -> QueuePosition {
        let line = QueueKey::of(job, self.level);
        let own = self.own_ahead(&line);
        if self.is_in_turn_only(line.flow, now) {
            return QueuePosition { ahead: own, exact: true };
        }
        let mut ahead = 0;
        for open in self.open_jobs(now).take(EXACT) {
            if open.id == job.id {
                return QueuePosition { ahead, exact: true };
            }
            ahead += 1;
        }
        QueuePosition { ahead: own.max(ahead), exact: false }
    }

    /// The first job of each queue of open jobs, and the length of that queue. Its jobs have the same requirements.
    pub fn queues(&self) -> impl Iterator<Item = (&Job, usize)> {
        self.index.heads.keys().filter_map(|&QueueHead { class, key, flow, .. }| {
            Some((&**self.job(key.job)?, self.index.lines.count(&(flow, class, FIRST), &(flow, class, LAST))))
        })
    }

    /// Since when a job has waited that no online worker fits. One job of each class stands for all of it.
    pub fn unmatched_since(&self) -> Option<Timestamp> {
        let mut jobs: Vec<_> = self.index.classes().filter_map(|(_, job)| self.job(job)).collect();
        jobs.sort_unstable_by_key(|job| job.queued_at);
        let online = || self.workers().filter(|worker| worker.verdict == Liveness::Online);
        let mut oldest = jobs.into_iter().take(OLDEST_CLASSES);
        oldest.find(|job| !online().any(|worker| may_win(&job.spec, worker, None))).map(|job| job.queued_at)
    }

    /// Whether the order is simply that of the priority keys: only one flow waits, nobody has a limit, no job has a
    /// deadline or has just become due, and none waits for votes.
    fn is_in_turn_only(&self, flow: Flow, now: Timestamp) -> bool {
        let index = &self.index;
        let is_alone = index.lines.keys().next().is_none_or(|first| first.0 == flow)
            && index.lines.keys_after(Some((flow, Class::MAX, LAST))).next().is_none();
        is_alone
            && !self.share_rules().has_limits()
            && index.urgent.len() == 0
            && index.waiting.first().is_none_or(|((due, _), ())| *due > now)
            && index.ballot_bytes < self.limits.ballot_bytes
    }

    /// Number of open jobs of the same flow that are served earlier, of any class.
    fn own_ahead(&self, line: &QueueKey) -> usize {
        let classes = classes_of(&self.index.lines, line.flow);
        let before = |class| self.index.lines.count(&(line.flow, class, FIRST), &(line.flow, class, line.priority_key));
        classes.map(before).sum()
    }
}

fn classes_of(lines: &Set<(Flow, Class, PriorityKey)>, flow: Flow) -> impl Iterator<Item = Class> {
    let mut after = (flow, 0, FIRST);
    std::iter::from_fn(move || {
        let (owner, class, _) = *lines.keys_after(Some(after)).next()?;
        after = (flow, class, LAST);
        (owner == flow).then_some(class)
    })
}
