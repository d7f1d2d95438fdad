//! Failures for which the worker says that no retry can help.
//!
//! Some failures are caused by the job itself, so every other run would fail as well. But a worker that says so may
//! be wrong, or lie. So the job ends only if a second worker confirms it, or if no other worker can be asked. Until
//! then the job is retried, preferably on other workers. If one of them delivers a result, the failure is
//! attributed to the workers that gave the job up.
//!
//! In a job's history this is [`Cause::Failed`] with the job pending after it.
//!
//! A worker that reported a retryable failure is not at fault just because a retry succeeds: jobs fail on all
//! workers while something that they need is down, and clients can make their own jobs fail. But a worker that
//! fails most of its jobs is at fault if another worker completes the job, unless that one mostly fails, too.
//! A machine with a full disk fails dozens of jobs before the first is completed elsewhere. So from feature level 3 on,
//! this rating ends when the worker wins no more jobs: it is not banned for one fault.
//!
//! A client can declare the exit codes of its program final. Then only a new key in an open cluster needs a second
//! worker's confirmation.
//!

//! Absent: jobs with redundancy, where such a failure is a vote.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::Applier;
use crate::feature_level::EXTENSIONS;
use crate::ids::WorkerId;
use crate::job::{Cause, Job, JobState, Transition};
use crate::matching::fits;
use crate::reputation::{FLOOR, is_banned};
use crate::state::state_without_load;
use crate::worker::{Worker, WorkerState};

impl Job {
    /// Workers that gave the job up since it was submitted or last reopened.
    fn given_up_by(&self) -> BTreeSet<WorkerId> {
        self.left_by(Cause::Failed)
    }

    /// Workers whose runs since then ended with `cause` and left the job pending.
    fn left_by(&self, cause: Cause) -> BTreeSet<WorkerId> {
        let lines = self.history.iter().rev().take_while(|line| line.cause != Cause::Reopened);
        let left = |line: &&Transition| line.cause == cause && line.state == JobState::Pending;
        lines.filter(left).filter_map(|line| line.worker).collect()
    }
}

impl crate::JobSpec {
    pub fn is_exit_final(&self) -> bool {
        self.extensions.contains(&crate::extension::JobExtension::ExitIsFinal)
    }
}

impl Applier<'_> {
    /// Whether this worker alone can end a job with a final exit code.
    pub(super) fn is_believed(&self, worker: WorkerId) -> bool {
        self.state.access().is_closed() || self.state.worker(worker).is_some_and(|worker| worker.is_proven())
    }

    /// Whether the job fails for good when `worker` gives it up.
    pub(super) fn fails_permanently(&self, job: &Job, worker: WorkerId) -> bool {
        let may_try = |other: &Arc<Worker>| {
            other.id != worker
                && state_without_load(other) == WorkerState::Online
                && !is_banned(other, self.state.now)
                && fits(&job.spec, other, None)
        };
        job.given_up_by().iter().any(|other| *other != worker) || !self.state.workers().any(may_try)
    }

    /// Workers that are at fault for having failed a job that `worker` completed.
    pub(super) fn workers_at_fault(&self, job: &Job, worker: WorkerId) -> BTreeSet<WorkerId> {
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
