//! Answers a worker that offers the [last save](ciro_domain::jobs::project_run::last_save) of a run's attempt.
//!
//! Invariant: the answer [`NEEDLESS`] lets the worker delete its files. So it is given only from a current state.

use ciro_base::wire::proto::mesh::v1 as proto;
use ciro_base::wire::{KEPT, NEEDLESS};
use ciro_domain::files::{FileCommand, FileError, FileRef};
use ciro_domain::jobs::project_run::Unsaved;
use ciro_domain::jobs::project_run::last_save::{LastSave, Need, Offer, Place, Step};
use ciro_domain::{Rejection, State};

use crate::checkpoints::{self, FAILED, REFUSED, failure, reply, room_for, with_fix};
use crate::outputs::Failure;
use crate::{Error, Files};

const REMOVED_BY_OWNER: &str = "the worker's owner has removed it";

impl Files {
    pub(super) async fn answer_last_save(
        &self,
        checkpoint: checkpoints::Offer,
        last: proto::LastSave,
        is_final: bool,
    ) -> proto::FileReply {
        let checkpoints::Offer { save, parts, left_out } = checkpoint.clone();
        let is_registered = self.0.client.read(|state| state.worker(save.worker).is_some());
        if !is_registered || self.catch_up().await.is_err() {
            return reply(FAILED, "the node is not up to date");
        }
        if !self.0.client.read(State::keeps_files_of_runs) {
            return self.answer_at_level_8(checkpoint, last, is_final).await;
        }
        let offer = Offer {
            job: save.job,
            attempt: save.attempt,
            worker: save.worker,
            file: save.file,
            is_whole: last.is_whole,
            is_final,
            used_ms: save.used_ms,
            left_out,
        };
        let answer = match self.need_of(&offer) {
            Err(_) if last.is_removed => Ok(reply(NEEDLESS, "")),
            Err(why) => Ok(reply(KEPT, why)),
            Ok(Need::Needless(why)) => self.note_gone(&offer, why).await,
            Ok(Need::Wanted) if last.is_removed => self.note_gone(&offer, REMOVED_BY_OWNER).await,
            Ok(Need::Wanted) => self.take(offer, parts, last.trouble).await,
        };
        answer.unwrap_or_else(|error| reply(FAILED, error))
    }

