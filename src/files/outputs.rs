//! The leader copies each large output from its worker, before the job completes.
//!
//! The size in a report is only the worker's word, so a job that is paid on chain never completes without the copy.
//! Nor is a result held without it if a judge may have to read it. The answer of a model must at least be fetched, and
//! be [whole](ciro_base::model::answer).
//! Another job completes without it if its output is above the limit for a file, or the cluster cannot store it
//! now. Then [`super::unstored`] copies it later. A leader whose own disk is the cause first tries to hand over.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ciro_base::clock;
use ciro_base::model::answer;
use ciro_blobs::blob_store::{self, BLOCK};
use ciro_domain::files::{FileCommand, FileError, FileKey, FileRef, Kind};
use ciro_domain::jobs::messages::{Complete, Fail};
use ciro_domain::jobs::outage_wait::OutageWaits;
use ciro_domain::{Command, JobId, Rejection, State, WorkerId};
use ciro_mesh::{fetch, transfer_time};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::time::sleep;

use super::read::is_final;
use super::{Error, Files, THIS_NODE};

/// Copies at once: in all, and from one worker. Each holds up to 4 MiB.
const COPIES_MAX: usize = 32;
const WORKER_COPIES_MAX: usize = 2;

/// Shortest pause between two searches for new outputs.
const SEARCH_PAUSE: Duration = Duration::from_millis(10);

const RETRY_DELAY: Duration = Duration::from_secs(1);

/// How long a worker may send nothing, and by how much it may be slower than the slowest link. The grace of its attempt
/// and an outage extend both.
const STALL_MAX: Duration = Duration::from_secs(60);

/// How long outputs wait for another leader when this one cannot store them, and for the end of any other failure.
const HAND_OVER_WAIT: Duration = Duration::from_secs(15);
const FAILURE_WAIT: Duration = Duration::from_secs(60);

const TOO_LARGE: &str = "output_too_large";

type AttemptKey = (WorkerId, JobId, u32);

fn key_of(result: &Complete) -> AttemptKey {
    (result.worker, result.job, result.attempt)
}

#[derive(Default)]
struct Tries {
    is_fetched: bool,
    is_whole_answer: bool,
    failing_since: Option<Instant>,
}

/// How a try ended.
pub(super) enum Failure {
    /// The attempt fails with this code and detail.
    Attempt(&'static str, String),
    Store(Error),
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::Store(error)
    }
}

impl Files {
    pub(super) async fn copy_outputs(&self) {
        let (mut applied, mut running) = (self.0.client.applied(), BTreeSet::new());
        let mut copies = FuturesUnordered::new();
        loop {
            applied.borrow_and_update();
            for result in self.0.client.read(|state| self.next_outputs(state, &mut running)) {
                copies.push(self.copy_output(result));
            }
            let has_waiting = !self.0.without_room.lock().is_empty();
            let woken = async {
                sleep(if has_waiting { RETRY_DELAY } else { SEARCH_PAUSE }).await;
                if !has_waiting && applied.changed().await.is_err() {
                    std::future::pending::<()>().await;
                }
            };
            tokio::select! {
                Some(ended) = copies.next() => drop(running.remove(&ended)),
                () = woken => {}
            }
        }
    }

    /// The outputs to copy now, which are added to `running`. One that waits for room takes no place.
    fn next_outputs(&self, state: &State, running: &mut BTreeSet<AttemptKey>) -> Vec<Arc<Complete>> {
        let mut without_room = self.0.without_room.lock();
        without_room.retain(|(job, attempt)| state.files().produced_by(*job, *attempt).is_some());
        let mut next = Vec::new();
        for result in state.files().produced() {
            let is_copying = |(_, job, attempt): &&AttemptKey| !without_room.contains(&(*job, *attempt));
            let copying = || running.iter().filter(is_copying);
            if copying().count() >= COPIES_MAX {
                break;
            }
            let of_worker = copying().filter(|(worker, ..)| *worker == result.worker).count();
            if of_worker < WORKER_COPIES_MAX && running.insert(key_of(result)) {
                next.push(Arc::clone(result));
            }
        }
        next
    }

