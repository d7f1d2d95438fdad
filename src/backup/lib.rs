//! Backups: the replicated state at one log index, written to a file and read back.
//!
//! Any node can take a backup. It writes a frozen view of the state as a stream and at a limited rate, so that `apply`
//! and memory are hardly affected. [`mod@format`] defines the file format, [`mod@write`] writes backups, [`read`]
//! checks and reads them, and [`schedule`] takes them regularly. Starting a cluster from a backup is up to `consensus`
//! (the log) and `domain::restore` (the state).
//!
//! Invariants
//!
//! * The content of a file is used only after the SHA-256 of the whole file was checked. A file with a section that
//!   this build does not know can be inspected but not restored, since the restored state would be incomplete.
//! * At most [`TOGETHER`] requested backups and one scheduled backup run at a time, so slow readers do not delay the
//!   schedule. None holds its view for longer than [`write::LONGEST`].
//!
//! Deliberately absent: encryption and remote storage. The file is as confidential as the jobs in it.

pub mod files;
pub mod format;
pub mod header;
pub mod read;
pub mod schedule;
#[cfg(test)]
mod tests;
pub mod write;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use ciro_domain::Timestamp;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Requested backups that may run at the same time.
pub const TOGETHER: usize = 2;

/// The section with the state.
pub const STATE: &str = "state";
/// The section with the archive segments that the state refers to, one after the other: finished jobs that are no
/// longer in memory. It exists only if there are any. The header lists lost segments.
pub const ARCHIVE: &str = "archive";
/// The section with the [`header::Header`].
pub const HEADER: &str = "header";

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("read or write backup")]
    Io(#[from] std::io::Error),
    #[error("it is not a backup of ciro-coordinator")]
    Foreign,
    #[error("it is incomplete: the file ends after {0} bytes")]
    CutShort(u64),
    #[error("it is damaged: {0}")]
    Damaged(String),
    #[error("it has format {found}, this build reads up to {known}: use a newer version of ciro-coordinator")]
    Format { found: u32, known: u32 },
    #[error("its state has format {found}, this build reads {known}: restore it with the version that wrote it")]
    StateFormat { found: u32, known: u32 },
    #[error("it has a section {0:?} that this build cannot restore: use a newer version of ciro-coordinator")]
    Section(String),
}

/// Settings for scheduled backups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Schedule {
    pub directory: PathBuf,
    pub every: Duration,
    /// Number of this node's files to keep.
    pub keep: usize,
    /// Disk space that a backup must leave free, in bytes.
    pub leave_free: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// Bytes of state per second, before they are compressed.
    pub bytes_per_sec: u64,
    /// `None` if backups are taken on request only.
    pub schedule: Option<Schedule>,
}

impl Default for Options {
    fn default() -> Self {
        Self { bytes_per_sec: 32 << 20, schedule: None }
    }
}

/// A completed backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Done {
    pub at: Timestamp,
    pub index: u64,
    pub bytes: u64,
    /// Number of archive segments that are missing, because no member had them. Not known for a backup found at the
    /// start.
    pub lost_segments: usize,
}

/// The status of scheduled backups.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct View {
    pub scheduled: bool,
    /// The last successful backup, possibly found at the start.
    pub last: Option<Done>,
    pub taken: u64,
    pub failed: u64,
    /// Why the last backup failed. `None` after a success.
    pub error: Option<String>,
}

/// Options, status and concurrency limit of backups. Cheap to clone.
#[derive(Clone)]
pub struct BackupService {
    pub options: Arc<Options>,
    slots: Arc<Semaphore>,
    view: Arc<Mutex<View>>,
}

impl BackupService {
    pub fn new(options: Options) -> Self {
        let view = View { scheduled: options.schedule.is_some(), ..View::default() };
        Self { options: Arc::new(options), slots: Arc::new(Semaphore::new(TOGETHER)), view: Arc::new(Mutex::new(view)) }
    }

    /// A slot for a requested backup; `None` while all are in use.
    pub fn try_place(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.slots).try_acquire_owned().ok()
    }

    pub fn view(&self) -> View {
        self.view.lock().clone()
    }

    fn note(&self, change: impl FnOnce(&mut View)) {
        change(&mut self.view.lock());
    }
}
