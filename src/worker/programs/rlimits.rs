//! Runs a command with resource limits of the kernel: memory, CPU time and file size.
//!
//! A process sets its own limits before it executes the command. So a command with limits is started through a hidden
//! subcommand of this program, which sets them and then calls `exec`. It also starts a session, so that the command has
//! no terminal. That costs a second `exec`, so commands without limits come this way only if the worker has a terminal.
//!
//! For a command in a sandbox, the subcommand [enters](super::enter) that.
//!
//! If that fails, the cause is this machine and not the job. Since the job could produce the same exit code and
//! standard error, such a message begins with a token that the job does not get to know.
//!
//! The limits apply to each process of the attempt, not to their sum. [`crate::machine::share`] limits the sum.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use nix::sched::{CpuSet, sched_setaffinity};
use nix::sys::resource::{Resource, setrlimit};

use super::{enter, exec_error};

/// Name of the hidden subcommand.
pub const SUBCOMMAND: &str = "run-limited";

/// Exit code if the command could not be started, as in shells.
const NOT_RUN: u8 = 126;

const LOWEST_PRIORITY: i32 = 19;

/// Limits for each process of a command.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct Args {
    /// Address space, in bytes.
    #[arg(long)]
    pub memory_bytes: Option<u64>,
    #[arg(long)]
    pub cpu_secs: Option<u64>,
    /// Largest file that it may write, in bytes.
    #[arg(long)]
    pub file_bytes: Option<u64>,
    /// The CPUs on which it may run; all by default.
    #[arg(long = "cpu")]
    pub cpus: Vec<usize>,
    /// The control group that it joins.
    #[arg(long)]
    pub cgroup: Option<PathBuf>,
    #[arg(long)]
    pub low_priority: bool,
    /// The first process of the sandbox that it enters.
    #[arg(long)]
    pub sandbox: Option<i32>,
    /// First word of the error message if the command could not be started.
    #[arg(long)]
    pub token: u64,
    /// Not paths: clap refuses empty paths, but arguments may be empty.
    #[arg(last = true, required = true)]
    pub command: Vec<OsString>,
}

impl Args {
    pub fn is_limited(&self) -> bool {
        self.memory_bytes.or(self.cpu_secs).or(self.file_bytes).is_some()
    }

    /// The arguments with which this program runs `program` within these limits.
    pub fn wrap(&self, program: &Path, arguments: &[String]) -> Vec<String> {
        [&self.options()[..], &[program.to_string_lossy().into_owned()], arguments].concat()
    }

    /// The words before the command.
    fn options(&self) -> Vec<String> {
        let mut all = vec![SUBCOMMAND.to_owned(), "--token".to_owned(), self.token.to_string()];
        let limits =
            [("--memory-bytes", self.memory_bytes), ("--cpu-secs", self.cpu_secs), ("--file-bytes", self.file_bytes)];
        for (flag, limit) in limits {
            all.extend(limit.into_iter().flat_map(|limit| [flag.to_owned(), limit.to_string()]));
        }
        all.push("--".to_owned());
        all
    }
}

/// Adds options to arguments from [`Args::wrap`], after the token.
pub(crate) fn add_options(arguments: &mut Vec<String>, options: Vec<String>) {
    arguments.splice(3..3, options);
}

/// Lets the command in arguments from [`Args::wrap`] run in the sandbox with this first process.
pub(crate) fn enter_sandbox(arguments: &mut Vec<String>, first_pid: i32) {
    add_options(arguments, vec![format!("--sandbox={first_pid}")]);
}

/// Whether these are arguments from [`Args::wrap`].
pub fn is_wrapped(arguments: &[String]) -> bool {
    matches!(arguments, [subcommand, option, ..] if subcommand == SUBCOMMAND && option == "--token")
}

/// Why a command was not started, given its arguments from [`Args::wrap`] and its standard error. `None` if it was
/// started, or is not wrapped.
pub fn not_run<'a>(arguments: &[String], said: &'a str) -> Option<&'a str> {
    match arguments {
        [subcommand, _, token, ..] if subcommand == SUBCOMMAND => said.strip_prefix(token.as_str())?.strip_prefix(": "),
        _ => None,
    }
}

/// Replaces this process by the command, or runs that in its sandbox. Returns the exit code, and the message of a failure.
pub fn become_command(args: &Args) -> (ExitCode, Option<String>) {
    let entered = nix::unistd::setsid()
        .map_err(|error| format!("start a session: {error}"))
        .and_then(|_| enter_share(args).map_err(|error| format!("enter the offered share of the machine: {error}")));
    let ended = entered.and_then(|()| match args.sandbox {
        Some(first_pid) => run_in_sandbox(args, first_pid),
        None => Err(limit_and_exec(args)),
    });
    match ended {
        Ok(code) => (ExitCode::from(code), None),
        Err(why) => (ExitCode::from(NOT_RUN), Some(format!("{}: {why}", args.token))),
    }
}

fn run_in_sandbox(args: &Args, first_pid: i32) -> Result<u8, String> {
    enter::join(first_pid).map_err(|error| format!("enter the sandbox: {error}"))?;
    // This process could start no other one within the limits.
    let limiter = args.is_limited().then(|| [enter::WORKER.to_owned()].into_iter().chain(args.options()));
    let words = Vec::from_iter(limiter.into_iter().flatten().map(OsString::from).chain(args.command.clone()));
    let (program, arguments) = words.split_first().ok_or("no command")?;
    let not_run = |error| format!("run {}", exec_error::describe(Path::new(program), &error));
    let command = enter::start(program, arguments, args.is_limited()).map_err(not_run)?;
    enter::follow(command).map_err(|error| format!("wait for the command: {error}"))
}

/// Returns the error.
fn limit_and_exec(args: &Args) -> String {
    let limits = [
        (Resource::RLIMIT_AS, args.memory_bytes),
        (Resource::RLIMIT_CPU, args.cpu_secs),
        (Resource::RLIMIT_FSIZE, args.file_bytes),
    ];
    for (resource, limit) in limits {
        if let Some(limit) = limit
            && let Err(error) = setrlimit(resource, limit, limit)
        {
            return format!("set {resource:?}: {error}");
        }
    }
    let Some((program, arguments)) = args.command.split_first() else { return "no command".to_owned() };
    let error = Command::new(program).args(arguments).exec();
    format!("run {}", exec_error::describe(Path::new(program), &error))
}

fn enter_share(args: &Args) -> std::io::Result<()> {
    if let Some(group) = &args.cgroup {
        std::fs::write(group.join("cgroup.procs"), std::process::id().to_string())?;
    }
    if !args.cpus.is_empty() {
        let mut cpus = CpuSet::new();
        args.cpus.iter().try_for_each(|cpu| cpus.set(*cpu))?;
        sched_setaffinity(nix::unistd::Pid::from_raw(0), &cpus)?;
    }
    if args.low_priority {
        rustix::process::setpriority_process(None, LOWEST_PRIORITY)?;
        // Some kernels weigh each process session as a whole. The others have no such file.
        let _ = std::fs::write("/proc/self/autogroup", LOWEST_PRIORITY.to_string());
    }
    Ok(())
}
