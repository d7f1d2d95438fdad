//! The time in which an attempt only waits for the cluster: without a connection before its program starts, and all
//! the time after the end of a program with checkpoints, in which its last ones are sent.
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

    /// `elapsed` has ended at `now`.
    pub fn subtract_from(&self, elapsed: Duration, now: Instant) -> Duration {
        let after_end = self.program_end.get().map_or(Duration::ZERO, |end| now.saturating_duration_since(*end));
        elapsed.saturating_sub(*self.total.lock()).saturating_sub(after_end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_after_the_end_of_the_program_is_free() {
        let (outage, start) = (OutageTime::default(), ciro_base::clock::instant());
        let paid_secs =
            |secs| outage.subtract_from(Duration::from_secs(secs), start + Duration::from_secs(secs)).as_secs();
        assert_eq!(paid_secs(10), 10);
        outage.note_program_end(start + Duration::from_secs(12));
        assert_eq!(paid_secs(35), 12);
    }
}
