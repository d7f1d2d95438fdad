//! Room in a store for files that lie elsewhere.

use super::{BlobStore, Error, footprint};

/// Counts towards the store's limit until it is dropped.
#[derive(Debug)]
pub struct Reserved {
    blobs: BlobStore,
    bytes: u64,
}

impl BlobStore {
    /// # Errors
    ///
    /// The store is full.
    pub fn reserve(&self, bytes: u64) -> Result<Reserved, Error> {
        self.grow(bytes).map(|()| Reserved { blobs: self.clone(), bytes })
    }

    /// Whether this many bytes fit, if necessary in place of files that are not pinned.
    pub fn could_take(&self, bytes: u64) -> bool {
        let index = self.lock();
        let mut lacking = index.used.saturating_add(bytes).saturating_sub(self.0.max_bytes);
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
