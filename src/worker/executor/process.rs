//! Runs a command as a process group.
//!
//! The group is killed when the command exits, must stop, or reaches its timeout: first SIGTERM, two seconds later
//! SIGKILL. A process that leaves the group is not killed, but it cannot delay the end of the attempt.

use std::collections::BTreeMap;
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::{ExitStatus, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use tokio::fs::File;
use tokio::io::AsyncWriteExt;
use tokio::process::{Child, Command};
use tokio::sync::oneshot;

use super::output::{Sink, Taken};
use super::pipes::{self, Watched};
use super::workspace::AttemptDir;
use super::{Attempt, AttemptResult, Failure, orphans, progress};
use crate::blob_store::Pin;
use crate::running_attempts::Cause;
use crate::{cgroup, exec_error, rlimits};

/// Time between SIGTERM and SIGKILL.
const KILL_DELAY: Duration = Duration::from_secs(2);

/// Longest wait for the end of pipes that stay open after the command and its group have ended. The time for storing
/// their data does not count.
const DRAIN: Duration = Duration::from_secs(1);

/// Interval of checking whether the wait is due to the pipes.
const DRAIN_STEP: Duration = Duration::from_millis(50);

/// Exit code of a process that SIGKILL ended.
const KILLED: i32 = 137;

const INPUT: &str = "{input}";
const OUTPUT: &str = "{output}";

/// Name of the file to which a command may append its progress.
pub(super) const PROGRESS: &str = "progress";

/// A command that the operator allows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Program {
    pub path: PathBuf,
    pub arguments: Vec<String>,
    /// The complete environment, except for the job's variables.
    pub environment: BTreeMap<String, String>,
    /// Exit codes that mean that another attempt would fail too.
    pub permanent_exit_codes: Vec<i32>,
}

impl Program {
    fn mentions(&self, placeholder: &str) -> bool {
        self.arguments.iter().any(|argument| argument.contains(placeholder))
    }
}

/// How the communication with a command ended.
enum Said {
    Exited(ExitStatus, Taken),
    /// The output is over its limit, or could not be stored or read.
    TooMuch(Taken),
    /// A process outside the group keeps the output open.
    HeldOpen,
    Lost(std::io::Error),
    TimedOut,
    Stopped(Cause),
}

pub(super) async fn run(
    program: &Program,
    work: &Attempt,
    sink: Sink<'_>,
    place: &AttemptDir,
    stop: oneshot::Receiver<Cause>,
) -> AttemptResult {
    let (late, stopped) = (tokio::time::sleep(work.timeout), asked_to_stop(stop));
    tokio::pin!(late, stopped);
    if program.mentions(INPUT) {
        let laid_out = tokio::select! {
            laid_out = lay_out(work, place) => laid_out,
            () = &mut late => return judge(program, work, Said::TimedOut, sink, &[], place).await,
            cause = &mut stopped => return AttemptResult::stopped(cause),
        };
        if let Err(error) = laid_out {
            return AttemptResult::Failed(Failure::of_worker("workspace", format!("write input: {error}")));
        }
    }
    let killed = cgroup::killed_for_memory();
    let mut child = match spawn(program, work, place) {
        Ok(child) => child,
        Err(error) => {
            let detail = exec_error::describe(&program.path, &error);
            let failure = if exec_error::is_of_the_program(&error) { Failure::of_job_type } else { Failure::of_worker };
            return AttemptResult::Failed(failure("spawn", detail));
        }
    };
    let group = Group::of(&child);
    if let Some(Group(pid)) = group
        && let Err(error) = place.note_group(pid.as_raw()).await
    {
        tracing::warn!(job = %work.key.0, %error, "cannot store the process group's id");
    }
    let mut tail = Vec::new();
    let said = tokio::select! {
        said = exchange(&mut child, group, work, sink, &mut tail) => said,
        () = late => Said::TimedOut,
        cause = stopped => Said::Stopped(cause),
    };
    end(&mut child, group).await;
    match judge(program, work, said, sink, &tail, place).await {
        // The kernel reports the cgroup, not the process: if several jobs were killed, each may have been the cause.
        AttemptResult::Failed(failure) if failure.exit_code == KILLED && cgroup::killed_for_memory() > killed => {
            AttemptResult::Failed(Failure { code: "out_of_memory", ..failure })
        }
        ended => ended,
    }
}

