//! The progress of one lane to one peer, and when a request on it has waited long enough.
//!
//! A request gets its caller's limit for the peer's work, and the time that the network needs for all unanswered
//! requests of the lane: see [`super::distance`]. While answers arrive, it waits on: for as long as their bytes take on
//! the slowest link, so a peer can not hold it with a trickle.

use std::time::{Duration, Instant};

use ciro_base::clock;
use parking_lot::Mutex;

use super::distance::{network_time, transfer_time};

pub(super) struct Progress(Mutex<Counts>);

#[derive(Clone, Copy)]
struct Counts {
    /// Bytes of the requests whose callers wait.
    unanswered: usize,
    /// Bytes that have arrived, wrapping, and when the last ones did.
    received: usize,
    heard: Instant,
}

/// A request that counts as unanswered until this is dropped.
pub(super) struct Waiting<'a> {
    progress: &'a Progress,
    bytes: usize,
    since: Instant,
    before: Counts,
}

impl Progress {
    pub fn new() -> Self {
        Self(Mutex::new(Counts { unanswered: 0, received: 0, heard: clock::instant() }))
    }

    pub fn note_received(&self, bytes: usize) {
        let mut counts = self.0.lock();
        (counts.received, counts.heard) = (counts.received.wrapping_add(bytes), clock::instant());
    }

    /// Whether nothing has arrived for `limit`, and the network does not explain that.
    pub fn is_silent(&self, limit: Duration, round_trip: Duration) -> bool {
        let counts = *self.0.lock();
        counts.heard.elapsed() > limit + network_time(round_trip, counts.unanswered)
    }

    pub fn begin(&self, bytes: usize) -> Waiting<'_> {
        let mut counts = self.0.lock();
        counts.unanswered += bytes;
        Waiting { progress: self, bytes, since: clock::instant(), before: *counts }
    }
}

impl Waiting<'_> {
    /// Completes when the request has timed out.
    pub async fn timed_out(&self, limit: Duration, round_trip: impl Fn() -> Duration) {
        while let Some(left) = self.deadline(limit, round_trip()).checked_duration_since(clock::instant()) {
            tokio::time::sleep(left).await;
        }
    }

    fn deadline(&self, limit: Duration, round_trip: Duration) -> Instant {
        let now = *self.progress.0.lock();
        let earned = self.since + transfer_time(now.received.wrapping_sub(self.before.received));
        earned.min(now.heard).max(self.since) + limit + network_time(round_trip, self.before.unanswered)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.progress.0.lock().unanswered -= self.bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_secs(1);

    #[test]
    fn a_request_gets_time_for_the_distance_and_for_the_requests_before_it() {
        let progress = Progress::new();
        let wait = |request: &Waiting<'_>, ms| request.deadline(LIMIT, Duration::from_millis(ms)) - request.since;
        assert_eq!(wait(&progress.begin(0), 0), LIMIT);
        assert_eq!(wait(&progress.begin(0), 1_000), LIMIT * 4);
        let large = progress.begin(160_000);
        assert_eq!(wait(&progress.begin(0), 0), LIMIT * 11);
        drop(large);
        assert_eq!(wait(&progress.begin(0), 0), LIMIT);
    }

    #[test]
    fn answers_extend_the_wait_and_a_trickle_does_not() {
        let progress = Progress::new();
        let request = progress.begin(0);
        let wait_after = |bytes, secs| {
            progress.note_received(bytes);
            progress.0.lock().heard = request.since + Duration::from_secs(secs);
            (request.deadline(LIMIT, Duration::ZERO) - request.since).as_millis()
        };
        assert_eq!(wait_after(16, 5), 1_001);
        assert_eq!(wait_after(1 << 20, 6), 7_000, "the limit counts from the last byte");
    }
}
