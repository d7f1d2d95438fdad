//! Copies a checkpoint from the worker that asks for it. Any node does that, so a change of leader breaks no copy.
//!
//! The worker repeats its request until the answer is final. The bytes are always fetched, since a digest proves nothing.

use std::collections::BTreeMap;
use std::time::Duration;

use ciro_base::wire::{self, proto::mesh::v1 as proto};
use ciro_domain::checkpoints::Save;
use ciro_domain::files::{FileCommand, FileKey};
use ciro_domain::{JobId, State, WorkerId};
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

type Outcome = watch::Receiver<Option<proto::FileReply>>;

/// The copies under way, by worker, job, attempt and number.
#[derive(Default)]
pub(super) struct Saves(Mutex<BTreeMap<(WorkerId, JobId, u32, u32), Outcome>>);

fn reply(code: &str, detail: impl ToString) -> proto::FileReply {
    proto::FileReply { code: code.to_owned(), detail: detail.to_string(), ..Default::default() }
}

impl Files {
    /// `None` if the request is malformed.
    pub(super) async fn answer_save(
        &self,
        worker: WorkerId,
        request: &proto::SaveCheckpoint,
    ) -> Option<proto::FileReply> {
        let (job, attempt) = wire::parse_attempt(request.attempt.as_ref())?;
        let file = wire::file_from_proto(request.file.as_ref()?)?;
        let save = Save { job, attempt, worker, number: request.number, file, used_ms: request.used_ms };
        let is_new = || {
            let now = self.0.client.log_now();
            self.0.client.read(|state| is_new(state, &save, now))
        };
        let is_registered = self.0.client.read(|state| state.worker(worker).is_some());
        // A final answer needs a current state.
        if is_new() != Ok(true) && (!is_registered || self.catch_up().await.is_err()) {
            return Some(reply("failed", "the node is not up to date"));
        }
        Some(match is_new() {
            Ok(true) => self.await_copy(save).await.unwrap_or_else(|| reply("copying", "")),
            Ok(false) => reply("", ""),
            Err(why) => reply("refused", why),
        })
    }

    async fn await_copy(&self, save: Save) -> Option<proto::FileReply> {
        let mut outcome = self.begin_copy(save)?;
        timeout(ANSWER_AFTER, outcome.wait_for(Option::is_some)).await.ok()?.ok()?.clone()
    }

    /// `None` while too many copies are under way.
    fn begin_copy(&self, save: Save) -> Option<Outcome> {
        let key = (save.worker, save.job, save.attempt, save.number);
        let mut copies = self.0.saves.0.lock();
        if let Some(outcome) = copies.get(&key) {
            return Some(outcome.clone());
        }
        let of_worker = copies.keys().filter(|(worker, ..)| *worker == save.worker).count();
        if copies.len() >= COPIES_MAX || of_worker >= WORKER_COPIES_MAX {
            return None;
        }
        let (files, (sender, outcome)) = (self.clone(), watch::channel(None));
        copies.insert(key, outcome.clone());
        self.0.tasks.spawn_until_stopped("files-checkpoint", async move {
            let copied = files.copy_checkpoint(save).await;
            sender.send_replace(Some(match &copied {
                Ok(()) => reply("", ""),
                Err(Failure::Store(error @ Error::Refused(_))) => reply("refused", error),
                Err(Failure::Store(error)) => reply("failed", error),
                Err(Failure::Attempt(_, why)) => reply("failed", why),
            }));
            if copied.is_err() {
                sleep(ERROR_KEPT).await;
            }
            files.0.saves.0.lock().remove(&key);
        });
        Some(outcome)
    }

    async fn copy_checkpoint(&self, save: Save) -> Result<(), Failure> {
        self.fetch_output(save.worker, save.file, || (), || false).await?;
        Ok(self.store(save.file, |copies| FileCommand::Save { save: save.into(), copies }).await?)
    }
}

/// The error says why the checkpoint is refused.
fn is_new(state: &State, save: &Save, now: ciro_domain::Timestamp) -> Result<bool, String> {
    let job = state.job(save.job).filter(|_| state.access().admits(save.worker)).ok_or("the attempt has ended")?;
    if !job.wants(save, now)? {
        return Ok(false);
    }
    let room = state.room_for_file(FileKey::of(job.source, save.file.sha256), save.file.size);
    room.map(|_| true).map_err(|error| error.to_string())
}
