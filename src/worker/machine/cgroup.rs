//! Control groups (v1 and v2): the limits that a container or service sets for this process, and those of jobs.
//!
//! In a container, the path that the kernel reports may be one of the host; then only the mounted root is visible.
//! Limits of parent groups apply as well, so the lowest one counts. Missing files mean no limit.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::time::Duration;

mod memory_group;
pub(crate) mod weight;

pub(crate) use memory_group::MemoryGroup;

const MOUNTED: &str = "/sys/fs/cgroup";

/// Version 1 reports "no limit" as a number somewhat below 2^63.
const UNLIMITED: u64 = 1 << 60;

/// Memory of the control group, in KiB.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Memory {
    pub limit: u64,
    /// Without the page cache, which the kernel reclaims when necessary.
    pub used: u64,
}

/// File names of one cgroup version.
struct Names {
    limit: &'static str,
    used: &'static str,
    cache: &'static str,
    events: &'static str,
}

const V1: Names = Names {
    limit: "memory.limit_in_bytes",
    used: "memory.usage_in_bytes",
    cache: "total_inactive_file",
    events: "memory.oom_control",
};
const V2: Names =
    Names { limit: "memory.max", used: "memory.current", cache: "inactive_file", events: "memory.events" };

/// Memory limit and usage; `None` without a limit.
pub(crate) fn memory() -> Option<Memory> {
    let (names, groups) = groups(Path::new(MOUNTED), &own())?;
    least(&names, &groups)
}

/// Number of processes in this control group that the kernel has killed at the memory limit.
pub(crate) fn killed_for_memory() -> u64 {
    // Every command asks, so the file is searched only once.
    static EVENTS: LazyLock<Option<PathBuf>> = LazyLock::new(|| {
        let (names, groups) = groups(Path::new(MOUNTED), &own())?;
        groups.iter().map(|group| group.join(names.events)).find(|file| field(file, "oom_kill").is_some())
    });
    EVENTS.as_ref().and_then(|file| field(file, "oom_kill")).unwrap_or(0)
}

/// Whether the kernel kills all processes of this control group when one of them exceeds the memory limit.
pub(crate) fn is_killed_as_a_group() -> bool {
    groups(Path::new(MOUNTED), &own()).is_some_and(|(_, groups)| has_oom_group(&groups))
}

fn has_oom_group(groups: &[PathBuf]) -> bool {
    groups.iter().any(|group| number(&group.join("memory.oom.group")) == Some(1))
}

/// Number of processes on this machine that the kernel has killed for lack of memory.
pub(crate) fn killed_on_machine() -> u64 {
    field(Path::new("/proc/vmstat"), "oom_kill").unwrap_or(0)
}

/// The control group that counts the processes of `pid`, if its path has `name` in it.
pub(crate) fn of_process(pid: i32, name: &str) -> Option<PathBuf> {
    group_of_container(pid, name, "pids")
}

/// The same for the group that counts their CPU time.
pub(crate) fn cpu_group_of(pid: i32, name: &str) -> Option<PathBuf> {
    group_of_container(pid, name, "cpuacct")
}

fn group_of_container(pid: i32, name: &str, controller: &str) -> Option<PathBuf> {
    let listed = fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?;
    let (_, group) = group_of(Path::new(MOUNTED), &listed, controller)?;
    is_of_container(&group, name).then_some(group)
}

pub(crate) fn cpu_time(group: &Path) -> Option<Duration> {
    let of_version_1 = number(&group.join("cpuacct.usage")).map(Duration::from_nanos);
    of_version_1.or_else(|| field(&group.join("cpu.stat"), "usage_usec").map(Duration::from_micros))
}

/// The group of podman's monitor may have the container's name too, or be above the container's.
fn is_of_container(group: &Path, name: &str) -> bool {
    group.iter().filter_map(|part| part.to_str()).any(|part| part.contains(name) && !part.contains("conmon"))
}

pub(crate) fn processes(group: &Path) -> Vec<i32> {
    let listed = fs::read_to_string(group.join("cgroup.procs")).unwrap_or_default();
    listed.lines().filter_map(|pid| pid.parse().ok()).collect()
}

/// Whether the group has `most` processes, or the kernel has refused it one.
pub(crate) fn is_out_of_processes(group: &Path, most: u64) -> bool {
    number(&group.join("pids.current")) >= Some(most) || field(&group.join("pids.events"), "max") > Some(0)
}

fn own() -> String {
    fs::read_to_string("/proc/self/cgroup").unwrap_or_default()
}

/// The control group of this process and its visible parents.
fn groups(mounted: &Path, own: &str) -> Option<(Names, Vec<PathBuf>)> {
    let (root, group) = group_of(mounted, own, "memory")?;
    let above = group.ancestors().take_while(|above| above.starts_with(&root));
    Some((if root == mounted { V2 } else { V1 }, above.filter(|above| above.is_dir()).map(Path::to_owned).collect()))
}