    /// Tries until the attempt has ended, by this copy or otherwise.
    async fn copy_output(&self, result: Arc<Complete>) -> AttemptKey {
        let has_ended = |state: &State| state.files().produced_by(result.job, result.attempt).is_none();
        let tries = async {
            let mut tries = Tries::default();
            loop {
                if let Err(error) = self.settle_output(&result, &mut tries).await {
                    tries.failing_since.get_or_insert_with(clock::instant);
                    tracing::debug!(job = %result.job, attempt = result.attempt, %error, "output not stored yet");
                }
                sleep(RETRY_DELAY).await;
            }
        };
        tokio::select! {
            () = self.0.client.wait_until(has_ended) => {}
            () = tries => {}
        }
        key_of(&result)
    }

    /// Commits what becomes of the attempt.
    async fn settle_output(&self, result: &Complete, tries: &mut Tries) -> Result<(), Error> {
        let Complete { job, attempt, worker, .. } = *result;
        let Some(known) = self.0.client.read(|state| state.job(job).cloned()) else { return Ok(()) };
        let key = known.output_key(result.output_sha256);
        let is_for_judge = known.lot().is_some() && known.spec.check().is_some_and(|check| check.judge.is_some());
        let is_unchecked = known.spec.model().is_some() && !tries.is_whole_answer;
        let needs_copy = known.spec.is_settled() || is_for_judge || is_unchecked;
        let step = match is_unchecked {
            true => self.check_answer(result, tries).await,
            false => self.store_output(result, key, &mut tries.is_fetched).await,
        };
        let (code, detail) = match step {
            Ok(()) if is_unchecked && tries.is_whole_answer => {
                return Box::pin(self.settle_output(result, tries)).await;
            }
            Ok(()) => return Ok(()),
            Err(Failure::Attempt(code, detail)) => (code, detail),
            Err(Failure::Store(error)) if self.may_pass(&error, tries) => return Err(error),
            Err(Failure::Store(error)) if !needs_copy => {
                tracing::warn!(%job, %worker, %error, "an output is not stored: only its worker has it");
                return self.commit(FileCommand::AcceptOutput { job, attempt, copies: None }).await;
            }
            Err(Failure::Store(error @ Error::Refused(Rejection::File(FileError::TooLarge { .. })))) => {
                (TOO_LARGE, error.to_string())
            }
            Err(Failure::Store(error)) => {
                self.0.without_room.lock().insert((job, attempt));
                return Err(error);
            }
        };
        tracing::info!(%job, attempt, %worker, code, detail, "an output could not be copied");
        let fail = Fail { job, attempt, worker, code: code.to_owned(), detail, retryable: code != TOO_LARGE };
        self.commit(Command::Fail(Box::new(fail))).await
    }

    /// Commits the usage of a model's answer, or the failure of its attempt. That needs no room in the cluster's store.
    async fn check_answer(&self, result: &Complete, tries: &mut Tries) -> Result<(), Failure> {
        let file = FileRef { sha256: result.output_sha256, size: result.kept_size };
        if file.size > answer::ANSWER_MAX as u64 {
            return Err(Failure::Attempt(
                TOO_LARGE,
                format!("an answer may have at most {} bytes", answer::ANSWER_MAX),
            ));
        }
        self.fetch_once(result, &mut tries.is_fetched).await?;
        let mut reader = answer::Reader::default();
        for (offset, length) in blob_store::parts(0..file.size, BLOCK) {
            let part = self.read_own(file.sha256, offset, length).await.map_err(|_| Error::DiskFailed(THIS_NODE))?;
            reader.push(&part, |_, _| {});
        }
        let finish = self.0.tasks.spawn_blocking(move || reader.finish());
        match finish.await.unwrap_or(Err(answer::Flaw::Malformed("the answer cannot be read"))) {
            Err(flaw) => return Ok(self.commit(flaw.command(result)).await?),
            Ok(usage) => self.commit(usage.command(result)).await?,
        }
        tries.is_whole_answer = true;
        Ok(())
    }

    /// Whether it is too early to do without the copy.
    fn may_pass(&self, error: &Error, tries: &Tries) -> bool {
        match error {
            Error::NoRoom(THIS_NODE) | Error::DiskFailed(THIS_NODE) => {
                let has_successor = self.0.client.read(|state| state.members().voters().len() > 1);
                has_successor && self.report_problem().is_some_and(|since| since.elapsed() < HAND_OVER_WAIT)
            }
            _ if is_for_room(error) => false,
            _ => tries.failing_since.is_none_or(|since| since.elapsed() < FAILURE_WAIT),
        }
    }

