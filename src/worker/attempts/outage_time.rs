//! The time in which an attempt only waits for the cluster: without a connection before its program starts, and in tries
//! to store a checkpoint that fail after its program has ended.
//!
//! Invariant: that time is in no duration that the worker reports, so no client pays for it.

use std::sync::OnceLock;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

const STEP: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub struct OutageTime {
    program_end: OnceLock<Instant>,
    total: Mutex<Duration>,
}

impl OutageTime {
    /// Counts until it is dropped.
    pub async fn count(&self, is_cut_off: impl Fn() -> bool) -> ! {
        loop {
            tokio::time::sleep(STEP).await;
            if is_cut_off() {
                *self.total.lock() += STEP;
            }
        }
    }

    pub fn note_program_end(&self, now: Instant) {
        self.program_end.get_or_init(|| now);
    }

    /// Counts the part of a wait that is after the program's end.
    pub fn add(&self, began: Instant, now: Instant) {
        if let Some(end) = self.program_end.get() {
            *self.total.lock() += now.saturating_duration_since(began.max(*end));
        }
    }

    pub fn subtract_from(&self, elapsed: Duration) -> Duration {
        elapsed.saturating_sub(*self.total.lock())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_saves_are_free_only_after_the_program_has_ended() {
        let (outage, start) = (OutageTime::default(), ciro_base::clock::instant());
        let at = |secs| start + Duration::from_secs(secs);
        outage.add(at(10), at(25));
        outage.note_program_end(at(30));
        outage.add(at(25), at(40));
        outage.add(at(40), at(175));
        assert_eq!(outage.subtract_from(Duration::from_secs(176)), Duration::from_secs(31));
    }
}
