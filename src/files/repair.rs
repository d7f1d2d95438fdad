//! Each node keeps its copies equal to the list: it copies what is missing, deletes the rest, and looks for damage.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ciro_base::clock;
use ciro_blobs::blob_store::{self, BLOCK};
use ciro_domain::Digest;
use ciro_domain::files::{FileRef, Place};
use futures::{StreamExt as _, stream};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::{Error, Files};

/// Longest and shortest pause between two comparisons with the list.
const COMPARE_EVERY: Duration = Duration::from_secs(5);
const COMPARE_PAUSE: Duration = Duration::from_millis(200);

/// Files that are copied at once. New uploads get the other downloads.
const COPIES_MAX: usize = 4;

/// All copies are read at the start and then at this interval, with a pause after each block: 5 MB/s.
const VERIFY_EVERY: Duration = Duration::from_secs(86_400);
const VERIFY_PAUSE: Duration = Duration::from_millis(50);

/// How long a lost file is not asked for again.
const LOST_FOR: Duration = Duration::from_secs(3_600);

#[derive(Default)]
pub(super) struct Progress {
    woken: Notify,
    missing: AtomicU64,
    lost: Mutex<BTreeSet<Digest>>,
    complete_through: AtomicU64,
}

impl Progress {
    pub fn wake(&self) {
        self.woken.notify_one();
    }

    /// The log index of the newest state whose files this node had, except those that are lost.
    pub fn complete_through(&self) -> u64 {
        self.complete_through.load(Ordering::Relaxed)
    }

    /// Missing and lost files.
    pub fn counts(&self) -> (u64, u64) {
        (self.missing.load(Ordering::Relaxed), self.lost.lock().len() as u64)
    }
}

impl Files {
    pub(super) async fn copy_missing(self) {
        let (progress, mut cleared) = (&self.0.repair, clock::instant());
        loop {
            if cleared.elapsed() > LOST_FOR {
                progress.lost.lock().clear();
                cleared = clock::instant();
            }
            let files = self.clone();
            let Ok((index, missing)) = self.0.tasks.spawn_blocking(move || files.missing()).await else { return };
            // One that is just being uploaded is no reason for an alarm.
            if missing.len() > COPIES_MAX {
                progress.missing.store(missing.len() as u64, Ordering::Relaxed);
            }
            let copies = stream::iter(missing).map(|file| self.repair(file)).buffer_unordered(COPIES_MAX);
            let failed = copies.filter(|is_settled| std::future::ready(!is_settled)).count().await;
            progress.missing.store(failed as u64, Ordering::Relaxed);
            if failed == 0 {
                progress.complete_through.store(index, Ordering::Relaxed);
            }
            sleep(COMPARE_PAUSE).await;
            let _ = timeout(COMPARE_EVERY, progress.woken.notified()).await;
        }
    }

    /// The applied index, and the files that this node lacks. Also forgets lost files that are back or removed.
    fn missing(&self) -> (u64, BTreeSet<(Digest, u64)>) {
        let (state, was_lost) = (self.0.client.view(), self.0.repair.lost.lock().clone());
        let (mut missing, mut absent) = (BTreeSet::new(), BTreeSet::new());
        for (key, file) in state.files().after(None) {
            if self.0.disk.has(FileRef { sha256: key.sha256, size: file.size }) {
                continue;
            } else if was_lost.contains(&key.sha256) {
                absent.insert(key.sha256);
            } else if file.place == Place::Members {
                missing.insert((key.sha256, file.size));
            }
        }
        self.0.repair.lost.lock().retain(|sha256| absent.contains(sha256) || !was_lost.contains(sha256));
        (state.applied(), missing)
    }

    /// False if the file is still to be copied.
    async fn repair(&self, (sha256, size): (Digest, u64)) -> bool {
        let Err(error) = self.copy(FileRef { sha256, size }, None).await else { return true };
        tracing::debug!(%sha256, %error, "file not copied");
        // A node that lags asks for files that were removed long ago.
        let is_lost = matches!(error, Error::Lost(_)) && self.catch_up().await.is_ok();
        if is_lost && self.0.client.read(|state| state.files().is_on_members(sha256)) {
            self.note_if_lost(sha256, &error);
        }
        is_lost
    }

    pub(super) fn note_if_lost(&self, sha256: Digest, error: &Error) {
        if matches!(error, Error::Lost(_)) && self.0.repair.lost.lock().insert(sha256) {
            tracing::warn!(%sha256, "{error}: upload it again, or remove it");
        }
    }

    pub(super) async fn delete_unnamed(self) {
        loop {
            sleep(self.0.options.copy_grace / 4).await;
            self.0.uploads.drop_abandoned();
            let (at, files) = (clock::instant(), self.clone());
            let Ok(unnamed) = self.0.tasks.spawn_blocking(move || files.unnamed(files.0.disk.past_grace(at))).await
            else {
                return;
            };
            if !unnamed.is_empty() && self.catch_up().await.is_ok() {
                let files = self.clone();
                let delete =
                    move || files.unnamed(unnamed).into_iter().for_each(|sha256| files.0.disk.delete(sha256, at));
                let _ = self.0.tasks.spawn_blocking(delete).await;
            }
        }
    }

    fn unnamed(&self, mut digests: Vec<Digest>) -> Vec<Digest> {
        if !digests.is_empty() {
            let state = self.0.client.view();
            digests.retain(|sha256| !state.files().is_on_members(*sha256));
        }
        digests
    }

    pub(super) async fn verify_copies(self) {
        loop {
            for sha256 in self.0.disk.blobs.digests() {
                for (offset, length) in blob_store::parts(0..self.0.disk.blobs.size(&sha256).unwrap_or(0), BLOCK) {
                    if self.read_own(sha256, offset, length).await.is_err() {
                        break;
                    }
                    sleep(VERIFY_PAUSE).await;
                }
            }
            sleep(VERIFY_EVERY).await;
        }
    }
}
