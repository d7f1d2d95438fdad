//! Keeps all that a worker stores within its owner's limit, and leaves the owner a part of the disk.
//!
//! This module measures, and frees what it can. [`super::disk_room`] decides from the measurement which jobs fit, and how
//! large the cache may be.
//!
//! Invariant: it removes only cached files, clients' caches, images that this worker has pulled, and outputs that a coordinator has just
//! declared as not needed. The key, reports, last saves and the files of running attempts stay. The copies that saves
//! make never count against a job.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ciro_base::tasks::Tasks;
use ciro_base::{clock, wire};
use ciro_blobs::blob_store::BlobStore;
use ciro_blobs::checkpoint::is_checkpoint;
use ciro_domain::{Digest, Timestamp};
use parking_lot::Mutex;

use super::client_caches::{self, ClientCaches};
use super::job_logs::JobLogs;
use super::shared_files::SharedFiles;
use crate::attempts::running_attempts::{Key, key_in_name};
use crate::cluster::coordinator_client::CoordinatorClient;
use crate::cluster::outbox::Outbox;
use crate::executor::{ContainerType, LastSave, remove_tree, tree_bytes, work_directory};
use crate::machine;
use crate::owner::status::DiskUsage;

/// The pause between two measurements: at least this, and this many times as long as the last one took.
const PAUSE_MIN: Duration = Duration::from_secs(2);
const PAUSE_FACTOR: u32 = 20;
/// The part of the disk that stays free. Coordinators give no jobs to a worker whose disk is nearly full.
const FREE_PERCENT: u64 = 6;
/// A node may not know of a younger output yet.
const OUTPUT_KNOWN_MS: u64 = 60_000;

/// The directories with nothing but caches.
const CACHES: [&str; 4] = ["inputs", "shared", "modules", client_caches::DIRECTORY];

pub(crate) struct Disk {
    pub data_dir: PathBuf,
    pub limit: Option<u64>,
    pub cache: BlobStore,
    pub shared: Arc<SharedFiles>,
    pub client_caches: ClientCaches,
    pub outputs: BlobStore,
    pub logs: JobLogs,
    pub containers: Option<ContainerType>,
    pub state: State,
}

#[derive(Default)]
pub(crate) struct State {
    measured: Mutex<Measured>,
    /// The bytes in the directory of each attempt, at that measurement.
    attempts: Mutex<Vec<(u64, Key)>>,
    /// The bytes of each last save. They never change, so each is measured once.
    last_saves: Mutex<BTreeMap<Key, u64>>,
    /// The bytes that a skipped job has lacked.
    wanted: AtomicU64,
}

#[derive(Clone, Copy, Default)]
pub(crate) struct Measured {
    pub usage: DiskUsage,
    /// The owner's limit, or else the size of the disk.
    pub capacity_bytes: u64,
    /// The attempt that has taken the worker beyond its limit.
    pub too_large: Option<Key>,
}

impl Disk {
    pub fn measured(&self) -> Measured {
        *self.state.measured.lock()
    }

    /// The bytes in the directories of these attempts, at the last measurement.
    pub fn bytes_of(&self, keys: &[Key]) -> u64 {
        self.state.attempts.lock().iter().filter(|(_, key)| keys.contains(key)).map(|(bytes, _)| bytes).sum()
    }

    /// Asks for this many more bytes for jobs, at the cost of outputs and images.
    pub fn want(&self, bytes: u64) {
        self.state.wanted.store(bytes, Ordering::Relaxed);
    }

    /// Blocks.
    pub fn measure(&self) {
        let of = |name: &str| tree_bytes(&[self.data_dir.join(name)], u64::MAX).unwrap_or(0);
        let (mut attempts, copies) = (self.attempts(), of("checkpoints"));
        let caches = self.client_caches.measure(&Vec::from_iter(attempts.iter().map(|(_, key)| *key)));
        let own_bytes = attempts.iter().map(|(bytes, _)| bytes).chain(caches.lent.iter().map(|(bytes, _)| bytes));
        let mut usage = DiskUsage {
            cache_bytes: self.cache.used(),
            client_caches_bytes: caches.idle_bytes,
            jobs_bytes: own_bytes.sum::<u64>() + copies,
            last_saves_bytes: self.last_saves_bytes(),
            outputs_bytes: self.outputs.used(),
            images_bytes: self.containers.as_ref().map_or(0, |it| it.pulled.bytes()),
            other_bytes: self.logs.bytes() + of("modules") + of("outbox"),
            limit_bytes: self.limit,
            for_jobs_bytes: u64::MAX,
        };
        let space = machine::used_and_free_bytes(&self.data_dir);
        let by_disk = space
            .map(|(used, free)| (free + usage.of_caches_and_jobs()).saturating_sub((used + free) / 100 * FREE_PERCENT));
        let by_limit = self.limit.map(|limit| limit.saturating_sub(usage.kept_bytes()));
        usage.for_jobs_bytes = by_disk.into_iter().chain(by_limit).min().unwrap_or(u64::MAX);
        self.state.attempts.lock().clone_from(&attempts);
        for (bytes, key) in &mut attempts {
            *bytes += caches.lent.iter().filter(|(_, keys)| keys.contains(key)).map(|(lent, _)| lent).sum::<u64>();
        }
        let returned: u64 = caches.lent.iter().filter(|(_, keys)| keys.is_empty()).map(|(bytes, _)| bytes).sum();
        let mut measured = self.state.measured.lock();
        // After the first measurement beyond the limit, the cache and the rest get their chance to shrink.
        let excess = usage.excess().min(measured.usage.excess()).saturating_sub(copies + returned + caches.idle_bytes);
        let largest = attempts.into_iter().max().filter(|(bytes, _)| excess > 0 && *bytes >= excess);
        let capacity_bytes = self.limit.into_iter().chain(space.map(|(used, free)| used + free)).min();
        let too_large = largest.map(|(_, key)| key);
        *measured = Measured { usage, capacity_bytes: capacity_bytes.unwrap_or(u64::MAX), too_large };
    }

