//! Keeps a restored cluster from using attempt numbers again, see [`crate::apply::restore`].

use serde::{Deserialize, Serialize};

use super::job::Job;
use super::phase::Phase;

/// The attempts that the old cluster may have assigned after the backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttemptFence {
    /// Applies to jobs that were submitted up to this log index.
    pub index: u64,
    /// Lowest attempt number after which those jobs continue.
    pub floor: u32,
}

impl AttemptFence {
    /// Raises a job's attempt number to the floor. Called after every change of a job; attempts in force keep their
    /// number.
    pub(crate) fn lift(self, job: &mut Job) {
        if job.submitted_index <= self.index && job.attempt < self.floor && awaits_attempt(job) {
            job.attempt = self.floor;
        }
    }
}

/// Whether the job may get another attempt in its present state.
fn awaits_attempt(job: &Job) -> bool {
    match job.phase(job.next_attempt_at) {
        Phase::AwaitsParents | Phase::AwaitsChain | Phase::Delayed | Phase::Open => true,
        Phase::Disconnected | Phase::AwaitsVotes => true,
        Phase::Active => job.spec.redundancy > 1,
        Phase::Held | Phase::Ended(_) => false,
    }
}
