//! Adds up the measurements of one attempt. The caller passes the time.
//!
//! A GPU reports its whole memory and load, so both include those of a desktop on it.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::Path;
use std::time::{Duration, Instant};

use ciro_base::soft_state::utilization::Utilization;
use serde::Serialize;

use super::processes::Used;
use crate::machine::gpu::Reading;

/// The file in a run's last save that has its [`Summary`].
const FILE: &str = ".ciro-utilization";

/// After a longer time without readings, the GPUs may have been busy.
const GAP_MAX: Duration = Duration::from_secs(10);

/// A program has touched a GPU if the memory in use has grown by this much, which every CUDA context exceeds, or if a
/// reading shows this load.
const TOUCHED_MB: u32 = 64;
const TOUCHED_PERCENT: u32 = 10;

#[derive(Default)]
pub(super) struct Tally {
    gpus: BTreeMap<String, Gpu>,
    /// The loads of all GPUs, since the start and since the last measurement.
    loads: Mean,
    recent_loads: Mean,
    peak_percent: u32,
    /// The first and the last reading of the time in which all GPUs have been idle.
    idle: Option<(Instant, Instant)>,
    /// When the processes were last looked for, and when they were last found, with their CPU time then.
    scanned_at: Option<Instant>,
    last: Option<(Instant, Duration)>,
    latest: Option<Utilization>,
    measured: Duration,
    cpu: Duration,
    peak_millicpus: u32,
    peak_memory_mb: u32,
}

/// The memory in use on one GPU, in MiB.
#[derive(Default)]
struct Gpu {
    lowest: Option<u32>,
    highest: Option<u32>,
    now: Option<u32>,
}

#[derive(Clone, Copy, Default)]
struct Mean {
    sum: u64,
    count: u64,
}

/// The figures of a whole attempt. Those of its GPUs are null if it has none, or if they report nothing.
#[derive(Debug, PartialEq, Serialize)]
pub(in crate::executor) struct Summary {
    attempt: u32,
    measured_secs: u64,
    mean_cpus: f64,
    peak_cpus: f64,
    peak_memory_mb: u32,
    mean_gpu_percent: Option<u32>,
    peak_gpu_percent: Option<u32>,
    /// Of the fullest GPU.
    peak_gpu_memory_mb: Option<u32>,
    has_touched_gpu: Option<bool>,
}

impl Tally {
    pub fn new(cards: &[String]) -> Self {
        Self { gpus: cards.iter().map(|id| (id.clone(), Gpu::default())).collect(), ..Self::default() }
    }

    pub fn has_gpus(&self) -> bool {
        !self.gpus.is_empty()
    }

    /// For a reading from before the program's start.
    pub fn note_memory_before(&mut self, reading: &Reading) {
        if let Some(gpu) = self.gpus.get_mut(&reading.id) {
            gpu.lowest = gpu.lowest.into_iter().chain(reading.used_mb).min();
        }
    }

    pub fn add_reading(&mut self, reading: &Reading, now: Instant) {
        self.note_memory_before(reading);
        let Some(gpu) = self.gpus.get_mut(&reading.id) else { return };
        gpu.now = reading.used_mb;
        gpu.highest = gpu.highest.max(reading.used_mb);
        if let Some(percent) = reading.percent {
            self.loads.add(percent);
            self.recent_loads.add(percent);
            self.peak_percent = self.peak_percent.max(percent);
        }
        let continued = self.idle.filter(|(_, last)| now.saturating_duration_since(*last) <= GAP_MAX);
        let since = continued.map_or(now, |(first, _)| first);
        self.idle = (reading.percent == Some(0)).then_some((since, now));
    }

    /// For how long every reading has shown no load at all.
    pub fn idle_for(&self) -> Duration {
        self.idle.map_or(Duration::ZERO, |(first, last)| last.saturating_duration_since(first))
    }

    /// The first figures are due as soon as possible.
    pub fn is_due(&self, now: Instant, interval: Duration) -> bool {
        let lacks_first = self.last.is_some() && self.latest.is_none();
        lacks_first || self.scanned_at.is_none_or(|at| now.saturating_duration_since(at) >= interval)
    }

    /// The first one only sets the start, because a kept process has used CPU time for earlier jobs.
    pub fn add_measurement(&mut self, used: Option<Used>, now: Instant) {
        self.scanned_at = Some(now);
        let Some(used) = used else { return };
        let memory_mb = u32::try_from(used.memory_mb).unwrap_or(u32::MAX);
        self.peak_memory_mb = self.peak_memory_mb.max(memory_mb);
        let Some((before, cpu_before)) = self.last.replace((now, used.cpu)) else { return };
        let interval = now.saturating_duration_since(before);
        // The time of a process that has ended without a parent in the job is gone from the sum.
        let cpu = used.cpu.saturating_sub(cpu_before);
        let millicpus = millicpus(cpu, interval);
        self.measured += interval;
        self.cpu += cpu;
        self.peak_millicpus = self.peak_millicpus.max(millicpus);
        let gpu_percent = std::mem::take(&mut self.recent_loads).rounded();
        self.latest = Some(Utilization {
            place: 0,
            number: self.latest.map_or(0, |latest| latest.number) + 1,
            millicpus,
            memory_mb,
            gpu_percent,
            gpu_memory_mb: self.gpus.values().filter_map(|gpu| gpu.now).max(),
            gpu_idle_secs: gpu_percent.and(u32::try_from(self.idle_for().as_secs()).ok()).unwrap_or(0),
        });
    }

