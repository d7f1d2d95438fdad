//! Runs a command, and turns how it ended into the result of the attempt.
//!
//! A run has ended when its output has ([`super::background`]). Then, or at its timeout or an order to stop, all its
//! processes are ended ([`super::job_processes`]). Their pipes are read until the last is gone, so that a process that
//! prints while it saves its work gets no SIGPIPE.
//!
//! The command of a [project's run](ciro_domain::jobs::project_run) is a runner, which looks after the other processes. So only
//! it is told to end, and its exit ends the attempt.

use std::future::pending;
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::ExitStatus;
use std::time::Duration;

use tokio::fs::File;
use tokio::process::{Child, ChildStderr, ChildStdout};
use tokio::sync::oneshot;

use super::background::{Background, Incomplete, QUIET};
use super::extras;
use super::job_processes::JobProcesses;
use super::launch::{lay_out, start};
use super::output::{Sink, Taken};
use super::pipes::{self, PipeState, Watched};
use super::program::{OUTPUTS, Program};
use super::saver::{RunExit, Saver, is_own_exit};
use super::utilization::Subject;
use super::workspace::{AttemptDir, GroupNote};
use super::{Attempt, AttemptResult, Failure, FailureScope, run_result};
use crate::attempts::running_attempts::Cause;
use crate::files::job_logs::{AttemptLog, Stream};
use crate::programs::rlimits;

/// Exit code of a process that SIGKILL ended.
pub(super) const KILLED: i32 = 137;

/// How a command ended.
enum Ending {
    /// The command exited with 0, and the result is complete. `None`: it is in the output file.
    Succeeded(Option<Taken>),
    Failed(ExitStatus),
    /// The output is over its limit, or could not be stored or read.
    OutputRefused(Taken),
    Incomplete(Incomplete),
    Lost(std::io::Error),
    TimedOut,
    Stopped(Cause),
}

/// A command that was started.
struct Running {
    child: Child,
    pid: i32,
    processes: JobProcesses,
    stdout: ChildStdout,
    stderr: ChildStderr,
}

pub(super) async fn run(
    program: &Program,
    work: &Attempt,
    sink: Sink<'_>,
    place: &AttemptDir,
    stop: oneshot::Receiver<Cause>,
) -> AttemptResult {
    let program = &*program.within(&work.extras.share);
    let (late, stopped) = (work.until_timeout(), asked_to_stop(stop));
    tokio::pin!(late, stopped);
    let laid_out = tokio::select! {
        laid_out = lay_out(program, work, place) => laid_out,
        () = &mut late => return judge(program, work, Ending::TimedOut, sink, place).await,
        cause = &mut stopped => return AttemptResult::stopped(cause),
    };
    if let Err(failure) = laid_out {
        return AttemptResult::Failed(failure);
    }
    let mut saver = match Saver::begin(work, place, place.outputs()).await {
        Ok(saver) => saver,
        Err(failure) => return AttemptResult::Failed(failure),
    };
    let killed = work.extras.share.killed_for_memory();
    let mut running = match Running::start(program, work, place) {
        Ok(running) => running,
        Err(failure) => {
            saver.abandon().await;
            return AttemptResult::Failed(failure);
        }
    };
    work.extras.meter.follow(work, Subject::Command(running.processes.clone().into()), &place.outputs().0);
    let (mut processes, note) = (running.processes.clone(), GroupNote::new(running.pid, place));
    let execution = async {
        tokio::select! {
            end = running.until_output_ends(program, work, sink, place) => end,
            () = late => Ending::TimedOut,
            cause = stopped => Ending::Stopped(cause),
            never = note.write_later() => never,
        }
    };
    let end = saver.during(&mut processes, execution).await;
    // The worker cannot write a small file of its own on a full disk.
    let is_disk_broken = matches!(end, Ending::Failed(_)) && !note.write().await;
    end_and_save(running, saver, &end, program, work, sink).await;
    match judge(program, work, end, sink, place).await {
        AttemptResult::Failed(failure) if is_disk_broken && failure.exit_code != 0 => {
            AttemptResult::Failed(Failure { retryable: true, scope: FailureScope::Worker, ..failure })
        }
        AttemptResult::Failed(failure) => AttemptResult::Failed(unless_out_of_memory(failure, work, killed)),
        ended => ended,
    }
}

