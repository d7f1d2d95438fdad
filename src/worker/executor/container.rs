//! Runs a client's image with podman or docker.
//!
//! The steps are `pull` if necessary, `create`, `start --attach`, and always `rm --force`. Separate steps tell an error
//! of the engine from an exit code of the job. Of the host, the container gets only directories of its attempt,
//! and the server for [`ssh`].
//!
//! Invariants
//!
//! * Nothing of a job reaches the engine as an option or in its environment: see [`options`].
//! * `create` is never interrupted, so the removal finds its container.
//! * Files of the container are read only while it is frozen or after it was removed, so it cannot change them.

mod advice;
mod engine;
mod gpu_access;
mod guard;
mod images;
mod info;
pub(super) mod kept;
mod options;
mod pause;
mod pull;
mod readiness;
mod spool;
mod ssh;
mod trial;
mod usage;
mod writable;

use std::io;

use std::path::{Path, PathBuf};
use std::pin::{Pin, pin};
use std::process::{ExitStatus, Stdio};
use std::sync::Arc;
use std::time::Duration;

use self::engine::{Ready, START_FAILED, start_failure};
use self::options::Writable;
use self::pull::Pull;
use self::spool::Spool;
use self::writable::Copier;
use ciro_base::wire;
use ciro_domain::jobs::container::{Container, is_image_allowed};
use tokio::net::unix::pipe;
use tokio::process::{Child, ChildStderr, Command};
use tokio::sync::oneshot;

pub use self::engine::{FIRST_PROBE, session_directory};
use self::options::Creation;
use self::usage::Usage;
pub(crate) use self::usage::tree_bytes;
use super::extras::result_limit;
use super::output::{Sink, Taken};
use super::pausable::Pausable as _;
use super::pipes::{self, PipeState, Watched};
use super::process::{self, KILLED, asked_to_stop};
use super::progress::ProgressBoard;
use super::saver::{RunExit, Saver, is_own_exit};
use super::utilization::Subject;
use super::workspace::AttemptDir;
use super::{Attempt, AttemptResult, Failure};
use crate::attempts::running_attempts::Cause;
use crate::files::job_logs::Stream;
use crate::machine::cgroup;
pub use engine::{Engine, EngineSettings};
pub use images::Images;

/// A job type that runs images.
#[derive(Clone, Debug)]
pub struct ContainerType {
    pub engine: Arc<Engine>,
    pub pulled: Arc<Images>,
    /// The allowed images, in their full form.
    pub images: Vec<String>,
    pub has_network: bool,
    pub permanent_exit_codes: Vec<i32>,
    pub stop_grace: Duration,
}

/// How a started container ended.
enum Ending {
    /// With the result, if that is standard output.
    Exited(ExitStatus, Option<Taken>),
    /// Over its limit, or it could not be stored.
    OutputRefused(Taken),
    Failed(Failure),
    TimedOut,
    Stopped(Cause),
}

/// The engine's client, attached to a container.
struct Attached {
    child: Child,
    stdout: pipe::Receiver,
    spool: Option<Spool>,
    stderr: ChildStderr,
}

/// One attempt and its container.
struct ContainerAttempt<'a> {
    job_type: &'a ContainerType,
    container: &'a Container,
    work: &'a Attempt,
    sink: Sink<'a>,
    place: &'a AttemptDir,
    name: String,
    /// The state of the engine when the attempt began.
    ready: Ready,
    devices: Vec<String>,
}

/// The directory that is `/work` in the container.
fn mounted(place: &AttemptDir) -> PathBuf {
    place.scratch("work")
}

/// The directory with the result, and its path in the container.
pub(super) fn outputs(place: &AttemptDir) -> (PathBuf, PathBuf) {
    (mounted(place).join(options::OUTPUTS), Path::new(options::WORK).join(options::OUTPUTS))
}

fn out_of_memory(work: &Attempt) -> Failure {
    let limit = work.extras.grant.resources.unwrap_or_default().ram_mb;
    Failure::permanent("out_of_memory", format!("the container needs more than its {limit} MiB: see --memory"))
}

