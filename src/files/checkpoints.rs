//! Copies a checkpoint from the worker that asks for it. Any node does that, so a change of leader breaks no copy.
//!
//! The worker repeats its request until the answer is final. The bytes are fetched also if the client has them
//! already, since a digest proves nothing. Only the parts that the job's own checkpoints have are not fetched again.
//! If the whole is small enough for an upload, the node reads all its parts, and checks its digest.

use std::collections::BTreeMap;
use std::time::Duration;

use ciro_base::hash::Hasher;
use ciro_base::tasks::Tasks;
use ciro_base::telemetry::metrics;
use ciro_base::wire::{self, proto::mesh::v1 as proto};
use ciro_domain::files::{Copies, FileCommand, FileError, FileKey, FileRef, PARTS_MAX};
use ciro_domain::jobs::checkpoints::history::TEXT_MAX;
use ciro_domain::jobs::checkpoints::{ATTEMPT_ENDED, Content, Save, SaveCommand};
use ciro_domain::jobs::project_run::Unsaved;
use ciro_domain::{Digest, Job, JobId, Rejection, State, WorkerId};
use futures::TryStreamExt as _;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::outputs::Failure;
use crate::{Error, Files};

/// Copies at once: in all, and from one worker. Further ones wait.
const COPIES_MAX: usize = 32;
const WORKER_COPIES_MAX: usize = 2;
/// How long a request waits for the end of its copy.
const ANSWER_AFTER: Duration = Duration::from_secs(2);
/// How long the error of a copy is kept for the worker's next request.
const ERROR_KEPT: Duration = Duration::from_secs(5);

pub(super) const REFUSED: &str = "refused";
pub(super) const FAILED: &str = "failed";
pub(super) const COPYING: &str = "copying";

/// The worker, the job, the attempt and the number of a save.
type SaveKey = (WorkerId, JobId, u32, u32);
type Outcome = watch::Receiver<Option<proto::FileReply>>;

/// The copies under way.
#[derive(Default)]
pub(super) struct Saves(Mutex<BTreeMap<SaveKey, Outcome>>);

pub(super) fn reply(code: &str, detail: impl ToString) -> proto::FileReply {
    proto::FileReply { code: code.to_owned(), detail: detail.to_string(), ..Default::default() }
}

/// A checkpoint that a worker offers.
#[derive(Clone)]
pub(super) struct Offer {
    pub save: Save,
    /// Empty if it is one file.
    pub parts: Vec<FileRef>,
    pub left_out: String,
}

impl Files {
    /// `None` if the request is malformed.
    pub(super) async fn answer_save(
        &self,
        worker: WorkerId,
        request: &proto::SaveCheckpoint,
    ) -> Option<proto::FileReply> {
        let (job, attempt) = wire::parse_attempt(request.attempt.as_ref())?;
        let texts = [&request.left_out, &request.failure].into_iter().chain(request.last.iter().map(|it| &it.trouble));
        if request.parts.len() > PARTS_MAX || texts.map(String::len).max() > Some(TEXT_MAX) {
            return None;
        } else if request.is_last {
            let kept = request.kept.as_ref().map_or(Some(None), |file| wire::file_from_proto(file).map(Some))?;
            let unsaved = Unsaved { of: (attempt, request.number), worker, kept };
            let is_noted = self.note_unsaved(job, unsaved, request.failure.clone()).await;
            return Some(reply(if is_noted { "" } else { FAILED }, ""));
        } else if !request.failure.is_empty() && request.last.is_none() {
            let is_noted = self.note_failure((worker, job, attempt, request.number), request.failure.clone()).await;
            return Some(reply(if is_noted { "" } else { FAILED }, ""));
        }
        let file = wire::file_from_proto(request.file.as_ref()?)?;
        let save = Save { job, attempt, worker, number: request.number, file, used_ms: request.used_ms };
        let parts = request.parts.iter().map(wire::file_from_proto).collect::<Option<_>>()?;
        let offer = Offer { save, parts, left_out: request.left_out.clone() };
        Some(match request.last.clone() {
            Some(last) => self.answer_last_save(offer, last, request.is_final).await,
            None => self.answer_checkpoint(offer, request.is_final).await,
        })
    }

    pub(super) async fn answer_checkpoint(&self, offer: Offer, is_final: bool) -> proto::FileReply {
        let Save { job, attempt, worker, number, .. } = offer.save;
        let answer = self.answer_offer(offer).await;
        if answer.code == REFUSED {
            self.note_failure((worker, job, attempt, number), answer.detail.clone()).await;
        } else if answer.code.is_empty()
            && is_final
            && let Err(error) = self.commit(command(SaveCommand::Final { job, attempt, worker })).await
        {
            return failure(error.into());
        }
        answer
    }

