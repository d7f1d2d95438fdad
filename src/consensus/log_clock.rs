//! The log's clock: the source of time stamps for log entries, by which leaders also judge deadlines.
//!
//! Wall clocks can be set back, and a new leader's may be behind that of its predecessor. The state's clock never
//! runs backwards, so with wall clocks alone it would stop until they have caught up, and nothing would become due
//! meanwhile. Instead, this clock continues from the latest known time at 90 % of the true speed, until the wall
//! clock is ahead again.
//!
//! Bills are limited by the time that has passed in the log. So a clock that is far ahead has the true speed while
//! jobs run.

use std::time::{Duration, Instant};

use ciro_domain::Timestamp;

use super::trackers::clocks::real_time;

#[derive(Default)]
pub struct LogClock {
    /// The last time, with its fraction of a millisecond, and when it was read.
    last: Option<(Duration, Instant)>,
}

impl LogClock {
    /// The time at the instant `at`. It is never before the last one, the members' time `agreed`, or that of the
    /// newest entry, `log`.
    pub fn advance(&mut self, agreed: Timestamp, log: Timestamp, has_attempts: bool, at: Instant) -> Timestamp {
        let continued = self.last.map_or(Duration::ZERO, |(time, since)| {
            let elapsed = at.saturating_duration_since(since);
            let is_far_ahead = real_time(timestamp(time), agreed).clock_skew_ms > 0;
            time + if has_attempts && is_far_ahead { elapsed } else { elapsed * 9 / 10 }
        });
        let time = continued.max(Duration::from_millis(agreed.max(log).0));
        self.last = Some((time, at));
        timestamp(time)
    }
}

fn timestamp(since_epoch: Duration) -> Timestamp {
    Timestamp(u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use ciro_base::clock;

    use super::*;

    /// The milliseconds that pass in 10 s on a clock that is ahead, and is read far more often than once in a millisecond.
    fn passed_ms(ahead_ms: u64, has_attempts: bool) -> u64 {
        let (begun, mut clock, log) = (clock::instant(), LogClock::default(), Timestamp(ahead_ms));
        let mut last = log;
        for micros in (0..=10_000_000).step_by(125) {
            let time =
                clock.advance(Timestamp(micros / 1_000), log, has_attempts, begun + Duration::from_micros(micros));
            assert!(time >= last, "{time:?} after {last:?}");
            last = time;
        }
        last.since(log)
    }

    #[test]
    fn a_clock_that_is_ahead_is_slower_unless_that_would_lower_bills() {
        assert_eq!(passed_ms(3_600_000, false), 9_000);
        assert_eq!(passed_ms(3_600_000, true), 10_000);
        assert_eq!(passed_ms(2_000, true), 9_000, "an ordinary difference must end on a busy cluster, too");
    }

    #[test]
    fn the_wall_clock_counts_again_when_it_is_ahead() {
        let (begun, mut clock) = (clock::instant(), LogClock::default());
        let mut time =
            |wall, secs| clock.advance(Timestamp(wall), Timestamp(0), false, begun + Duration::from_secs(secs)).0;
        time(5_000, 0);
        assert_eq!(time(4_000, 1), 5_900);
        assert_eq!(time(6_001, 1), 6_001);
        assert_eq!(time(0, 1), 6_001, "the advance must be kept");
    }
}
