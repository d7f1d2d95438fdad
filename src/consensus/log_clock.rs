//! The log's clock: the source of time stamps for log entries, by which leaders also judge deadlines.
//!
//! Wall clocks can be set back, and a new leader's may be behind that of its predecessor. The state's clock never
//! runs backwards, so with wall clocks alone it would stop until they have caught up, and nothing would become due
//! meanwhile. Instead, this clock continues from the latest known time at 90 % of the true speed, until the wall
//! clock is ahead again.

use std::time::Instant;

use ciro_base::clock;
use ciro_domain::Timestamp;
use parking_lot::Mutex;

#[derive(Default)]
pub(super) struct LogClock {
    /// The last time that was taken from `outside`, and when. Later times are computed from it, so that no fraction
    /// is lost between calls.
    anchor: Mutex<Option<(Timestamp, Instant)>>,
}

impl LogClock {
    /// The current time, never before the last returned one. `outside`: the later one of the members' time and the
    /// state's.
    pub fn now(&self, outside: Timestamp) -> Timestamp {
        let mut anchor = self.anchor.lock();
        advance(&mut anchor, outside, clock::instant())
    }
}

/// One step of the clock: `outside` is the time known at the instant `at`.
pub fn advance(anchor: &mut Option<(Timestamp, Instant)>, outside: Timestamp, at: Instant) -> Timestamp {
    let going_on = anchor.map(|(time, since)| {
        let elapsed = at.saturating_duration_since(since).as_millis();
        time.after_ms(u64::try_from(elapsed * 9 / 10).unwrap_or(u64::MAX))
    });
    match going_on {
        Some(time) if time >= outside => time,
        _ => {
            *anchor = Some((outside, at));
            outside
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{Timestamp, advance, clock};

    #[test]
    fn time_advances_while_the_wall_clock_is_behind() {
        let begun = clock::instant();
        let mut anchor = None;
        let ahead = Timestamp(1_000_000);
        let mut last = advance(&mut anchor, ahead, begun);
        assert_eq!(last, ahead);
        // Called far more often than once in a millisecond, with a wall clock that is an hour behind.
        for micros in (0..10_000_000).step_by(137) {
            let time = advance(&mut anchor, Timestamp(micros / 1_000), begun + Duration::from_micros(micros));
            assert!(time >= last, "{time:?} after {last:?}");
            last = time;
        }
        let gone = last.since(ahead);
        assert!((8_990..=9_000).contains(&gone), "{gone} ms of 10 s");
    }

    #[test]
    fn the_wall_clock_counts_again_when_it_is_ahead() {
        let begun = clock::instant();
        let mut anchor = None;
        advance(&mut anchor, Timestamp(5_000), begun);
        let behind = begun + Duration::from_secs(1);
        assert_eq!(advance(&mut anchor, Timestamp(4_000), behind), Timestamp(5_900));
        assert_eq!(advance(&mut anchor, Timestamp(6_001), behind), Timestamp(6_001));
        assert_eq!(advance(&mut anchor, Timestamp(0), behind), Timestamp(6_001), "the advance must be kept");
    }
}
