//! The jobs of `ciro run`: one command in a copy of a client's project. The manual calls them runs. A run has
//! [attempts](crate::jobs::attempt), as every job has.
//!
//! Such a job is an ordinary one with [checkpoints](crate::jobs::checkpoints). Its worker signals it differently, omits some of
//! its files, and makes a [`last_save`] at every end. Its files stay while they are [`unfetched`].

pub mod last_save;
pub mod next_step;
pub mod sweep;
pub mod unfetched;

use serde::{Deserialize, Serialize};

use crate::basics::feature_level::Rule;
use crate::files::{File, FileKey, FileRef};
use crate::jobs::checkpoints::history::SaveId;
use crate::{Job, JobSpec, JobState, State, WorkerId};

/// The feature of workers that take such jobs.
pub const FEATURE: &str = "runs";

/// In bytes.
pub const PROJECT_MAX: usize = 255;
pub const COMMAND_MAX: usize = 4 << 10;

/// The most bytes of a result. Larger outputs are in a final checkpoint, which shares its parts with the earlier ones.
pub const RESULT_MAX: u64 = 32 << 20;

/// Only shown: the job's input says what runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Labels {
    pub project: String,
    pub command: String,
}

/// The last save of an attempt has failed, on a worker of 0.7.0 or at feature level 8.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unsaved {
    pub of: SaveId,
    pub worker: WorkerId,
    /// The archive, if the worker has it among its outputs.
    pub kept: Option<FileRef>,
}

impl Labels {
    pub(crate) fn is_valid(&self) -> bool {
        (1..=PROJECT_MAX).contains(&self.project.len()) && (1..=COMMAND_MAX).contains(&self.command.len())
    }
}

impl JobSpec {
    pub fn is_run(&self) -> bool {
        self.run_labels().is_some()
    }

    /// `None` once a later save has been stored, or has failed.
    pub fn unsaved(&self) -> Option<&Unsaved> {
        let failure = self.save_notes()?.failure.as_ref()?;
        self.last_unsaved().filter(|unsaved| unsaved.of == failure.of)
    }
}

impl Job {
    /// Whether the job's client needs its checkpoint, because no result has all its files.
    pub(crate) fn lacks_whole_result(&self) -> bool {
        let has_last_save = !self.spec.last_saves().is_empty();
        let has_unsaved = self.spec.unsaved().is_some();
        self.state != JobState::Completed || self.has_final_checkpoint() || has_last_save || has_unsaved
    }
}

impl State {
    /// The stored file with what a run that has ended has written.
    pub fn files_of_run(&self, job: &Job) -> Option<File> {
        if !job.spec.is_run() || !job.state.is_final() {
            return None;
        }
        let last_save = job.spec.stored_last_saves().next_back().map(|offer| offer.file);
        let saved = job.saved().filter(|_| job.lacks_whole_result()).map(|saved| saved.file);
        match last_save.or(saved) {
            Some(file) => self.files().get(&FileKey::of(job.source, file.sha256)),
            None => self.stored_output(job).map(|(_, file)| file),
        }
    }

    /// Whether the cluster takes [last saves](last_save), and keeps the files of [unfetched] runs.
    pub fn keeps_files_of_runs(&self) -> bool {
        self.follows(Rule::RunsKeepFiles)
    }
}
