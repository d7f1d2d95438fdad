//! Starts a command in a [sandbox](crate::executor::Sandboxes), and stays as its parent outside.
//!
//! Invariants
//!
//! * No variable of a job is set outside the sandbox, where one such as `LD_PRELOAD` would run a client's code. They
//!   arrive with [`PREFIX`] before their names.
//! * This process ends as the command does, and at no signal that asks a job to end.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io;
use std::os::fd::AsFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{Child, Command, ExitStatus};

use nix::sys::resource::{Resource, setrlimit};
use nix::sys::signal::{SigSet, Signal, raise};
use rustix::process::{Pid, PidfdFlags, pidfd_open};
use rustix::thread::{ThreadNameSpaceType as Namespace, move_into_thread_name_spaces, set_no_new_privs};

pub(crate) const PREFIX: &str = "CIRO_INSIDE_";

/// A variable that this process needs, since only one without further threads can join a namespace.
pub(crate) const ONE_THREAD: (&str, &str) = ("_RJEM_MALLOC_CONF", "background_thread:false");

/// The attempt's directory, and this program, as a job sees them.
pub(crate) const WORK: &str = "/work";
pub(crate) const WORKER: &str = "/.ciro/ciro-worker";

/// Joins the namespaces of the sandbox's first process. Only children get into that of the processes.
pub(super) fn join(first_process: i32) -> io::Result<()> {
    let pid = Pid::from_raw(first_process).ok_or(io::ErrorKind::InvalidInput)?;
    let all = Namespace::USER
        | Namespace::MOUNT
        | Namespace::PROCESS_ID
        | Namespace::NETWORK
        | Namespace::INTER_PROCESS_COMMUNICATION;
    move_into_thread_name_spaces(pidfd_open(pid, PidfdFlags::empty())?.as_fd(), all)?;
    set_no_new_privs(true)?;
    std::env::set_current_dir(WORK)
}

/// The command gets a process group of its own, unless it `starts_session`, which the leader of a group cannot do.
pub(super) fn start(program: &OsStr, arguments: &[OsString], starts_session: bool) -> io::Result<Child> {
    let of_job = |(name, value): (OsString, OsString)| {
        let name = name.as_bytes().strip_prefix(PREFIX.as_bytes())?;
        Some((OsStr::from_bytes(name).to_owned(), value))
    };
    let variables = std::env::vars_os().filter_map(of_job);
    let mut command = Command::new(program);
    command.args(arguments).env_clear().envs(variables);
    if !starts_session {
        command.process_group(0);
    }
    command.spawn()
}

/// Returns the command's exit code. If a signal has ended the command, it ends this process too.
pub(super) fn follow(mut command: Child) -> io::Result<u8> {
    SigSet::all().thread_block()?;
    // The worker must see when the command closes them.
    let null = File::options().read(true).write(true).open("/dev/null")?;
    nix::unistd::dup2_stdin(&null)?;
    nix::unistd::dup2_stdout(&null)?;
    nix::unistd::dup2_stderr(&null)?;
    let status = command.wait()?;
    if let Some(signal) = status.signal().and_then(|number| Signal::try_from(number).ok()) {
        end_by(signal)?;
    }
    Ok(shell_code(status))
}

/// Returns for SIGPIPE, which this process ignores.
fn end_by(signal: Signal) -> nix::Result<()> {
    setrlimit(Resource::RLIMIT_CORE, 0, 0)?;
    SigSet::from(signal).thread_unblock()?;
    // Rust's handler for SIGSEGV and SIGBUS only removes itself.
    raise(signal).and_then(|()| raise(signal))
}

fn shell_code(status: ExitStatus) -> u8 {
    let code = status.code().or(status.signal().map(|signal| 128 + signal));
    code.and_then(|code| u8::try_from(code).ok()).unwrap_or(u8::MAX)
}