/// Ends what still runs, and makes the saves before and after that.
async fn end_and_save(
    running: Running,
    mut saver: Saver<'_>,
    end: &Ending,
    program: &Program,
    work: &Attempt,
    sink: Sink<'_>,
) {
    let is_interrupted =
        matches!(end, Ending::TimedOut) || matches!(end, Ending::Stopped(cause) if cause.allows_saving(work));
    let saves_failure = matches!(end, Ending::Failed(status) if !work.extras.is_run && is_own_exit(shell_code(*status)))
        && !saver.keeps_checkpoint_for_full_disk().await;
    let mut processes = running.processes.clone();
    let lacks_save = (is_interrupted || saves_failure) && !saver.save_before_signal(&mut processes).await;
    let may_write = is_interrupted && !matches!(end, Ending::Stopped(Cause::TooLarge));
    let grace = if may_write { work.grace_to_save(program.stop_grace) } else { program.stop_grace };
    let (exit_code, was_killed) = running.end(grace, program, work).await;
    if work.extras.save_every.is_some() {
        work.extras.outage_time.note_program_end(ciro_base::clock::instant());
    }
    if work.extras.is_run {
        let exit = match end {
            Ending::Succeeded(_) => RunExit::Succeeded,
            Ending::TimedOut | Ending::Stopped(_) => RunExit::Stopped(exit_code),
            _ => RunExit::Failed(exit_code),
        };
        saver.end_run(exit).await;
    } else if is_interrupted || lacks_save {
        saver.save_ended(exit_code, was_killed).await;
    } else if matches!(end, Ending::Succeeded(None)) {
        saver.save_unless_in_result(extras::result_limit(work, sink.max).0).await;
    }
}

/// The kernel reports the cgroup, not the process: if several jobs were killed, each may have been the cause.
pub(super) fn unless_out_of_memory(failure: Failure, work: &Attempt, killed_before: u64) -> Failure {
    let share = &work.extras.share;
    if failure.exit_code != KILLED || share.killed_for_memory() <= killed_before {
        return failure;
    }
    let limit = share.memory_mb.map(|mb| format!("the commands on this worker have {mb} MiB of memory\n"));
    Failure { code: "out_of_memory", detail: format!("{}{}", limit.unwrap_or_default(), failure.detail), ..failure }
}

impl Running {
    fn start(program: &Program, work: &Attempt, place: &AttemptDir) -> Result<Self, Failure> {
        let (mut child, pid, processes) = start(program, work, place)?;
        let pipes = child.stdout.take().zip(child.stderr.take());
        let (stdout, stderr) = pipes.ok_or_else(|| Failure::of_worker("spawn", "the process has no pipes"))?;
        Ok(Self { child, pid, processes, stdout, stderr })
    }

    /// Writes the input and reads the outputs, until the command has exited and its output has ended.
    async fn until_output_ends(
        &mut self,
        program: &Program,
        work: &Attempt,
        sink: Sink<'_>,
        place: &AttemptDir,
    ) -> Ending {
        let Self { child, processes, stdout, stderr, .. } = self;
        let stdin = child.stdin.take();
        let input_pipe = stdin.as_ref().and_then(|stdin| nix::sys::stat::fstat(stdin).ok()).map(|stat| stat.st_ino);
        let file = program.result_name().map(|name| (place.scratch(name), place.seen(name)));
        let (stdout_state, stderr_state) = (PipeState::default(), PipeState::default());
        let read_stdout = async {
            let stdout = Watched { source: stdout, state: &stdout_state, log: &work.log, stream: Stream::Stdout };
            if program.result_name().is_some() {
                pipes::drain(stdout).await;
                return Ok(None);
            }
            match sink.take(stdout).await {
                refused @ (Taken::TooLarge | Taken::NoPlace(_) | Taken::Unread(_)) => {
                    Err(Ending::OutputRefused(refused))
                }
                taken => Ok(Some(taken)),
            }
        };
        let exit = async {
            let status = child.wait().await.map_err(Ending::Lost)?;
            if work.extras.is_run && file.is_some() {
                // As an error, so that nothing waits for the end of the pipes.
                return Err(if status.success() { Ending::Succeeded(None) } else { Ending::Failed(status) });
            } else if !status.success() {
                // A filter may still have the message that says why.
                let closed = async { tokio::join!(stdout_state.until_closed(), stderr_state.until_closed()) };
                let _ = tokio::time::timeout(QUIET, closed).await;
                return Err(Ending::Failed(status));
            }
            let background =
                Background { processes, stdout: &stdout_state, file, input_pipe, grace: program.stop_grace };
            background.wait().await.map_err(Ending::Incomplete)
        };
        let beside = async {
            let stderr = Watched { source: stderr, state: &stderr_state, log: &work.log, stream: Stream::Stderr };
            tokio::join!(pipes::feed(stdin, &work.input), pipes::drain(stderr));
            pending().await
        };
        tokio::select! {
            ended = async { tokio::try_join!(read_stdout, exit) } => ended.map_or_else(|end| end, |(taken, ())| Ending::Succeeded(taken)),
            never = beside => never,
        }
    }

    /// Ends what still runs. Returns the command's exit code as a shell gives it, and whether a process needed SIGKILL.
    async fn end(mut self, grace: Duration, program: &Program, work: &Attempt) -> (Option<i32>, bool) {
        let mut was_killed = false;
        let end_all = async {
            was_killed = match work.extras.is_run {
                true => self.processes.end_command_first(grace, program.stop_grace).await,
                false => self.processes.end_all(grace).await,
            };
        };
        pipes::drain_during(&mut self.stdout, &mut self.stderr, &work.log, end_all).await;
        // Reaps the command. If it has survived SIGKILL, the runtime does that later.
        let status = self.child.try_wait().ok().flatten();
        (status.and_then(shell_code), was_killed)
    }
}

