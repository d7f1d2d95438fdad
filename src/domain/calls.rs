//! What the cluster knows about calls of Python functions: the map of a job, and how many of its calls have failed.
//!
//! A job completes and is paid although calls in it have raised exceptions. Its worker counts them, so that pages and
//! lists can show them. Nothing else depends on that number, and no signature covers it.

use serde::{Deserialize, Serialize};

use crate::extension::{JobExtension, find_extension};
use crate::{Job, JobSpec};

/// The shared file that a job with calls has.
pub const FUNCTION_FILE: &str = ".ciro-function";

/// Tells a reader of a map which calls belong to jobs that have failed, are removed, or were never submitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MapSize {
    pub calls: u32,
    pub per_job: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Raised {
    pub attempt: u32,
    pub calls: u32,
}

impl JobSpec {
    /// The key of the map that has submitted the job.
    pub fn map(&self) -> Option<&str> {
        find_extension!(self, Map).map(AsRef::as_ref)
    }

    fn raised(&self) -> &[Raised] {
        find_extension!(self, Raised).map_or(&[], |all| all)
    }
}

impl Job {
    /// The number of calls that have failed in the job's result.
    pub fn raised_calls(&self) -> u32 {
        let is_of_result = |raised: &&Raised| self.outcome.as_ref().is_some_and(|it| it.attempt == raised.attempt);
        self.spec.raised().iter().find(is_of_result).map_or(0, |raised| raised.calls)
    }

    /// Forgets the numbers of attempts that can no longer give the result.
    pub(crate) fn note_raised(&mut self, new: Raised) {
        let stays = |raised: &&Raised| raised.attempt != new.attempt && self.worker_of(raised.attempt).is_some();
        let all = self.spec.raised().iter().filter(stays).copied().chain([new]).collect();
        self.spec.set_extension(JobExtension::Raised(all));
    }
}