/// All directories that the container can write to.
fn written(place: &AttemptDir) -> [PathBuf; 2] {
    [mounted(place), place.scratch("copies")]
}

/// The options for the job's GPUs, or why the engine cannot give them.
fn devices(ready: &Ready, work: &Attempt) -> Result<Vec<String>, String> {
    match work.extras.grant.cards.as_deref().unwrap_or_default() {
        [] => Ok(vec![]),
        cards => Ok(ready.gpus.clone()?.options(cards)),
    }
}

pub(super) fn progress_file(place: &AttemptDir) -> PathBuf {
    mounted(place).join(options::PROGRESS_FILE)
}

pub(super) async fn run(
    job_type: &ContainerType,
    work: &Attempt,
    sink: Sink<'_>,
    place: &AttemptDir,
    progress: &ProgressBoard,
    stop: oneshot::Receiver<Cause>,
) -> AttemptResult {
    let attempt = match ContainerAttempt::new(job_type, work, sink, place) {
        Ok(attempt) => attempt,
        Err(failure) => return AttemptResult::Failed(failure),
    };
    let mut stopped = pin!(asked_to_stop(stop));
    let prepared = tokio::select! {
        prepared = async { tokio::try_join!(attempt.image(progress), attempt.lay_out()) } => prepared,
        cause = &mut stopped => return AttemptResult::stopped(cause),
    };
    let ended = match prepared {
        Ok((image, ())) => match attempt.make_writable(&image, stopped.as_mut()).await {
            Ok(writable) => attempt.create_and_run(&image, &writable, stopped).await,
            Err(end) => end,
        },
        Err(failure) => Ending::Failed(failure),
    };
    attempt.result_of(ended).await
}

impl<'a> ContainerAttempt<'a> {
    fn new(
        job_type: &'a ContainerType,
        work: &'a Attempt,
        sink: Sink<'a>,
        place: &'a AttemptDir,
    ) -> Result<Self, Failure> {
        let allowed =
            |it: &&Container| is_image_allowed(&job_type.images, &it.image) && work.extras.grant.resources.is_some();
        let forbidden = || Failure::retryable("input_forbidden", "this worker does not run the job's image");
        let container = work.extras.container.as_ref().filter(allowed).ok_or_else(forbidden)?;
        let ready = job_type.engine.ready().and_then(|ready| Ok((devices(&ready, work)?, ready)));
        let (devices, ready) = ready.map_err(|why| Failure::retryable(wire::NOT_READY, why))?;
        Ok(Self {
            job_type,
            container,
            work,
            sink,
            place,
            name: job_type.engine.container_name(work.key),
            ready,
            devices,
        })
    }

    async fn image(&self, progress: &ProgressBoard) -> Result<images::Image, Failure> {
        let Self { job_type, container, work, place, .. } = self;
        let pull =
            Pull { engine: &job_type.engine, work, name: &container.image, progress, scratch: place.scratch("") };
        job_type.pulled.get(&pull).await
    }

    async fn result_of(&self, end: Ending) -> AttemptResult {
        let Self { work, sink, place, .. } = *self;
        match end {
            Ending::Exited(_, Some(taken)) | Ending::OutputRefused(taken) => sink.end(taken).await,
            Ending::Exited(_, None) => process::output_directory(work, sink, place, outputs(place)).await,
            Ending::Failed(failure) => AttemptResult::Failed(self.unless_engine_is_down(failure).await),
            Ending::TimedOut => AttemptResult::Failed(process::timed_out(work)),
            Ending::Stopped(cause) => AttemptResult::stopped(cause),
        }
    }

    /// Fills the mounted directory.
    async fn lay_out(&self) -> Result<(), Failure> {
        let (directory, has_outputs) = (mounted(self.place), self.container.outputs);
        self.work.extras.lay_out(self.place, &directory, true).await?;
        if has_outputs && directory.join(options::OUTPUTS).is_file() {
            return Err(Failure::permanent("input_refused", "an attached file has the name of the directory outputs"));
        }
        if has_outputs {
            tokio::fs::create_dir_all(directory.join(options::OUTPUTS)).await.map_err(of_workspace)?;
        }
        self.work.extras.restore(self.place, directory.clone()).await?;
        options::make_own_directories(self.work, self.place, directory).await.map_err(of_workspace)
    }

