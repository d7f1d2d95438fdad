//! The use of GPUs, CPUs and memory by running attempts, now and over time. Workers send it with their heartbeats.
//!
//! Invariants
//!
//! * A worker's figures are kept under its own id, so it cannot change those of another worker.
//! * A history has at most [`POINTS_MAX`] points, however long its attempt runs, and at most [`HISTORIES_MAX`] are kept.

mod held;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ciro_domain::{JobId, Timestamp, WorkerId};

pub use self::held::{GpuLoad, HeldGpus};
pub use crate::wire::proto::mesh::v1::Utilization;

/// Most attempts that one heartbeat describes.
pub const PER_HEARTBEAT_MAX: usize = 64;

const POINTS_MAX: usize = 120;

/// Beyond this number, the half that has been silent the longest is dropped.
const HISTORIES_MAX: usize = 10_000;

/// A measurement describes the present for this long.
const CURRENT_FOR: Duration = Duration::from_secs(30);

type Attempt = (JobId, u32);

#[derive(Default)]
pub(super) struct Histories(BTreeMap<(WorkerId, Attempt), History>);

struct History {
    latest: Utilization,
    heard: Instant,
    points: Vec<Point>,
    /// The measurements that make one point. It doubles whenever there are too many points.
    per_point: u32,
}

/// The means of the loads, and the peaks of the memory, of successive measurements.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Point {
    /// When the first of them has arrived.
    pub at: Timestamp,
    measurements: u32,
    pub cpus: f64,
    pub memory_mb: u32,
    pub gpu_percent: Option<f64>,
    pub gpu_memory_mb: Option<u32>,
}

/// Pairs the measurements of a heartbeat with its attempts, and drops those that name none.
pub(super) fn from_proto(from: Vec<Utilization>, running: &[Attempt]) -> Vec<(Attempt, Utilization)> {
    let checked = |said: Utilization| {
        let attempt = *running.get(said.place as usize)?;
        Some((attempt, Utilization { gpu_percent: said.gpu_percent.map(|percent| percent.min(100)), ..said }))
    };
    from.into_iter().take(PER_HEARTBEAT_MAX).filter_map(checked).collect()
}

impl Histories {
    pub fn record(&mut self, key: (WorkerId, Attempt), latest: Utilization, at: Timestamp, now: Instant) {
        let Some(history) = self.0.get_mut(&key) else {
            self.make_room();
            self.0.insert(key, History { latest, heard: now, points: vec![Point::of(latest, at)], per_point: 1 });
            return;
        };
        if history.latest.number != latest.number {
            history.latest = latest;
            history.heard = now;
            history.add(Point::of(latest, at));
        }
    }

    pub fn current(&self, key: (WorkerId, Attempt), now: Instant) -> Option<Utilization> {
        let history = self.0.get(&key)?;
        (now.saturating_duration_since(history.heard) <= CURRENT_FOR).then_some(history.latest)
    }

    pub fn points(&self, key: (WorkerId, Attempt)) -> Vec<Point> {
        self.0.get(&key).map(|history| history.points.clone()).unwrap_or_default()
    }

    fn make_room(&mut self) {
        if self.0.len() < HISTORIES_MAX {
            return;
        }
        let mut times: Vec<Instant> = self.0.values().map(|history| history.heard).collect();
        let median = *times.select_nth_unstable(HISTORIES_MAX / 2).1;
        self.0.retain(|_, history| history.heard > median);
    }
}

impl History {
    fn add(&mut self, point: Point) {
        if let Some(last) = self.points.last_mut().filter(|last| last.measurements < self.per_point) {
            *last = last.merged(point);
            return;
        }
        if self.points.len() == POINTS_MAX {
            self.points = self.points.as_chunks().0.iter().map(|[first, second]| first.merged(*second)).collect();
            self.per_point = self.per_point.saturating_mul(2);
        }
        self.points.push(point);
    }
}

impl Point {
    fn of(measured: Utilization, at: Timestamp) -> Self {
        Self {
            at,
            measurements: 1,
            cpus: f64::from(measured.millicpus) / 1_000.0,
            memory_mb: measured.memory_mb,
            gpu_percent: measured.gpu_percent.map(f64::from),
            gpu_memory_mb: measured.gpu_memory_mb,
        }
    }

    fn merged(self, later: Self) -> Self {
        let measurements = self.measurements.saturating_add(later.measurements);
        let weight = f64::from(later.measurements) / f64::from(measurements);
        let mean = |first: f64, second: f64| first + (second - first) * weight;
        Self {
            at: self.at,
            measurements,
            cpus: mean(self.cpus, later.cpus),
            memory_mb: self.memory_mb.max(later.memory_mb),
            gpu_percent: self.gpu_percent.into_iter().chain(later.gpu_percent).reduce(mean),
            gpu_memory_mb: self.gpu_memory_mb.max(later.gpu_memory_mb),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::clock;

    fn key(job: u128) -> (WorkerId, Attempt) {
        (1.into(), (JobId(job.to_be_bytes()), 1))
    }

    proptest! {
        #[test]
        fn a_history_of_any_length_keeps_the_mean_and_the_peak(loads in prop::collection::vec(0..=100u32, 1..900)) {
            let (mut histories, now) = (Histories::default(), clock::instant());
            for (number, load) in (1..).zip(&loads) {
                let measured = Utilization { number, gpu_percent: Some(*load), memory_mb: *load, ..Default::default() };
                for _repeated in 0..2 {
                    histories.record(key(0), measured, Timestamp(number.into()), now);
                }
            }
            let points = histories.points(key(0));
            let sum: f64 = points.iter().map(|it| it.gpu_percent.unwrap() * f64::from(it.measurements)).sum();
            prop_assert!(points.len() <= POINTS_MAX && points.len() >= loads.len().min(POINTS_MAX / 2));
            prop_assert!((sum - f64::from(loads.iter().sum::<u32>())).abs() < 0.001);
            prop_assert_eq!(points.iter().map(|it| it.memory_mb).max(), loads.iter().copied().max());
        }
    }

    #[test]
    fn a_running_attempt_keeps_its_history_among_many_that_have_ended() {
        let (mut histories, start) = (Histories::default(), clock::instant());
        for number in 1..=3 * u32::try_from(HISTORIES_MAX).unwrap() {
            let now = start + Duration::from_secs(number.into());
            for job in [0, number.into()] {
                histories.record(key(job), Utilization { number, ..Default::default() }, Timestamp(number.into()), now);
            }
        }
        assert!(histories.0.len() <= HISTORIES_MAX);
        assert_eq!(histories.points(key(0))[0].at, Timestamp(1));
        assert_eq!(histories.current(key(0), start + Duration::from_hours(24)), None);
    }

    #[test]
    fn a_heartbeat_describes_only_its_own_attempts_and_not_too_many() {
        let said = |place| Utilization { place, gpu_percent: Some(500), ..Default::default() };
        let kept = from_proto(vec![said(1), said(0)], &[key(7).1]);
        assert_eq!(kept, [(key(7).1, Utilization { gpu_percent: Some(100), ..said(0) })]);
        assert_eq!(from_proto(vec![said(0); 1_000], &[key(7).1]).len(), PER_HEARTBEAT_MAX);
    }
}