    /// The bytes are fetched also if this node has them for another owner, since a digest proves nothing.
    async fn store_output(&self, result: &Complete, key: FileKey, is_fetched: &mut bool) -> Result<(), Failure> {
        let (job, attempt, file) = (result.job, result.attempt, FileRef { sha256: key.sha256, size: result.kept_size });
        // The result of a small run is its last save, which may have parts.
        let is_saved = |state: &State| {
            let has_entry = state.files().get(&key).is_some_and(|entry| entry.size == file.size);
            has_entry && state.job(job).is_some_and(|job| job.has_saved_archive(file.sha256))
        };
        if self.0.client.read(is_saved) {
            self.commit(FileCommand::Renew { key, kind: Kind::Output }).await?;
            return Ok(self.commit(FileCommand::AcceptOutput { job, attempt, copies: None }).await?);
        }
        if self.renew(key, file.size, Kind::Output).await? {
            return Ok(self.commit(FileCommand::AcceptOutput { job, attempt, copies: None }).await?);
        }
        self.0.client.read(|state| state.room_for_file(key, file.size)).map_err(Error::from)?;
        self.fetch_once(result, is_fetched).await?;
        Ok(self.store(file, |copies| FileCommand::AcceptOutput { job, attempt, copies: Some(copies) }).await?)
    }

    async fn fetch_once(&self, result: &Complete, is_fetched: &mut bool) -> Result<(), Failure> {
        let file = FileRef { sha256: result.output_sha256, size: result.kept_size };
        if !(*is_fetched && self.0.disk.confirm(file)) {
            let on_room = || _ = self.0.without_room.lock().remove(&(result.job, result.attempt));
            self.fetch_output(result.worker, file, on_room, || self.is_in_grace(result)).await?;
            *is_fetched = true;
        }
        Ok(())
    }

    /// Downloads an output to this node's disk. `on_room` is called when there is room for it.
    pub(super) async fn fetch_output(
        &self,
        worker: WorkerId,
        file: FileRef,
        on_room: impl FnOnce(),
        is_in_grace: impl Fn() -> bool,
    ) -> Result<(), Failure> {
        let lost = |why: String| Failure::Attempt("output_lost", why);
        let draft = self.draft(file.size).await;
        if matches!(draft, Err(Error::NoRoom(_))) {
            self.0.disk.note_no_room_for_output(file.size);
        }
        let mut draft = draft?;
        on_room();
        let start = |offset| fetch::output(&self.0.mesh, worker, file.sha256, offset..file.size);
        let (mut parts, mut give_up) = (start(0), clock::instant() + STALL_MAX);
        while let Some(part) = parts.next().await {
            match part {
                Ok(part) => {
                    let earned = transfer_time(part.len());
                    self.0.disk.write_part(&mut draft, part).await?;
                    give_up = (give_up + earned).min(clock::instant() + STALL_MAX);
                }
                Err(missed) if is_final(&missed) => return Err(lost(missed.to_string())),
                Err(_) => {
                    sleep(RETRY_DELAY).await;
                    parts = start(draft.size());
                }
            }
            if is_in_grace() {
                give_up = clock::instant() + STALL_MAX;
            } else if clock::instant() > give_up {
                return Err(lost(format!("the worker sent only {} of {} bytes in time", draft.size(), file.size)));
            }
        }
        match self.0.disk.keep(draft, file.sha256).await {
            Err(error @ Error::Digest(_)) => Err(lost(error.to_string())),
            kept => Ok(kept?),
        }
    }

    fn is_in_grace(&self, result: &Complete) -> bool {
        let now = self.0.client.log_now();
        self.0.client.read(|state| {
            let Some(job) = state.job(result.job) else { return false };
            let Some(attempt) = job.held_attempt(result.attempt) else { return false };
            job.is_in_grace(attempt, now)
                || job.awaits_takeover(attempt, now)
                || OutageWaits::default().of(state, job, attempt, now).is_some()
        })
    }
}

fn is_for_room(error: &Error) -> bool {
    use FileError::{Full, OwnerFull, TooLarge};
    matches!(
        error,
        Error::NoRoom(_)
            | Error::DiskFailed(_)
            | Error::Refused(Rejection::File(TooLarge { .. } | Full { .. } | OwnerFull { .. }))
    )
}
