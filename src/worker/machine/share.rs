//! Keeps commands and WebAssembly modules within the share of the machine that its owner offers, and at a low priority.
//!
//! All commands together get the offered CPUs, by their CPU affinity, and the offered memory, by a control group. The
//! worker itself stays outside both, so that its heartbeats are on time. Containers have the limits of their engine.
//!
//! A limit that the system refuses is reported, and jobs run without it.

use std::path::Path;

use ciro_domain::workers::worker::Capabilities;
use nix::sched::{CpuSet, sched_getaffinity};
use nix::unistd::Pid;

use super::cgroup::{self, MemoryGroup};

#[derive(Debug, Default)]
pub struct Share {
    pub(crate) low_priority: bool,
    /// Empty if commands may use all CPUs.
    cpus: Vec<usize>,
    memory: Option<MemoryGroup>,
    /// The limit of that group.
    pub(crate) memory_mb: Option<u64>,
    /// The limits that the system does not allow, as sentences.
    pub(crate) problems: Vec<String>,
}

impl Share {
    /// `enforced` has the offered CPUs and memory, if the owner wants them to be limits.
    pub(crate) fn new(low_priority: bool, enforced: Option<&Capabilities>, data_dir: &Path) -> Self {
        let mut share = Self { low_priority, ..Self::default() };
        let Some(offered) = enforced else { return share };
        match last_cpus(offered.cpu_cores as usize) {
            Ok(cpus) => share.cpus = cpus,
            Err(error) => share.problems.push(format!("the CPUs of commands are not limited: {error}")),
        }
        match MemoryGroup::create(data_dir, offered.ram_mb << 20) {
            Ok(group) => (share.memory, share.memory_mb) = (Some(group), Some(offered.ram_mb)),
            Err(reason) => share.problems.push(format!(
                "the memory of commands is not limited: {reason}. Run the worker as a systemd service with Delegate=yes \
                 and ProtectControlGroups=no, as `ciro-worker setup` does"
            )),
        }
        share
    }

    /// Why the low priority gives the owner nothing now, and what helps.
    pub(crate) fn weight_problem(&self) -> Option<String> {
        self.low_priority.then(cgroup::weight::problem)?
    }

    /// The options of [`crate::programs::rlimits::Args`] that put a command into the share.
    pub(crate) fn options(&self) -> Vec<String> {
        let priority = self.low_priority.then(|| "--low-priority".to_owned());
        let memory = self.memory.as_ref().map(|group| format!("--cgroup={}", group.path().display()));
        self.cpus.iter().map(|cpu| format!("--cpu={cpu}")).chain(priority).chain(memory).collect()
    }

    /// Number of processes of commands that the kernel has killed for lack of memory.
    pub(crate) fn killed_for_memory(&self) -> u64 {
        self.memory.as_ref().map_or_else(cgroup::killed_for_memory, MemoryGroup::killed)
    }
}

/// The first CPUs handle most interrupts, so they stay with the owner.
fn last_cpus(count: usize) -> nix::Result<Vec<usize>> {
    let allowed = sched_getaffinity(Pid::from_raw(0))?;
    Ok((0..CpuSet::count()).rev().filter(|cpu| allowed.is_set(*cpu) == Ok(true)).take(count).collect())
}
