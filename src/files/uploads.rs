//! Uploads that are under way on this node. One that broke continues at its offset, until the node restarts.
//!
//! Requests of one owner for the same file share an upload: each adds the bytes that are still missing.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ciro_base::{caller, clock};
use ciro_blobs::blob_store::BlobWriter;
use ciro_domain::access::Caller;
use ciro_domain::files::{FileCommand, FileKey, FileRef, Kind};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::download::outcome_of;
use super::{Error, Files};

/// Most uploads on a node, and of one owner. At the limit the one that has been idle longest is dropped.
const UPLOADS_MAX: usize = 256;
const OWNER_UPLOADS_MAX: usize = 64;

/// Time without a request after which an upload is dropped.
const IDLE_MAX: Duration = Duration::from_secs(3_600);

#[derive(Default)]
pub(super) struct Uploads(Mutex<All>);

/// By file and size.
type All = BTreeMap<(FileKey, u64), Arc<Shared>>;

struct Shared {
    key: FileKey,
    size: u64,
    /// The bytes received, and when the last ones were.
    progress: Mutex<(u64, Instant)>,
    /// `None` before the first byte, and after the end.
    draft: tokio::sync::Mutex<Option<BlobWriter>>,
    /// Whether all bytes are there, and a task stores the file.
    is_complete: Mutex<bool>,
    outcome: watch::Sender<Option<Result<(), Error>>>,
}

impl Shared {
    fn received(&self) -> u64 {
        self.progress.lock().0
    }
}

/// No request and no task uses the upload.
fn is_idle(upload: &Arc<Shared>) -> bool {
    Arc::strong_count(upload) == 1
}

fn drop_idlest(all: &mut All, is_eligible: impl Fn(&FileKey) -> bool) -> Result<(), Error> {
    let idle = all.iter().filter(|((key, _), upload)| is_eligible(key) && is_idle(upload));
    let idlest = idle.min_by_key(|(_, upload)| upload.progress.lock().1).map(|(id, _)| *id);
    all.remove(&idlest.ok_or(Error::Busy)?);
    Ok(())
}

impl Uploads {
    pub fn received(&self, key: FileKey, size: u64) -> u64 {
        self.0.lock().get(&(key, size)).map_or(0, |upload| upload.received())
    }

    pub fn drop_abandoned(&self) {
        let is_abandoned = |upload: &Arc<Shared>| is_idle(upload) && upload.progress.lock().1.elapsed() > IDLE_MAX;
        self.0.lock().retain(|_, upload| !is_abandoned(upload));
    }

    fn end(&self, upload: &Arc<Shared>, outcome: Result<(), Error>) {
        self.0.lock().retain(|_, other| !Arc::ptr_eq(other, upload));
        upload.outcome.send_replace(Some(outcome));
    }

    fn join(&self, key: FileKey, size: u64, offset: u64) -> Result<Arc<Shared>, Error> {
        let mut all = self.0.lock();
        match all.get(&(key, size)) {
            // The bytes that a broken request left may be wrong ones.
            Some(upload) if offset == 0 && is_idle(upload) => drop(all.remove(&(key, size))),
            Some(upload) if offset <= upload.received() => return Ok(Arc::clone(upload)),
            Some(upload) => return Err(Error::Offset(upload.received())),
            None if offset > 0 => return Err(Error::Offset(0)),
            None => {}
        }
        let is_own_limit = all.keys().filter(|(other, _)| other.owner == key.owner).count() >= OWNER_UPLOADS_MAX;
        if is_own_limit || all.len() >= UPLOADS_MAX {
            drop_idlest(&mut all, |other| !is_own_limit || other.owner == key.owner)?;
        }
        let (progress, outcome) = (Mutex::new((0, clock::instant())), watch::Sender::new(None));
        let upload = Shared { key, size, progress, draft: Default::default(), is_complete: Mutex::new(false), outcome };
        Ok(Arc::clone(all.entry((key, size)).or_insert(Arc::new(upload))))
    }

