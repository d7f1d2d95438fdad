//! Bandwidth limit for bulk data between members, so that snapshots and segments do not delay log entries.
//!
//! A node has one [`RateLimiter`] for everything that it sends and fetches, however many members lag behind.

use std::time::{Duration, Instant};

use ciro_base::clock;
use ciro_base::pace::Pace;
use parking_lot::Mutex;

/// How far transfers may run ahead of the rate after a pause.
const BURST: Duration = Duration::from_millis(50);

/// Delays callers that report transferred bytes.
pub(super) struct RateLimiter {
    bytes_per_sec: f64,
    pace: Mutex<Pace>,
}

impl RateLimiter {
    pub fn new(bytes_per_sec: u64) -> Self {
        Self { bytes_per_sec: bytes_per_sec.max(1) as f64, pace: Mutex::new(Pace::new(clock::instant())) }
    }

    /// Reports transferred bytes, and waits until the rate allows more.
    pub async fn passed(&self, bytes: usize) {
        let wait = self.charge(bytes, clock::instant());
        if !wait.is_zero() {
            tokio::time::sleep(wait).await;
        }
    }

    fn charge(&self, bytes: usize, now: Instant) -> Duration {
        self.pace.lock().charge(Duration::from_secs_f64(bytes as f64 / self.bytes_per_sec), BURST, now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_per_second_is_limited() {
        let pace = RateLimiter::new(10 << 20);
        let now = clock::instant();
        assert_eq!(pace.charge(256 << 10, now), Duration::ZERO, "a small amount must pass at once");
        let wait = pace.charge(20 << 20, now);
        assert!(wait > Duration::from_millis(1_900) && wait < Duration::from_millis(2_100), "{wait:?}");
        let later = now + Duration::from_secs(60);
        assert_eq!(pace.charge(256 << 10, later), Duration::ZERO, "a pause must neither add nor remove allowance");
    }
}
