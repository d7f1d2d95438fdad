//! The last save of a run, if the cluster has not taken it at once. It outlasts the worker's process.
//!
//! Its archive is among the worker's outputs, and its request is a file in the directory of checkpoints.
//!
//! Invariant: the attempt's report is held in the outbox while that file exists, since it ends the right to save.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use ciro_base::tasks::Tasks;
use ciro_base::wire::proto::mesh::v1::SaveCheckpoint;
use ciro_base::{files, wire};
use ciro_blobs::blob_store::{self, BlobStore, Pin};
use ciro_blobs::checkpoint::Packed;
use ciro_domain::files::FileRef;

use super::{Archive, Checkpoints, FAILURES_MAX, NOTICE_FAILURES_MAX, Offer, Store, within_limit};
use crate::attempts::running_attempts::Key;
use crate::executor::Attempt;

const EXTENSION: &str = "last";
const READ_BYTES: u64 = 1 << 20;

pub(crate) struct LastSave {
    pub key: Key,
    /// A save, or the notice that it has failed.
    request: SaveCheckpoint,
    /// `None` after a restart. A stop waits for a save that has a clone of [`Checkpoints::attempts`].
    attempt: Option<(Attempt, Arc<()>)>,
}

impl Store {
    /// Those that an earlier process has left. Blocks.
    pub fn last_saves(&self) -> Vec<LastSave> {
        let paths = self.directory.read_dir().into_iter().flatten().flatten().map(|entry| entry.path());
        let read = |path: PathBuf| {
            let request: SaveCheckpoint = wire::decode(std::fs::read(path).ok()?.into())?;
            Some(LastSave { key: wire::parse_attempt(request.attempt.as_ref())?, request, attempt: None })
        };
        paths.filter(|path| path.extension().is_some_and(|it| it == EXTENSION)).filter_map(read).collect()
    }

    fn request_path(&self, (job, attempt): Key) -> PathBuf {
        self.directory.join(format!("{job}-{attempt}.{EXTENSION}"))
    }

    /// `None` if `outputs` lacks the archive.
    fn offer_kept(&self, save: &SaveCheckpoint, outputs: &BlobStore) -> Option<(Arc<Offer>, Pin)> {
        let file = wire::file_from_proto(save.file.as_ref()?)?;
        let pin = outputs.pin(&file.sha256)?;
        let parts: Vec<FileRef> = save.parts.iter().filter_map(wire::file_from_proto).collect();
        let places = parts.iter().scan(0, |end, part| {
            *end += part.size;
            Some((part.sha256, *end - part.size..*end))
        });
        let places = places.collect();
        Some((self.publish(Offer { archive: Archive::Kept(outputs.clone()), file, parts, places }), pin))
    }
}

impl Checkpoints {
    /// Writes the request to the disk. If that fails, only this process can deliver it.
    pub(super) async fn postpone(&self, work: &Attempt, request: SaveCheckpoint) -> LastSave {
        let (path, bytes) = (self.store.request_path(work.key), wire::encode(&request));
        if let Ok(Err(error)) = Tasks::new().spawn_blocking(move || files::replace(&path, &bytes)).await {
            tracing::warn!(job = %work.key.0, attempt = work.key.1, %error, "cannot note the last save on the disk");
        }
        LastSave { key: work.key, request, attempt: Some((work.clone(), Arc::clone(&self.attempts))) }
    }

    /// Returns true when the cluster has the files, or knows why it has not. Returns false if the worker stops before.
    pub async fn deliver(&self, last: LastSave, outputs: &BlobStore) -> bool {
        let LastSave { key: key @ (job, attempt), request, .. } = &last;
        let kept = self.store.offer_kept(request, outputs);
        let failure = loop {
            let why = match &kept {
                _ if request.is_last => request.failure.clone(),
                None => "the worker has not kept it for so long".to_owned(),
                Some(_) => match self.ask(request, FAILURES_MAX, None, || false).await {
                    Ok(_) => break None,
                    Err(why) => why,
                },
            };
            let notice = SaveCheckpoint {
                attempt: request.attempt.clone(),
                number: request.number,
                failure: within_limit(why),
                is_last: true,
                kept: kept.as_ref().map(|(offer, _)| wire::file_to_proto(offer.file)).or(request.kept.clone()),
                ..SaveCheckpoint::default()
            };
            // A cluster that cannot record the notice either has an outage.
            if self.ask(&notice, NOTICE_FAILURES_MAX, None, || false).await.is_ok() {
                break Some(notice.failure);
            } else if self.is_stopping.load(Ordering::Relaxed) {
                tracing::warn!(%job, attempt, "the last save will be sent after the next start");
                return false;
            }
        };
        // If the file stays, the next start repeats the request, which is harmless.
        let _ = tokio::fs::remove_file(self.store.request_path(*key)).await;
        match (failure, &last.attempt) {
            (None, _) => {
                tracing::info!(%job, attempt, number = request.number, "checkpoint stored");
                drop(kept.map(|(_, pin)| pin.last_use()));
            }
            (Some(_), _) if request.is_last => {}
            (Some(why), Some((work, _))) => {
                super::tell_failure(work, request.number, &why);
                self.count_unsaved(work, &why);
            }
            (Some(why), None) => tracing::warn!(%job, attempt, why, "checkpoint not stored"),
        }
        true
    }
}

/// Writes an archive among the worker's outputs.
pub(super) async fn keep(archive: &Arc<Packed>, outputs: &BlobStore) -> Result<FileRef, blob_store::Error> {
    // A write that must fail would first evict the outputs of other jobs.
    if blob_store::footprint(archive.size()) > outputs.limit() {
        return Err(blob_store::Error::Full(outputs.limit()));
    }
    let mut draft = outputs.draft().await?;
    for (offset, length) in blob_store::parts(0..archive.size(), READ_BYTES) {
        let archive = Arc::clone(archive);
        let read = Tasks::new().spawn_blocking(move || archive.read(offset..offset + u64::from(length))).await;
        draft.write(&read.map_err(io::Error::other)??).await?;
    }
    draft.keep().await.map(|(sha256, size)| FileRef { sha256, size })
}