    async fn answer_offer(&self, offer: Offer) -> proto::FileReply {
        let is_new = || {
            let now = self.0.client.log_now();
            self.0.client.read(|state| is_new(state, &offer, now))
        };
        let is_registered = self.0.client.read(|state| state.worker(offer.save.worker).is_some());
        // A final answer needs a current state.
        if is_new() != Ok(true) && (!is_registered || self.catch_up().await.is_err()) {
            return reply(FAILED, "the node is not up to date");
        }
        match is_new() {
            Ok(true) => {}
            Ok(false) => return reply("", ""),
            Err(why) => return reply(REFUSED, why),
        }
        let Save { job, attempt, worker, number, .. } = offer.save;
        let files = self.clone();
        let copy = async move { files.copy_checkpoint(offer).await.map_or_else(failure, |()| reply("", "")) };
        self.await_copy((worker, job, attempt, number), copy).await
    }

    /// Counts a failed save, and records it with its job. False if a repeat may help.
    async fn note_failure(&self, (worker, job, attempt, number): SaveKey, why: String) -> bool {
        let now = self.0.client.log_now();
        let is_news = |state: &State| {
            let known = state.job(job).filter(|_| state.access().admits(worker))?;
            let last = known.spec.save_notes().and_then(|notes| notes.failure.as_ref());
            let is_known = last.is_some_and(|last| last.of >= (attempt, number));
            (known.awaits_save(attempt, worker, number, now).ok()? && !is_known).then_some(())
        };
        if self.0.client.read(is_news).is_none() {
            return true;
        }
        tracing::info!(%job, attempt, %worker, why, "a checkpoint was not stored");
        let failed = command(SaveCommand::Failed { job, attempt, worker, number, why });
        let is_noted = self.commit(failed).await.is_ok();
        metrics::checkpoints("failed", is_noted.into());
        is_noted
    }

    /// Records that the last save of a run's attempt has failed. False if a repeat may help.
    pub(super) async fn note_unsaved(&self, job: JobId, unsaved: Unsaved, why: String) -> bool {
        let Unsaved { of: (attempt, number), worker, .. } = unsaved;
        if self.0.client.read(|state| state.worker(worker).is_none()) || self.catch_up().await.is_err() {
            return false;
        }
        let now = self.0.client.log_now();
        let is_news = |state: &State| {
            let known = state.job(job).filter(|job| job.spec.is_run() && state.access().admits(worker))?;
            let last = known.spec.save_notes().and_then(|notes| notes.failure.as_ref());
            let is_known = known.spec.unsaved().is_some_and(|it| it.of == unsaved.of);
            let is_outdated = last.is_some_and(|last| last.of > unsaved.of);
            (known.awaits_save(attempt, worker, number, now).ok()? && !is_known && !is_outdated).then_some(())
        };
        self.0.client.read(is_news).is_none()
            || self.commit(command(SaveCommand::LastFailed { job, unsaved, why })).await.is_ok()
    }

    /// Runs `copy` in the background, unless one with this key is under way.
    pub(super) async fn await_copy(
        &self,
        key: SaveKey,
        copy: impl Future<Output = proto::FileReply> + Send + 'static,
    ) -> proto::FileReply {
        let answer = async {
            let mut outcome = self.begin_copy(key, copy)?;
            timeout(ANSWER_AFTER, outcome.wait_for(Option::is_some)).await.ok()?.ok()?.clone()
        };
        answer.await.unwrap_or_else(|| reply(COPYING, ""))
    }

    /// `None` while too many copies are under way.
    fn begin_copy(
        &self,
        key: SaveKey,
        copy: impl Future<Output = proto::FileReply> + Send + 'static,
    ) -> Option<Outcome> {
        let mut copies = self.0.saves.0.lock();
        if let Some(outcome) = copies.get(&key) {
            return Some(outcome.clone());
        }
        let of_worker = copies.keys().filter(|(worker, ..)| *worker == key.0).count();
        if copies.len() >= COPIES_MAX || of_worker >= WORKER_COPIES_MAX {
            return None;
        }
        let (files, (sender, outcome)) = (self.clone(), watch::channel(None));
        copies.insert(key, outcome.clone());
        self.0.tasks.spawn_until_stopped("files-checkpoint", async move {
            let answer = copy.await;
            let has_failed = [FAILED, REFUSED].contains(&answer.code.as_str());
            sender.send_replace(Some(answer));
            if has_failed {
                sleep(ERROR_KEPT).await;
            }
            files.0.saves.0.lock().remove(&key);
        });
        Some(outcome)
    }

    async fn copy_checkpoint(&self, Offer { save, parts, left_out }: Offer) -> Result<(), Failure> {
        let lacking =
            |state: &State| Some(state.lacking_parts(state.job(save.job)?, (save.attempt, save.number), &parts));
        let lacking = self.0.client.read(lacking).unwrap_or_default();
        let of_part = |part, copies| command(SaveCommand::Part { save, part, copies });
        let of_whole = |content| command(SaveCommand::Whole { save, content, left_out: left_out.clone() });
        self.copy_archive((save.worker, save.job), save.file, &parts, &lacking, of_part, of_whole).await
    }

