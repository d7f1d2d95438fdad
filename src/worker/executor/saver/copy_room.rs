//! The room on the worker's disk for the copies that saves make of running jobs' files.
//!
//! Invariant: copies get only room that no job needs. They are not made without it, and are deleted when jobs grow into it.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use ciro_blobs::checkpoint::Need;
use tokio::sync::watch;

use crate::machine;

#[derive(Debug)]
pub struct CopyRoom {
    /// The bytes that are left within the worker's limits. `None` if its jobs and their copies exceed them.
    spare: watch::Sender<Option<u64>>,
    /// The free space that the last skipped save has lacked although the limits allowed it. The cache has it.
    lacking: AtomicU64,
}

impl Default for CopyRoom {
    fn default() -> Self {
        Self { spare: watch::Sender::new(Some(u64::MAX)), lacking: AtomicU64::new(0) }
    }
}

impl CopyRoom {
    pub fn set_spare(&self, bytes: Option<u64>) {
        self.spare.send_if_modified(|spare| std::mem::replace(spare, bytes) != bytes);
    }

    pub fn lacking_bytes(&self) -> u64 {
        self.lacking.load(Ordering::Relaxed)
    }

    /// Whether the copies fit on the disk of `directory`. Blocks.
    pub(super) fn fits(&self, need: Need, directory: &Path) -> bool {
        if need.more == 0 {
            return true;
        } else if self.spare.borrow().is_none_or(|spare| spare < need.more) {
            return false;
        }
        // The spare bytes were measured some seconds ago.
        let free = machine::used_and_free_bytes(directory).map_or(u64::MAX, |(_, free)| free);
        let lacking = need.more.saturating_add(need.largest).saturating_sub(free);
        self.lacking.store(lacking, Ordering::Relaxed);
        lacking == 0
    }

    /// Calls `release` each time that the jobs come to need the room of the copies.
    pub(super) async fn on_shortage<Released: Future>(&self, release: impl Fn() -> Released) -> ! {
        let mut spare = self.spare.subscribe();
        loop {
            // The sender is in `self`, so these cannot fail.
            drop(spare.wait_for(Option::is_none).await);
            drop(release().await);
            drop(spare.wait_for(Option::is_some).await);
        }
    }
}
