//! The directory that each client keeps on this worker between its jobs, for models and compiled kernels.
//!
//! ```text
//! caches/CLIENT-NUMBER    CLIENT is a digest of the name. Only the highest number is lent to further jobs.
//! ```
//!
//! Invariants
//!
//! * A cache is lent only to jobs of its client.
//! * It is removed whole, and never while a job has it.
//! * The caches that jobs bring along take at most half of the room for jobs, since they cannot give way to a job's files.

use std::cmp::Reverse;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use ciro_base::clock;
use ciro_domain::Digest;
use parking_lot::Mutex;

use crate::attempts::running_attempts::Key;
use crate::executor::{ClientCache, remove_tree, tree_bytes};

pub(crate) const DIRECTORY: &str = "caches";
/// The extension of a cache that is being removed.
const REMOVED: &str = "removed";

struct Entry {
    cache: Arc<ClientCache>,
    client: String,
    number: u64,
    /// At the last measurement, and whether a job may have changed it since.
    bytes: u64,
    is_changed: bool,
    used_at: SystemTime,
    /// The attempts that may have it now.
    attempts: Vec<Key>,
}

impl Entry {
    fn is_lent(&self) -> bool {
        Arc::strong_count(&self.cache) > 1
    }
}

pub(crate) struct ClientCaches {
    root: PathBuf,
    entries: Mutex<Vec<Entry>>,
}

#[derive(Default)]
pub(crate) struct Sizes {
    /// Of the caches that no job has.
    pub idle_bytes: u64,
    /// The others, each with its attempts.
    pub lent: Vec<(u64, Vec<Key>)>,
}

impl ClientCaches {
    /// Blocks.
    pub fn open(data_dir: &Path) -> Self {
        let root = std::path::absolute(data_dir).unwrap_or_else(|_| data_dir.to_owned()).join(DIRECTORY);
        let mut entries = Vec::new();
        for found in root.read_dir().into_iter().flatten().flatten() {
            let name = found.file_name().to_string_lossy().into_owned();
            let Some((client, Ok(number))) = name.split_once('-').map(|(client, number)| (client, number.parse()))
            else {
                remove(&found.path());
                continue;
            };
            let used_at = found.metadata().and_then(|about| about.modified()).unwrap_or(SystemTime::UNIX_EPOCH);
            let cache = Arc::new(ClientCache(found.path()));
            let client = client.to_owned();
            entries.push(Entry { cache, client, number, bytes: 0, is_changed: true, used_at, attempts: vec![] });
        }
        Self { root, entries: Mutex::new(entries) }
    }

    /// With `is_fresh`, an empty cache takes the place of the client's. `room` is that for all jobs and caches.
    pub fn lend(&self, name: &str, attempt: Key, is_fresh: bool, room: u64) -> Arc<ClientCache> {
        let client = hex::encode(&Digest::of(name.as_bytes()).0[..16]);
        let mut entries = self.entries.lock();
        let lent_bytes: u64 = entries.iter().filter(|entry| entry.is_lent()).map(|entry| entry.bytes).sum();
        let fits = |entry: &Entry| entry.is_lent() || entry.bytes <= (room / 2).saturating_sub(lent_bytes);
        let newest = entries.iter_mut().filter(|entry| entry.client == client).max_by_key(|entry| entry.number);
        let last_number = newest.as_ref().map_or(0, |entry| entry.number);
        match newest.filter(|_| !is_fresh) {
            Some(entry) if fits(entry) => {
                entry.is_changed = true;
                entry.attempts.push(attempt);
                return Arc::clone(&entry.cache);
            }
            Some(entry) => {
                tracing::info!(client = name, entry.bytes, room, "a client's cache is too large, and is emptied")
            }
            None => {}
        }
        // By the time, since a cache of this client may be on its way out.
        let number = clock::now().0.max(last_number + 1);
        let cache = Arc::new(ClientCache(self.root.join(format!("{client}-{number}"))));
        let (used_at, attempts) = (SystemTime::UNIX_EPOCH, vec![attempt]);
        entries.push(Entry {
            cache: Arc::clone(&cache),
            client,
            number,
            bytes: 0,
            is_changed: true,
            used_at,
            attempts,
        });
        cache
    }

    /// Also removes the caches that fresh ones have replaced. `running` are the attempts that have not ended. Blocks.
    pub fn measure(&self, running: &[Key]) -> Sizes {
        while let Some(replaced) = self.take_idle(true) {
            remove(&replaced.cache.0);
        }
        let changed = self.entries.lock().iter().filter(|it| it.is_changed).map(|it| it.cache.0.clone()).collect();
        let measured: Vec<(u64, PathBuf)> = measure_all(changed);
        let mut sizes = Sizes::default();
        for entry in self.entries.lock().iter_mut() {
            let found = measured.iter().find(|(_, path)| *path == entry.cache.0);
            entry.bytes = found.map_or(entry.bytes, |(bytes, _)| *bytes);
            if !entry.attempts.is_empty() {
                note_use(entry);
            }
            if entry.is_lent() {
                entry.attempts.retain(|key| running.contains(key));
                sizes.lent.push((entry.bytes, entry.attempts.clone()));
            } else {
                entry.is_changed &= found.is_none();
                entry.attempts.clear();
                sizes.idle_bytes += entry.bytes;
            }
        }
        sizes
    }

