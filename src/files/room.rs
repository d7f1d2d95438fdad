//! Room on this node's disk: copies that the cluster does not list are deleted, and spare files go before a new one is
//! refused. Also watches whether the disk can be written.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use ciro_base::clock;
use ciro_blobs::blob_store::BlobWriter;
use ciro_domain::Digest;
use ciro_domain::files::FileCommand;
use tokio::time::sleep;

use super::{Error, Files};

const WATCH_EVERY: Duration = Duration::from_secs(1);

/// Pause before a disk that has failed is tried again.
const RETRY_WRITING_AFTER: Duration = Duration::from_secs(5);

impl Files {
    pub(super) async fn delete_unnamed(self) {
        loop {
            sleep(self.0.options.copy_grace / 4).await;
            self.0.uploads.drop_abandoned();
            self.delete_past_grace().await;
        }
    }

    async fn delete_past_grace(&self) {
        if !self.0.is_directory_own.load(Ordering::Relaxed) {
            return;
        }
        let (at, files) = (clock::instant(), self.clone());
        let unnamed = self.0.tasks.spawn_blocking(move || files.unnamed(files.0.disk.past_grace(at))).await;
        let Some(unnamed) = unnamed.ok().filter(|unnamed| !unnamed.is_empty()) else { return };
        if self.catch_up().await.is_ok() {
            let files = self.clone();
            let delete = move || files.unnamed(unnamed).into_iter().for_each(|sha256| files.0.disk.delete(sha256, at));
            let _ = self.0.tasks.spawn_blocking(delete).await;
        }
    }

    fn unnamed(&self, mut digests: Vec<Digest>) -> Vec<Digest> {
        if !digests.is_empty() {
            let state = self.0.client.view();
            digests.retain(|sha256| !state.files().is_on_members(*sha256));
        }
        digests
    }

    pub(super) async fn draft(&self, size: u64) -> Result<BlobWriter, Error> {
        self.make_room(size).await?;
        self.0.disk.draft(size).await
    }

    /// Evicts spare files if that makes room for `bytes`. A copy that is still in its grace makes it only later.
    pub(super) async fn make_room(&self, bytes: u64) -> Result<(), Error> {
        let disk = &self.0.disk;
        if disk.shortfall(bytes)? == 0 {
            return Ok(());
        }
        let _turn = self.0.making_room.lock().await;
        let files = self.clone();
        let unnamed_bytes = move || {
            let blobs = &files.0.disk.blobs;
            files.unnamed(blobs.digests()).iter().filter_map(|sha256| blobs.size(sha256)).sum::<u64>()
        };
        // These go by themselves, so a second try evicts no more files for them.
        let going = self.0.tasks.spawn_blocking(unnamed_bytes).await.unwrap_or(0);
        let lacking = disk.shortfall(bytes)?.saturating_sub(going);
        if lacking > 0 {
            if self.0.client.read(|state| state.spare_on_members(lacking).is_none()) {
                return disk.check_room(bytes);
            }
            tracing::info!(bytes = lacking, "evicting spare files, because this node's disk has no room");
            self.commit(FileCommand::Evict { bytes: lacking }).await?;
        }
        self.delete_past_grace().await;
        disk.check_room(bytes)
    }

    /// Tells Raft whether this node can store files, so that it leads only if it can, or no other node can.
    pub(super) async fn watch_disk(self) {
        let mut tried_at = clock::instant();
        loop {
            if self.0.disk.failure().is_none() {
                tried_at = clock::instant();
            } else if tried_at.elapsed() > RETRY_WRITING_AFTER {
                let files = self.clone();
                let _ = self.0.tasks.spawn_blocking(move || files.0.disk.try_writing()).await;
                tried_at = clock::instant();
            }
            self.report_problem();
            clock::tick(WATCH_EVERY).await;
        }
    }

    /// Returns since when this node cannot store files.
    pub(super) fn report_problem(&self) -> Option<Instant> {
        let (problem, mut since) = (self.0.disk.problem(), self.0.problem_since.lock());
        *since = problem.as_ref().map(|_| since.unwrap_or_else(clock::instant));
        self.0.client.record_files_problem(problem);
        *since
    }
}
