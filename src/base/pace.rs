//! Keeps the uses of something at a rate: calls of the API, messages of peers, and bytes between members.
//!
//! Each use costs a time: a tenth of a second at ten uses per second. A pause saves nothing beyond the burst that the
//! caller allows. This is a token bucket that stores one instant in place of its tokens.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::clock;

/// How far transfers may run ahead of their [`Bandwidth`] after a pause.
const TRANSFER_BURST: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Debug)]
pub struct Rate {
    /// The time that one use costs.
    cost: Duration,
    /// How far the uses may be ahead of the rate.
    burst: Duration,
}

impl Rate {
    /// Permits `uses` in each second, at least one, and `at_once` after a pause.
    pub fn per_second(uses: u32, at_once: u32) -> Self {
        let cost = Duration::from_secs(1) / uses.max(1);
        Self { cost, burst: cost * at_once.max(1) }
    }
}

/// The time at which the uses so far would have ended at exactly the permitted rate.
#[derive(Clone, Copy, Debug)]
pub struct Pace(Instant);

impl Pace {
    pub fn new(now: Instant) -> Self {
        Self(now)
    }

    /// Counts a use. Returns by how much the uses are further ahead of the rate than its burst permits.
    pub fn charge(&mut self, rate: Rate, now: Instant) -> Duration {
        self.0 = self.0.max(now) + rate.cost;
        (self.0 - now).saturating_sub(rate.burst)
    }

    /// Counts a use only if it is within the burst.
    ///
    /// # Errors
    ///
    /// The time after which it would be.
    pub fn admit(&mut self, rate: Rate, now: Instant) -> Result<(), Duration> {
        let mut charged = *self;
        let wait = charged.charge(rate, now);
        if !wait.is_zero() {
            return Err(wait);
        }
        *self = charged;
        Ok(())
    }

    /// For how long the whole burst has been available.
    pub fn idle_time(self, now: Instant) -> Duration {
        now.saturating_duration_since(self.0)
    }
}

/// Delays the tasks that report transferred bytes, so that together they keep a rate.
pub struct Bandwidth {
    bytes_per_sec: f64,
    pace: Mutex<Pace>,
}

impl Bandwidth {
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
        let cost = Duration::from_secs_f64(bytes as f64 / self.bytes_per_sec);
        self.pace.lock().charge(Rate { cost, burst: TRANSFER_BURST }, now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pace_allows_its_burst_and_then_its_rate() {
        let rate = Rate::per_second(5, 20);
        let start = clock::instant();
        let mut pace = Pace::new(start);
        assert_eq!((0..100).filter(|_| pace.admit(rate, start).is_ok()).count(), 20);
        let later = start + Duration::from_secs(2);
        assert_eq!((0..100).filter(|_| pace.admit(rate, later).is_ok()).count(), 10);
        assert_eq!(pace.charge(rate, later), Duration::from_millis(200));
    }

    #[test]
    fn the_bytes_per_second_are_limited() {
        let pace = Bandwidth::new(10 << 20);
        let now = clock::instant();
        assert_eq!(pace.charge(256 << 10, now), Duration::ZERO, "a small amount must pass at once");
        let wait = pace.charge(20 << 20, now);
        assert!(wait > Duration::from_millis(1_900) && wait < Duration::from_millis(2_100), "{wait:?}");
        let later = now + Duration::from_secs(60);
        assert_eq!(pace.charge(256 << 10, later), Duration::ZERO, "a pause must neither add nor remove allowance");
    }
}