    /// Copies the image's writable directories, and gives them and the mounted one to the container's user.
    async fn make_writable(
        &self,
        image: &images::Image,
        stopped: Pin<&mut impl Future<Output = Cause>>,
    ) -> Result<Writable, Ending> {
        let (engine, [mounted, copies]) = (&self.job_type.engine, written(self.place));
        let has_image_defaults = self.work.extras.image_options.image_defaults;
        let copier =
            Copier { engine, image, source: format!("{}-source", self.name), has_image_defaults, copies, mounted };
        let mut writable = Writable::default();
        if copier.is_needed() {
            let copied = match copier.create_source(self.ready.info.is_podman).await {
                Ok(()) => tokio::select! {
                    copied = copier.copy() => copied.map_err(Ending::Failed),
                    cause = stopped => Err(Ending::Stopped(cause)),
                },
                Err(failure) => Err(Ending::Failed(failure)),
            };
            engine.remove(&copier.source).await;
            writable = copied?;
        }
        let directories = written(self.place);
        let given = self.place.write(move |_| directories.iter().try_for_each(|it| options::give_away(it))).await;
        // An image's paths can be the cause, so this must not pause the worker.
        given.flatten().map_err(|error| Ending::Failed(start_failure(format!("prepare its directories: {error}"))))?;
        Ok(writable)
    }

    /// Returns [`Ending::Exited`] only for a success.
    async fn create_and_run(
        &self,
        image: &images::Image,
        writable: &Writable,
        stopped: Pin<&mut impl Future<Output = Cause>>,
    ) -> Ending {
        let (engine, killed_before) = (&self.job_type.engine, cgroup::killed_on_machine());
        let (mut attached, mut exit_code) = (None, None);
        let mut saver = match Saver::begin(self.work, self.place, outputs(self.place)).await {
            Ok(saver) => saver,
            Err(failure) => return Ending::Failed(failure),
        };
        let copy = &ssh::copy_for(self.work, engine).await;
        let door = ssh::Door { engine, info: &self.ready.info, name: &self.name, work: self.work, image, copy };
        let execution = async {
            let mut usage = Usage::before_start(&engine.settings, written(self.place)).await;
            usage.container_id = self.create(image, writable, usage.max_disk_bytes, copy.as_deref().ok()).await?;
            let attached = attached.insert(self.start().map_err(|error| start_failure(error.to_string()))?);
            self.work.extras.meter.follow(self.work, Subject::container(&usage.container_id), &outputs(self.place).0);
            let mut freezer = pause::Freezer { engine, container_id: usage.container_id.clone() };
            let until_end = async {
                tokio::select! {
                    end = attached.until_exit(self) => end,
                    failure = usage.until_exceeded() => Ending::Failed(failure),
                    () = self.work.until_timeout() => Ending::TimedOut,
                    cause = stopped => Ending::Stopped(cause),
                    never = door.open_on_demand() => never,
                }
            };
            let end = saver.during(&mut freezer, until_end).await;
            match end {
                Ending::Exited(status, _) if !status.success() => {
                    let failure = self.why(status, usage, killed_before).await;
                    exit_code = status.code().filter(|code| failure.code == "exit_code" && is_own_exit(Some(*code)));
                    return Err(failure);
                }
                Ending::TimedOut | Ending::Stopped(_) => {
                    exit_code = self.stop(&end, attached, &mut saver, freezer).await
                }
                Ending::Failed(_) if self.work.extras.is_run => {
                    saver.save_before_signal(&mut freezer).await;
                    freezer.resume().await;
                }
                _ => {}
            }
            Ok(end)
        };
        let end = execution.await.unwrap_or_else(Ending::Failed);
        match &mut attached {
            Some(attached) => attached.draining(self.work, engine.remove(&self.name)).await,
            None => engine.remove(&self.name).await,
        }
        if attached.is_none() {
            saver.abandon().await;
        } else {
            self.save_after_removal(saver, &end, exit_code).await;
        }
        end
    }