    pub fn latest(&self) -> Option<Utilization> {
        self.latest
    }

    /// `None` without a measurement.
    pub fn summary(&self, attempt: u32) -> Option<Summary> {
        self.latest?;
        let mean_gpu_percent = self.loads.rounded();
        Some(Summary {
            attempt,
            measured_secs: self.measured.as_secs(),
            mean_cpus: f64::from(millicpus(self.cpu, self.measured)) / 1_000.0,
            peak_cpus: f64::from(self.peak_millicpus) / 1_000.0,
            peak_memory_mb: self.peak_memory_mb,
            mean_gpu_percent,
            peak_gpu_percent: mean_gpu_percent.map(|_| self.peak_percent),
            peak_gpu_memory_mb: self.gpus.values().filter_map(|gpu| gpu.highest).max(),
            has_touched_gpu: self.has_touched_gpu(),
        })
    }

    /// `None` if the readings cannot tell.
    fn has_touched_gpu(&self) -> Option<bool> {
        let growth = self.gpus.values().filter_map(|gpu| Some(gpu.highest? - gpu.lowest?)).max();
        if self.peak_percent >= TOUCHED_PERCENT {
            return Some(true);
        }
        growth.map(|growth| growth >= TOUCHED_MB)
    }
}

fn millicpus(cpu: Duration, interval: Duration) -> u32 {
    u32::try_from(cpu.as_micros() / interval.as_millis().max(1)).unwrap_or(u32::MAX)
}

impl Mean {
    fn add(&mut self, value: u32) {
        self.sum += u64::from(value);
        self.count += 1;
    }

    fn rounded(self) -> Option<u32> {
        u32::try_from((self.sum + self.count / 2).checked_div(self.count)?).ok()
    }
}

impl Summary {
    /// Blocks. The job's files matter more, so a failure only leaves the summary out.
    pub fn write_into(&self, outputs: &Path) {
        let path = outputs.join(FILE);
        // The job may have put a link there.
        let _ = fs::remove_file(&path);
        let write = || Ok::<_, std::io::Error>(serde_json::to_writer_pretty(File::create_new(&path)?, self)?);
        if write().is_err() {
            let _ = fs::remove_file(&path);
        }
    }
}

#[cfg(test)]
mod tests {
    use ciro_base::clock;

    use super::*;

    fn reading(id: &str, percent: Option<u32>, used_mb: u32) -> Reading {
        Reading { id: id.to_owned(), percent, used_mb: Some(used_mb), ..Reading::default() }
    }

    /// An attempt with the GPUs `a` and `b` and 1.5 busy CPUs. Each item has the readings of one second.
    fn tally_of(seconds: impl IntoIterator<Item = Vec<Reading>>) -> Tally {
        let (mut tally, start) = (Tally::new(&["a", "b"].map(str::to_owned)), clock::instant());
        for (second, readings) in (0..).zip(seconds) {
            let now = start + Duration::from_secs(second);
            readings.iter().for_each(|reading| tally.add_reading(reading, now));
            let used = Used { cpu: Duration::from_millis(77_000 + 1_500 * second), memory_mb: 100 - second };
            tally.add_measurement(Some(used), now);
        }
        tally
    }

    #[test]
    fn the_summary_has_the_means_and_peaks_of_its_own_gpus() {
        let second = |n: u32| {
            vec![reading("a", Some(n % 2 * 100), 300 + n), reading("b", Some(10), 5), reading("c", Some(99), 9_000)]
        };
        let expected = Summary {
            attempt: 2,
            measured_secs: 9,
            mean_cpus: 1.5,
            peak_cpus: 1.5,
            peak_memory_mb: 100,
            mean_gpu_percent: Some(30),
            peak_gpu_percent: Some(100),
            peak_gpu_memory_mb: Some(309),
            has_touched_gpu: Some(true),
        };
        assert_eq!(tally_of((0..10).map(second)).summary(2), Some(expected));
        assert_eq!(tally_of([second(0)]).summary(2), None);
    }

    #[test]
    fn gpus_are_idle_only_while_every_reading_says_so() {
        let idle = || vec![reading("a", Some(0), 1), reading("b", Some(0), 1)];
        let idle_secs = |middle: Vec<Vec<Reading>>| {
            tally_of([vec![idle(); 20], middle, vec![idle(); 4]].concat()).latest().unwrap().gpu_idle_secs
        };
        assert_eq!(idle_secs(vec![]), 23);
        assert_eq!(idle_secs(vec![vec![reading("b", Some(1), 1)]]), 3);
        assert_eq!(idle_secs(vec![vec![reading("a", None, 1)]]), 3);
        assert_eq!(idle_secs(vec![vec![]; 11]), 3, "the tool has not answered");
    }

    #[test]
    fn a_desktop_does_not_touch_the_gpu_for_a_run_and_a_cuda_context_does() {
        let touched = |later: Reading| tally_of([vec![reading("a", Some(2), 900)], vec![later]]).has_touched_gpu();
        assert_eq!(touched(reading("a", Some(4), 930)), Some(false));
        assert_eq!(touched(reading("a", Some(0), 1_150)), Some(true));
        assert_eq!(tally_of([vec![], vec![]]).has_touched_gpu(), None);
    }
}
