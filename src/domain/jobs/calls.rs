//! Calls of Python functions as the cluster knows them: the map of a job, and the notes of its worker.
//!
//! A job completes and is paid although calls in it have raised exceptions. Its worker counts them, so that pages and
//! lists can show them. It also says if they have printed nothing, so that clients need not ask for the log. Nothing
//! else depends on these notes, and no signature covers them.

use serde::{Deserialize, Serialize};

use crate::Job;
use crate::jobs::extension::JobExtension;

/// The shared file that a job with calls has.
pub const FUNCTION_FILE: &str = ".ciro-function";

/// Tells a reader of a map which calls belong to jobs that have failed, are removed, or were never submitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MapSize {
    pub calls: u32,
    pub per_job: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CallsNote {
    pub attempt: u32,
    /// The number of calls that have failed.
    pub raised: u32,
    pub has_empty_log: bool,
}

impl Job {
    /// The number of calls that have failed in the job's result.
    pub fn raised_calls(&self) -> u32 {
        self.note_on_result().map_or(0, |note| note.raised)
    }

    /// Whether the attempt with the job's result is known to have printed nothing.
    pub fn has_empty_log(&self) -> bool {
        self.note_on_result().is_some_and(|note| note.has_empty_log)
    }

    fn note_on_result(&self) -> Option<&CallsNote> {
        let attempt = self.outcome.as_ref()?.attempt;
        self.spec.calls_notes().iter().find(|note| note.attempt == attempt)
    }

    /// Forgets the notes of attempts that can no longer give the result.
    pub(crate) fn note_calls(&mut self, new: CallsNote) {
        let stays = |note: &&CallsNote| note.attempt != new.attempt && self.worker_of(note.attempt).is_some();
        let all = self.spec.calls_notes().iter().filter(stays).copied().chain([new]).collect();
        self.spec.set_extension(JobExtension::CallsNotes(all));
    }
}