    async fn save_after_removal(&self, mut saver: Saver<'_>, end: &Ending, exit_code: Option<i32>) {
        let is_run = self.work.extras.is_run;
        if self.work.extras.save_every.is_some() {
            self.work.extras.outage_time.note_program_end(ciro_base::clock::instant());
        }
        match end {
            Ending::Exited(..) if is_run => saver.end_run(RunExit::Succeeded).await,
            Ending::TimedOut | Ending::Stopped(_) if is_run => saver.end_run(RunExit::Stopped(exit_code)).await,
            _ if is_run => saver.end_run(RunExit::Failed(exit_code)).await,
            Ending::Exited(_, None) => saver.save_unless_in_result(result_limit(self.work, self.sink.max).0).await,
            _ => saver.save_ended(exit_code, false).await,
        }
    }

    /// Returns the container's exit code if its files may be saved.
    async fn stop(
        &self,
        end: &Ending,
        attached: &mut Attached,
        saver: &mut Saver<'_>,
        mut freezer: pause::Freezer<'_>,
    ) -> Option<i32> {
        let (Self { work, name, .. }, engine, usual) = (self, &self.job_type.engine, self.job_type.stop_grace);
        if work.extras.save_every.is_none() || matches!(end, Ending::Stopped(cause) if !cause.allows_saving(work)) {
            attached.draining(work, engine.stop(name, usual)).await;
            return None;
        }
        saver.save_before_signal(&mut freezer).await;
        // Not every engine stops a paused container.
        freezer.resume().await;
        let grace = if matches!(end, Ending::Stopped(Cause::TooLarge)) { usual } else { work.grace_to_save(usual) };
        attached.draining(work, engine.stop(name, grace)).await;
        engine.state(name).await.filter(|state| state.has_exited())?.exit_code
    }

    /// Returns the container's id.
    async fn create(
        &self,
        image: &images::Image,
        writable: &Writable,
        max_disk_bytes: u64,
        ssh_copy: Option<&Path>,
    ) -> Result<String, Failure> {
        let Self { job_type, container, work, name, place, .. } = self;
        let secrets_file = place.scratch("secrets");
        if !work.extras.secrets.is_empty() {
            let written = tokio::fs::write(&secrets_file, options::secrets(work)?).await;
            written.map_err(|error| Failure::of_worker("workspace", format!("write secrets: {error}")))?;
        }
        let creation = Creation {
            settings: &job_type.engine.settings,
            info: &self.ready.info,
            writable,
            devices: &self.devices,
            has_network: job_type.has_network,
            container,
            work,
            image,
            mounted: &mounted(place),
            secrets_file: &secrets_file,
            max_disk_bytes,
            ssh_copy,
        };
        let created = job_type.engine.create(name, creation.arguments()).await;
        // Otherwise it goes with the attempt's directory.
        let _ = tokio::fs::remove_file(&secrets_file).await;
        created.map_err(|message| start_failure(work.extras.hide_secrets(&message)))
    }

    fn start_command(&self) -> Command {
        let mut command = self.job_type.engine.start_command(&self.name, &self.ready.info);
        // The monitor of podman leaves a file `oom` in this directory.
        command.current_dir(self.place.scratch(""));
        command
    }

    fn start(&self) -> io::Result<Attached> {
        let mut command = self.start_command();
        command.stdin(match self.work.input_file.as_deref() {
            Some(pin) => Stdio::from(std::fs::File::open(pin.path())?),
            None => Stdio::piped(),
        });
        let (spool, stdout) = if self.ready.info.is_podman || self.container.outputs {
            let (sender, stdout) = pipe::pipe()?;
            command.stdout(sender.into_blocking_fd()?);
            (None, stdout)
        } else {
            let (spool, stdout) = Spool::create(&self.place.scratch("stdout"))?;
            command.stdout(spool.file.try_clone()?);
            (Some(spool), stdout)
        };
        let mut child = command.spawn()?;
        let stderr = child.stderr.take().ok_or(io::ErrorKind::BrokenPipe)?;
        Ok(Attached { child, stdout, spool, stderr })
    }

