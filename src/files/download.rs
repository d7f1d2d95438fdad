//! Gives this node an intact copy of a file: it checks the one that it has, and takes each block that it lacks from any
//! member. A damaged copy is replaced only when the new one is whole.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use ciro_base::clock;
use ciro_blobs::blob_store::{self, BLOCK, BlobWriter, Missing};
use ciro_domain::files::FileRef;
use ciro_domain::{Digest, NodeId};
use ciro_mesh::fetch;
use futures::{StreamExt as _, stream};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};

use super::senders::{Sender, Turns};
use super::{Error, Files};

/// Checks at once. Each holds up to 4 MiB.
const CHECKS_MAX: usize = 8;

/// Blocks that a repair requests ahead.
const BLOCKS_AHEAD: usize = 4;

pub(super) type Outcome = watch::Receiver<Option<Result<(), Error>>>;

/// The files that this node checks or downloads.
pub(super) struct Downloads {
    running: Mutex<HashMap<Digest, Running>>,
    turns: Turns,
    checks: Semaphore,
    bytes: AtomicU64,
}

struct Running {
    outcome: Outcome,
    /// Another member has asked for it.
    is_of_upload: bool,
    /// The member that has asked for it last.
    sender: watch::Sender<Option<NodeId>>,
}

impl Running {
    fn join(&self, sender: Option<NodeId>) -> Outcome {
        self.sender.send_if_modified(|last| sender.is_some() && std::mem::replace(last, sender) != sender);
        self.outcome.clone()
    }
}

impl Default for Downloads {
    fn default() -> Self {
        let (turns, checks) = (Turns::default(), Semaphore::new(CHECKS_MAX));
        Self { running: Mutex::default(), turns, checks, bytes: AtomicU64::new(0) }
    }
}

