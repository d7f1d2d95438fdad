//! The room in a store: its limit, and room for files that lie elsewhere.

use std::sync::atomic::Ordering;

use ciro_domain::{Digest, Timestamp};

use super::{BlobStore, Error, footprint};

/// Counts towards the store's limit until it is dropped.
#[derive(Debug)]
pub struct Reserved {
    blobs: BlobStore,
    bytes: u64,
}

impl BlobStore {
    pub fn limit(&self) -> u64 {
        self.0.max_bytes.load(Ordering::Relaxed)
    }

    /// Files beyond a lower limit go at the next write or sweep.
    pub fn set_limit(&self, bytes: u64) {
        self.0.max_bytes.store(bytes, Ordering::Relaxed);
    }

    /// The disk space of all files and reservations.
    pub fn used(&self) -> u64 {
        self.lock().used
    }

    pub fn stored_before(&self, time: Timestamp) -> Vec<Digest> {
        self.lock().by_age.iter().take_while(|(since, _)| *since < time).map(|(_, digest)| *digest).collect()
    }

    /// # Errors
    ///
    /// The store is full.
    pub fn reserve(&self, bytes: u64) -> Result<Reserved, Error> {
        self.grow(bytes).map(|()| Reserved { blobs: self.clone(), bytes })
    }

    /// Whether this many bytes fit, if necessary in place of files that are not pinned.
    pub fn could_take(&self, bytes: u64) -> bool {
        let index = self.lock();
        let mut lacking = index.used.saturating_add(bytes).saturating_sub(self.limit());
        let mut removable = index.files.values().filter(|entry| entry.pins == 0);
        while lacking > 0 {
            let Some(entry) = removable.next() else { return false };
            lacking = lacking.saturating_sub(footprint(entry.size));
        }
        true
    }
}

impl Drop for Reserved {
    fn drop(&mut self) {
        self.blobs.lock().used -= self.bytes;
    }
}
