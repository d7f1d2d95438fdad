//! The [last saves](crate::jobs::project_run::last_save) of runs, and the [release](crate::jobs::project_run::unfetched) of their files.

use super::checkpoints::invalid;
use super::{Applier, cut_to};
use crate::command::{Applied, Rejection, Reply};
use crate::files::{Copies, File, FileError, FileKey, FileRef, Kind, PARTS_MAX};
use crate::jobs::checkpoints::history::TEXT_MAX;
use crate::jobs::checkpoints::{Checkpoint, Content};
use crate::jobs::extension::JobExtension;
use crate::jobs::project_run::last_save::{HELD_MAX, LastSave, Need, Offer, Place, Step};
use crate::jobs::project_run::unfetched::{CONFIRMED_MAX, Release};
use crate::{Job, JobId, State};

const REPLACED: &str = "the saves of later attempts have taken its place";

impl State {
    /// As [`Self::lacking_parts`], for a last save.
    pub fn lacking_parts_of_last_save(&self, job: &Job, attempt: u32, parts: &[FileRef]) -> Vec<FileRef> {
        let arrived = job.spec.last_save(attempt).map_or(&[][..], LastSave::arrived_parts);
        // The attempt's last checkpoint may have been on its way.
        let arriving = job.spec.save_notes().and_then(|notes| notes.arriving.as_ref());
        let of_checkpoint = arriving.filter(|(of, _)| of.0 == attempt).map_or(&[][..], |(_, parts)| parts);
        self.parts_except(job, parts, &[arrived, of_checkpoint].concat())
    }
}

