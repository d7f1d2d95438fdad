//! The only reader of time.
//!
//! Wall time is for people and for the log; it may jump. Durations are measured
//! with [`instant`], which does not. The domain is told the time, see
//! [`ciro_domain::basics::time`].

use std::sync::LazyLock;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use ciro_domain::Timestamp;
use uuid::Uuid;

/// Wall-clock time, now. 0 if the clock is before 1970.
#[expect(clippy::disallowed_methods, reason = "this file is the one reader of time")]
pub fn now() -> Timestamp {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Timestamp(u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX))
}

/// Monotonic time, now.
#[expect(clippy::disallowed_methods, reason = "this file is the one reader of time")]
pub fn instant() -> Instant {
    Instant::now()
}

/// The next multiple of `period`, counted from one instant for the whole process.
///
/// Waking a process costs more than most periodic checks do. Tasks that wait for these ticks wake together if one
/// period is a multiple of the other.
pub fn next_tick(period: Duration) -> Instant {
    static FIRST: LazyLock<Instant> = LazyLock::new(instant);
    let first = *FIRST;
    let now = instant();
    now + until_tick(now.saturating_duration_since(first), period)
}

/// Waits for the [`next_tick`], so at most for `period`.
pub async fn tick(period: Duration) {
    tokio::time::sleep(next_tick(period).saturating_duration_since(instant())).await;
}

fn until_tick(elapsed: Duration, period: Duration) -> Duration {
    let past = elapsed.as_nanos().checked_rem(period.as_nanos()).unwrap_or(0);
    period.saturating_sub(Duration::from_nanos(u64::try_from(past).unwrap_or(u64::MAX)))
}

/// A new unique id (UUIDv7). Ids sort by the time at which they were made.
#[expect(clippy::disallowed_methods, reason = "this file is the one reader of time")]
pub fn uuid() -> Uuid {
    Uuid::now_v7()
}

/// Pauses between retries: doubled after each failure up to a maximum, with up to 50 % jitter.
#[derive(Clone, Debug)]
pub struct Backoff {
    first: Duration,
    longest: Duration,
    failures: u32,
}

impl Backoff {
    pub fn new(first: Duration, longest: Duration) -> Self {
        Self { first, longest, failures: 0 }
    }

    /// Failures since the last success.
    pub fn failures(&self) -> u32 {
        self.failures
    }

    /// Starts again with the shortest pause, after a success.
    pub fn reset(&mut self) {
        self.failures = 0;
    }

    /// Counts a failure and waits.
    pub async fn pause(&mut self) {
        tokio::time::sleep(self.next_pause()).await;
    }

    /// Counts a failure, and returns the time to wait.
    pub fn next_pause(&mut self) -> Duration {
        let length = self.first.saturating_mul(1 << self.failures.min(16)).min(self.longest);
        self.failures = self.failures.saturating_add(1);
        length.mul_f64(rand::random_range(0.5..=1.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticks_of_different_periods_fall_together() {
        let until = |elapsed, period| until_tick(Duration::from_millis(elapsed), Duration::from_millis(period));
        assert_eq!([until(1_930, 100), until(1_930, 200), until(1_930, 1_000)].map(|left| left.as_millis()), [70; 3]);
        assert_eq!(until(2_000, 100).as_millis(), 100, "a task that runs at a tick waits for the next");
        assert_eq!(until(5, 0), Duration::ZERO);
    }

    #[test]
    fn pauses_double_up_to_the_maximum_and_start_again_after_a_success() {
        let millis = Duration::from_millis;
        let mut backoff = Backoff::new(millis(100), millis(500));
        for length in [100, 200, 400, 500, 500] {
            let pause = backoff.next_pause();
            assert!((millis(length / 2)..=millis(length)).contains(&pause), "{pause:?} of {length} ms");
        }
        backoff.reset();
        assert!(backoff.next_pause() <= millis(100) && backoff.failures() == 1);
    }
}
