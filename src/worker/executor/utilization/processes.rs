//! The CPU time and the memory of an attempt's processes. All functions block.
//!
//! Forked processes, such as those of a data loader, share most of their pages, so the sum of their resident memory can
//! be many times too high. Their proportional memory is exact, but slow to read. So that is read only as often as a small
//! share of the time allows. In between, it follows each process's resident memory.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use ciro_base::clock;

use crate::executor::job_processes::JobProcesses;
use crate::executor::procfs::{self, Stat};
use crate::machine::cgroup;

/// The pause after reading the proportional memory is this many times as long as that took.
const PAUSE_FACTOR: u32 = 2_000;
/// The same, if a process has started or ended since.
const CHANGED_PAUSE_FACTOR: u32 = 200;

/// The resident memory of all but the largest process that is too small to be worth the exact figure.
const NEGLIGIBLE_MB: u64 = 64;

pub(in crate::executor) enum Subject {
    Command(Box<JobProcesses>),
    /// With its control group, once that is found.
    Container {
        id: String,
        group: Option<PathBuf>,
    },
}

pub(super) struct Processes {
    subject: Subject,
    /// By the ids of the processes.
    readings: BTreeMap<i32, Reading>,
    read_at: Instant,
    read_in: Duration,
    has_changed: bool,
}

/// A process that has started since the last reading counts as sharing all that it had when it was first seen.
#[derive(Clone, Copy)]
struct Reading {
    proportional_mb: u64,
    resident_mb: u64,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Used {
    /// Since the processes have started.
    pub cpu: Duration,
    pub memory_mb: u64,
}

/// The live processes of the machine.
pub(super) fn all() -> Vec<Stat> {
    procfs::pids().into_iter().filter_map(procfs::stat).filter(|process| process.is_live_process).collect()
}

impl Subject {
    pub fn container(id: &str) -> Self {
        Self::Container { id: id.to_owned(), group: None }
    }
}

impl Processes {
    pub fn new(subject: Subject) -> Self {
        Self {
            subject,
            readings: BTreeMap::new(),
            read_at: clock::instant(),
            read_in: Duration::ZERO,
            has_changed: false,
        }
    }

    /// `None` if the worker sees no process of the attempt.
    pub fn measure(&mut self, all: &[Stat]) -> Option<Used> {
        let (members, cpu) = match &mut self.subject {
            Subject::Command(processes) => {
                let members = processes.among(all).to_vec();
                let cpu = members.iter().map(Stat::cpu_with_children).sum();
                (members, cpu)
            }
            Subject::Container { id, group } => {
                if group.is_none() {
                    *group = all.iter().rev().find_map(|process| cgroup::cpu_group_of(process.pid, id));
                }
                let group = group.as_deref()?;
                let members = cgroup::processes(group).into_iter().filter_map(procfs::stat).collect();
                (members, cgroup::cpu_time(group)?)
            }
        };
        Some(Used { cpu, memory_mb: self.memory_mb(&members)? })
    }

    fn memory_mb(&mut self, members: &[Stat]) -> Option<u64> {
        let largest = members.iter().map(Stat::memory_mb).max()?;
        let resident: u64 = members.iter().map(Stat::memory_mb).sum();
        if resident - largest <= NEGLIGIBLE_MB {
            return Some(resident);
        }
        self.has_changed |=
            members.len() != self.readings.len() || members.iter().any(|it| !self.readings.contains_key(&it.pid));
        let factor = if self.has_changed { CHANGED_PAUSE_FACTOR } else { PAUSE_FACTOR };
        if self.read_at.elapsed() >= self.read_in * factor {
            self.read(members);
        }
        let sizes = members.iter().map(|it| (it.pid, it.memory_mb()));
        Some(estimate_mb(&mut self.readings, sizes).clamp(largest, resident))
    }

    fn read(&mut self, members: &[Stat]) {
        let reading = |it: &Stat| {
            Some(Reading { proportional_mb: procfs::proportional_memory_mb(it.pid)?, resident_mb: it.memory_mb() })
        };
        self.read_at = clock::instant();
        self.readings = members.iter().filter_map(|it| Some((it.pid, reading(it)?))).collect();
        self.read_in = self.read_at.elapsed();
        self.has_changed = false;
    }
}

/// `resident` has the MiB of each live process. What one has gained since its reading is its own.
fn estimate_mb(readings: &mut BTreeMap<i32, Reading>, resident: impl Iterator<Item = (i32, u64)>) -> u64 {
    let before = std::mem::take(readings);
    let mut sum = 0;
    for (pid, resident_mb) in resident {
        let reading = before.get(&pid).copied().unwrap_or(Reading { proportional_mb: 0, resident_mb });
        readings.insert(pid, reading);
        sum += (reading.proportional_mb + resident_mb).saturating_sub(reading.resident_mb);
    }
    sum
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_that_forked_processes_take_after_a_reading_counts_at_once() {
        let mut readings =
            BTreeMap::from_iter([1, 2].map(|pid| (pid, Reading { proportional_mb: 500, resident_mb: 1_000 })));
        assert_eq!(estimate_mb(&mut readings, [(1, 1_000), (2, 1_800), (3, 1_000)].into_iter()), 1_800);
        assert_eq!(estimate_mb(&mut readings, [(1, 1_000), (2, 1_800), (3, 1_800)].into_iter()), 2_600);
    }
}
