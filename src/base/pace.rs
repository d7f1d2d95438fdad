//! Keeps the uses of something at a rate.
//!
//! Each use costs a time: a tenth of a second at ten uses per second. A pause saves nothing beyond the burst that the
//! caller allows.

use std::time::{Duration, Instant};

/// The time at which the uses so far would have ended at exactly the permitted rate.
#[derive(Clone, Copy, Debug)]
pub struct Pace(Instant);

impl Pace {
    pub fn new(now: Instant) -> Self {
        Self(now)
    }

    /// Counts a use. Returns by how much the uses are more than `burst` ahead of the rate.
    pub fn charge(&mut self, cost: Duration, burst: Duration, now: Instant) -> Duration {
        self.0 = self.0.max(now) + cost;
        (self.0 - now).saturating_sub(burst)
    }

    /// Counts a use only if it is within the burst.
    ///
    /// # Errors
    ///
    /// The time after which it would be.
    pub fn admit(&mut self, cost: Duration, burst: Duration, now: Instant) -> Result<(), Duration> {
        let mut charged = *self;
        let wait = charged.charge(cost, burst, now);
        if !wait.is_zero() {
            return Err(wait);
        }
        *self = charged;
        Ok(())
    }
}
