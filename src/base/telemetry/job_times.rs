//! How long jobs waited and ran, by type.
//!
//! Clients choose the types, so only the first [`TYPES_MAX`] get histograms of their own.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;

use super::histogram::Histogram;
use super::metric::{Metric, Unit, Value};

const TYPES_MAX: usize = 50;
const OTHER: &str = "other";

/// Waits and runs by type.
#[derive(Debug, Default)]
pub(super) struct JobTimes(Mutex<BTreeMap<String, [Histogram; 2]>>);

impl JobTimes {
    pub fn observe(&self, kind: &str, wait: Duration, run: Duration) {
        let mut types = self.0.lock();
        let kind = if types.len() < TYPES_MAX || types.contains_key(kind) { kind } else { OTHER };
        let [waits, runs] = types.entry(kind.to_owned()).or_insert_with(|| [Histogram::long(), Histogram::long()]);
        waits.observe(wait);
        runs.observe(run);
    }

    pub fn metrics(&self) -> [Metric; 2] {
        let types = self.0.lock();
        let metric = |place: usize, name, help| {
            let sample = |(kind, both): (&String, &[Histogram; 2])| {
                (vec![("type", kind.clone())], Value::Histogram(Box::new(both[place].read())))
            };
            Metric::new(name, Unit::Seconds, help, types.iter().map(sample).collect())
        };
        [
            metric(0, "ciro_job_wait", "On the leader: time from a job's submission to its first award"),
            metric(
                1,
                "ciro_job_run",
                "On the leader: time from a job's last award to its end. Types beyond 50 are other",
            ),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_types_make_few_series_and_long_runs_have_quantiles() {
        let times = JobTimes::default();
        (0..1_000).for_each(|n| times.observe(&format!("type_{n}"), Duration::ZERO, Duration::from_secs(3_000)));
        let [_, runs] = times.metrics();
        assert_eq!(runs.samples.len(), TYPES_MAX + 1);
        let Value::Histogram(other) = &runs.samples[0].1 else { panic!("not a histogram") };
        assert_eq!(other.count(), 950);
        assert!((1_800.0..=3_600.0).contains(&other.quantile(0.5).unwrap()));
    }
}
