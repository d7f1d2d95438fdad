//! The CPU time and the memory of an attempt's processes. All functions block.
//!
//! Forked processes, such as those of a data loader, share most of their pages, so the sum of their resident memory can
//! be many times too high. Their proportional memory is exact, but slow to read. So that is read only as often as a small
//! share of the time allows, and the resident memory bounds it in between.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use ciro_base::clock;

use crate::executor::job_processes::JobProcesses;
use crate::executor::procfs::{self, Stat};
use crate::machine::cgroup;

/// The pause after reading the proportional memory is this many times as long as that took.
const PAUSE_FACTOR: u32 = 2_000;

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
    proportional_mb: u64,
    next_reading: Instant,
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
        Self { subject, proportional_mb: 0, next_reading: clock::instant() }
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
        let began = clock::instant();
        if began >= self.next_reading {
            self.proportional_mb = members.iter().filter_map(|it| procfs::proportional_memory_mb(it.pid)).sum();
            self.next_reading = began + began.elapsed() * PAUSE_FACTOR;
        }
        Some(self.proportional_mb.clamp(largest, resident))
    }
}
