//! Each node keeps its copies equal to the list: it copies what is missing or damaged, and looks for damage.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ciro_base::clock;
use ciro_blobs::blob_store::{self, BLOCK};
use ciro_domain::files::{FileRef, Place};
use ciro_domain::{Digest, State};
use futures::{StreamExt as _, stream};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::{Error, Files};

/// Longest and shortest pause between two comparisons with the list.
const COMPARE_EVERY: Duration = Duration::from_secs(5);
const COMPARE_PAUSE: Duration = Duration::from_millis(200);

/// Interval of checks whether the node has caught up after its start.
const START_POLL: Duration = Duration::from_millis(10);

/// Files that are copied at once. New uploads get the other downloads.
const COPIES_MAX: usize = 4;

/// All copies are read at the start and then at this interval, with a pause after each block: 5 MB/s.
const VERIFY_EVERY: Duration = Duration::from_secs(86_400);
const VERIFY_PAUSE: Duration = Duration::from_millis(50);

/// How long a lost file is not asked for again without a reason.
const LOST_FOR: Duration = Duration::from_secs(3_600);

#[derive(Default)]
pub(super) struct Progress {
    woken: Notify,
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
}

impl Files {
    /// Compares the directory with the leader's list for the first time, and then decides whose it is. `found`: the
    /// files that it had at the start.
    pub(super) async fn take_stock(self, found: Vec<Digest>) {
        while !self.0.client.status().ready {
            sleep(START_POLL).await;
        }
        self.0.inventory.lock().note_log_caught_up(clock::instant());
        while self.catch_up().await.is_err() {
            sleep(COMPARE_PAUSE).await;
        }
        self.compare(true).await;
        self.0.repair.wake();
        self.0.client.wait_until(|state| state.cluster_id() != 0).await;
        tokio::join!(self.claim_directory(&found), self.end_first_copies());
    }

    async fn claim_directory(&self, found: &[Digest]) {
        let state = self.0.client.view();
        let is_any_listed = found.iter().any(|sha256| state.files().is_on_members(*sha256));
        let (cluster, stored) = (state.origin(), found.len());
        drop(state);
        loop {
            let files = self.clone();
            let claim = move || files.0.disk.directory.claim(cluster, stored, is_any_listed);
            match self.0.tasks.spawn_blocking(claim).await {
                Ok(Ok(Ok(()))) => return self.0.is_directory_own.store(true, Ordering::Relaxed),
                Ok(Ok(Err(why))) => return drop(self.0.refusal.send_replace(Some(why))),
                Ok(Err(error)) => drop(self.0.disk.failed(error.into())),
                Err(_) => return,
            }
            sleep(COMPARE_EVERY).await;
        }
    }

    async fn end_first_copies(&self) {
        while self.0.inventory.lock().makes_first_copies(clock::instant()) {
            sleep(COMPARE_PAUSE).await;
        }
        if let Err(error) = self.0.disk.directory.note_first_copies_ended() {
            tracing::debug!(%error, "the next start waits for copies again");
        }
    }

    /// Updates the inventory. Returns the state that it was compared with. `is_current`: the node has caught up.
    async fn compare(&self, is_current: bool) -> std::sync::Arc<State> {
        // Otherwise the result of an older state could replace that of a newer one.
        let _turn = self.0.comparing.lock().await;
        let (files, state) = (self.clone(), self.0.client.view());
        let compare = {
            let state = state.clone();
            move || {
                files.forget_removed_objects(&state);
                let lacking = files.lacking(&state);
                files.0.inventory.lock().compare(lacking, is_current);
            }
        };
        let _ = self.0.tasks.spawn_blocking(compare).await;
        state
    }

    fn lacking(&self, state: &State) -> BTreeMap<Digest, u64> {
        let on_members = state.files().after(None).filter(|(_, file)| file.place == Place::Members);
        let listed = on_members.map(|(key, file)| FileRef { sha256: key.sha256, size: file.size });
        listed.filter(|file| !self.0.disk.has(*file)).map(|file| (file.sha256, file.size)).collect()
    }

    fn forget_removed_objects(&self, state: &State) {
        if !self.0.lost_objects.lock().is_empty() {
            let objects = state.files().after(None).filter_map(|(_, file)| match file.place {
                Place::Bucket(object) => Some(object),
                Place::Members | Place::Parts => None,
            });
            let listed: BTreeSet<_> = objects.collect();
            self.0.lost_objects.lock().retain(|object| listed.contains(object));
        }
    }

    pub(super) async fn copy_missing(self) {
        let (progress, mut lost_asked_at) = (&self.0.repair, clock::instant());
        loop {
            let state = self.compare(false).await;
            // A member that leaves may be the only one with a file that counts as lost.
            let lost_too = state.members().in_flight().is_some() || lost_asked_at.elapsed() > LOST_FOR;
            let (index, wanted) = (state.applied(), self.0.inventory.lock().to_copy(lost_too).collect::<Vec<_>>());
            drop(state);
            if lost_too {
                lost_asked_at = clock::instant();
            }
            let is_complete = tokio::select! {
                is_complete = self.copy_all(wanted) => is_complete,
                never = self.keep_comparing() => never,
            };
            if is_complete {
                progress.complete_through.store(index, Ordering::Relaxed);
            }
            sleep(COMPARE_PAUSE).await;
            let _ = timeout(COMPARE_EVERY, progress.woken.notified()).await;
        }
    }

    /// Keeps the inventory current while copies take long.
    async fn keep_comparing(&self) -> bool {
        loop {
            sleep(COMPARE_EVERY).await;
            self.compare(false).await;
        }
    }

    /// False if a file is still to be copied.
    async fn copy_all(&self, wanted: Vec<FileRef>) -> bool {
        let copy = |file: FileRef| async move {
            let copied = self.copy(file, None).await;
            let copied = copied.inspect_err(|error| tracing::debug!(sha256 = %file.sha256, %error, "file not copied"));
            matches!(copied, Ok(()) | Err(Error::Lost(_)))
        };
        let settled = stream::iter(wanted).map(copy).buffer_unordered(COPIES_MAX);
        settled.fold(true, |all, is_settled| std::future::ready(all && is_settled)).await
    }

    /// Copies a file that counted as lost, because some member has it.
    pub(super) fn ask_again(&self, sha256: Digest) {
        if self.0.inventory.lock().ask_again(sha256) {
            self.0.repair.wake();
        }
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
