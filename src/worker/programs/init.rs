//! Process 1 of a container.
//!
//! Orphaned processes of a container become children of process 1. If it does not reap them, they stay as zombies until
//! a process limit is reached. So process 1 does only that: it runs the worker as its child, forwards signals, and
//! exits with the worker's exit code.

use std::env;
use std::io;
use std::process::{Command, ExitCode};

use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;
use tokio::signal::unix::{SignalKind, signal};

/// If this is process 1, runs this program again as a child and returns its exit code; else `None`.
///
/// # Errors
///
/// The child cannot be started.
pub fn run_below() -> io::Result<Option<ExitCode>> {
    if std::process::id() != 1 {
        return Ok(None);
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(watch()).map(Some)
}

async fn watch() -> io::Result<ExitCode> {
    let mut ended = signal(SignalKind::child())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut hangup = watch_hangup()?;
    let child = Command::new(env::current_exe()?).args(env::args_os().skip(1)).spawn()?;
    let child = Pid::from_raw(i32::try_from(child.id()).map_err(io::Error::other)?);
    loop {
        let passed_on = tokio::select! {
            _ = ended.recv() => None,
            _ = terminate.recv() => Some(Signal::SIGTERM),
            _ = interrupt.recv() => Some(Signal::SIGINT),
            Some(()) = async { hangup.as_mut()?.recv().await } => Some(Signal::SIGHUP),
        };
        if let Some(signal) = passed_on {
            let _ = kill(child, signal);
        }
        if let Some(code) = collect(child)? {
            return Ok(code);
        }
    }
}

/// Listens for SIGHUP, unless the process was started with that signal ignored, as by `nohup`.
///
/// # Errors
///
/// The handler cannot be installed.
pub fn watch_hangup() -> io::Result<Option<tokio::signal::unix::Signal>> {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    let is_ignored = ignored.is_some_and(|signals| signals & 1 << (Signal::SIGHUP as u32 - 1) != 0);
    (!is_ignored).then(|| signal(SignalKind::hangup())).transpose()
}

/// Reaps all ended children. Returns the exit code of `child` if it was among them.
fn collect(child: Pid) -> io::Result<Option<ExitCode>> {
    loop {
        let (pid, status) = match waitpid(None, Some(WaitPidFlag::WNOHANG)) {
            Ok(WaitStatus::Exited(pid, code)) => (pid, code),
            // The same exit code that shells use.
            Ok(WaitStatus::Signaled(pid, signal, _)) => (pid, 128 + signal as i32),
            Ok(WaitStatus::StillAlive) | Err(Errno::ECHILD) => return Ok(None),
            Ok(_) | Err(Errno::EINTR) => continue,
            Err(error) => return Err(error.into()),
        };
        if pid == child {
            return Ok(Some(ExitCode::from(u8::try_from(status).unwrap_or(1))));
        }
    }
}