impl Downloads {
    /// Grows while any file is checked or downloaded.
    pub fn progress(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    pub fn note_progress(&self, bytes: u64) {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub fn of(&self, sha256: Digest) -> Option<Outcome> {
        self.running.lock().get(&sha256).map(|running| running.outcome.clone())
    }

    pub fn is_of_upload(&self, sha256: Digest) -> bool {
        self.running.lock().get(&sha256).is_some_and(|running| running.is_of_upload)
    }
}

impl Files {
    /// Waits until this node has an intact copy. The work is shared by all callers, and goes on without them.
    pub(super) async fn copy(&self, file: FileRef, first: Option<NodeId>) -> Result<(), Error> {
        if self.0.disk.recent_check(file).is_some() {
            return Ok(());
        }
        let start = || {
            let (files, (ended, outcome)) = (self.clone(), watch::channel(None));
            let (sender, last) = watch::channel(first);
            self.0.tasks.spawn_until_stopped("files-download", async move {
                let copied = files.check_or_download(file, Sender::new(last)).await;
                if copied.is_ok() {
                    files.0.inventory.lock().note_copied(file.sha256);
                }
                files.0.downloads.running.lock().remove(&file.sha256);
                ended.send_replace(Some(copied));
            });
            Running { outcome, is_of_upload: first.is_some(), sender }
        };
        let outcome = self.0.downloads.running.lock().entry(file.sha256).or_insert_with(start).join(first);
        outcome_of(outcome).await
    }

    async fn check_or_download(&self, file: FileRef, mut sender: Sender) -> Result<(), Error> {
        let disk = &self.0.disk;
        let is_first_copy = sender.now().is_some() && disk.blobs.condition(&file.sha256).is_none();
        let was_intact = disk.has(file) && self.is_own_copy_intact(file).await?;
        self.examine_own(file.sha256).await;
        if !disk.has(file) {
            let _turn = self.0.downloads.turns.take(&mut sender).await;
            self.download(file, &mut sender).await?;
        }
        disk.note_checked(file.sha256, !was_intact && !is_first_copy);
        Ok(())
    }

    async fn is_own_copy_intact(&self, file: FileRef) -> Result<bool, Error> {
        let _permit = self.0.downloads.checks.acquire().await;
        for (offset, length) in blob_store::parts(0..file.size, 4 * BLOCK) {
            match self.read_own(file.sha256, offset, length).await {
                Ok(_) => self.0.downloads.note_progress(length.into()),
                Err(Missing::File(_)) => return Err(Error::Unavailable("this node cannot read its copy".to_owned())),
                Err(_) => return Ok(false),
            }
        }
        Ok(true)
    }

    async fn download(&self, file: FileRef, sender: &mut Sender) -> Result<(), Error> {
        let is_repair = self.0.disk.blobs.condition(&file.sha256).is_some();
        let mut draft = self.draft(file.size).await?;
        let mut guessed_at = None;
        let filled = match is_repair {
            true => self.fill_by_blocks(&mut draft, file, &mut guessed_at).await,
            false => self.fill_from_members(&mut draft, file, sender).await,
        };
        let filled = match guessed_at {
            Some((offset, error)) if filled.is_err() || draft.digest().await.is_ok_and(|it| it != file.sha256) => {
                Err((offset, error))
            }
            _ => filled.map_err(|error| (draft.size(), error)),
        };
        if let Err((offset, error)) = filled {
            drop(draft);
            return Err(self.unless_removed(file, offset, error).await);
        }
        self.0.disk.keep(draft, file.sha256).await?;
        if is_repair {
            tracing::info!(sha256 = %file.sha256, "this node's copy of a file was repaired");
        }
        Ok(())
    }

    async fn fill_from_members(&self, draft: &mut BlobWriter, file: FileRef, sender: &mut Sender) -> Result<(), Error> {
        while draft.size() < file.size {
            self.fill_until_replaced(draft, file, sender).await?;
        }
        Ok(())
    }

    /// Downloads from one member at a time. Where that fails, the block comes from any member, and the next one goes on.
    async fn fill_until_replaced(
        &self,
        draft: &mut BlobWriter,
        file: FileRef,
        sender: &mut Sender,
    ) -> Result<(), Error> {
        let (mesh, first) = (&self.0.mesh, sender.now());
        let others =
            self.other_members().into_iter().filter(|other| Some(*other) != first && mesh.is_connected(*other));
        let mut members = first.into_iter().chain(others).collect::<Vec<_>>().into_iter().cycle();
        let mut give_up = clock::instant();
        loop {
            let before = draft.size();
            if let Some(member) = members.next() {
                let mut parts = fetch::file(mesh, member, file.sha256, draft.size()..file.size);
                loop {
                    match sender.unless_replaced(parts.next()).await {
                        Some(Some(Ok(part))) => self.append(draft, file, part).await?,
                        Some(_) => break,
                        None => return Ok(()),
                    }
                }
            }
            let Some((offset, length)) = blob_store::parts(draft.size()..file.size, BLOCK).next() else {
                return Ok(());
            };
            if offset > before {
                give_up = clock::instant() + fetch::OUTAGE_MAX;
            }
            let Some(block) = sender.unless_replaced(self.read_from_any(file.sha256, offset, length)).await else {
                return Ok(());
            };
            match block {
                Err(Error::Unavailable(_)) if clock::instant() < give_up => {
                    tokio::time::sleep(fetch::OUTAGE_PAUSE).await
                }
                part => self.append(draft, file, part?).await?,
            }
        }
    }

    /// Takes each block from the own copy if it is intact there, else from any member. If none has it, only the digest
    /// of the own block may be damaged. So that block is taken unchecked, and `guessed_at` gets the first such failure.
    async fn fill_by_blocks(
        &self,
        draft: &mut BlobWriter,
        file: FileRef,
        guessed_at: &mut Option<(u64, Error)>,
    ) -> Result<(), Error> {
        let read = |(offset, length)| async move { (length, self.read_from_any(file.sha256, offset, length).await) };
        let mut blocks = stream::iter(blob_store::parts(0..file.size, BLOCK)).map(read).buffered(BLOCKS_AHEAD);
        while let Some((length, block)) = blocks.next().await {
            let block = match block {
                Ok(block) => block,
                Err(error) => {
                    guessed_at.get_or_insert((draft.size(), error.clone()));
                    let own = self.0.disk.blobs.read_unchecked(&file.sha256, draft.size(), length.into()).await;
                    Bytes::from(own.map_err(|_| error)?)
                }
            };
            self.append(draft, file, block).await?;
        }
        Ok(())
    }

    async fn append(&self, draft: &mut BlobWriter, file: FileRef, part: Bytes) -> Result<(), Error> {
        let length = part.len() as u64;
        self.0.disk.write_part(draft, part).await?;
        self.0.downloads.note_progress(length);
        self.0.inventory.lock().note_progress(file.sha256, draft.size(), clock::instant());
        Ok(())
    }

    /// Records that no member has the block at `offset`, if that is the error and the cluster still lists the file. A
    /// node that lags asks for files that were removed long ago.
    async fn unless_removed(&self, file: FileRef, offset: u64, error: Error) -> Error {
        if !matches!(error, Error::Lost(_)) {
            return error;
        }
        if let Err(unknown) = self.catch_up().await {
            return unknown;
        }
        let is_listed = self.0.client.read(|state| state.files().is_on_members(file.sha256));
        if is_listed && self.0.inventory.lock().note_lost(file, offset) {
            tracing::warn!(sha256 = %file.sha256, offset, "{error}: upload it again, or remove it");
        }
        error
    }
}

/// The result of work that a task does for several callers.
pub(super) async fn outcome_of(mut outcome: Outcome) -> Result<(), Error> {
    let ended = outcome.wait_for(Option::is_some).await.ok().and_then(|ended| ended.clone());
    ended.unwrap_or_else(|| Err(Error::Unavailable("this node is shutting down".to_owned())))
}