    /// The cause of an exit without success.
    async fn why(&self, status: ExitStatus, mut usage: Usage, killed_before: u64) -> Failure {
        let words = process::last_words(self.work);
        let (state, exit_code) = (self.job_type.engine.state(&self.name).await, status.code().unwrap_or(KILLED));
        let advice = advice::of(&words, self.job_type.has_network, self.work.extras.image_options.image_defaults);
        // If only a child was killed, the sole trace that older versions of podman leave is their monitor's file.
        let was_killed =
            cgroup::killed_on_machine() > killed_before && (exit_code == KILLED || self.place.scratch("oom").exists());
        let failure = match state {
            Some(state) if state.oom_killed || was_killed => out_of_memory(self.work),
            Some(state) if state.has_exited() => match usage.exceeded().await {
                Some(failure) => failure,
                None if advice::lacks_disk(&words) => usage.disk_limit(),
                None if advice::lacks_processes(&words) => usage.too_many_processes(),
                None => {
                    let retryable = !self.job_type.permanent_exit_codes.contains(&exit_code);
                    Failure { retryable, ..Failure::permanent("exit_code", advice) }
                }
            },
            _ => return start_failure(format!("{words}\n{advice}").trim().to_owned()),
        };
        Failure { exit_code, detail: format!("{words}\n{}", failure.detail).trim().to_owned(), ..failure }
    }

    /// If the engine does not work, the job is returned, and uses no attempt.
    async fn unless_engine_is_down(&self, failure: Failure) -> Failure {
        if !matches!(failure.code, START_FAILED | ciro_domain::jobs::container::IMAGE_UNAVAILABLE) {
            return failure;
        }
        match self.job_type.engine.probe().await.and_then(|ready| devices(&ready, self.work)) {
            Ok(devices) if devices == self.devices => failure,
            Ok(_) => Failure::retryable(wire::NOT_READY, "the engine's names for the GPUs have changed"),
            Err(why) => Failure::retryable(wire::NOT_READY, why),
        }
    }
}

fn of_workspace(error: io::Error) -> Failure {
    Failure::of_worker("workspace", format!("prepare the container's directory: {error}"))
}

impl Attached {
    /// Writes the input and reads the outputs, until the container has exited.
    async fn until_exit(&mut self, attempt: &ContainerAttempt<'_>) -> Ending {
        let (log, state) = (&attempt.work.log, &PipeState::default());
        let stdout = Watched { source: &mut self.stdout, state, log, stream: Stream::Stdout };
        let stderr = Watched { source: &mut self.stderr, state: &PipeState::default(), log, stream: Stream::Stderr };
        let stdin = self.child.stdin.take();
        let result = async {
            if attempt.container.outputs {
                pipes::drain(stdout).await;
                return Ok(None);
            }
            match attempt.sink.take(stdout).await {
                taken @ (Taken::Small(_) | Taken::Large(_)) => Ok(Some(taken)),
                refused => Err(Ending::OutputRefused(refused)),
            }
        };
        let exit = async {
            let (status, (), ()) =
                tokio::join!(self.child.wait(), pipes::drain(stderr), pipes::feed(stdin, &attempt.work.input));
            self.spool.iter().for_each(Spool::end);

            status.map_err(|error| Ending::Failed(Failure::of_worker("wait", error.to_string())))
        };
        let end =
            tokio::try_join!(result, exit).map_or_else(|end| end, |(taken, status)| Ending::Exited(status, taken));
        let exit_ms = async { attempt.job_type.engine.state(&attempt.name).await?.finished_ms() };
        match (&end, &self.spool) {
            (Ending::Exited(status, _), Some(spool))
                if status.success() && !spool.is_whole(state.bytes(), exit_ms).await =>
            {
                Ending::Failed(Failure::retryable(
                    "no_output",
                    "Docker has passed on the output too late, and may have cut it",
                ))
            }
            _ => end,
        }
    }

    async fn draining(&mut self, work: &Attempt, step: impl Future<Output = ()>) {
        pipes::drain_during(&mut self.stdout, &mut self.stderr, &work.log, step).await;
    }
}
