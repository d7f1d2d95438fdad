//! One kept process: its start, one job in it, the watch over it while it is idle, and its end.
//!
//! The process has a directory of its own, under a key that no attempt has. So the limits on disk and the search for
//! orphans treat it as they treat an attempt.

use std::future::pending;
use std::path::PathBuf;
use std::pin::Pin;
use std::process::ExitStatus;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use ciro_base::clock;
use ciro_base::tasks::Tasks;
use ciro_domain::JobId;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::{Child, ChildStderr, ChildStdin, ChildStdout};
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use super::Job;
use super::frames::{Mark, NoAnswer};
use super::host::{Host, Sample, breaks_protocol};
use crate::attempts::running_attempts::{Cause, Key};
use crate::executor::background::QUIET;
use crate::executor::container::kept::{Image, Live};
use crate::executor::output::{Sink, Taken};
use crate::executor::own_view::ClientCache;
use crate::executor::pipes::{self, PipeState, Watched};
use crate::executor::workspace::AttemptDir;
use crate::executor::{Attempt, AttemptResult, Extras, Failure, InputSource, Process, SharedTree, launch, process};
use crate::files::job_logs::{AttemptLog, Stream};

/// A process lives this much longer than its first job may take. It gets no job that could outlast that.
const LIFE: Duration = Duration::from_secs(3_600);

/// The interval of checks that cost more than a short job.
pub(super) const IDLE_POLL: Duration = Duration::from_millis(250);

pub(super) struct Kept {
    pub key: Key,
    pub place: AttemptDir,
    pub host: Host,
    /// They stay on disk as long as the process.
    pub trees: Vec<(String, Arc<SharedTree>)>,
    _cache: Option<Arc<ClientCache>>,
    pub ends_at: Instant,
    pub jobs: u64,
    /// The run time of its last job.
    pub last_job: Duration,
    pub idle_cpu: IdleCpu,
    /// When it was last checked for an open GPU after a job.
    gpu_checked_at: Option<Instant>,
    child: Child,
    stdin: ChildStdin,
    stdout: BufReader<ChildStdout>,
    stderr: ChildStderr,
    /// Runs for the process's whole life, so that short jobs cannot escape it.
    exceeded: AbortOnDropHandle<Failure>,
}

impl std::fmt::Debug for Kept {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Kept").field("key", &self.key).finish_non_exhaustive()
    }
}

/// How a job in a kept process ended.
pub(super) enum End {
    Answered {
        exit_code: i32,
        taken: Taken,
        is_reusable: bool,
    },
    /// Without an answer. After a success, the result is in its files.
    Exited(ExitStatus),
    OutputRefused(Taken),
    Failed(Failure),
    TimedOut,
    Stopped(Cause),
}

/// The CPU time that a process has used while it had no job.
#[derive(Default)]
pub(super) struct IdleCpu {
    /// The last sample of this idle period.
    last: Option<(Duration, Instant)>,
    /// What is left of that time after the share that is free.
    above_share: Duration,
    /// What was not yet counted as the client's unpaid time.
    pub uncounted: Duration,
}

impl IdleCpu {
    /// The threads of numeric libraries spin for a moment after a call, and those of a runtime have timers.
    const ALLOWANCE: Duration = Duration::from_millis(500);
    const FREE_PERCENT: u32 = 5;

    pub fn begin(&mut self, cpu: Duration, now: Instant) {
        self.add(Duration::ZERO, now);
        self.last = Some((cpu, now));
    }

    /// Returns whether the process is within its allowance.
    pub fn note(&mut self, cpu: Duration, now: Instant) -> bool {
        self.add(self.last.map_or(Duration::ZERO, |(before, _)| cpu.saturating_sub(before)), now);
        self.last = Some((cpu, now));
        self.above_share <= Self::ALLOWANCE
    }

    fn add(&mut self, used: Duration, now: Instant) {
        let elapsed = self.last.map_or(Duration::ZERO, |(_, at)| now.saturating_duration_since(at));
        self.above_share = (self.above_share + used).saturating_sub(elapsed * Self::FREE_PERCENT / 100);
        self.uncounted += used;
    }
}

/// The attempt with which a process is started. It has nothing that differs between the jobs of the process.
fn first_attempt(work: &Attempt) -> Attempt {
    Attempt {
        key: (JobId(rand::random()), 0),
        input: bytes::Bytes::new(),
        input_source: InputSource::Inline,
        input_file: None,
        timeout: LIFE + work.timeout,
        trace: None,
        extras: Extras { name: None, is_kept: true, ..work.extras.clone() },
        ..work.clone()
    }
}

