//! What passes between the saves of an attempt and the part of the worker that sends them.

use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use ciro_blobs::checkpoint::Packed;
use tokio::sync::{mpsc, oneshot};

use super::copy_room::CopyRoom;
use super::run_end::Ended;

/// What an attempt hands to [`crate::files::checkpoints`].
#[derive(Debug)]
pub enum Saved {
    /// The stamp of the outputs that the attempt starts from.
    Start(u64),
    Checkpoint(Checkpoint),
    /// The cause, and what helps.
    Failed(String),
}

#[derive(Debug)]
pub struct Checkpoint {
    pub archive: Arc<Packed>,
    /// The attempt's run time until it was packed.
    pub used: Duration,
    pub left_out: Vec<PathBuf>,
    pub occasion: Occasion,
    pub done: oneshot::Sender<Outcome>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Occasion {
    /// An interval has passed, or the program is stopped.
    Usual,
    /// The leader would preempt the attempt.
    Requested,
    /// The program has succeeded, and its result is too small for these outputs.
    Final,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The cluster has these outputs, or they are empty.
    Stored,
    Failed,
    /// A requested save was not tried, because the attempt would have no saves left for its end.
    TooOften,
}

/// Where the checkpoints of an attempt go.
#[derive(Clone, Debug)]
pub struct Destination {
    pub queue: mpsc::Sender<Saved>,
    pub began: Instant,
    pub stage: PathBuf,
    pub max_bytes: u64,
    /// Set if a success needs its final checkpoint. Otherwise it waits for no save.
    pub has_final: Arc<AtomicBool>,
    pub room: Arc<CopyRoom>,
    /// Set at the end of a run.
    pub last: Arc<OnceLock<Ended>>,
}
