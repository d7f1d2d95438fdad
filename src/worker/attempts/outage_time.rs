//! The time in which an attempt only waits for the end of an outage: for its files, or to store its last checkpoint.
//!
//! Invariant: that time is in no duration that the worker reports, so no client pays for it.

use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

const STEP: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub struct OutageTime {
    is_program_running: AtomicBool,
    total: Mutex<Duration>,
}

impl OutageTime {
    pub fn set_program_running(&self, is_running: bool) {
        self.is_program_running.store(is_running, Ordering::Relaxed);
    }

    /// Counts until it is dropped.
    pub async fn count(&self, is_cut_off: impl Fn() -> bool) -> Infallible {
        loop {
            tokio::time::sleep(STEP).await;
            if !self.is_program_running.load(Ordering::Relaxed) && is_cut_off() {
                *self.total.lock() += STEP;
            }
        }
    }

    pub fn subtract_from(&self, elapsed: Duration) -> Duration {
        elapsed.saturating_sub(*self.total.lock())
    }
}
