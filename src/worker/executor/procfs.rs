//! Reads the state of processes from `/proc`.
//!
//! All functions block, and a process may end at any moment: then they answer as if it had never existed.
//!
//! The library parses only files in which a job cannot disturb it. Its parser of `maps` fails or panics on some
//! names of files.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::Read as _;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ciro_blobs::checkpoint::Writing;
use nix::fcntl::OFlag;
use nix::unistd::{SysconfVar, sysconf};
use procfs_core::FromRead as _;
use procfs_core::process::{self, SmapsRollup};

/// How much of an environment is searched.
const ENVIRONMENT_MAX: usize = 64 << 10;

/// More than the 52 numbers and the name in `/proc/<pid>/stat` can take.
const LINE_MAX: usize = 2 << 10;

/// How often, and at which interval, the environment of a process is read again while it is inside `execve`.
const EXEC_TRIES: u32 = 200;
const EXEC_PAUSE: Duration = Duration::from_millis(1);

/// Fields of `/proc/<pid>/stat`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Stat {
    pub pid: i32,
    pub parent: i32,
    pub group: i32,
    pub session: i32,
    /// In clock ticks since boot. With the id it identifies a process, because ids are used again.
    pub started: u64,
    pub cpu_ticks: u64,
    /// Of the children that it has waited for.
    children_ticks: u64,
    resident_pages: u64,
    /// It runs, or waits for a processor or a disk.
    pub is_runnable: bool,
    /// False for a zombie, and for a thread that is not the first of its process.
    pub is_live_process: bool,
    /// False for threads of the kernel, and for a program that was started without any variable.
    may_have_environment: bool,
}

impl Stat {
    pub fn cpu_with_children(&self) -> Duration {
        Duration::from_millis((self.cpu_ticks + self.children_ticks) * 1_000 / constant(SysconfVar::CLK_TCK, 100))
    }

    pub fn memory_mb(&self) -> u64 {
        (self.resident_pages * constant(SysconfVar::PAGE_SIZE, 4_096)) >> 20
    }
}

fn constant(name: SysconfVar, usual: u64) -> u64 {
    sysconf(name).ok().flatten().and_then(|value| u64::try_from(value).ok()).unwrap_or(usual)
}

/// Processes that the kernel kills first when memory runs out, with the values that they had before.
pub(super) struct FirstToBeKilled(Vec<(String, Vec<u8>)>);

impl FirstToBeKilled {
    /// Leaves out the processes of other users.
    pub fn mark(pids: &[i32]) -> Self {
        let mark = |file: String| {
            let before = read_line(&file, &mut [0; 16])?.to_vec();
            fs::write(&file, "1000").ok().map(|()| (file, before))
        };
        Self(pids.iter().filter_map(|pid| mark(format!("/proc/{pid}/oom_score_adj"))).collect())
    }

    pub fn undo(self) {
        self.0.into_iter().for_each(|(file, before)| drop(fs::write(file, before)));
    }
}

pub(super) fn stat(pid: i32) -> Option<Stat> {
    parse_stat(read_line(&format!("/proc/{pid}/stat"), &mut [0; LINE_MAX])?)
}

/// The kernel gives a file of one line in one read. `fs::read` would make six, and every command reads several such files.
fn read_line<'a>(path: &str, buffer: &'a mut [u8]) -> Option<&'a [u8]> {
    let size = File::open(path).ok()?.read(buffer).ok()?;
    buffer.get(..size)
}

fn parse_stat(line: &[u8]) -> Option<Stat> {
    let stat = process::Stat::from_read(line).ok()?;
    let has_ended = matches!(stat.state, 'Z' | 'X') && stat.num_threads <= 1;
    Some(Stat {
        pid: stat.pid,
        parent: stat.ppid,
        group: stat.pgrp,
        session: stat.session,
        started: stat.starttime,
        cpu_ticks: stat.utime.saturating_add(stat.stime),
        children_ticks: stat.cutime.saturating_add(stat.cstime).unsigned_abs(),
        resident_pages: stat.rss,
        is_runnable: matches!(stat.state, 'R' | 'D'),
        is_live_process: stat.exit_signal? != -1 && !has_ended,
        may_have_environment: stat.vsize > 0 && (stat.env_end? == 0 || stat.env_end > stat.env_start),
    })
}

