//! The differences between a kept command and a kept container.

use std::path::PathBuf;
use std::process::ExitStatus;
use std::time::Duration;

use crate::executor::background::Background;
use crate::executor::container::{self, kept::Live};
use crate::executor::job_processes::JobProcesses;
use crate::executor::output::Sink;
use crate::executor::pipes::PipeState;
use crate::executor::process;
use crate::executor::program::Program;
use crate::executor::utilization::Subject;
use crate::executor::workspace::AttemptDir;
use crate::executor::{Attempt, AttemptResult, Failure, procfs, progress};

pub(super) enum Host {
    Command { program: Program, processes: JobProcesses, killed_before: u64 },
    Container(Live),
}

/// The state of all processes of a host.
pub(super) struct Sample {
    pub pids: Vec<i32>,
    pub cpu: Duration,
    /// Only of a command. A container counts with what its jobs reserve.
    pub memory_mb: u64,
}

impl Host {
    pub fn progress_file(&self, place: &AttemptDir) -> PathBuf {
        match self {
            Self::Command { .. } => place.scratch(progress::FILE),
            Self::Container(_) => container::progress_file(place),
        }
    }

    pub fn subject(&self) -> Subject {
        match self {
            Self::Command { processes, .. } => Subject::Command(processes.clone().into()),
            Self::Container(live) => Subject::container(live.container_id()),
        }
    }

    /// `None` if the worker cannot see the processes.
    pub async fn sample(&mut self) -> Option<Sample> {
        match self {
            Self::Command { processes, .. } => {
                let live = processes.scan().await;
                (!live.is_empty()).then(|| Sample {
                    pids: live.iter().map(|process| process.pid).collect(),
                    cpu: live.iter().map(procfs::Stat::cpu_with_children).sum(),
                    memory_mb: live.iter().map(procfs::Stat::memory_mb).sum(),
                })
            }
            Self::Container(live) => {
                let (pids, cpu) = live.processes_and_cpu().await?;
                Some(Sample { pids, cpu, memory_mb: 0 })
            }
        }
    }

    /// Reads all descriptors of a command. A container has only the GPUs that its jobs reserve.
    pub fn has_gpu_open(&self, sample: &Sample) -> bool {
        matches!(self, Self::Command { .. }) && sample.pids.iter().any(|pid| procfs::has_gpu_open(*pid))
    }

    /// After an exit with 0, waits for the processes that may still write the result. `stdout` has ended.
    pub async fn until_result_is_whole(&mut self, stdout: &PipeState, place: &AttemptDir) -> Result<(), Failure> {
        let Self::Command { program, processes, .. } = self else { return Ok(()) };
        let file = program.result_name().map(|name| (place.scratch(name), place.seen(name)));
        let background = Background { processes, stdout, file, input_pipe: None, grace: program.stop_grace };
        background.wait().await.map_err(process::incomplete)
    }

    /// With `has_grace`, the processes get their type's time between SIGTERM and SIGKILL.
    pub async fn end(&mut self, has_grace: bool) {
        match self {
            Self::Command { program, processes, .. } => {
                processes.end_all(if has_grace { program.stop_grace } else { Duration::ZERO }).await;
            }
            Self::Container(live) => live.end(has_grace).await,
        }
    }

    pub fn bad_answer(&self, exit_code: i32, work: &Attempt) -> Failure {
        let permanent = match self {
            Self::Command { program, .. } => &program.permanent_exit_codes,
            Self::Container(live) => &live.job_type.permanent_exit_codes,
        };
        let retryable = !permanent.contains(&exit_code);
        let failure = Failure { exit_code, retryable, ..Failure::permanent("exit_code", process::last_words(work)) };
        match self {
            Self::Command { killed_before, .. } => process::unless_out_of_memory(failure, work, *killed_before),
            Self::Container(live) => live.unless_out_of_memory(failure, work),
        }
    }

    /// The cause of an exit without success.
    pub async fn why(&self, status: ExitStatus, work: &Attempt, sink: Sink<'_>, place: &AttemptDir) -> Failure {
        match self {
            Self::Command { program, killed_before, .. } => {
                let failure = process::bad_exit(program, status, process::last_words(work));
                process::unless_out_of_memory(failure, work, *killed_before)
            }
            Self::Container(live) => live.why(status, work, sink, place).await,
        }
    }

    /// The result of a process that has exited with 0 and without an answer.
    pub async fn collect(&self, work: &Attempt, sink: Sink<'_>, place: &AttemptDir) -> AttemptResult {
        match self {
            Self::Command { program, .. } if program.result_name().is_some() => {
                process::result_in_files(program, work, sink, place).await
            }
            Self::Container(_) if work.extras.container.as_ref().is_some_and(|container| container.outputs) => {
                process::output_directory(work, sink, place, container::outputs(place)).await
            }
            _ => AttemptResult::Failed(breaks_protocol("it has exited without an answer")),
        }
    }
}

pub(super) fn breaks_protocol(how: &str) -> Failure {
    Failure::permanent("no_output", format!("the program does not follow the protocol of keep_warm_secs: {how}"))
}
