//! A container that is [kept](crate::executor::warm) from one job to the next.

use std::path::PathBuf;
use std::pin::Pin;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use ciro_base::tasks::Tasks;
use tokio::process::Child;

use super::engine::start_failure;
pub(in crate::executor) use super::images::Image;
use super::usage::Usage;
use super::{ContainerAttempt, ContainerType, Ending, out_of_memory, written};
use crate::attempts::running_attempts::Cause;
use crate::executor::output::Sink;
use crate::executor::progress::ProgressBoard;
use crate::executor::workspace::AttemptDir;
use crate::executor::{Attempt, AttemptResult, Failure, process, procfs};
use crate::machine::cgroup;

pub(in crate::executor) struct Live {
    pub job_type: ContainerType,
    name: String,
    usage: Usage,
    killed_before: u64,
    /// The control group that counts its CPU time, once it is found.
    cpu_group: Option<PathBuf>,
    /// Keeps the image from being removed.
    _image: Image,
}

/// The image of the job, which is pulled if necessary.
pub(in crate::executor) async fn image(
    job_type: &ContainerType,
    work: &Attempt,
    sink: Sink<'_>,
    place: &AttemptDir,
    progress: &ProgressBoard,
) -> Result<Image, Failure> {
    let attempt = ContainerAttempt::new(job_type, work, sink, place)?;
    match attempt.image(progress).await {
        Ok(image) => Ok(image),
        Err(failure) => Err(attempt.unless_engine_is_down(failure).await),
    }
}

impl Live {
    /// Returns the engine's client, which is attached to the container with three pipes.
    pub async fn start(
        job_type: &ContainerType,
        image: Image,
        first: &Attempt,
        sink: Sink<'_>,
        place: &AttemptDir,
        mut stopped: Pin<&mut impl Future<Output = Cause>>,
    ) -> Result<(Child, Self), AttemptResult> {
        let attempt = ContainerAttempt::new(job_type, first, sink, place).map_err(AttemptResult::Failed)?;
        process::unless_stopped(attempt.lay_out(), stopped.as_mut()).await?;
        let writable = match attempt.make_writable(&image, stopped).await {
            Ok(writable) => writable,
            Err(end) => return Err(attempt.result_of(end).await),
        };
        let (engine, killed_before) = (&job_type.engine, cgroup::killed_on_machine());
        let mut usage = Usage::before_start(&engine.settings, written(place)).await;
        let start = async {
            usage.container_id = attempt.create(&image, &writable, usage.max_disk_bytes, None).await?;
            attempt.start_command().stdin(Stdio::piped()).spawn().map_err(|error| start_failure(error.to_string()))
        };
        match start.await {
            Ok(child) => {
                let (job_type, name) = (job_type.clone(), attempt.name);
                Ok((child, Self { job_type, name, usage, killed_before, cpu_group: None, _image: image }))
            }
            Err(failure) => {
                engine.remove(&attempt.name).await;
                Err(attempt.result_of(Ending::Failed(failure)).await)
            }
        }
    }

    pub fn container_id(&self) -> &str {
        &self.usage.container_id
    }

    pub fn until_exceeded(&self) -> impl Future<Output = Failure> + use<> {
        let mut usage = self.usage.clone();
        async move { usage.until_exceeded().await }
    }

    /// The control group also counts processes that have ended. `None` if the worker cannot see one.
    pub async fn processes_and_cpu(&mut self) -> Option<(Vec<i32>, Duration)> {
        if self.cpu_group.is_none() {
            let id = self.usage.container_id.clone();
            let find = move || procfs::pids().into_iter().rev().find_map(|pid| cgroup::cpu_group_of(pid, &id));
            self.cpu_group = Tasks::new().spawn_blocking(find).await.ok()?;
        }
        let group = self.cpu_group.as_deref()?;
        Some((cgroup::processes(group), cgroup::cpu_time(group)?))
    }

    /// The cause of an exit without success.
    pub async fn why(&self, status: ExitStatus, work: &Attempt, sink: Sink<'_>, place: &AttemptDir) -> Failure {
        let attempt = match ContainerAttempt::new(&self.job_type, work, sink, place) {
            Ok(attempt) => ContainerAttempt { name: self.name.clone(), ..attempt },
            Err(failure) => return failure,
        };
        let failure = attempt.why(status, self.usage.clone(), self.killed_before).await;
        attempt.unless_engine_is_down(failure).await
    }

    /// For a job that has failed in a container that lives on, because the kernel has killed only a child.
    pub fn unless_out_of_memory(&self, failure: Failure, work: &Attempt) -> Failure {
        if failure.exit_code != process::KILLED || cgroup::killed_on_machine() <= self.killed_before {
            return failure;
        }
        let cause = out_of_memory(work);
        Failure { exit_code: failure.exit_code, detail: format!("{}\n{}", failure.detail, cause.detail), ..cause }
    }

    pub async fn end(&self, has_grace: bool) {
        if has_grace {
            self.job_type.engine.stop(&self.name, self.job_type.stop_grace).await;
        }
        self.job_type.engine.remove(&self.name).await;
    }
}
