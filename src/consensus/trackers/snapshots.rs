//! Whether snapshots can be written and read, and whether one is being sent to a member.

use std::io;
use std::time::{Duration, Instant};

use ciro_base::clock;
use parking_lot::{Mutex, MutexGuard};

/// How long a member may take to continue with the log after a snapshot, or to resume a transfer.
const GO_ON_LIMIT: Duration = Duration::from_secs(10);

/// Failures to write or read snapshots, until the next one is written or installed.
#[derive(Default)]
pub(crate) struct Snapshots(Mutex<Failures>);

#[derive(Default)]
struct Failures {
    unwritten: Option<String>,
    damaged: Option<String>,
    succeeded: Option<Instant>,
}

impl Snapshots {
    fn failures(&self) -> MutexGuard<'_, Failures> {
        self.0.lock()
    }

    /// Records that no snapshot can be written.
    pub fn mark_failed(&self, why: impl Into<String>) {
        self.failures().unwritten = Some(why.into());
    }

    /// Records that the newest snapshot, as of `since`, can not be read: none is sent until there is another. False
    /// if that was known, or a new snapshot was written meanwhile.
    pub fn mark_damaged(&self, since: Instant, error: &io::Error) -> bool {
        let mut failures = self.failures();
        let news = failures.damaged.is_none() && failures.succeeded.is_none_or(|at| at < since);
        if news {
            failures.damaged = Some(format!("the newest snapshot is damaged: {error}"));
        }
        news
    }

    /// Records that there is a new snapshot.
    pub fn mark_written(&self) {
        *self.failures() = Failures { succeeded: Some(clock::instant()), ..Failures::default() };
    }

    /// Why no snapshot can be sent.
    pub fn damaged(&self) -> Option<String> {
        self.failures().damaged.clone()
    }

    /// Why this node should not lead.
    pub fn problem(&self) -> Option<String> {
        let failures = self.failures();
        failures.damaged.as_ref().or(failures.unwritten.as_ref()).cloned()
    }
}

/// Tracks whether snapshots are being sent to members.
#[derive(Default)]
pub(crate) struct Sends(Mutex<Sent>);

#[derive(Default)]
struct Sent {
    running: usize,
    /// When the last transfer ended, successfully or not.
    ended: Option<Instant>,
}

impl Sends {
    /// Whether a snapshot is being sent, or was within [`GO_ON_LIMIT`].
    pub fn are_recent(&self) -> bool {
        let sent = self.sent();
        sent.running > 0 || sent.ended.is_some_and(|at| at.elapsed() < GO_ON_LIMIT)
    }

    pub fn begin(&self) -> Sending<'_> {
        self.sent().running += 1;
        Sending(self)
    }

    fn sent(&self) -> MutexGuard<'_, Sent> {
        self.0.lock()
    }
}

/// A running transfer; it ends when this is dropped.
pub(crate) struct Sending<'a>(&'a Sends);

impl Drop for Sending<'_> {
    fn drop(&mut self) {
        let mut sent = self.0.sent();
        sent.running -= 1;
        sent.ended = Some(clock::instant());
    }
}
