//! The copy of one of a job's files, which lives as long as something reads from it.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Removed with the last copy in it.
#[derive(Debug)]
pub(super) struct Directory(pub PathBuf);

/// Removed when neither the stage nor an archive has it, or when its room is needed.
#[derive(Debug)]
pub(super) struct Copy {
    pub directory: Arc<Directory>,
    pub number: u64,
    pub size: u64,
    pub is_executable: bool,
    /// Shared by all copies that were made since the stage last gave up its room.
    pub is_released: Arc<AtomicBool>,
}

impl Copy {
    pub fn path(&self) -> PathBuf {
        self.directory.0.join(self.number.to_string())
    }

    pub fn is_released(&self) -> bool {
        self.is_released.load(Ordering::Relaxed)
    }
}

// What cannot be removed goes at the worker's next start.
impl Drop for Copy {
    fn drop(&mut self) {
        let _ = fs::remove_file(self.path());
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.0);
    }
}
