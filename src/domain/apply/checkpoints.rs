//! Stores the [checkpoints](crate::jobs::checkpoints) of jobs, and keeps their [history](crate::jobs::checkpoints::history).

use super::{Applier, cut_to};
use crate::basics::feature_level::Rule;
use crate::command::{Applied, Rejection, Reply};
use crate::files::{Copies, File, FileError, FileKey, FileRef, Kind, PARTS_MAX, Place};
use crate::jobs::checkpoints::history::{Failure, SaveId, TEXT_MAX};
use crate::jobs::checkpoints::{Checkpoint, Content, Save, SaveCommand};
use crate::jobs::extension::JobExtension;
use crate::jobs::job::Source;
use crate::jobs::project_run::Unsaved;
use crate::{Job, JobId, JobSpec, State, WorkerId};

impl State {
    /// The parts of a checkpoint that its worker must still deliver. It needs to deliver none that the job's own
    /// checkpoints have, but a digest alone gives it no other file of the client.
    pub fn lacking_parts(&self, job: &Job, save: SaveId, parts: &[FileRef]) -> Vec<FileRef> {
        let arrived = job.spec.save_notes().map_or(&[][..], |notes| notes.parts_of(save));
        self.parts_except(job, parts, arrived)
    }

    pub(super) fn parts_except(&self, job: &Job, parts: &[FileRef], arrived: &[FileRef]) -> Vec<FileRef> {
        let key = |file: &FileRef| FileKey::of(job.source, file.sha256);
        let saved = job.spec.checkpoints().iter().map(|it| it.file).chain(job.spec.resume_from());
        let saved = saved.chain(job.spec.stored_last_saves().map(|offer| offer.file));
        let mut known: Vec<FileRef> = saved.flat_map(|file| self.files.parts_of(&key(&file))).copied().collect();
        known.extend(arrived);
        let mut lacking = Vec::new();
        for part in parts {
            let is_stored = known.contains(part) && self.files.get(&key(part)).is_some();
            if !is_stored && !lacking.contains(part) {
                lacking.push(*part);
            }
        }
        lacking
    }
}

pub(super) fn invalid(why: &str) -> Rejection {
    Rejection::Invalid(why.to_owned())
}

