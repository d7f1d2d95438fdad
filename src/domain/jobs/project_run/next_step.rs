//! A run that starts from the files of an earlier one, which had not ended at its submission.
//!
//! The earlier run is one of its [parents](crate::jobs::dependencies).
//!
//! Invariants
//!
//! * It starts from all files that the earlier run had at its end, or not at all. An older save never stands in.
//! * In an open cluster, a run for trusted workers never gets the files of a stranger's worker.

use super::last_save::Place;
use crate::files::{FileKey, FileRef};
use crate::jobs::dependencies::{PARENT_LOST, ParentOutput};
use crate::{Job, JobId, JobSpec, State};

/// The code of a run's error if it may not get the files.
pub const UNTRUSTED_FILES: &str = "untrusted_files";

/// The files that a run gets of the earlier one, which has completed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Start {
    From {
        archive: ParentOutput,
        is_trusted: bool,
    },
    /// Only the worker has the last save.
    Later,
    /// With the code and the detail of the run's error.
    Never(&'static str, String),
}

impl JobSpec {
    /// The archive to start from, if it is so small that the earlier run's job has it.
    pub fn inline_start(&self) -> Option<(JobId, FileRef)> {
        let earlier = self.starts_from()?;
        let archive = self.parent_outputs()?.last().filter(|archive| !archive.is_stored)?;
        Some((earlier, archive.file))
    }
}

impl State {
    /// `None` unless the job starts from an earlier run. Its parents must have completed.
    pub fn start_of(&self, job: &Job) -> Option<Start> {
        let id = job.spec.starts_from()?;
        let Some(earlier) = self.job(id) else {
            return Some(Start::Never(PARENT_LOST, format!("run {id}, whose files it needs, has left memory")));
        };
        let (name, is_trusted) = (earlier.label(), earlier.is_result_trusted());
        let wants_trust = job.spec.workers().is_some_and(|choice| choice.trusted);
        if wants_trust && !is_trusted && !self.access().is_closed() {
            let detail =
                format!("a stranger's worker has written the files of {name}, and this run is for trusted ones");
            return Some(Start::Never(UNTRUSTED_FILES, detail));
        }
        Some(match self.final_archive(earlier) {
            Ok(Some(archive)) => Start::From { archive, is_trusted },
            Ok(None) => Start::Later,
            Err(why) => Start::Never(PARENT_LOST, format!("the last files of {name} are gone: {why}")),
        })
    }

    /// Whether the earlier run has completed, and the job waits for its last save.
    pub fn awaits_last_save(&self, job: &Job) -> bool {
        self.start_of(job) == Some(Start::Later) && job.spec.awaits_parents()
    }

    /// `None` while only a worker has it.
    fn final_archive<'a>(&self, run: &'a Job) -> Result<Option<ParentOutput>, &'a str> {
        let outcome = run.outcome.as_ref().ok_or("it has no result")?;
        if run.spec.are_files_removed() {
            return Err("they were given up");
        }
        let last_save = run.spec.last_save(outcome.attempt);
        let stored = |file| ParentOutput { file, is_stored: true };
        let archive = match last_save.map(|save| (&save.place, save.offer.file)) {
            Some((Place::Arriving(_) | Place::Kept(_), _)) => return Ok(None),
            Some((Place::Gone(why), _)) => return Err(why),
            Some((Place::Stored | Place::Checkpoint, file)) => stored(file),
            None if run.spec.unsaved().is_some() => return Err("its last save has failed"),
            None if run.has_final_checkpoint() => stored(run.saved().ok_or("it has no checkpoint")?.file),
            None => ParentOutput::of(run),
        };
        let is_there = !archive.is_stored || self.files().get(&FileKey::of(run.source, archive.file.sha256)).is_some();
        if is_there { Ok(Some(archive)) } else { Err("the cluster does not store them") }
    }
}