impl Kept {
    pub async fn start(
        job: &Job<'_>,
        image: Option<Image>,
        stopped: Pin<&mut impl Future<Output = Cause>>,
    ) -> Result<Self, AttemptResult> {
        let (first, began) = (first_attempt(job.work), clock::instant());
        let entered = job.executor.workspace.enter(first.key).await;
        let place =
            entered.map_err(|error| AttemptResult::Failed(Failure::of_worker("workspace", error.to_string())))?;
        let (mut child, mut host) = match launch(job, image, &first, &place, stopped).await {
            Ok(started) => started,
            Err(ended) => {
                place.leave().await;
                return Err(ended);
            }
        };
        let (Some(stdin), Some(stdout), Some(stderr)) = (child.stdin.take(), child.stdout.take(), child.stderr.take())
        else {
            host.end(false).await;
            place.leave().await;
            return Err(AttemptResult::Failed(Failure::of_worker("spawn", "the process has no pipes")));
        };
        Ok(Self {
            exceeded: watch_limits(&host, job.executor.kept.until_too_large(first.key)),
            key: first.key,
            ends_at: began + first.timeout,
            trees: first.extras.shared_trees,
            _cache: first.extras.view.cache,
            stdout: BufReader::new(stdout),
            jobs: 0,
            last_job: Duration::ZERO,
            idle_cpu: IdleCpu::default(),
            gpu_checked_at: None,
            place,
            host,
            child,
            stdin,
            stderr,
        })
    }

    pub fn progress_file(&self) -> PathBuf {
        self.host.progress_file(&self.place)
    }

    /// Runs one job. Also returns whether the process has begun it.
    pub async fn serve(
        &mut self,
        work: &Attempt,
        sink: Sink<'_>,
        stopped: Pin<&mut impl Future<Output = Cause>>,
    ) -> (End, bool) {
        let began = clock::instant();
        self.jobs += 1;
        let Self { child, stdin, stdout, stderr, exceeded, host, place, .. } = self;
        let (mark, has_begun, is_fed) = (Mark::random(), AtomicBool::new(false), AtomicBool::new(false));
        let feed = async {
            is_fed.store(mark.write_job(stdin, work).await.is_ok(), Ordering::Relaxed);
            pending().await
        };
        let execution = async {
            let prints = async { Ok(mark.copy_prints(stderr, &work.log).await) };
            let answer = tokio::select! {
                answer = async { tokio::try_join!(mark.read_answer(stdout, sink, &has_begun), prints) } => answer,
                // Another process of the job may keep the pipes open.
                () = async { drop(child.wait().await); sleep(QUIET).await } => Err(NoAnswer::Closed),
            };
            match answer {
                Ok(((exit_code, taken), has_mark)) => {
                    End::Answered { exit_code, taken, is_reusable: has_mark && is_fed.load(Ordering::Relaxed) }
                }
                Err(NoAnswer::Closed) => until_exit(child, (stdout, stderr), host, place, &work.log).await,
                Err(NoAnswer::Malformed(how)) => End::Failed(breaks_protocol(how)),
                Err(NoAnswer::Refused(taken)) => End::OutputRefused(taken),
            }
        };
        let end = tokio::select! {
            biased;
            never = feed => never,
            Ok(failure) = exceeded => End::Failed(failure),
            cause = stopped => End::Stopped(cause),
            () = sleep(work.timeout) => End::TimedOut,
            end = execution => end,
        };
        self.last_job = began.elapsed();
        (end, has_begun.into_inner())
    }

    /// Between quick jobs, a forbidden GPU is looked for only now and then. If it is allowed, the answer must be exact,
    /// because other jobs get room by it.
    pub fn has_gpu_open(&mut self, sample: &Sample, may_keep_gpus: bool) -> bool {
        if !may_keep_gpus && self.gpu_checked_at.is_some_and(|at| at.elapsed() < IDLE_POLL) {
            return false;
        }
        self.gpu_checked_at = Some(clock::instant());
        self.host.has_gpu_open(sample)
    }