/// The ids of all processes.
pub(super) fn pids() -> Vec<i32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect()
}

/// The memory of a process, with only its share of the pages that others have too. This takes about 10 ms for each GB.
pub(super) fn proportional_memory_mb(pid: i32) -> Option<u64> {
    let summary = SmapsRollup::from_file(format!("/proc/{pid}/smaps_rollup")).ok()?;
    Some(summary.memory_map_rollup.0.first()?.extension.map.get("Pss")? >> 20)
}

/// The only child of a process that has just started it.
pub(super) fn child_of(parent: i32) -> Option<i32> {
    let is_child = |pid: &i32| stat(*pid).is_some_and(|stat| stat.parent == parent);
    let likely = parent + 1..=newest_pid().unwrap_or(parent);
    likely.into_iter().find(is_child).or_else(|| pids().into_iter().find(is_child))
}

/// Kills a process, unless its id has gone to the child of another parent.
pub(super) fn kill_child(pid: i32, parent: Option<u32>) {
    if stat(pid).is_some_and(|stat| u32::try_from(stat.parent).ok() == parent) {
        // Fails if it has ended meanwhile.
        let _ = nix::sys::signal::kill(nix::unistd::Pid::from_raw(pid), nix::sys::signal::Signal::SIGKILL);
    }
}

/// The id that the kernel gave to the newest process or thread. Ids ascend until they start again at the lowest.
pub(super) fn newest_pid() -> Option<i32> {
    str::from_utf8(read_line("/proc/sys/kernel/ns_last_pid", &mut [0; 16])?).ok()?.trim().parse().ok()
}

/// Whether the process was started with this `NAME=value`.
pub(super) fn has_variable(pid: i32, variable: &[u8]) -> bool {
    let mut environment = vec![0; ENVIRONMENT_MAX];
    for _ in 0..EXEC_TRIES {
        // One read, because an `execve` between two would cut the environment.
        match File::open(format!("/proc/{pid}/environ")).and_then(|mut file| file.read(&mut environment)) {
            Ok(0) if stat(pid).is_some_and(|stat| stat.may_have_environment) => std::thread::sleep(EXEC_PAUSE),
            Ok(size) => return environment[..size].split(|byte| *byte == 0).any(|found| found == variable),
            Err(_) => return false,
        }
    }
    false
}

/// The inode of the process's standard input, if that is a pipe.
pub(super) fn input_pipe(pid: i32) -> Option<u64> {
    let target = fs::read_link(format!("/proc/{pid}/fd/0")).ok()?;
    target.to_str()?.strip_prefix("pipe:[")?.strip_suffix(']')?.parse().ok()
}

pub(super) fn has_open(pid: i32, file: &Path) -> bool {
    open_files(pid).any(|target| target.starts_with(file))
}

/// Under WSL, the device is `dxg`.
pub(super) fn has_gpu_open(pid: i32) -> bool {
    open_files(pid)
        .any(|target| target.to_str().is_some_and(|path| path.starts_with("/dev/nvidia") || path == "/dev/dxg"))
}

fn open_files(pid: i32) -> impl Iterator<Item = PathBuf> {
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    descriptors.filter_map(|entry| fs::read_link(entry.path()).ok())
}

/// Whether all threads of the process are stopped or have ended.
pub(super) fn is_stopped(pid: i32) -> bool {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let mut stats = threads.filter_map(|thread| process::Stat::from_file(thread.path().join("stat")).ok());
    stats.all(|stat| "TtZX".contains(stat.state))
}

