//! Stores the [checkpoints](crate::checkpoints) of jobs, and decides how such a job goes on after a failure.

use super::{Applier, give_up};
use crate::checkpoints::{BUDGET_USED, Checkpoint, PaidRun, Save};
use crate::command::{Applied, Rejection, Reply};
use crate::files::{Copies, File, FileKey, Kind};
use crate::job::{Cause, JobError};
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

    /// Raises the time that the job's run is paid for.
    pub(super) fn note_paid_time(&mut self, id: JobId, used_ms: u64) -> Reply {
        self.change(id, |job| {
            let Some(mut run) = job.runs.first().cloned() else { return };
            (run.award.evidence, run.voting) = (None, None);
            job.spec.change_saving(|saving| {
                let before = saving.paid.pop_if(|paid| paid.run.attempt == run.attempt).map_or(0, |paid| paid.used_ms);
                saving.paid.push(PaidRun { run, used_ms: used_ms.max(before) });
            });
        })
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

    /// Goes back by one checkpoint if the newest may have caused this failure. `None`: the failure counts as usual.
    pub(super) fn fall_back(&mut self, id: JobId, attempt: u32, error: &JobError) -> Option<Reply> {
        let (job, now) = (self.state.job(id)?, self.state.now);
        let newest = job.spec.checkpoints().last()?;
        if newest.attempt == attempt || newest.is_suspect || job.budget_obstacle().is_some() {
            return None;
        }
        Some(self.transition(id, Some(attempt), Cause::Retry, |job| {
            job.error = Some(error.clone().into());
            job.spec
                .change_saving(|saving| saving.checkpoints.last_mut().into_iter().for_each(|it| it.is_suspect = true));
            give_up(job, attempt, now);
        }))
    }

    /// Fails a job whose run has ended, if it can pay for no other.
    pub(super) fn end_without_budget(&mut self, id: JobId, attempt: u32) -> Option<Reply> {
        let why = self.state.job(id)?.budget_obstacle()?;
        Some(self.fail_for_budget(id, attempt, why))
    }

    pub(super) fn fail_for_budget(&mut self, id: JobId, attempt: u32, why: &str) -> Reply {
        let detail = format!("{why}: a new job can continue from the checkpoint, with --resume-from");
        let error = JobError { code: BUDGET_USED.to_owned(), detail };
        self.finish(id, Some(attempt), JobState::Failed, Cause::Failed, |job| job.error = Some(error.into()))
    }
}
