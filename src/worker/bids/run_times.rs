//! Recent run times of each job type: their moving mean, and whether the type is reliably short.

use std::collections::BTreeMap;
use std::time::Duration;

/// The weight of a new attempt is one in this many.
const MEAN_ATTEMPTS: u32 = 8;
const DEVIATION_ATTEMPTS: u32 = 16;

/// A type is short if it has run this often, and its mean and this many mean deviations are within the limit.
const ATTEMPTS_MIN: u32 = 16;
const DEVIATIONS: u32 = 4;

#[derive(Default)]
pub(crate) struct RunTimes {
    by_type: BTreeMap<String, RunTime>,
    /// The means as in bids, where 0 would mean unknown.
    expected_ms: BTreeMap<String, u32>,
}

struct RunTime {
    attempts: u32,
    mean: Duration,
    deviation: Duration,
}

impl RunTimes {
    pub fn record(&mut self, kind: String, took: Duration) {
        let time =
            self.by_type.entry(kind.clone()).or_insert(RunTime { attempts: 0, mean: took, deviation: Duration::ZERO });
        time.attempts = time.attempts.saturating_add(1);
        time.deviation = (time.deviation * (DEVIATION_ATTEMPTS - 1) + time.mean.abs_diff(took)) / DEVIATION_ATTEMPTS;
        time.mean = (time.mean * (MEAN_ATTEMPTS - 1) + took) / MEAN_ATTEMPTS;
        self.expected_ms.insert(kind, u32::try_from(time.mean.as_millis()).unwrap_or(u32::MAX).max(1));
    }

    pub fn expected_ms(&self) -> &BTreeMap<String, u32> {
        &self.expected_ms
    }

    pub fn is_short(&self, kind: &str, limit: Duration) -> bool {
        self.by_type
            .get(kind)
            .is_some_and(|time| time.attempts >= ATTEMPTS_MIN && time.mean + time.deviation * DEVIATIONS <= limit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_millis(100);

    fn after(runs_us: impl IntoIterator<Item = u64>) -> RunTimes {
        let mut times = RunTimes::default();
        runs_us.into_iter().for_each(|us| times.record("a".to_owned(), Duration::from_micros(us)));
        times
    }

    #[test]
    fn a_run_of_microseconds_is_known_at_once_and_short_after_sixteen() {
        assert_eq!(after([300]).expected_ms()["a"], 1);
        assert_eq!([15, 16].map(|attempts| after(vec![300; attempts]).is_short("a", LIMIT)), [false, true]);
    }

    #[test]
    fn a_type_that_is_sometimes_long_is_not_short() {
        let times = after((0..1_000).map(|it| if it % 50 == 0 { 10_000_000 } else { 1_000 }));
        assert!(times.expected_ms()["a"] < 100 && !times.is_short("a", LIMIT));
    }
}