    /// A client that does not confirm its fetches has as long for a kept save as for a stored one.
    fn need_of(&self, offer: &Offer) -> Result<Need, &'static str> {
        let now = self.0.client.deletion_time();
        self.0.client.read(|state| {
            let job = state.job(offer.job).filter(|_| state.access().admits(offer.worker));
            let job = job.ok_or("the cluster no longer has the job, or does not admit this worker")?;
            let need = job.need_of(offer)?;
            let is_old = |save: &LastSave| save.at.after_ms(state.files().quotas().keep_ms) < now;
            let may_expire = need == Need::Wanted && job.state.is_final() && !job.awaits_confirmation();
            let has_expired = may_expire && job.spec.last_save(offer.attempt).is_some_and(is_old);
            Ok(if has_expired { Need::Needless("it has expired") } else { need })
        })
    }

    fn listed(&self, offer: &Offer) -> Option<LastSave> {
        self.0.client.read(|state| state.job(offer.job)?.spec.last_save(offer.attempt).cloned())
    }

    async fn note_gone(&self, offer: &Offer, why: &str) -> Result<proto::FileReply, Error> {
        if self.listed(offer).is_some_and(|save| save.is_on_worker()) {
            self.commit(command(offer, Step::Gone(why.to_owned()))).await?;
        }
        Ok(reply(NEEDLESS, why))
    }

    async fn note_kept(&self, offer: &Offer, why: String) -> Result<proto::FileReply, Error> {
        if self.listed(offer).is_some_and(|save| matches!(save.place, Place::Arriving(_))) {
            tracing::warn!(job = %offer.job, worker = %offer.worker, why, "only its worker has the last save of a run");
            self.commit(command(offer, Step::Kept(why.clone()))).await?;
        }
        Ok(reply(KEPT, why))
    }

    async fn take(&self, offer: Offer, parts: Vec<FileRef>, trouble: String) -> Result<proto::FileReply, Error> {
        if self.listed(&offer).is_none_or(|save| save.offer.file != offer.file) {
            self.commit(command(&offer, Step::Offered)).await?;
        }
        if !trouble.is_empty() {
            return self.note_kept(&offer, trouble).await;
        }
        let lacking = self.0.client.read(|state| {
            let Some(job) = state.job(offer.job) else { return Ok(vec![]) };
            let lacking = state.lacking_parts_of_last_save(job, offer.attempt, &parts);
            room_for(state, job, offer.file, &parts, &lacking).map(|()| lacking)
        });
        let lacking = match lacking {
            Ok(lacking) => lacking,
            Err(error) => return self.note_kept(&offer, with_fix(&error)).await,
        };
        // No other save of the attempt has this number.
        let key = (offer.worker, offer.job, offer.attempt, u32::MAX);
        let files = self.clone();
        let copy = async move {
            let copied = files.copy_last_save(&offer, &parts, &lacking).await;
            files.answer_after_copy(&offer, copied).await
        };
        Ok(self.await_copy(key, copy).await)
    }

    async fn copy_last_save(&self, offer: &Offer, parts: &[FileRef], lacking: &[FileRef]) -> Result<(), Failure> {
        // Otherwise each try would send as many parts as fit, only to drop them.
        if self.0.bucket.is_none() {
            self.make_room(lacking.iter().map(|part| part.size).sum()).await?;
        }
        let of_part = |part, copies| command(offer, Step::Part { part, copies });
        let of_whole = |content| command(offer, Step::Stored(content));
        self.copy_archive((offer.worker, offer.job), offer.file, parts, lacking, of_part, of_whole).await
    }

    async fn answer_after_copy(&self, offer: &Offer, copied: Result<(), Failure>) -> proto::FileReply {
        let why = match copied {
            // The log also accepts a step that it ignores.
            Ok(()) if self.need_of(offer).is_ok_and(|need| need != Need::Wanted) => return reply(NEEDLESS, ""),
            Ok(()) => return reply(checkpoints::COPYING, ""),
            Err(missing @ Failure::Store(Error::Refused(Rejection::File(FileError::Missing { .. })))) => {
                return failure(missing);
            }
            Err(refusal @ Failure::Store(Error::Refused(_) | Error::NoRoom(_) | Error::DiskFailed(_))) => {
                failure(refusal).detail
            }
            Err(other) => return failure(other),
        };
        self.note_kept(offer, why).await.unwrap_or_else(|error| reply(FAILED, error))
    }

    /// That level takes a last save only as a checkpoint, and only while its attempt lasts. Any other one stays on its
    /// worker until the level is raised. Its client can read it there, unless it would hide a whole save.
    async fn answer_at_level_8(
        &self,
        checkpoint: checkpoints::Offer,
        last: proto::LastSave,
        is_final: bool,
    ) -> proto::FileReply {
        let save = checkpoint.save;
        let mut why = "its files may be half written, and the cluster takes such a save from feature level 9 on".into();
        if last.is_removed {
            return reply(NEEDLESS, "");
        } else if !last.trouble.is_empty() {
            why = last.trouble;
        } else if last.is_whole {
            let answer = self.answer_checkpoint(checkpoint, is_final).await;
            if answer.code != REFUSED {
                return answer;
            }
            why = answer.detail;
        }
        let has_other = self.0.client.read(|state| state.job(save.job).is_some_and(|job| job.saved().is_some()));
        let kept = (last.is_whole || !has_other).then_some(save.file);
        let unsaved = Unsaved { of: (save.attempt, save.number), worker: save.worker, kept };
        let is_noted = self.note_unsaved(save.job, unsaved, why.clone()).await;
        reply(if is_noted { KEPT } else { FAILED }, why)
    }
}

fn command(offer: &Offer, step: Step) -> FileCommand {
    FileCommand::LastSave(Box::new((offer.clone(), step)))
}
