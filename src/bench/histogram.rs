//! Histogram of durations with bounded memory.
//!
//! Values have two significant digits, so a percentile is at most 0.8 % above the true one. The largest value is exact.

use std::time::Duration;

use serde::Serialize;

/// Values are in microseconds.
#[derive(Clone, Debug)]
pub(super) struct Histogram {
    counts: hdrhistogram::Histogram<u64>,
    max: u64,
}

/// Summary of a set of durations, in microseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub(super) struct Summary {
    pub count: u64,
    pub p50_us: u64,
    pub p90_us: u64,
    pub p99_us: u64,
    pub max_us: u64,
}

impl Histogram {
    pub(super) fn new() -> Self {
        let counts = hdrhistogram::Histogram::new_with_max(u64::MAX, 2);
        Self { counts: counts.unwrap_or_else(|error| unreachable!("the bounds are valid: {error}")), max: 0 }
    }

    pub(super) fn add(&mut self, took: Duration) {
        let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        self.counts.saturating_record(micros);
        self.max = self.max.max(micros);
    }

    pub(super) fn count(&self) -> u64 {
        self.counts.len()
    }

    /// The smallest value that `percent` of all values do not exceed, by nearest rank. It is 0 if there are none.
    fn percentile(&self, percent: u32) -> u64 {
        self.counts.value_at_percentile(percent.into()).min(self.max)
    }

    pub(super) fn summary(&self) -> Summary {
        Summary {
            count: self.count(),
            p50_us: self.percentile(50),
            p90_us: self.percentile(90),
            p99_us: self.percentile(99),
            max_us: self.max,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn micros(values: impl IntoIterator<Item = u64>) -> Histogram {
        let mut histogram = Histogram::new();
        values.into_iter().for_each(|value| histogram.add(Duration::from_micros(value)));
        histogram
    }

    #[test]
    fn an_empty_histogram_is_all_zero() {
        assert_eq!(Histogram::new().summary(), Summary::default());
    }

    #[test]
    fn small_values_are_exact() {
        let summary = micros(1..=100).summary();
        assert_eq!(summary, Summary { count: 100, p50_us: 50, p90_us: 90, p99_us: 99, max_us: 100 });
        assert_eq!(micros([7]).summary(), Summary { count: 1, p50_us: 7, p90_us: 7, p99_us: 7, max_us: 7 });
    }

    #[test]
    fn one_slow_request_in_a_hundred_changes_the_maximum_but_not_p99() {
        let summary = micros(std::iter::repeat_n(100, 99).chain([5_000_000])).summary();
        assert_eq!((summary.p50_us, summary.p99_us, summary.max_us), (100, 100, 5_000_000));
    }

    #[test]
    fn every_value_is_close_to_the_upper_bound_of_its_bucket() {
        let mut values: Vec<u64> = (0..64).flat_map(|bit| [(1u64 << bit) - 1, 1 << bit, (1 << bit) + 1]).collect();
        values.extend([3, 127, 128, 129, 255, 256, 1000, 123_456, 9_876_543, u64::MAX - 1]);
        for value in values {
            let upper = micros([value, u64::MAX]).percentile(50);
            assert!(upper >= value, "{value} is above its bucket, which ends at {upper}");
            assert!((upper - value) as f64 <= value as f64 * 0.008, "{value} in a bucket up to {upper}");
        }
    }

    #[test]
    fn percentiles_agree_with_a_sorted_list() {
        let mut values: Vec<u64> = (0..10_000u64).map(|i| i.wrapping_mul(2_654_435_761) % 3_000_000).collect();
        let histogram = micros(values.iter().copied());
        values.sort_unstable();
        for percent in [1, 50, 90, 99, 100] {
            let exact = values[values.len() * percent as usize / 100 - 1] as f64;
            let ours = histogram.percentile(percent) as f64;
            assert!(ours >= exact && ours <= exact * 1.01 + 1.0, "p{percent}: {ours} instead of {exact}");
        }
    }
}