    /// Drops idle uploads of the owner, until the sizes of its other ones are within `bytes`.
    fn make_room(&self, key: FileKey, bytes: u64) -> Result<(), Error> {
        let (mut all, is_other) = (self.0.lock(), |other: &FileKey| other.owner == key.owner && *other != key);
        while all.keys().filter(|(other, _)| is_other(other)).map(|(_, size)| size).sum::<u64>() > bytes {
            drop_idlest(&mut all, is_other)?;
        }
        Ok(())
    }
}

impl Files {
    /// Begins or continues an upload whose draft is on this node.
    pub(super) async fn local_upload(&self, key: FileKey, size: u64, offset: u64) -> Result<LocalUpload, Error> {
        self.check_room(key, size, offset).await?;
        Ok(LocalUpload { files: self.clone(), shared: self.0.uploads.join(key, size, offset)?, position: offset })
    }

    pub(super) async fn check_room(&self, key: FileKey, size: u64, offset: u64) -> Result<(), Error> {
        let quotas = self.0.client.read(|state| state.room_for_file(key, size).map(|_| state.files().quotas()))?;
        self.0.uploads.make_room(key, quotas.total_bytes.saturating_sub(size))?;
        self.make_room(size.saturating_sub(offset)).await
    }
}

/// One request's part in an upload.
pub struct LocalUpload {
    files: Files,
    shared: Arc<Shared>,
    position: u64,
}

impl LocalUpload {
    pub fn received(&self) -> u64 {
        self.shared.received()
    }

    /// Adds the next bytes. The caller keeps them within the file's size.
    ///
    /// # Errors
    ///
    /// The disk is full or has failed. Then the upload has ended.
    pub async fn write(&mut self, bytes: &[u8]) -> Result<(), Error> {
        let mut slot = self.shared.draft.lock().await;
        let known = usize::try_from(self.received() - self.position).unwrap_or(usize::MAX);
        let new = bytes.get(known..).unwrap_or_default();
        self.position += bytes.len() as u64;
        if new.is_empty() {
            return Ok(());
        }
        let written = async {
            let draft = self.take_draft(&mut slot).await?;
            self.files.0.disk.write(slot.insert(draft), new).await
        };
        if let Err(error) = written.await {
            *slot = None;
            self.files.0.uploads.end(&self.shared, Err(error.clone()));
            return Err(error);
        }
        *self.shared.progress.lock() = (self.position, clock::instant());
        Ok(())
    }

    async fn take_draft(&self, slot: &mut Option<BlobWriter>) -> Result<BlobWriter, Error> {
        match slot.take() {
            Some(draft) => Ok(draft),
            None if self.received() == 0 => self.files.0.disk.draft(self.shared.size).await,
            None => Err(Error::Offset(0)),
        }
    }

    /// Waits until the file has its entry; call it when all bytes are there. The work goes on without the caller.
    ///
    /// # Errors
    ///
    /// See [`Error`].
    pub async fn finish(self, caller: Option<Caller>) -> Result<(), Error> {
        let outcome = self.shared.outcome.subscribe();
        if !std::mem::replace(&mut *self.shared.is_complete.lock(), true) {
            let tasks = self.files.0.tasks.clone();
            tasks.spawn_until_stopped("files-store", async move {
                let stored = match caller {
                    Some(caller) => caller::scope(caller, self.store()).await,
                    None => self.store().await,
                };
                self.files.0.uploads.end(&self.shared, stored);
            });
        }
        outcome_of(outcome).await
    }

    async fn store(&self) -> Result<(), Error> {
        let Shared { key, size, .. } = *self.shared;
        let draft = self.take_draft(&mut *self.shared.draft.lock().await).await?;
        self.files.0.disk.keep(draft, key.sha256).await?;
        self.files.0.inventory.lock().note_copied(key.sha256);
        let put = |copies| FileCommand::Put { key, size, kind: Kind::Upload, copies };
        self.files.store(FileRef { sha256: key.sha256, size }, put).await
    }
}
