//! Pauses of the leader between two scans of the state, counted by reason.
//!
//! They are a trade-off. The slot of a short job stays empty until the next round, so scans should
//! follow each other quickly. But a round and a log entry for every single slot cost more CPU time
//! per job, which lowers throughput where the CPU is the limit. So a round waits a moment for
//! slots that come free together ([`Linger`]). Before changing a pause, compare jobs per second
//! and CPU time per job.
//!
//! Waiting for the next log entry, or for the tick without one, is not counted.

use std::future::Future;
use std::time::{Duration, Instant};

use ciro_base::clock;
use ciro_base::telemetry::metrics;

/// The pause after a scan, as a multiple of its duration: every applied entry triggers a scan, which blocks `apply`.
const PAUSE_PER_SCAN: u32 = 10;

/// Shorter pauses are skipped: timers round up to whole milliseconds, so these would last twice as long.
const PAUSE_MIN: Duration = Duration::from_micros(500);

/// How long a round waits for the next slot to come free, and for all slots together.
const NEXT_SLOT: Duration = Duration::from_millis(2);
const ALL_SLOTS: Duration = Duration::from_millis(10);

/// Why the market did not announce a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Idle {
    /// No job is open.
    NoJob,
    /// No worker has free_slots, or too few have while awards are under way.
    NoRoom,
    /// More slots are coming free just now.
    Linger,
    /// Workers have free_slots, but for none of the jobs that may be announced now.
    NoMatch,
    /// The announcement could not be sent.
    Unsent,
}

impl Idle {
    pub(crate) fn reason(self) -> &'static str {
        match self {
            Self::NoJob => "no_job",
            Self::NoRoom => "no_room",
            Self::Linger => "gathering",
            Self::NoMatch => "no_match",
            Self::Unsent => "unsent",
        }
    }
}

/// The pause after a scan that took this long.
pub(crate) fn after_scan(took: Duration) -> Duration {
    took * PAUSE_PER_SCAN
}

/// Sleeps for about `length`, if a timer can measure it.
pub(crate) async fn rest(reason: &'static str, length: Duration) {
    if length >= PAUSE_MIN {
        counted(reason, tokio::time::sleep(length)).await;
    }
}

/// Free slots that a round waits for, while more jobs wait than there are slots.
#[derive(Default)]
pub(super) struct Linger(Option<Lingering>);

struct Lingering {
    since: Instant,
    free_slots: u32,
    /// When the last slot came free.
    grew: Instant,
}

impl Linger {
    /// Whether a round with `free_slots` free slots of `all` waits for more.
    pub(super) fn continues(&mut self, free_slots: u32, all: u32, now: Instant) -> bool {
        let lingering = self.0.get_or_insert(Lingering { since: now, free_slots, grew: now });
        if free_slots > lingering.free_slots {
            (lingering.free_slots, lingering.grew) = (free_slots, now);
        }
        let waits = |since, limit| now.saturating_duration_since(since) < limit;
        let continues = free_slots < all && waits(lingering.grew, NEXT_SLOT) && waits(lingering.since, ALL_SLOTS);
        if !continues {
            self.0 = None;
        }
        continues
    }

    /// How long to wait before the next scan, if no entry is applied before.
    pub(super) fn next_scan_in(&self, otherwise: Duration) -> Duration {
        if self.0.is_some() { NEXT_SLOT } else { otherwise }
    }
}

/// Awaits `wait`, and adds its duration to the pauses for `reason`.
pub(crate) async fn counted<T>(reason: &'static str, wait: impl Future<Output = T>) -> T {
    let begun = clock::instant();
    let outcome = wait.await;
    metrics::market_paused(reason, begun.elapsed());
    outcome
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_round_waits_while_places_come_free_but_not_for_long() {
        let start = clock::instant();
        let at = |ms| start + Duration::from_millis(ms);
        let mut linger = Linger::default();
        assert!(linger.continues(1, 6, at(0)) && linger.continues(3, 6, at(1)) && linger.continues(3, 6, at(2)));
        assert!(!linger.continues(3, 6, at(3)), "no other came free for two milliseconds");
        assert!(linger.continues(1, 6, at(4)), "the next round waits for itself");
        assert!(!linger.continues(6, 6, at(5)), "there are no more");
        assert!((0..10).all(|ms| linger.continues(1 + ms, 99, at(6 + u64::from(ms)))));
        assert!(!linger.continues(11, 99, at(16)), "there is always another");
    }
}
