//! Stores the [checkpoints](crate::checkpoints) of jobs.

use super::Applier;
use crate::checkpoints::{Checkpoint, Save};
use crate::command::{Applied, Rejection, Reply};
use crate::files::{Copies, File, FileKey, Kind};
use crate::{JobId, JobState};

impl Applier<'_> {
    pub(super) fn save(&mut self, save: &Save, copies: &Copies) -> Reply {
        let Save { job: id, attempt, number, file, .. } = *save;
        let (job, at) = (self.job(id)?, self.state.now);
        if !job.wants(save, at).map_err(|why| Rejection::Invalid(why.to_owned()))? {
            return Ok(Applied::Unchanged);
        }
        let (source, has_ended) = (job.source, job.state.is_final());
        let replaced = job.spec.checkpoints().last().filter(|last| last.attempt == attempt).map(|last| last.file);
        let kind = if has_ended { Kind::Output } else { Kind::Checkpoint };
        self.put_file(FileKey::of(source, file.sha256), file.size, kind, copies)?;
        if !has_ended {
            self.meter(id, save.used_ms)?;
        }
        let reply = self.change(id, |job| {
            job.spec.change_saving(|saving| {
                saving.checkpoints.retain(|earlier| earlier.attempt != attempt);
                saving.checkpoints.push(Checkpoint { attempt, number, file, at, is_suspect: false });
            });
        });
        if let Some(replaced) = replaced {
            self.drop_checkpoint(FileKey::of(source, replaced.sha256));
        }
        reply
    }

    /// A checkpoint that its client has begun to download is spare, and stays until its room is needed.
    fn drop_checkpoint(&mut self, key: FileKey) {
        let is_unused = self.state.files.get(&key).is_some_and(|file| file.kind == Kind::Checkpoint && !file.is_spare);
        if is_unused && !self.state.holds_file(&key) {
            self.set_file(key, None);
        }
    }

    /// The newest checkpoint of a job that has ended without a result is kept like an output.
    pub(super) fn keep_last_checkpoint(&mut self, id: JobId) {
        let Some(job) = self.state.job(id).filter(|job| job.state != JobState::Completed) else { return };
        let Some(last) = job.spec.checkpoints().last() else { return };
        let key = FileKey::of(job.source, last.file.sha256);
        if let Some(file) = self.state.files.get(&key) {
            self.set_file(key, Some(File { kind: file.kind.with(Kind::Output), is_spare: false, ..file }));
        }
    }
}
