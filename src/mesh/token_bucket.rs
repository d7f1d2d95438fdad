//! A token bucket, for the rate limits of gossip and of requests.

use std::time::{Duration, Instant};

/// Rate and burst are passed with each call.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bucket {
    tokens: f64,
    /// The time of the last call.
    pub at: Instant,
}

impl Bucket {
    pub fn full(burst: f64, now: Instant) -> Self {
        Self { tokens: burst, at: now }
    }

    /// Takes a token if there is one.
    pub fn take(&mut self, now: Instant, rate: f64, burst: f64) -> bool {
        self.refill(now, rate, burst);
        let ok = self.tokens >= 1.0;
        if ok {
            self.tokens -= 1.0;
        }
        ok
    }

    /// Takes a token in any case, and returns how long to wait for it.
    pub fn delay(&mut self, now: Instant, rate: f64, burst: f64) -> Duration {
        self.refill(now, rate, burst);
        self.tokens -= 1.0;
        if self.tokens >= 0.0 { Duration::ZERO } else { Duration::from_secs_f64(-self.tokens / rate) }
    }

    fn refill(&mut self, now: Instant, rate: f64, burst: f64) {
        let passed = now.saturating_duration_since(self.at).as_secs_f64();
        self.tokens = (self.tokens + passed * rate).min(burst);
        self.at = now;
    }
}

#[cfg(test)]
mod tests {
    use ciro_base::clock;

    use super::*;

    #[test]
    fn a_token_bucket_allows_its_burst_and_then_its_rate() {
        let start = clock::instant();
        let mut bucket = Bucket::full(20.0, start);
        assert_eq!((0..100).filter(|_| bucket.take(start, 5.0, 20.0)).count(), 20);
        let later = start + Duration::from_secs(2);
        assert_eq!((0..100).filter(|_| bucket.take(later, 5.0, 20.0)).count(), 10);
        assert_eq!(bucket.delay(later, 5.0, 20.0), Duration::from_millis(200));
    }
}