impl Applier<'_> {
    pub(super) fn checkpoint(&mut self, command: &SaveCommand) -> Reply {
        match *command {
            SaveCommand::Part { ref save, part, ref copies } => self.save_part(save, part, copies),
            SaveCommand::Whole { ref save, ref content, ref left_out } => self.save_whole(save, content, left_out),
            SaveCommand::Final { job, attempt, worker } => self.note_final(job, attempt, worker),
            SaveCommand::Failed { job, attempt, worker, number, ref why } => {
                self.note_failed_save(job, (attempt, number), worker, why)
            }
            SaveCommand::LastFailed { job, unsaved, ref why } => self.note_unsaved(job, unsaved, why),
        }
    }

    fn note_final(&mut self, id: JobId, attempt: u32, worker: WorkerId) -> Reply {
        let counts_after_cancel = self.state.follows(Rule::SmallCheckpointParts);
        if counts_after_cancel {
            self.job(id)?.awaits_save(attempt, worker, 0, self.state.now).map_err(invalid)?;
        } else {
            self.current_attempt(id, attempt, Some(worker))?;
        }
        self.change_checkpoints(id, |spec| {
            spec.change_notes(|notes| {
                notes.final_of = Some(attempt);
                // The final outputs may be those of an earlier save.
                notes.failure.take_if(|_| counts_after_cancel);
            });
        })
    }

    fn note_unsaved(&mut self, id: JobId, unsaved: Unsaved, why: &str) -> Reply {
        if !self.job(id)?.spec.is_run() {
            return Err(invalid("the job is no run"));
        }
        let reply = self.note_failed_save(id, unsaved.of, unsaved.worker, why)?;
        let spec = &self.job(id)?.spec;
        let failed = spec.save_notes().and_then(|notes| notes.failure.as_ref()).map(|failure| failure.of);
        if failed != Some(unsaved.of) || spec.unsaved().is_some() {
            return Ok(reply);
        }
        self.change(id, |job| job.spec.set_extension(JobExtension::Unsaved(unsaved.into())))
    }

    pub(super) fn save(&mut self, save: &Save, copies: &Copies) -> Reply {
        if self.state.follows(Rule::CheckpointHistory) {
            return self.save_whole(save, &Content::One(copies.clone()), "");
        }
        let Some(checkpoint) = self.store_checkpoint(save, &Content::One(copies.clone()))? else {
            return Ok(Applied::Unchanged);
        };
        self.change_checkpoints(save.job, |spec| {
            spec.change_saving(|saving| {
                saving.checkpoints.retain(|earlier| earlier.attempt != save.attempt);
                saving.checkpoints.push(checkpoint);
            });
        })
    }

    fn save_whole(&mut self, save: &Save, content: &Content, left_out: &str) -> Reply {
        let Some(checkpoint) = self.store_checkpoint(save, content)? else { return Ok(Applied::Unchanged) };
        self.add_checkpoint(save.job, checkpoint, content, left_out)
    }

    /// Lists a checkpoint that has its entry.
    pub(super) fn add_checkpoint(
        &mut self,
        id: JobId,
        checkpoint: Checkpoint,
        content: &Content,
        left_out: &str,
    ) -> Reply {
        let job = self.job(id)?;
        let kept = job.saved().filter(|_| job.state.is_final()).map(|it| FileKey::of(job.source, it.file.sha256));
        // The new checkpoint is now the one that is kept like an output.
        if let Some((key, file)) = kept.and_then(|key| Some((key, self.state.files.get(&key)?))) {
            self.set_file(key, Some(File { is_spare: true, ..file }));
        }
        self.change_checkpoints(id, |spec| {
            spec.add_checkpoint(checkpoint, cut_to(left_out, TEXT_MAX));
            if !matches!(content, Content::One(_)) {
                spec.set_extension(JobExtension::SplitCheckpoint);
            }
        })
    }

    /// Makes the entry of a checkpoint, and pays for its time. `None` if the checkpoint is not new.
    fn store_checkpoint(&mut self, save: &Save, content: &Content) -> Result<Option<Checkpoint>, Rejection> {
        let Save { job: id, attempt, number, file, .. } = *save;
        let (job, at) = (self.job(id)?, self.state.now);
        if !job.wants(save, at).map_err(invalid)? {
            return Ok(None);
        }
        let (key, has_ended) = (FileKey::of(job.source, file.sha256), job.state.is_final());
        let kind = if has_ended { Kind::Output } else { Kind::Checkpoint };
        if !self.state.lacking_parts(job, (attempt, number), content.parts()).is_empty() {
            return Err(FileError::Missing { sha256: file.sha256, size: file.size }.into());
        }
        self.put_content(key, file.size, kind, content)?;
        if !has_ended {
            self.meter(id, save.used_ms)?;
        }
        Ok(Some(Checkpoint { attempt, number, file, at, is_suspect: false }))
    }

    pub(super) fn put_content(
        &mut self,
        key: FileKey,
        size: u64,
        kind: Kind,
        content: &Content,
    ) -> Result<(), Rejection> {
        match content {
            Content::One(copies) => Ok(self.put_file(key, size, kind, copies)?),
            Content::Parts(parts) => self.put_split_file(key, size, kind, parts),
            Content::VerifiedParts(parts) => self.put_verified_file(key, size, kind, parts),
        }
    }

    /// Nobody has checked the digest, so it can neither replace another entry, nor be that of a file that could be uploaded.
    fn put_split_file(&mut self, key: FileKey, size: u64, kind: Kind, parts: &[FileRef]) -> Result<(), Rejection> {
        let (files, known) = (&self.state.files, self.state.files.get(&key));
        let is_new_or_same = known.is_none() || files.parts_of(&key) == parts;
        if size <= files.quotas().file_bytes || !files.are_parts(key, size, parts) || !is_new_or_same {
            return Err(invalid("the parts do not fit the checkpoint"));
        }
        let kind = known.map_or(kind, |file| file.kind.with(kind));
        self.state.files.set_parts(key, parts.into());
        self.set_file(key, Some(File { size, kind, place: Place::Parts, used_at: self.state.now, is_spare: false }));
        Ok(())
    }

    /// An entry that has the bytes itself stays. Other parts under this digest give way, since they may be unchecked.
    fn put_verified_file(&mut self, key: FileKey, size: u64, kind: Kind, parts: &[FileRef]) -> Result<(), Rejection> {
        if !self.state.files.are_parts(key, size, parts) {
            return Err(invalid("the parts do not fit the checkpoint"));
        }
        let known = self.state.files.get(&key);
        let place = known.map_or(Place::Parts, |file| file.place);
        let kind = known.map_or(kind, |file| file.kind.with(kind));
        let replaced = self.state.files.take_parts(key).unwrap_or_default();
        if place == Place::Parts {
            self.state.files.set_parts(key, parts.into());
        }
        self.set_file(key, Some(File { size, kind, place, used_at: self.state.now, is_spare: false }));
        replaced.iter().for_each(|part| self.drop_unused(key.beside(part), Kind::Part));
        Ok(())
    }

    fn save_part(&mut self, save: &Save, part: FileRef, copies: &Copies) -> Reply {
        let (job, id) = (self.job(save.job)?, (save.attempt, save.number));
        if !job.wants(save, self.state.now).map_err(invalid)? {
            return Ok(Applied::Unchanged);
        }
        let mut parts = job.spec.save_notes().map_or(vec![], |notes| notes.parts_of(id).to_vec());
        parts.retain(|known| *known != part);
        parts.push(part);
        if parts.len() > PARTS_MAX {
            return Err(invalid("the checkpoint has too many parts"));
        }
        self.put_file(FileKey::of(job.source, part.sha256), part.size, Kind::Part, copies)?;
        self.change_checkpoints(save.job, |spec| spec.change_notes(|notes| notes.arriving = Some((id, parts))))
    }

    fn note_failed_save(&mut self, id: JobId, of: SaveId, worker: WorkerId, why: &str) -> Reply {
        let (job, at) = (self.job(id)?, self.state.now);
        let is_known = job.spec.save_notes().and_then(|notes| notes.failure.as_ref()).is_some_and(|it| it.of >= of);
        if !job.awaits_save(of.0, worker, of.1, at).map_err(invalid)? || is_known {
            return Ok(Applied::Unchanged);
        }
        let failure = Failure { of, at, why: cut_to(why, TEXT_MAX) };
        self.change_checkpoints(id, |spec| spec.change_notes(|it| (it.failure, it.arriving) = (Some(failure), None)))
    }

    /// Changes the record of a job's checkpoints, and removes the files that it no longer names.
    fn change_checkpoints(&mut self, id: JobId, change: impl FnOnce(&mut JobSpec)) -> Reply {
        let before = named_files(self.job(id)?);
        let reply = self.change(id, |job| change(&mut job.spec));
        let after = named_files(self.job(id)?);
        for (key, kind) in before.into_iter().filter(|file| !after.contains(file)) {
            self.drop_unused(key, kind);
        }
        reply
    }

    /// Forgets the checkpoints that were evicted or removed, before one of them may become the next start.
    pub(super) fn forget_lost_checkpoints(&mut self, id: JobId) -> Result<(), Rejection> {
        let job = self.job(id)?;
        if job.spec.checkpoints().is_empty() || !self.state.follows(Rule::CheckpointHistory) {
            return Ok(());
        }
        let lost = self.lost_checkpoints(job.source, &job.spec);
        self.change(id, |job| job.spec.forget_older_checkpoints(|it| lost.contains(&it.id()))).map(drop)
    }

    fn lost_checkpoints(&self, source: Source, spec: &JobSpec) -> Vec<SaveId> {
        let is_lost = |it: &&Checkpoint| self.state.files.get(&FileKey::of(source, it.file.sha256)).is_none();
        spec.checkpoints().iter().filter(is_lost).map(Checkpoint::id).collect()
    }

    /// Chooses the checkpoint of an attempt that is about to be awarded.
    pub(super) fn choose_start(&mut self, id: JobId, attempt: u32, worker: WorkerId) -> Result<(), Rejection> {
        if self.job(id)?.spec.save_notes().is_none() {
            return Ok(());
        }
        self.forget_lost_checkpoints(id)?;
        let choose = |job: &mut Job| {
            job.spec.doubted_by_another(worker).into_iter().for_each(|it| job.spec.set_given_up(it, false));
            job.spec.note_start(attempt);
        };
        self.change(id, choose).map(drop)
    }

    /// Records that an attempt has failed to start from a checkpoint, and drops what it has saved at its exit.
    pub(super) fn note_failed_start(&mut self, id: JobId, attempt: u32, from: SaveId, gives_up: bool) -> Reply {
        let worker = self.current_attempt(id, attempt, None)?.1.award.worker;
        self.change_checkpoints(id, |spec| {
            spec.forget_checkpoints(|it| it.attempt == attempt);
            spec.change_notes(|notes| notes.failed_starts.push((from, worker)));
            spec.set_given_up(from, gives_up);
        })
    }

    /// The specification of a job that is retried by command. It owes nothing, and doubts no checkpoint.
    pub(super) fn restarted(&self, job: &Job) -> JobSpec {
        let mut spec = job.spec.clone();
        spec.remove_extensions(|extension| matches!(extension, JobExtension::FilesReleased(_)));
        if spec.save_notes().is_none() {
            spec.change_saving(|saving| *saving = saving.restarted());
            return spec;
        }
        spec.change_saving(|saving| {
            saving.paid.clear();
            saving.checkpoints.iter_mut().for_each(|it| it.is_suspect = false);
        });
        spec.change_notes(|notes| notes.failed_starts.clear());
        // If the newest one is gone, the retry is refused: it would repeat work without a word.
        let mut lost = self.lost_checkpoints(job.source, &spec);
        lost.retain(|id| Some(*id) != spec.checkpoints().last().map(Checkpoint::id));
        spec.forget_older_checkpoints(|it| lost.contains(&it.id()));
        spec
    }

    /// Marks a new job that resumes from a split file.
    pub(super) fn note_split_start(&self, source: Source, spec: &mut JobSpec) {
        let start = spec.resume_from().and_then(|file| self.state.files.get(&FileKey::of(source, file.sha256)));
        if start.is_some_and(|file| file.place == Place::Parts) {
            spec.set_extension(JobExtension::SplitCheckpoint);
        }
    }

    /// The checkpoint of a job that has ended is kept like an output, unless the job's result has everything.
    pub(super) fn keep_last_checkpoint(&mut self, id: JobId) {
        let Some(job) = self.state.job(id).filter(|job| job.lacks_whole_result()) else { return };
        let Some(last) = job.saved() else { return };
        let key = FileKey::of(job.source, last.file.sha256);
        if let Some(file) = self.state.files.get(&key) {
            self.set_file(key, Some(File { kind: file.kind.with(Kind::Output), is_spare: false, ..file }));
        }
    }
}

/// The checkpoints that a job lists, and the parts of its next one.
fn named_files(job: &Job) -> Vec<(FileKey, Kind)> {
    let listed = job.spec.checkpoints().iter().map(|it| (it.file, Kind::Checkpoint));
    let arriving = job.spec.save_notes().and_then(|notes| notes.arriving.as_ref()).into_iter();
    let parts = arriving.flat_map(|(_, parts)| parts).map(|part| (*part, Kind::Part));
    listed.chain(parts).map(|(file, kind)| (FileKey::of(job.source, file.sha256), kind)).collect()
}