/// The root of a controller, and the group in it that a `/proc/<pid>/cgroup` names.
fn group_of(mounted: &Path, listed: &str, controller: &str) -> Option<(PathBuf, PathBuf)> {
    let path_of = |controller: &str| {
        listed.lines().find_map(|line| {
            let mut parts = line.splitn(3, ':').skip(1);
            let is_listed = parts.next()?.split(',').any(|name| name == controller);
            parts.next().filter(|_| is_listed)
        })
    };
    let (root, path) = match path_of(controller) {
        Some(path) => (mounted.join(controller), path),
        None => (mounted.to_owned(), path_of("")?),
    };
    let group = root.join(path.trim_start_matches('/'));
    Some((root, group))
}

fn least(names: &Names, groups: &[PathBuf]) -> Option<Memory> {
    let limited = groups.iter().filter_map(|group| {
        let limit = number(&group.join(names.limit)).filter(|limit| *limit < UNLIMITED)?;
        let cache = field(&group.join("memory.stat"), names.cache).unwrap_or(0);
        let used = number(&group.join(names.used)).unwrap_or(0).saturating_sub(cache);
        Some(Memory { limit: limit / 1_024, used: used / 1_024 })
    });
    limited.min_by_key(|memory| memory.limit)
}

fn number(file: &Path) -> Option<u64> {
    fs::read_to_string(file).ok()?.trim().parse().ok()
}

fn field(file: &Path, name: &str) -> Option<u64> {
    let text = fs::read_to_string(file).ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))?;
    line.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_containers_group_is_not_that_of_its_monitor() {
        let groups = ["/a/libpod-c0ffee.scope/container", "/a/conmon/a/libpod-c0ffee", "/a/libpod-conmon-c0ffee.scope"];
        assert_eq!(groups.map(|group| is_of_container(Path::new(group), "c0ffee")), [true, true, false]);
    }

    fn write(root: &Path, files: &[(&str, &str)]) {
        for (path, text) in files {
            let path = root.join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
    }

    fn read(root: &Path, own: &str) -> (Option<Memory>, Option<u64>) {
        let (names, groups) = groups(root, own).unwrap();
        let kills = groups.iter().find_map(|group| field(&group.join(names.events), "oom_kill"));
        (least(&names, &groups), kills)
    }

    #[test]
    fn the_lowest_limit_of_all_parent_groups_counts_in_both_versions() {
        let dir = tempfile::tempdir().unwrap();
        write(
            dir.path(),
            &[
                ("a.slice/memory.max", "1073741824\n"),
                ("a.slice/memory.current", "734003200\n"),
                ("a.slice/memory.stat", "anon 1\ninactive_file 209715200\n"),
                ("a.slice/b/memory.max", "max\n"),
                ("a.slice/b/memory.events", "oom 3\noom_kill 2\noom_group_kill 0\n"),
                ("memory/c/memory.limit_in_bytes", "536870912\n"),
                ("memory/c/memory.usage_in_bytes", "1048576\n"),
                ("memory/c/memory.oom_control", "oom_kill_disable 0\nunder_oom 0\noom_kill 1\n"),
                ("memory/memory.limit_in_bytes", "9223372036854771712\n"),
            ],
        );
        let second = Memory { limit: 1 << 20, used: 500 << 10 };
        assert_eq!(read(dir.path(), "0::/a.slice/b\n"), (Some(second), Some(2)));
        let first = Memory { limit: 512 << 10, used: 1 << 10 };
        assert_eq!(read(dir.path(), "4:cpu:/x\n3:memory:/c\n0::/\n"), (Some(first), Some(1)));
        assert_eq!(read(dir.path(), "3:memory:/\n").0, None, "no limit");
    }

    #[test]
    fn a_group_that_is_killed_as_a_whole_is_recognised() {
        let dir = tempfile::tempdir().unwrap();
        write(dir.path(), &[("pod/memory.oom.group", "1\n"), ("unit/memory.oom.group", "0\n")]);
        let found = |own| has_oom_group(&groups(dir.path(), own).unwrap().1);
        assert_eq!((found("0::/pod\n"), found("0::/unit\n")), (true, false));
    }

    #[test]
    fn a_container_that_sees_a_host_path_finds_its_own_limit() {
        let dir = tempfile::tempdir().unwrap();
        write(dir.path(), &[("memory/memory.limit_in_bytes", "536870912\n")]);
        let memory = read(dir.path(), "3:memory:/docker/0123\n").0.unwrap();
        assert_eq!(memory.limit, 512 << 10);
    }
}
