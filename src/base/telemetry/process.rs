//! Resource use of this process, from `/proc/self`, and its limit of open files.
//!
//! A value that can not be read is left out rather than shown as zero.

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use procfs_core::FromRead as _;
use procfs_core::process::{Stat, Status};

/// The unit of times in `/proc`, fixed for programs on Linux whatever the kernel's own tick.
const TICKS_PER_SEC: f64 = 100.0;

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Process {
    pub cpu_secs: Option<f64>,
    pub resident_bytes: Option<u64>,
    pub virtual_bytes: Option<u64>,
    pub threads: Option<u64>,
    pub open_fds: Option<u64>,
    pub max_fds: Option<u64>,
}

impl Process {
    pub fn read() -> Self {
        let stat = Stat::from_file("/proc/self/stat").ok();
        let status = Status::from_file("/proc/self/status").ok();
        Self {
            cpu_secs: stat.map(|stat| (stat.utime + stat.stime) as f64 / TICKS_PER_SEC),
            resident_bytes: status.as_ref().and_then(|status| Some(status.vmrss? * 1024)),
            virtual_bytes: status.as_ref().and_then(|status| Some(status.vmsize? * 1024)),
            threads: status.map(|status| status.threads),
            open_fds: std::fs::read_dir("/proc/self/fd").ok().map(|entries| entries.count() as u64),
            max_fds: getrlimit(Resource::RLIMIT_NOFILE).ok().map(|(soft, _)| soft),
        }
    }
}

/// Raises the limit of open files towards `wanted`, as far as the system allows.
pub fn raise_file_limit(wanted: u64) {
    let raised = getrlimit(Resource::RLIMIT_NOFILE).and_then(|(soft, hard)| {
        let soft_wanted = wanted.min(hard);
        if soft < soft_wanted { setrlimit(Resource::RLIMIT_NOFILE, soft_wanted, hard) } else { Ok(()) }
    });
    if let Err(error) = raised {
        tracing::warn!(%error, "raise the limit of open files");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_process_has_memory_and_files() {
        let process = Process::read();
        assert!(process.resident_bytes.unwrap() > 100_000);
        assert!(process.open_fds.unwrap() >= 3);
        assert!(process.max_fds.unwrap() >= process.open_fds.unwrap());
        assert!(process.cpu_secs.is_some() && process.threads.unwrap() >= 1);
    }
}