/// The inodes that these processes have open for writing on the disk of `near`, or mapped for writing anywhere. An overlay
/// may show another inode than the disk has, so `on_host` finds the files of a sandbox by their paths.
pub(super) fn written_inodes(
    pids: &[i32],
    near: &Path,
    on_host: impl Fn(&Path) -> Option<PathBuf>,
) -> std::io::Result<BTreeMap<u64, Writing>> {
    let (device, mut written) = (near.metadata()?.dev(), BTreeSet::new());
    let inode_on_host = |seen: &Path| Some(on_host(seen)?.symlink_metadata().ok()?.ino());
    for pid in pids.iter().filter(|pid| stat(**pid).is_some_and(|stat| stat.is_live_process)) {
        for link in fs::read_dir(format!("/proc/{pid}/fd"))?.flatten() {
            let Some(writing) = writing(*pid, &link) else { continue };
            let path = link.path().read_link().unwrap_or_default();
            // An overlay over several file systems gives its files another device than its directories.
            let near = || link.path().metadata().ok().filter(|file| file.dev() == device || path.starts_with(near));
            written.extend(inode_on_host(&path).or_else(|| Some(near()?.ino())).map(|inode| (inode, writing)));
        }
        for mapping in String::from_utf8_lossy(&fs::read(format!("/proc/{pid}/maps"))?).lines() {
            let mut fields = mapping.split_ascii_whitespace();
            if fields.nth(1).is_some_and(|mode| mode.contains('w') && mode.ends_with('s')) {
                let by_path = mapping.find('/').and_then(|start| inode_on_host(Path::new(&mapping[start..])));
                let inode = by_path.or_else(|| fields.nth(2)?.parse().ok());
                written.extend(inode.map(|inode| (inode, Writing::CrashSafe)));
            }
        }
    }
    // If a file is open in both ways, the later one in this order counts.
    Ok(written.into_iter().collect())
}

/// How a descriptor was opened. `None` if it only reads.
fn writing(pid: i32, link: &fs::DirEntry) -> Option<Writing> {
    // The mode of the link says whether the descriptor reads and writes.
    let mode = Some(link.metadata().ok()?.mode()).filter(|mode| mode & 0o200 != 0)?;
    let info = fs::read_to_string(Path::new(&format!("/proc/{pid}/fdinfo")).join(link.file_name())).unwrap_or_default();
    let flags = info.lines().find_map(|line| i32::from_str_radix(line.strip_prefix("flags:")?.trim(), 8).ok());
    let appends = flags.is_some_and(|flags| OFlag::from_bits_retain(flags).contains(OFlag::O_APPEND));
    Some(match (appends, mode & 0o400 != 0) {
        (true, _) => Writing::CrashSafe,
        (false, true) => Writing::ReadWrite,
        (false, false) => Writing::Plain,
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, prop, proptest};

    use super::*;

    proptest! {
        #[test]
        fn the_name_of_a_process_can_not_change_its_fields(name in prop::collection::vec(any::<u8>(), 0..16)) {
            let real = fs::read_to_string("/proc/self/stat").unwrap();
            let fields = real.rsplit_once(')').unwrap().1.as_bytes();
            let start = format!("{} (", std::process::id());
            let line = [start.as_bytes(), name.as_slice(), b") Z 1 1)", fields].concat();
            let parsed = parse_stat(&line).unwrap();
            assert_eq!(Some(parsed), parse_stat(real.as_bytes()));
            assert_eq!(parsed.group, nix::unistd::getpgrp().as_raw());
            assert!(parsed.is_live_process && parsed.may_have_environment);
        }
    }

    #[test]
    fn a_thread_is_not_a_process() {
        let thread = || stat(nix::unistd::gettid().as_raw()).unwrap();
        assert!(!std::thread::scope(|scope| scope.spawn(thread).join().unwrap()).is_live_process);
    }
}
