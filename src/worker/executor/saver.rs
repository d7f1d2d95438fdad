//! Packs the checkpoints of one attempt, for commands and containers alike.
//!
//! Invariants
//!
//! * `outputs` is read only while the job is paused, or after it has ended.
//! * Nothing is packed after a signal has killed the job, since any file may be half written.
//! * At intervals, the next checkpoint is packed only when the last one is stored or given up.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use ciro_base::clock;
use ciro_blobs::checkpoint::Listing;
use ciro_blobs::outputs::Outputs;
use tokio::sync::{mpsc, oneshot};

use super::pausable::Pausable;
use super::workspace::AttemptDir;
use super::{Attempt, procfs};
use crate::running_attempts::Cause;

/// A checkpoint on its way to the cluster.
#[derive(Debug)]
pub struct Packed {
    pub archive: std::fs::File,
    /// The attempt's run time until it was packed.
    pub used: Duration,
    /// Dropped if the checkpoint is given up.
    pub stored: oneshot::Sender<()>,
}

/// Where the checkpoints of an attempt go, and when the attempt began.
#[derive(Clone, Debug)]
pub struct Destination {
    pub queue: mpsc::Sender<Packed>,
    pub began: Instant,
}

/// Does nothing for a job without checkpoints.
pub(super) struct Saver<'a> {
    work: &'a Attempt,
    place: &'a AttemptDir,
    /// The directory, and the path by which the job knows it.
    outputs: (PathBuf, PathBuf),
    max_bytes: u64,
    /// The last archive that this attempt has packed, with its stamp and the end of its copy.
    archive: Option<PathBuf>,
    stamp: Option<u64>,
    copy: Option<oneshot::Receiver<()>>,
    /// The files that were open for writing at the last pause.
    open: BTreeSet<PathBuf>,
    has_named_open_file: bool,
}

impl Cause {
    /// Whether the cluster may still take a checkpoint of an attempt that is stopped for this reason.
    pub(super) fn allows_saving(self) -> bool {
        matches!(self, Self::Cancelled | Self::Stopping)
    }
}

/// Whether a program has ended by itself. Shells and engines report a signal as a code above 128.
pub(super) fn is_own_exit(code: Option<i32>) -> bool {
    code.is_some_and(|code| !(129..=192).contains(&code))
}

impl<'a> Saver<'a> {
    pub fn new(work: &'a Attempt, place: &'a AttemptDir, outputs: (PathBuf, PathBuf), max_bytes: u64) -> Self {
        Self {
            work,
            place,
            outputs,
            max_bytes,
            archive: None,
            stamp: None,
            copy: None,
            open: BTreeSet::new(),
            has_named_open_file: false,
        }
    }

    /// Saves at the job's interval until `run` ends.
    pub async fn during<T>(&mut self, job: &mut impl Pausable, run: impl Future<Output = T>) -> T {
        tokio::pin!(run);
        let Some(every) = self.work.extras.save_every else { return run.await };
        loop {
            tokio::select! {
                biased;
                end = &mut run => return end,
                _ = async { tokio::join!(tokio::time::sleep(every), self.until_copied()) } => {}
            }
            self.save_paused(job).await;
        }
    }

    async fn until_copied(&mut self) {
        if let Some(copy) = &mut self.copy
            && copy.await.is_err()
        {
            self.stamp = None;
        }
        self.copy = None;
    }

    pub async fn save_paused(&mut self, job: &mut impl Pausable) {
        if self.work.extras.save_every.is_some() {
            let saved = async { self.save(job.pause().await?, BTreeSet::new()).await }.await;
            job.resume().await;
            self.report(saved);
        }
    }

    /// For a job that has ended by itself. If it `was_stopped`, a child that was writing then may have been killed.
    pub async fn save_ended(&mut self, was_stopped: bool) {
        if self.work.extras.save_every.is_some() {
            let doubtful = Some(std::mem::take(&mut self.open)).filter(|_| was_stopped);
            let saved = self.save(vec![], doubtful.unwrap_or_default()).await;
            self.report(saved);
        }
    }

    fn report(&self, saved: Result<(), String>) {
        if let Err(why) = saved {
            self.work.tell(&format!("a checkpoint was not packed: {why}"));
        }
    }

    async fn save(&mut self, pids: Vec<i32>, doubtful: BTreeSet<PathBuf>) -> Result<(), String> {
        if self.copy.as_ref().is_some_and(|copy| !copy.is_empty()) {
            self.until_copied().await;
        }
        let listing = self.list(pids, doubtful).await?;
        self.note_open(&listing.open);
        // A copy that has not succeeded yet may still fail.
        if self.stamp == Some(listing.stamp) && self.copy.is_none() {
            return Ok(());
        }
        let (extras, stamp, max_bytes) = (&self.work.extras, listing.stamp, self.max_bytes);
        let previous = self.archive.clone().or_else(|| extras.checkpoint_file.as_ref().map(|pin| pin.path()));
        let path = self.place.scratch(&format!(".{:032x}.tar", rand::random::<u128>()));
        let to = path.clone();
        let packed = self.blocking(move || listing.pack(previous.as_deref(), &to, max_bytes)).await?;
        let Some((archive, destination)) = packed.zip(extras.checkpoints_to.as_ref()) else { return Ok(()) };
        let (stored, copy) = oneshot::channel();
        (self.stamp, self.copy) = (Some(stamp), Some(copy));
        if let Some(older) = self.archive.replace(path) {
            // Otherwise it goes with the attempt's directory.
            let _ = tokio::fs::remove_file(older).await;
        }
        let used = clock::instant().saturating_duration_since(destination.began);
        destination.queue.try_send(Packed { archive, used, stored }).map_err(|error| error.to_string())
    }

    async fn list(&self, pids: Vec<i32>, doubtful: BTreeSet<PathBuf>) -> Result<Listing, String> {
        let ((root, seen_as), max_bytes) = (self.outputs.clone(), self.max_bytes);
        let disk = self.place.directory.clone();
        let written = self.blocking(move || procfs::written_inodes(&pids, &disk)).await?;
        let is_open = move |name: &Path, inode| written.contains(&inode) || doubtful.contains(name);
        self.blocking(move || {
            Listing::of(&Outputs { root: &root, seen_as: &seen_as, max_bytes, leaves_out_large: false }, is_open)
        })
        .await
    }

    /// Tells the client once about a file that is open at two pauses in a row.
    fn note_open(&mut self, open: &BTreeSet<PathBuf>) {
        if let Some(name) = open.intersection(&self.open).next().filter(|_| !self.has_named_open_file) {
            self.work.tell(&format!("{name:?} is not saved while it is open for writing"));
            self.has_named_open_file = true;
        }
        self.open.clone_from(open);
    }

    async fn blocking<T: Send + 'static, E: ToString>(
        &self,
        step: impl FnOnce() -> Result<T, E> + Send + 'static,
    ) -> Result<T, String> {
        let done = self.place.write(|_| step().map_err(|error| error.to_string())).await;
        done.map_err(|error| error.to_string())?
    }
}
