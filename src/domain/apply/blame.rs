//! Which workers are at fault for having failed a job that another one completes.
//!
//! Those that gave the job up, by saying that no retry can help, always are.
//!
//! A worker that reported a retryable failure is not at fault just because a retry succeeds: jobs fail on all
//! workers while something that they need is down, and clients can make their own jobs fail. But a worker that
//! fails most of its jobs is at fault if another worker completes the job, unless that one mostly fails, too.
//! A machine with a full disk fails dozens of jobs before the first is completed elsewhere. So from feature level 3 on,
//! this rating ends when the worker wins no more jobs: it is not banned for one fault.
//!
//! For a request to a [model](crate::jobs::models), only the suspects are at fault: another server may have a larger context.

use std::collections::BTreeSet;

use super::Applier;
use crate::basics::feature_level::{EXTENSIONS, Rule};
use crate::basics::ids::WorkerId;
use crate::jobs::job::{Cause, Job};
use crate::workers::reputation::FLOOR;

impl Applier<'_> {
    /// Workers that are at fault for having failed a job that `worker` completed.
    pub(super) fn workers_at_fault(&self, job: &Job, worker: WorkerId) -> BTreeSet<WorkerId> {
        if job.spec.model().is_some() && self.state.follows(Rule::WholeAnswers) {
            return job.spec.suspects().iter().copied().filter(|other| *other != worker).collect();
        }
        let mut blamed = job.given_up_by();
        if !self.mostly_fails(worker) {
            let is_at_fault = |other: &WorkerId| self.mostly_fails(*other) && !self.is_spared(*other);
            blamed.extend(job.left_by(Cause::Retry).into_iter().filter(is_at_fault));
        }
        blamed.remove(&worker);
        blamed
    }

    fn is_spared(&self, worker: WorkerId) -> bool {
        self.state.level >= EXTENSIONS && self.state.workers.get(&worker).is_some_and(|it| it.reputation < FLOOR)
    }

    fn mostly_fails(&self, worker: WorkerId) -> bool {
        self.state.workers.get(&worker).is_some_and(|worker| worker.failed > worker.completed)
    }
}