fn shell_code(status: ExitStatus) -> Option<i32> {
    status.code().or(status.signal().map(|signal| 128 + signal))
}

/// Waits for an order to stop. Never completes if the sender was dropped.
pub(super) async fn asked_to_stop(stop: oneshot::Receiver<Cause>) -> Cause {
    match stop.await {
        Ok(cause) => cause,
        Err(_) => pending().await,
    }
}

/// Runs a step, unless the order to stop comes first. The error is the result of the attempt.
pub(super) async fn unless_stopped<T>(
    step: impl Future<Output = Result<T, Failure>>,
    stopped: std::pin::Pin<&mut impl Future<Output = Cause>>,
) -> Result<T, AttemptResult> {
    tokio::select! {
        done = step => done.map_err(AttemptResult::Failed),
        cause = stopped => Err(AttemptResult::stopped(cause)),
    }
}

async fn judge(program: &Program, work: &Attempt, end: Ending, sink: Sink<'_>, place: &AttemptDir) -> AttemptResult {
    let failure = match end {
        Ending::Succeeded(Some(taken)) | Ending::OutputRefused(taken) => return sink.end(taken).await,
        Ending::Succeeded(None) => return result_in_files(program, work, sink, place).await,
        Ending::Failed(status) => bad_exit(program, status, last_words(work)),
        Ending::Incomplete(why) => incomplete(why),
        Ending::Lost(error) => Failure::of_worker("wait", error.to_string()),
        Ending::TimedOut => timed_out(work),
        Ending::Stopped(cause) => return AttemptResult::stopped(cause),
    };
    AttemptResult::Failed(failure)
}

pub(super) async fn result_in_files(
    program: &Program,
    work: &Attempt,
    sink: Sink<'_>,
    place: &AttemptDir,
) -> AttemptResult {
    if program.mentions(OUTPUTS) {
        return output_directory(work, sink, place, place.outputs()).await;
    }
    output_file(sink, place).await
}

pub(super) fn incomplete(why: Incomplete) -> Failure {
    let advice = "let the command wait for its processes, or end them";
    let detail =
        format!("after the command had exited, a background process {why}, so the output may be incomplete: {advice}");
    Failure::permanent("output_held", detail)
}

pub(super) fn timed_out(work: &Attempt) -> Failure {
    let cause = match work.extras.idle_timeout.filter(|_| work.extras.meter.has_timed_out()) {
        Some(limit) => format!("its GPUs were idle for {} s", limit.as_secs()),
        None => format!("after {} s", work.timeout.as_secs()),
    };
    Failure::retryable("timeout", format!("{cause}\n{}", last_words(work)).trim_end())
}

/// The text that explains a failure, without secrets.
pub(super) fn last_words(work: &Attempt) -> String {
    work.extras.hide_secrets(&end_of_log(&work.log))
}

/// The end of standard error, or else that of standard output unless it is binary.
fn end_of_log(log: &AttemptLog) -> String {
    let stderr = log.last_text(Stream::Stderr);
    if !stderr.is_empty() {
        return stderr;
    }
    // The first character may be cut.
    let stdout = log.last_text(Stream::Stdout).trim_start_matches(char::REPLACEMENT_CHARACTER).to_owned();
    if stdout.contains(['\0', char::REPLACEMENT_CHARACTER]) { String::new() } else { stdout }
}

pub(super) fn bad_exit(program: &Program, status: ExitStatus, detail: String) -> Failure {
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

/// `outputs` is the directory, and the path by which the job knew it.
pub(super) async fn output_directory(
    work: &Attempt,
    sink: Sink<'_>,
    place: &AttemptDir,
    outputs: (PathBuf, PathBuf),
) -> AttemptResult {
    match work.extras.checkpoints_to.as_ref().and_then(|to| to.last.get()) {
        Some(ended) => Box::pin(run_result::of(work, ended, sink, place)).await,
        None => run_result::pack(work, sink, place, outputs).await,
    }
}

async fn output_file(sink: Sink<'_>, place: &AttemptDir) -> AttemptResult {
    let path = place.scratch("output");
    // Links are not followed: a job must not choose which file is read.
    let plain = tokio::fs::symlink_metadata(&path).await.is_ok_and(|metadata| metadata.is_file());
    let file = if plain { File::open(&path).await } else { Err(std::io::ErrorKind::NotFound.into()) };
    match file {
        Err(error) => AttemptResult::Failed(Failure::retryable("no_output", format!("output file: {error}"))),
        Ok(file) => sink.end(sink.take(file).await).await,
    }
}
