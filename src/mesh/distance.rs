//! The distance to a peer, and the time that a message may be under way.
//!
//! Time limits of callers cover a peer's work only. The mesh adds what the network needs, so no caller has a constant
//! that fits one kind of link.

use std::collections::VecDeque;
use std::time::Duration;

/// The slowest link that is supported, in bytes per second: 128 kbit/s.
const RATE_MIN: u32 = 16_000;

/// Round trips of an exchange: one to open a stream, one for request and answer, and one for a lost packet.
const ROUND_TRIPS: u32 = 3;

/// Pings that are remembered.
const PINGS_MAX: usize = 4;

/// The round-trip times of the last pings.
#[derive(Default)]
pub(super) struct Pings(VecDeque<Duration>);

impl Pings {
    pub fn record(&mut self, round_trip: Duration) {
        self.0.truncate(PINGS_MAX - 1);
        self.0.push_front(round_trip);
    }

    /// The answer to a request includes the peer's work, so it only corrects pings that took longer.
    pub fn limit(&mut self, exchange: Duration) {
        self.0.iter_mut().for_each(|ping| *ping = exchange.min(*ping));
    }

    /// The shortest one, because the others include queues and busy processors. Zero before the first ping.
    pub fn round_trip(&self) -> Duration {
        self.0.iter().min().copied().unwrap_or_default()
    }
}

/// How long `bytes` take on the slowest link.
pub fn transfer_time(bytes: usize) -> Duration {
    Duration::from_secs(bytes as u64) / RATE_MIN
}

/// How long the network may take for an exchange that sends `bytes`.
pub(super) fn network_time(round_trip: Duration, bytes: usize) -> Duration {
    round_trip * ROUND_TRIPS + transfer_time(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_round_trip_ignores_a_slow_ping_and_follows_a_longer_route() {
        let mut pings = Pings::default();
        let mut ping = |ms| {
            pings.record(Duration::from_millis(ms));
            pings.round_trip().as_millis()
        };
        assert_eq!([20, 3_000, 20, 300, 300, 300, 300].map(&mut ping), [20, 20, 20, 20, 20, 20, 300]);
        let mut answer = |ms| {
            pings.limit(Duration::from_millis(ms));
            pings.round_trip().as_millis()
        };
        assert_eq!([900, 40].map(&mut answer), [300, 40]);
    }
}