impl Applier<'_> {
    pub(super) fn last_save(&mut self, offer: &Offer, step: &Step) -> Reply {
        let job = self.job(offer.job)?;
        let need = job.need_of(offer).map_err(invalid)?;
        let known = job.spec.last_save(offer.attempt).filter(|known| known.is_on_worker());
        let is_known = known.is_some_and(|known| known.offer.file == offer.file);
        match step {
            Step::Gone(why) if known.is_some() => self.set_place(offer, Place::Gone(cut_to(why, TEXT_MAX))),
            Step::Gone(_) => Ok(Applied::Unchanged),
            _ if need != Need::Wanted => Ok(Applied::Unchanged),
            Step::Offered if is_known => Ok(Applied::Unchanged),
            Step::Offered => self.add_offer(offer),
            _ if !is_known => Err(invalid("the last save was not offered")),
            Step::Part { part, copies } => self.add_part(offer, *part, copies),
            Step::Stored(content) => self.store_last_save(offer, content),
            Step::Kept(why) => self.set_place(offer, Place::Kept(cut_to(why, TEXT_MAX))),
        }
    }

    fn add_offer(&mut self, offer: &Offer) -> Reply {
        let offer = Offer { left_out: cut_to(&offer.left_out, TEXT_MAX), ..offer.clone() };
        let save = LastSave { offer, at: self.state.now, place: Place::Arriving(vec![]) };
        self.change_last_saves(save.offer.job, |saves| {
            saves.retain(|known| known.offer.attempt != save.offer.attempt);
            saves.push(save);
        })
    }

    fn add_part(&mut self, offer: &Offer, part: FileRef, copies: &Copies) -> Reply {
        let job = self.job(offer.job)?;
        let mut parts = job.spec.last_save(offer.attempt).map_or(vec![], |save| save.arrived_parts().to_vec());
        parts.retain(|known| *known != part);
        parts.push(part);
        if parts.len() > PARTS_MAX {
            return Err(invalid("the checkpoint has too many parts"));
        }
        self.put_file(FileKey::of(job.source, part.sha256), part.size, Kind::Part, copies)?;
        self.set_place(offer, Place::Arriving(parts))
    }

    fn store_last_save(&mut self, offer: &Offer, content: &Content) -> Reply {
        let job = self.job(offer.job)?;
        if !self.state.lacking_parts_of_last_save(job, offer.attempt, content.parts()).is_empty() {
            return Err(FileError::Missing { sha256: offer.file.sha256, size: offer.file.size }.into());
        }
        let key = FileKey::of(job.source, offer.file.sha256);
        let is_checkpoint = job.takes_as_checkpoint(offer);
        let kind = if is_checkpoint && !job.state.is_final() { Kind::Checkpoint } else { Kind::Output };
        self.put_content(key, offer.file.size, kind, content)?;
        // The result of a small run is this archive.
        self.set_unstored(key, None);
        if is_checkpoint {
            self.make_checkpoint(offer, content)?;
            return self.set_place(offer, Place::Checkpoint);
        }
        self.set_place(offer, Place::Stored)?;
        let job = self.job(offer.job)?;
        let saved_by = job.spec.usable_checkpoints().next().map_or(0, |newest| newest.attempt);
        // The later attempts may have begun again, so they need not have its work.
        let longest = job.longest_attempt_with_last_save();
        self.change_last_saves(offer.job, |saves| {
            let stored = saves.iter_mut().rev().filter(|save| save.place == Place::Stored);
            let older = stored.skip(HELD_MAX).filter(|save| save.offer.attempt < saved_by);
            let replaced = older.filter(|save| Some(save.offer.attempt) != longest);
            replaced.for_each(|save| save.place = Place::Gone(REPLACED.to_owned()));
        })
    }

    fn make_checkpoint(&mut self, offer: &Offer, content: &Content) -> Result<(), Rejection> {
        let Offer { job: id, attempt, file, .. } = *offer;
        let job = self.job(id)?;
        let newest = job.spec.checkpoints().last().filter(|newest| newest.attempt == attempt);
        let number = newest.map_or(1, |newest| newest.number.saturating_add(1));
        let is_new = newest.is_none_or(|newest| newest.file != file);
        if !job.state.is_final() {
            self.meter(id, offer.used_ms)?;
        }
        if is_new {
            let checkpoint = Checkpoint { attempt, number, file, at: self.state.now, is_suspect: false };
            self.add_checkpoint(id, checkpoint, content, &offer.left_out)?;
        }
        let final_of = offer.is_final.then_some(attempt);
        self.change(id, |job| job.spec.change_notes(|notes| (notes.final_of, notes.failure) = (final_of, None)))?;
        Ok(())
    }

    fn set_place(&mut self, offer: &Offer, place: Place) -> Reply {
        self.change_last_saves(offer.job, |saves| {
            if let Some(save) = saves.iter_mut().find(|save| save.offer.attempt == offer.attempt) {
                save.place = place;
            }
        })
    }

    /// Also removes the files that the last saves no longer name.
    fn change_last_saves(&mut self, id: JobId, change: impl FnOnce(&mut Vec<LastSave>)) -> Reply {
        let job = self.job(id)?;
        let source = job.source;
        let before = Vec::from_iter(job.files_of_last_saves());
        let reply = self.change(id, |job| job.spec.change_last_saves(change));
        let after = Vec::from_iter(self.job(id)?.files_of_last_saves());
        for file in before.iter().filter(|file| !after.contains(file)) {
            let key = FileKey::of(source, file.sha256);
            self.drop_unused(key, Kind::Part);
            self.make_spare(key);
        }
        reply
    }

    /// The result of a job is better than the last saves of its earlier attempts.
    pub(super) fn drop_earlier_last_saves(&mut self, id: JobId) -> Result<(), Rejection> {
        let job = self.job(id)?;
        let Some(completed) = job.outcome.as_ref().map(|outcome| outcome.attempt) else { return Ok(()) };
        if job.spec.last_saves().iter().any(|save| save.offer.attempt < completed) {
            self.change_last_saves(id, |saves| saves.retain(|save| save.offer.attempt >= completed))?;
        }
        Ok(())
    }

    /// A confirmation that lacks an archive of the run changes nothing: that has arrived since the client looked.
    pub(super) fn release_run(&mut self, id: JobId, release: &Release) -> Reply {
        let job = self.job(id)?;
        if !job.spec.is_run() || !job.state.is_final() {
            return Err(invalid("the job is no run that has ended"));
        }
        let is_complete = match release {
            Release::Fetched(all) if all.len() > CONFIRMED_MAX => return Err(invalid("there are too many digests")),
            Release::Fetched(all) => !job.is_released() && job.archives().all(|file| all.contains(&file.sha256)),
            Release::Removed => !job.spec.are_files_removed(),
        };
        if !is_complete {
            return Ok(Applied::Unchanged);
        }
        let keys = Vec::from_iter(job.archives_for_store().map(|file| FileKey::of(job.source, file.sha256)));
        let reply = self.change(id, |job| job.spec.set_extension(JobExtension::FilesReleased(release.clone())));
        keys.iter().for_each(|key| self.make_spare(*key));
        if *release == Release::Removed {
            self.remove_run_files(id, keys)?;
        }
        reply
    }

    /// A file stays if another job holds it.
    fn remove_run_files(&mut self, id: JobId, mut keys: Vec<FileKey>) -> Result<(), Rejection> {
        let job = self.job(id)?;
        keys.extend(job.spec.checkpoints().iter().map(|it| FileKey::of(job.source, it.file.sha256)));
        // Its worker may never return to hear of this.
        let removed = Place::Gone("the run's files were removed".to_owned());
        self.change_last_saves(id, |saves| saves.iter_mut().for_each(|save| save.place = removed.clone()))?;
        keys.retain(|key| !self.state.holds_file(key));
        keys.iter().for_each(|key| self.set_unstored(*key, None));
        self.remove_files(keys, |removals| &mut removals.requested);
        Ok(())
    }

    /// An output may be evicted from now on, and its time starts again.
    fn make_spare(&mut self, key: FileKey) {
        if let Some(file) = self.state.files.get(&key).filter(|file| file.kind == Kind::Output) {
            self.set_file(key, Some(self.state.spare_at_once(File { used_at: self.state.now, ..file })));
        }
    }
}