/// Copies the input into the attempt's directory, because the command may write to the file.
async fn lay_out(work: &Attempt, place: &AttemptDir) -> std::io::Result<()> {
    let path = place.scratch("input");
    match fetched(work) {
        Some(pin) => {
            let (mut from, mut to) = (File::open(pin.path()).await?, File::create(&path).await?);
            tokio::io::copy(&mut from, &mut to).await?;
            to.flush().await
        }
        None => tokio::fs::write(&path, &work.input).await,
    }
}

fn fetched(work: &Attempt) -> Option<&Pin> {
    work.input_uri.as_ref()?.file.as_deref()
}

fn spawn(program: &Program, work: &Attempt, place: &AttemptDir) -> std::io::Result<Child> {
    let (input, output) = (place.scratch("input"), place.scratch("output"));
    let expand = |argument: &String| {
        argument.replace(INPUT, &input.to_string_lossy()).replace(OUTPUT, &output.to_string_lossy())
    };
    let mut command = Command::new(&program.path);
    command
        .args(program.arguments.iter().map(expand))
        .env_clear()
        .env("HOME", &place.directory)
        .env("TMPDIR", &place.directory)
        .envs(&program.environment)
        .env(orphans::MARK, work.key.0.to_string())
        .env("CIRO_ATTEMPT", work.key.1.to_string())
        .env("CIRO_JOB_TYPE", &work.kind)
        .envs(work.trace.map(|parent| ("TRACEPARENT", parent.to_string())))
        .env(progress::VARIABLE, place.scratch(PROGRESS))
        .current_dir(&place.directory)
        .stdin(match fetched(work) {
            _ if program.mentions(INPUT) => Stdio::null(),
            Some(pin) => Stdio::from(std::fs::File::open(pin.path())?),
            None => Stdio::piped(),
        })
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .process_group(0)
        .kill_on_drop(true);
    if let Some(reference) = &work.input_uri {
        command.env("CIRO_INPUT_URI", &reference.uri);
        command.env("CIRO_INPUT_SHA256", work.input_sha256.map(|digest| hex::encode(digest.0)).unwrap_or_default());
    }
    command.spawn()
}

/// Writes the input, reads the output, and waits for the exit.
async fn exchange(child: &mut Child, group: Option<Group>, work: &Attempt, sink: Sink<'_>, tail: &mut Vec<u8>) -> Said {
    let (Some(stdout), Some(stderr)) = (child.stdout.take(), child.stderr.take()) else {
        return Said::Lost(std::io::ErrorKind::BrokenPipe.into());
    };
    let stdin = child.stdin.take();
    let busy = AtomicBool::new(false);
    let stdout = Watched { source: stdout, busy: &busy };
    let talk = async {
        let said = async {
            match sink.take(stdout).await {
                much @ (Taken::TooLarge | Taken::NoPlace(_) | Taken::Unread(_)) => Err(much),
                taken => Ok(taken),
            }
        };
        let ((), (), said) = tokio::try_join!(
            infallible(pipes::feed(stdin, &work.input)),
            infallible(pipes::read_tail(stderr, tail)),
            said
        )?;
        Ok::<_, Taken>(said)
    };
    let exit = async {
        let status = child.wait().await;
        // Processes that the command left behind must not keep its pipes open.
        Group::signal(group, Signal::SIGKILL);
        status
    };
    tokio::pin!(talk, exit);
    let (status, said) = tokio::select! {
        said = &mut talk => match said {
            Ok(said) => (exit.await, said),
            Err(much) => return Said::TooMuch(much),
        },
        status = &mut exit => match drain(talk, &busy).await {
            Some(Ok(said)) => (status, said),
            Some(Err(much)) => return Said::TooMuch(much),
            None => return Said::HeldOpen,
        },
    };
    match status {
        Ok(status) => Said::Exited(status, said),
        Err(error) => Said::Lost(error),
    }
}

/// Reads what remains in the pipes after the command has ended. `None` if another process keeps them open.
async fn drain<T>(mut talk: impl Future<Output = T> + Unpin, busy: &AtomicBool) -> Option<T> {
    let mut waited = Duration::ZERO;
    while waited < DRAIN {
        if let Ok(said) = tokio::time::timeout(DRAIN_STEP, &mut talk).await {
            return Some(said);
        }
        if !busy.load(Ordering::Relaxed) {
            waited += DRAIN_STEP;
        }
    }
    None
}