    fn attempts(&self) -> Vec<(u64, Key)> {
        let entries = work_directory(&self.data_dir).read_dir().into_iter().flatten().flatten();
        let sized = |entry: std::fs::DirEntry| {
            let key = key_in_name(&entry.file_name())?;
            Some((tree_bytes(&[entry.path()], u64::MAX).unwrap_or(0), key))
        };
        entries.filter_map(sized).collect()
    }

    fn last_saves_bytes(&self) -> u64 {
        let mut known = self.state.last_saves.lock();
        let measure = |save: &LastSave| tree_bytes(&[save.outputs()], u64::MAX).unwrap_or(0);
        let sized = |save: LastSave| (save.key, known.get(&save.key).copied().unwrap_or_else(|| measure(&save)));
        let saves = LastSave::all(&work_directory(&self.data_dir)).into_iter().filter(LastSave::has_files);
        *known = saves.map(sized).collect();
        known.values().sum()
    }

    async fn measure_and_shrink(self: &Arc<Self>) {
        let disk = Arc::clone(self);
        let step = move || {
            disk.shared.make_room(0);
            disk.measure();
            let usage = disk.measured().usage;
            if disk.client_caches.free(usage.of_caches_and_jobs().saturating_sub(usage.for_jobs_bytes)) > 0 {
                disk.measure();
            }
        };
        let _ = Tasks::new().spawn_blocking(step).await;
    }
}

/// The disk, with what it needs to know that an output may go.
#[derive(Clone)]
pub(crate) struct Cleaner {
    pub disk: Arc<Disk>,
    pub client: CoordinatorClient,
    pub outbox: Outbox,
}

impl Cleaner {
    /// Runs until the task is cancelled.
    pub async fn watch(self) {
        loop {
            let began = clock::instant();
            self.disk.measure_and_shrink().await;
            let (pause, usage) = (PAUSE_MIN.max(began.elapsed() * PAUSE_FACTOR), self.disk.measured().usage);
            let wanted = self.disk.state.wanted.swap(0, Ordering::Relaxed);
            // A job that could not fit anyway costs nothing.
            let wanted = if wanted <= usage.outputs_bytes + usage.images_bytes { wanted } else { 0 };
            self.free(wanted.max(usage.excess().saturating_sub(usage.cache_bytes))).await;
            tokio::time::sleep(pause).await;
        }
    }

    /// Removes all that no running job needs, and that can be had again.
    pub async fn clear(&self) {
        let Disk { shared, cache, .. } = &*self.disk;
        shared.sweep(Duration::ZERO);
        cache.digests().iter().for_each(|digest| cache.discard(digest));
        let disk = Arc::clone(&self.disk);
        let _ = Tasks::new().spawn_blocking(move || disk.client_caches.free(u64::MAX)).await;
        self.free(u64::MAX).await;
        self.disk.measure_and_shrink().await;
    }

    async fn free(&self, bytes: u64) {
        if bytes == 0 {
            return;
        }
        let before = self.disk.outputs.used();
        self.remove_stored_outputs().await;
        let lacking = bytes.saturating_sub(before.saturating_sub(self.disk.outputs.used()));
        if let Some(containers) = &self.disk.containers {
            containers.pulled.free(&containers.engine, lacking).await;
        }
    }

    async fn remove_stored_outputs(&self) -> Option<()> {
        let known_until = Timestamp(clock::now().0.saturating_sub(OUTPUT_KNOWN_MS));
        if self.disk.outputs.stored_before(known_until).is_empty() || !self.outbox.is_empty() {
            return None;
        }
        let needed = self.client.inquire(true).await.ok()??.needed_outputs?;
        let needed: BTreeSet<Digest> = needed.sha256.iter().filter_map(|digest| wire::digest(digest)).collect();
        // Listed again, because a job may have written the same output meanwhile.
        let spare = self.disk.outputs.stored_before(known_until).into_iter().filter(|digest| !needed.contains(digest));
        // A worker of 0.7.0 has kept its last saves here. The cluster lacks those, and does not list them.
        let is_kept = |digest: &Digest| self.disk.outputs.pin(digest).is_some_and(|pin| is_checkpoint(&pin.path()));
        spare.filter(|digest| !is_kept(digest)).for_each(|digest| self.disk.outputs.discard(&digest));
        Some(())
    }
}

/// Removes the caches of a worker that does not run. The caller must hold the lock on the directory.
pub(crate) fn remove_caches(data_dir: &Path) -> std::io::Result<()> {
    CACHES.iter().map(|name| data_dir.join(name)).filter(|path| path.exists()).try_for_each(|path| remove_tree(&path))
}
