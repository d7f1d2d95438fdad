//! Kills the processes of jobs that outlived their worker.
//!
//! A worker that gets SIGKILL cannot end its children, and binding them to it would need a hook between fork and exec.
//! So the worker notes each group with the start time of its leader, and after a restart kills the noted groups. The
//! kernel does not reuse a process id while a group has it. A group that has a noted id, but neither the start time nor
//! the job's mark in the environment of a member, belongs to somebody else and is not killed.
//!
//! A data directory may be copied while its worker runs. So a note also has the inode of the attempt's directory, which
//! a copy does not share: a worker that is started on a copy leaves the jobs of the other one alone.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;

use super::job_processes;
use super::procfs::{self, Stat};

/// File extension of the notes.
pub(super) const EXTENSION: &str = "pgid";

/// Environment variable that marks the processes of a job.
pub(super) const MARK: &str = "CIRO_JOB_ID";

/// The content of a note: process id and start time of the group's leader, and the inode of the attempt's `directory`.
pub(super) fn note(pid: i32, directory: &Path) -> String {
    format!("{pid} {} {}\n", start_time(pid).unwrap_or(0), inode(directory).unwrap_or(0))
}

fn inode(directory: &Path) -> Option<u64> {
    fs::metadata(directory).ok().map(|metadata| metadata.ino())
}

/// Whether the `directory` of an attempt is a copy of the one in which the attempt was started.
pub(super) fn is_copy(directory: &Path) -> bool {
    let note = read_note(&directory.with_extension(EXTENSION));
    let noted = note.and_then(|note| note.inode);
    noted.is_some_and(|noted| inode(directory).is_some_and(|inode| inode != noted))
}

/// Kills every noted group under `root` that still is the same group, and every process with the mark of an attempt.
pub(super) fn kill_all(root: &Path) {
    let Ok(entries) = root.canonicalize().and_then(fs::read_dir) else { return };
    for path in entries.flatten().map(|entry| entry.path()) {
        if path.extension() == Some(OsStr::new(EXTENSION)) {
            kill_noted(&path);
        } else if path.is_dir() {
            kill_marked(&path);
        }
    }
}

fn kill_noted(note: &Path) {
    let job = note.file_stem().and_then(OsStr::to_str).and_then(|name| name.rsplit_once('-')).map(|(job, _)| job);
    let (Some(job), Some(Note { pid, started, .. })) = (job, read_note(note)) else { return };
    if is_copy(&note.with_extension("")) {
        return;
    }
    let same = if start_time(pid).is_some_and(|time| time == started) { true } else { has_marked_member(pid, job) };
    if same && killpg(Pid::from_raw(pid), Signal::SIGKILL).is_ok() {
        tracing::warn!(job, pgid = pid, "killed processes that an earlier run of this worker left");
    }
}

/// Process group, start time of its leader, and inode of the attempt's directory. Earlier versions did not note the
/// inode.
struct Note {
    pid: i32,
    started: u64,
    inode: Option<u64>,
}

fn read_note(path: &Path) -> Option<Note> {
    let text = fs::read_to_string(path).ok()?;
    let mut fields = text.split_whitespace();
    let pid: i32 = fields.next()?.parse().ok()?;
    let started: u64 = fields.next()?.parse().ok()?;
    let inode: Option<u64> = fields.next().and_then(|inode| inode.parse().ok());
    // For `killpg`, 0, 1 and negative numbers have other meanings.
    (pid > 1).then_some(Note { pid, started, inode })
}

/// Whether a process of group `pgid` has the id of `job` in its environment.
fn has_marked_member(pgid: i32, job: &str) -> bool {
    let mark = format!("{MARK}={job}");
    let is_member = |pid: &i32| procfs::stat(*pid).is_some_and(|stat| stat.group == pgid);
    procfs::pids().into_iter().filter(is_member).any(|pid| procfs::has_variable(pid, mark.as_bytes()))
}

/// Kills the processes of the attempt in `directory` that have left its group, and their descendants.
fn kill_marked(directory: &Path) {
    let mark = job_processes::mark(directory);
    let all: Vec<Stat> = procfs::pids().into_iter().filter_map(procfs::stat).collect();
    let marked: Vec<i32> = all.iter().map(|it| it.pid).filter(|pid| procfs::has_variable(*pid, &mark)).collect();
    for Stat { pid, .. } in all.iter().filter(|it| job_processes::line_of(it, &all).any(|it| marked.contains(&it.pid)))
    {
        // Fails if it has ended meanwhile.
        let _ = kill(Pid::from_raw(*pid), Signal::SIGKILL);
    }
}

/// When a process started, in clock ticks since boot.
pub(super) fn start_time(pid: i32) -> Option<u64> {
    procfs::stat(pid).map(|stat| stat.started)
}