async fn infallible(work: impl Future<Output = ()>) -> Result<(), Taken> {
    work.await;
    Ok(())
}

/// Waits for an order to stop. Never completes if the sender was dropped.
pub(super) async fn asked_to_stop(stop: oneshot::Receiver<Cause>) -> Cause {
    match stop.await {
        Ok(cause) => cause,
        Err(_) => std::future::pending().await,
    }
}

#[derive(Clone, Copy, Debug)]
struct Group(Pid);

impl Group {
    fn of(child: &Child) -> Option<Self> {
        child.id().and_then(|pid| i32::try_from(pid).ok()).map(|pid| Self(Pid::from_raw(pid)))
    }

    fn signal(group: Option<Self>, signal: Signal) {
        if let Some(Self(pid)) = group {
            // Fails if the group has ended already.
            let _ = killpg(pid, signal);
        }
    }
}

/// Kills the group, first with SIGTERM if the command still runs.
async fn end(child: &mut Child, group: Option<Group>) {
    if !matches!(child.try_wait(), Ok(Some(_))) {
        Group::signal(group, Signal::SIGTERM);
        let _ = tokio::time::timeout(KILL_DELAY, child.wait()).await;
    }
    Group::signal(group, Signal::SIGKILL);
    if let Err(error) = child.wait().await {
        tracing::warn!(%error, "cannot wait for command");
    }
}

async fn judge(
    program: &Program,
    work: &Attempt,
    said: Said,
    sink: Sink<'_>,
    tail: &[u8],
    place: &AttemptDir,
) -> AttemptResult {
    let failure = match said {
        Said::Exited(status, stdout) if status.success() => return output(program, stdout, sink, place).await,
        Said::Exited(status, _) => bad_exit(program, status, tail),
        Said::TooMuch(much) => return sink.end(much).await,
        Said::HeldOpen => Failure::permanent("output_held", "a background process of the job kept the output open"),
        Said::Lost(error) => Failure::of_worker("wait", error.to_string()),
        Said::TimedOut => {
            let detail = format!("after {} s\n{}", work.timeout.as_secs(), pipes::tail_text(tail));
            Failure::retryable("timeout", detail.trim_end())
        }
        Said::Stopped(cause) => return AttemptResult::stopped(cause),
    };
    AttemptResult::Failed(failure)
}

fn bad_exit(program: &Program, status: ExitStatus, tail: &[u8]) -> Failure {
    let detail = pipes::tail_text(tail);
    if let Some(reason) = rlimits::not_run(&program.arguments, &detail) {
        return Failure::of_job_type("spawn", reason);
    }
    match (status.code(), status.signal()) {
        (Some(exit_code), _) => {
            let retryable = !program.permanent_exit_codes.contains(&exit_code);
            Failure { exit_code, retryable, ..Failure::permanent("exit_code", detail) }
        }
        // The same exit code that shells use.
        (None, signal) => {
            let exit_code = 128 + signal.unwrap_or(0);
            Failure { exit_code, ..Failure::retryable("signal", detail) }
        }
    }
}

/// Standard output, or the output file if the command was given one.
async fn output(program: &Program, stdout: Taken, sink: Sink<'_>, place: &AttemptDir) -> AttemptResult {
    if !program.mentions(OUTPUT) {
        return sink.end(stdout).await;
    }
    let path = place.scratch("output");
    // Links are not followed: a job must not choose which file is read.
    let plain = tokio::fs::symlink_metadata(&path).await.is_ok_and(|metadata| metadata.is_file());
    let file = if plain { File::open(&path).await } else { Err(std::io::ErrorKind::NotFound.into()) };
    match file {
        Err(error) => AttemptResult::Failed(Failure::retryable("no_output", format!("output file: {error}"))),
        Ok(file) => sink.end(sink.take(file).await).await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_drain_timeout_is_paused_while_data_is_stored() {
        let slow = Box::pin(tokio::time::sleep(DRAIN * 3 / 2));
        assert_eq!(drain(slow, &AtomicBool::new(true)).await, Some(()), "time for storing data does not count");
        let held = std::future::pending::<()>();
        assert_eq!(drain(held, &AtomicBool::new(false)).await, None, "another process keeps the pipe open");
    }
}
