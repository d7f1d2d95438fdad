//! Resources of this machine and their usage. In a container, those that the container may use.

pub(crate) mod awake;
pub(crate) mod cgroup;
pub mod gpu;
pub mod lab_directories;
pub mod resource_pool;
pub mod share;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use nix::sys::statvfs::statvfs;
use parking_lot::{Mutex, MutexGuard};

/// Cores this process may use.
pub(super) fn cores() -> u32 {
    std::thread::available_parallelism().ok().and_then(|cores| u32::try_from(cores.get()).ok()).unwrap_or(1)
}

/// Memory in MiB; 0 if unknown.
pub(super) fn memory_mb() -> u64 {
    let (machine, allowed) = (meminfo("MemTotal:").unwrap_or(0), cgroup::memory());
    allowed.map_or(machine, |group| group.limit.min(machine)) / 1_024
}

/// Free disk space at `path`, which need not exist yet, in GB.
pub(super) fn free_gb(path: &Path) -> u64 {
    let existing = path.ancestors().find(|path| path.exists()).unwrap_or(Path::new("."));
    free_bytes(existing).unwrap_or(0) / 1_000_000_000
}

/// This machine's architecture, as images name it.
pub(super) fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        "x86" => "386",
        "powerpc64" => "ppc64le",
        other => other,
    }
}

/// Whether this machine runs images of an architecture without emulation. Some images name none.
pub(super) fn runs(of_image: &str) -> bool {
    ["", architecture(), std::env::consts::ARCH].contains(&of_image)
        || matches!((architecture(), of_image), ("amd64", "386") | ("arm64", "arm"))
}

pub(super) fn free_bytes(path: &Path) -> Option<u64> {
    statvfs(path).ok().map(|disk| disk.blocks_available() * disk.fragment_size())
}

/// Usage of the machine, in permille.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Usage {
    pub cpu: u32,
    pub memory: u32,
    pub disk: u32,
    /// `None` without GPUs, or if they do not report it.
    pub gpu: Option<u32>,
}

/// Least interval between measurements.
const MEASURE_EVERY: Duration = Duration::from_millis(900);

/// Usage of this machine, measured at most once per interval for all clones.
#[derive(Clone, Debug)]
pub(super) struct Gauge {
    disk: PathBuf,
    inner: Arc<Mutex<Measured>>,
}

#[derive(Debug, Default)]
struct Measured {
    meter: Meter,
    usage: Usage,
    at: Option<Instant>,
}

impl Gauge {
    /// Measures this machine, and the disk that holds `disk`.
    pub fn new(disk: PathBuf) -> Self {
        Self { disk, inner: Arc::default() }
    }

    pub fn read(&self, now: Instant) -> Usage {
        let mut inner = self.lock();
        if inner.at.is_none_or(|at| now.saturating_duration_since(at) >= MEASURE_EVERY) {
            inner.usage = Usage { gpu: inner.usage.gpu, ..inner.meter.read(&self.disk) };
            inner.at = Some(now);
        }
        inner.usage
    }

    /// Sets the GPU load, which takes too long to measure here.
    pub fn note_gpu(&self, usage: Option<u32>) {
        self.lock().usage.gpu = usage;
    }

    fn lock(&self) -> MutexGuard<'_, Measured> {
        self.inner.lock()
    }
}

/// Measures usage since the previous call.
#[derive(Debug, Default)]
pub(super) struct Meter {
    /// Busy and total CPU time at the last call, in ticks.
    last: (u64, u64),
}

impl Meter {
    pub fn read(&mut self, disk: &Path) -> Usage {
        let now = cpu_times().unwrap_or(self.last);
        let (busy, total) = (now.0.saturating_sub(self.last.0), now.1.saturating_sub(self.last.1));
        self.last = now;
        Usage { cpu: permille(busy, total), memory: memory_usage(), disk: disk_usage(disk), gpu: None }
    }
}

fn permille(part: u64, whole: u64) -> u32 {
    let permille = part.saturating_mul(1_000).checked_div(whole).unwrap_or(0);
    u32::try_from(permille.min(1_000)).unwrap_or(1_000)
}

/// Busy and total ticks of all CPUs since boot.
fn cpu_times() -> Option<(u64, u64)> {
    let stat = std::fs::read_to_string("/proc/stat").ok()?;
    let line = stat.lines().next()?.strip_prefix("cpu ")?;
    // user nice system idle iowait irq softirq steal; guest is in user already.
    let ticks: Vec<u64> = line.split_whitespace().take(8).filter_map(|field| field.parse().ok()).collect();
    let total = ticks.iter().sum();
    let idle = ticks.get(3)? + ticks.get(4)?;
    Some((total - idle, total))
}

fn memory_usage() -> u32 {
    let total = meminfo("MemTotal:").unwrap_or(0);
    if let Some(group) = cgroup::memory().filter(|group| group.limit < total) {
        return permille(group.used, group.limit);
    }
    permille(total.saturating_sub(meminfo("MemAvailable:").unwrap_or(total)), total)
}

fn disk_usage(path: &Path) -> u32 {
    used_and_free_bytes(path).map_or(0, |(used, free)| permille(used, used + free))
}

/// The blocks that are reserved for root count as neither.
pub(super) fn used_and_free_bytes(path: &Path) -> Option<(u64, u64)> {
    let disk = statvfs(path).ok()?;
    let used = disk.blocks().saturating_sub(disk.blocks_free());
    Some((used * disk.fragment_size(), disk.blocks_available() * disk.fragment_size()))
}

/// A field of `/proc/meminfo`, in KiB.
fn meminfo(name: &str) -> Option<u64> {
    let info = std::fs::read_to_string("/proc/meminfo").ok()?;
    let line = info.lines().find_map(|line| line.strip_prefix(name))?;
    line.trim().strip_suffix(" kB")?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resources_are_detected_and_usage_is_in_permille() {
        assert!(cores() >= 1 && memory_mb() > 0);
        let mut meter = Meter::default();
        meter.read(Path::new("/"));
        let usage = meter.read(Path::new("/"));
        assert!(usage.cpu <= 1_000 && usage.disk <= 1_000 && (1..=1_000).contains(&usage.memory), "{usage:?}");
    }

    #[test]
    fn the_last_gpu_load_is_reported_until_it_changes() {
        let (gauge, now) = (Gauge::new("/".into()), ciro_base::clock::instant());
        assert_eq!(gauge.read(now).gpu, None);
        gauge.note_gpu(Some(370));
        assert_eq!(gauge.read(now + MEASURE_EVERY).gpu, Some(370));
        gauge.note_gpu(None);
        assert_eq!(gauge.read(now + MEASURE_EVERY).gpu, None);
    }
}