    /// Copies the `lacking` ones of its parts, or the whole file if it has none, and commits a command for each step.
    pub(super) async fn copy_archive(
        &self,
        (worker, job): (WorkerId, JobId),
        file: FileRef,
        parts: &[FileRef],
        lacking: &[FileRef],
        of_part: impl Fn(FileRef, Copies) -> FileCommand,
        of_whole: impl Fn(Content) -> FileCommand,
    ) -> Result<(), Failure> {
        for &part in lacking {
            self.copy_from(worker, part, |copies| of_part(part, copies)).await?;
        }
        if parts.is_empty() {
            self.copy_from(worker, file, |copies| of_whole(Content::One(copies))).await?;
        } else if file.size > self.0.client.read(|state| state.files().quotas().file_bytes) {
            self.commit(of_whole(Content::Parts(parts.to_vec()))).await?;
        } else if self.digest_of_parts(job, file.size, parts).await? == file.sha256 {
            self.commit(of_whole(Content::VerifiedParts(parts.to_vec()))).await?;
        } else {
            return Err(invalid("the parts do not have the checkpoint's digest").into());
        }
        metrics::checkpoints("stored", 1);
        Ok(())
    }

    async fn digest_of_parts(&self, job: JobId, size: u64, parts: &[FileRef]) -> Result<Digest, Error> {
        // This also bounds what a worker can make the node read.
        if parts.iter().map(|part| part.size).fold(0, u64::saturating_add) != size {
            return Err(invalid("the parts do not fit the checkpoint"));
        }
        let source = self.0.client.read(|state| Some(state.job(job)?.source)).ok_or(invalid(ATTEMPT_ENDED))?;
        let mut hasher = Hasher::default();
        for &FileRef { sha256, size } in parts {
            let key = FileKey::of(source, sha256);
            let stored = self.0.client.read(|state| state.files().get(&key)).filter(|file| file.size == size);
            let mut blocks = self.read(key, stored.ok_or(FileError::Missing { sha256, size })?, 0..size);
            while let Some(block) = blocks.try_next().await? {
                let hashed = Tasks::new().spawn_blocking(move || {
                    hasher.update(&block);
                    hasher
                });
                hasher = hashed.await.map_err(|error| Error::Unavailable(error.to_string()))?;
            }
        }
        Ok(hasher.digest())
    }

    async fn copy_from(
        &self,
        worker: WorkerId,
        file: FileRef,
        command: impl Fn(Copies) -> FileCommand,
    ) -> Result<(), Failure> {
        self.fetch_output(worker, file, || (), || false).await?;
        metrics::checkpoint_copied(file.size);
        Ok(self.store(file, command).await?)
    }
}

fn invalid(why: &str) -> Error {
    Error::Refused(Rejection::Invalid(why.to_owned()))
}

fn command(command: SaveCommand) -> FileCommand {
    FileCommand::Checkpoint(command.into())
}

pub(super) fn failure(failure: Failure) -> proto::FileReply {
    match failure {
        // An older checkpoint had the part, and has been evicted meanwhile.
        Failure::Store(error @ Error::Refused(Rejection::File(FileError::Missing { .. }))) => reply(FAILED, error),
        Failure::Store(Error::Refused(Rejection::File(error))) => reply(REFUSED, with_fix(&error)),
        Failure::Store(error @ Error::Refused(_)) => reply(REFUSED, error),
        Failure::Store(error @ Error::NoRoom(_)) => reply(FAILED, format!("{error}; the operator must free space")),
        Failure::Store(error) => reply(FAILED, error),
        Failure::Attempt(_, why) => reply(FAILED, why),
    }
}

pub(super) fn with_fix(error: &FileError) -> String {
    let fix = match error {
        FileError::TooLarge { .. } => "; ask the operator for a higher files.max_file_mb",
        FileError::Full { .. } | FileError::OwnerFull { .. } => {
            "; fetch or remove runs and files, or ask the operator for a higher files.store_mb"
        }
        _ => "",
    };
    format!("{error}{fix}")
}

/// The error says why the checkpoint is refused.
fn is_new(state: &State, Offer { save, parts, .. }: &Offer, now: ciro_domain::Timestamp) -> Result<bool, String> {
    let job = state.job(save.job).filter(|_| state.access().admits(save.worker)).ok_or(ATTEMPT_ENDED)?;
    if !job.wants(save, now)? {
        return Ok(false);
    }
    let lacking = state.lacking_parts(job, (save.attempt, save.number), parts);
    room_for(state, job, save.file, parts, &lacking).map(|()| true).map_err(|error| with_fix(&error))
}

/// Fails unless the store has room for an archive that it lacks these parts of.
pub(super) fn room_for(
    state: &State,
    job: &Job,
    file: FileRef,
    parts: &[FileRef],
    lacking: &[FileRef],
) -> Result<(), FileError> {
    let key = FileKey::of(job.source, file.sha256);
    if parts.is_empty() {
        return state.room_for_file(key, file.size).map(drop);
    }
    let limit = state.files().quotas().file_bytes;
    if let Some(part) = parts.iter().find(|part| part.size > limit) {
        return Err(FileError::TooLarge { size: part.size, limit });
    }
    let new = lacking.iter().filter(|part| state.files().get(&key.beside(part)).is_none());
    state.room_for_bytes(key.owner, new.map(|part| part.size).fold(0, u64::saturating_add)).map(drop)
}