    /// Watches the idle process, and returns why it must end. Cancel-safe.
    pub async fn until_unfit(&mut self, may_keep_gpus: bool) -> &'static str {
        let Self { child, stdout, stderr, exceeded, host, idle_cpu, .. } = self;
        let samples = async {
            loop {
                sleep(IDLE_POLL).await;
                match host.sample().await {
                    None => return "it has exited",
                    Some(sample) if !idle_cpu.note(sample.cpu, clock::instant()) => return "it computes",
                    Some(sample) if !may_keep_gpus && host.has_gpu_open(&sample) => return "it uses a GPU",
                    Some(_) => {}
                }
            }
        };
        // These prints belong to no job.
        let mut nowhere = tokio::io::sink();
        tokio::select! {
            why = samples => why,
            _ = child.wait() => "it has exited",
            _ = stdout.fill_buf() => "it has written to standard output, or closed it",
            _ = tokio::io::copy(stderr, &mut nowhere) => "it has closed standard error",
            _ = exceeded => "it has exceeded a limit",
        }
    }

    /// Ends all processes. Their last prints go to `log`.
    pub async fn end(&mut self, log: &AttemptLog, has_grace: bool) {
        pipes::drain_during(self.stdout.get_mut(), &mut self.stderr, log, self.host.end(has_grace)).await;
        // Reaps the process. If it is still there, the runtime does that later.
        let _ = self.child.try_wait();
    }
}

async fn launch(
    job: &Job<'_>,
    image: Option<Image>,
    first: &Attempt,
    place: &AttemptDir,
    stopped: Pin<&mut impl Future<Output = Cause>>,
) -> Result<(Child, Host), AttemptResult> {
    match (job.process, image) {
        (Process::Container(job_type), Some(image)) => {
            let (child, live) = Live::start(job_type, image, first, job.sink, place, stopped).await?;
            Ok((child, Host::Container(live)))
        }
        (Process::Command(program), _) => {
            let program = program.within(&first.extras.share).into_owned();
            process::unless_stopped(launch::lay_out(&program, first, place), stopped).await?;
            let killed_before = first.extras.share.killed_for_memory();
            let (child, pid, processes) = launch::start(&program, first, place).map_err(AttemptResult::Failed)?;
            // Without the note, a restarted worker finds the processes by their environment.
            let _ = place.note_group(pid).await;
            Ok((child, Host::Command { program, processes, killed_before }))
        }
        _ => Err(AttemptResult::Failed(Failure::of_worker("spawn", "this type keeps no process"))),
    }
}

fn watch_limits(host: &Host, too_large: impl Future<Output = Failure> + Send + 'static) -> AbortOnDropHandle<Failure> {
    let of_container = if let Host::Container(live) = host { Some(live.until_exceeded()) } else { None };
    let watch = async move {
        let Some(of_container) = of_container else { return too_large.await };
        tokio::select! {
            failure = too_large => failure,
            failure = of_container => failure,
        }
    };
    AbortOnDropHandle::new(Tasks::new().spawn("limits of a kept process", watch))
}

/// Waits for a process that will not answer, as for a command that runs once.
async fn until_exit(
    child: &mut Child,
    (stdout, stderr): (&mut BufReader<ChildStdout>, &mut ChildStderr),
    host: &mut Host,
    place: &AttemptDir,
    log: &AttemptLog,
) -> End {
    let (stdout_state, stderr_state) = (PipeState::default(), PipeState::default());
    let read = async {
        tokio::join!(
            pipes::drain(Watched { source: stdout, state: &stdout_state, log, stream: Stream::Stdout }),
            pipes::drain(Watched { source: stderr, state: &stderr_state, log, stream: Stream::Stderr }),
        );
        pending().await
    };
    let exit = async {
        let status = child.wait().await.map_err(|error| Failure::of_worker("wait", error.to_string()))?;
        if status.success() {
            host.until_result_is_whole(&stdout_state, place).await?;
        } else {
            let _ = tokio::time::timeout(QUIET, stderr_state.until_closed()).await;
        }
        Ok(End::Exited(status))
    };
    tokio::select! {
        end = exit => end.unwrap_or_else(End::Failed),
        never = read => never,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The number of idle periods of 100 ms after which a process is ended that uses `used_ms` in each.
    fn periods_until_ended(used_ms: u32) -> Option<u32> {
        let (mut idle, start, ms) = (IdleCpu::default(), clock::instant(), Duration::from_millis(1));
        (1..10_000).find(|period| {
            // Each job computes for a second, which is paid.
            let (cpu, at) = (ms * (1_000 + used_ms) * *period, start + ms * 100 * *period);
            idle.begin(cpu, at);
            !idle.note(cpu + ms * used_ms, at + ms * 100)
        })
    }

    #[test]
    fn a_job_does_not_renew_the_allowance_for_idle_time() {
        assert_eq!(periods_until_ended(100), Some(6));
        assert_eq!(periods_until_ended(4), None);
    }
}