    /// Removes the caches that were unused longest, until they have freed `bytes`. Returns what they have. Blocks.
    pub fn free(&self, bytes: u64) -> u64 {
        let mut freed = 0;
        while freed < bytes
            && let Some(entry) = self.take_idle(false)
        {
            freed += if entry.is_changed { bytes_in(&entry.cache.0) } else { entry.bytes };
            remove(&entry.cache.0);
        }
        freed
    }

    fn take_idle(&self, only_replaced: bool) -> Option<Entry> {
        let mut entries = self.entries.lock();
        let is_replaced = |old: &Entry| entries.iter().any(|new| new.client == old.client && new.number > old.number);
        let idle = entries.iter().enumerate().filter(|(_, it)| !it.is_lent() && (!only_replaced || is_replaced(it)));
        let (first, _) = idle.min_by_key(|(_, it)| (Reverse(is_replaced(it)), it.used_at))?;
        Some(entries.swap_remove(first))
    }
}

fn bytes_in(directory: &Path) -> u64 {
    tree_bytes(&[directory.to_owned()], u64::MAX).unwrap_or(0)
}

fn measure_all(directories: Vec<PathBuf>) -> Vec<(u64, PathBuf)> {
    directories.into_iter().map(|directory| (bytes_in(&directory), directory)).collect()
}

/// The directory's own time tells the worker's next process.
fn note_use(entry: &mut Entry) {
    entry.used_at = SystemTime::UNIX_EPOCH + std::time::Duration::from_millis(clock::now().0);
    let _ = File::open(&entry.cache.0).and_then(|directory| directory.set_modified(entry.used_at));
}

/// A part of a cache must never pass for all of it.
fn remove(directory: &Path) {
    let removed = directory.with_extension(REMOVED);
    match fs::rename(directory, &removed).and_then(|()| remove_tree(&removed)) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            tracing::warn!(path = %directory.display(), %error, "cannot remove a client's cache");
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use ciro_domain::JobId;

    use super::*;

    const KEY: Key = (JobId([1; 16]), 1);

    fn filled(caches: &ClientCaches, client: &str, is_fresh: bool) -> Arc<ClientCache> {
        let cache = caches.lend(client, KEY, is_fresh, u64::MAX);
        fs::create_dir_all(&cache.0).unwrap();
        fs::write(cache.0.join("model"), [1; 8_192]).unwrap();
        caches.measure(&[KEY]);
        std::thread::sleep(std::time::Duration::from_millis(2));
        cache
    }

    #[test]
    fn the_cache_that_was_unused_longest_goes_first_and_one_in_use_never() {
        let directory = tempfile::tempdir().unwrap();
        let caches = ClientCaches::open(directory.path());
        let in_use = filled(&caches, "ann", false);
        let [ben, cy] = ["ben", "cy"].map(|client| filled(&caches, client, false).0.clone());
        caches.measure(&[]);
        drop(filled(&caches, "cy", false));
        assert_eq!(caches.measure(&[KEY]).lent.len(), 1);
        assert!(caches.free(1) >= 8_192 && !ben.exists() && cy.exists());
        caches.free(u64::MAX);
        assert!(in_use.0.join("model").exists() && !cy.exists());
    }

    #[test]
    fn the_caches_that_jobs_bring_along_leave_half_of_the_room() {
        let directory = tempfile::tempdir().unwrap();
        let caches = ClientCaches::open(directory.path());
        let [ann, ben] = ["ann", "ben"].map(|client| filled(&caches, client, false).0.clone());
        let room = caches.measure(&[]).idle_bytes;
        let lent = ["ann", "ann", "ben"].map(|client| caches.lend(client, KEY, false, room));
        assert!(lent[0].0 == ann && lent[1].0 == ann && lent[2].0 != ben);
    }

    #[test]
    fn a_fresh_cache_replaces_the_old_one_when_its_last_job_has_ended() {
        let directory = tempfile::tempdir().unwrap();
        let caches = ClientCaches::open(directory.path());
        let (old, fresh) = (filled(&caches, "ann", false), filled(&caches, "ann", true));
        assert!(old.0.exists() && old.0 != fresh.0 && caches.lend("ben", KEY, false, u64::MAX).0 != fresh.0);
        let restarted = ClientCaches::open(directory.path());
        assert!(restarted.measure(&[]).idle_bytes >= 8_192 && !old.0.exists());
        assert_eq!(restarted.lend("ann", KEY, false, u64::MAX).0, fresh.0);
    }
}
