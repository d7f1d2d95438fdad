//! Runs a job with [`keep_warm_secs`](ciro_domain::jobs::keep_warm) in a process that is kept for the next such job.
//!
//! [`frames`] is the protocol, [`kept`] one process, and [`pool`] has those that are idle.
//!
//! Invariants
//!
//! * A process gets only jobs with the same [`identity`], and one at a time.
//! * It is kept only after a whole answer within its limits. Every other end of a job ends the process.
//! * Its files are read only after it has ended.
//! * A job goes to a new process, within the same attempt, if a kept one has not begun it, or has exceeded a limit to
//!   which earlier jobs may have added.

mod frames;
mod host;
mod kept;
mod pool;

use std::pin::{Pin, pin};
use std::time::Duration;

use ciro_base::clock;
use ciro_domain::Digest;
use tokio::sync::oneshot;

use self::kept::{End, Kept};
pub use self::pool::{KeptProcesses, WarmLimits};
use super::container::kept::{self as container, Image};
use super::output::Sink;
use super::process::{self, asked_to_stop};
use super::workspace::AttemptDir;
use super::{Attempt, AttemptResult, Executor, Failure, Process};
use crate::attempts::running_attempts::Cause;
use crate::files::job_logs::{AttemptLog, Stream};

/// A job's request to keep its process.
#[derive(Clone, Debug)]
pub struct KeepWarm {
    /// The leader's digest of the job's client and options.
    pub digest: Digest,
    pub idle: Duration,
    /// The name of the client, who is charged with the CPU time of the idle process.
    pub client: String,
}

/// One attempt, and what it needs to get a process.
pub(super) struct Job<'a> {
    pub executor: &'a Executor,
    pub process: &'a Process<'a>,
    pub work: &'a Attempt,
    pub warm: &'a KeepWarm,
    pub sink: Sink<'a>,
    /// Stays empty. By it, a restarted worker knows that the attempt was interrupted.
    pub place: &'a AttemptDir,
}

/// The digest of all that a process has got at its start.
fn identity(work: &Attempt, warm: &KeepWarm, image: Option<&Image>) -> Digest {
    let secrets: Vec<_> = work.extras.secrets.iter().map(|(name, value)| (name, value.expose())).collect();
    let all =
        (warm.digest, &warm.client, secrets, &work.extras.grant.cards, &work.extras.view, image.map(|image| &image.id));
    Digest::of(format!("{all:?}").as_bytes())
}

/// Whether the limit counts what all jobs of a process have used together.
fn is_limit_of_process(failure: &Failure) -> bool {
    matches!(failure.code, "out_of_memory" | "too_many_processes" | "disk_limit") || *failure == Failure::outgrew_disk()
}

impl Job<'_> {
    pub async fn run(&self, stop: oneshot::Receiver<Cause>) -> AttemptResult {
        self.try_to_run(pin!(asked_to_stop(stop))).await.unwrap_or_else(|ended| ended)
    }

    async fn try_to_run(
        &self,
        mut stopped: Pin<&mut impl Future<Output = Cause>>,
    ) -> Result<AttemptResult, AttemptResult> {
        let image = process::unless_stopped(self.image(), stopped.as_mut()).await?;
        let (pool, identity) = (&self.executor.kept, identity(self.work, self.warm, image.as_ref()));
        let found = pool.take(identity, self.work).await;
        pool.make_room(self.work).await;
        let Some(mut kept) = found else { return self.run_in_new(image, identity, stopped).await };
        let began = clock::instant();
        let (end, has_begun) = self.serve(&mut kept, stopped.as_mut()).await;
        if has_begun || matches!(end, End::TimedOut | End::Stopped(_)) {
            match self.finish(kept, end, identity).await {
                AttemptResult::Failed(failure) if is_limit_of_process(&failure) => {
                    let note = format!("the kept process has failed with {}: the job starts again\n", failure.code);
                    self.work.log.append(Stream::Stderr, note.as_bytes());
                }
                ended => return Ok(ended),
            }
        } else {
            kept.discard().await;
        }
        let work = Attempt { timeout: self.work.timeout.saturating_sub(began.elapsed()), ..self.work.clone() };
        Job { work: &work, ..*self }.run_in_new(image, identity, stopped).await
    }

    async fn run_in_new(
        &self,
        image: Option<Image>,
        identity: Digest,
        mut stopped: Pin<&mut impl Future<Output = Cause>>,
    ) -> Result<AttemptResult, AttemptResult> {
        let mut kept = Kept::start(self, image, stopped.as_mut()).await?;
        let (end, _) = self.serve(&mut kept, stopped).await;
        Ok(self.finish(kept, end, identity).await)
    }

    /// Each job resolves its image's name, because that may stand for a new image now.
    async fn image(&self) -> Result<Option<Image>, Failure> {
        let Process::Container(job_type) = self.process else { return Ok(None) };
        container::image(job_type, self.work, self.sink, self.place, &self.executor.progress).await.map(Some)
    }

    async fn serve(&self, kept: &mut Kept, stopped: Pin<&mut impl Future<Output = Cause>>) -> (End, bool) {
        let (work, file) = (self.work, kept.progress_file());
        if work.extras.grant.resources.is_some() {
            work.extras.meter.follow(work, kept.host.subject(), &kept.place.outputs().0);
        }
        // Removing the last job's progress follows no link, and the process cannot replace the directory.
        let _ = tokio::fs::remove_file(&file).await;
        tokio::select! {
            served = kept.serve(work, self.sink, stopped) => served,
            never = self.executor.progress.follow(work.key, file, |line| work.extras.hide_secrets(line)) => never,
        }
    }

    async fn finish(&self, kept: Kept, end: End, identity: Digest) -> AttemptResult {
        let End::Answered { exit_code, taken, is_reusable } = end else { return self.end(kept, end).await };
        let failure = (exit_code != 0).then(|| kept.host.bad_answer(exit_code, self.work));
        if is_reusable && !failure.as_ref().is_some_and(is_limit_of_process) {
            self.executor.kept.put(kept, identity, self.work, self.warm).await;
        } else {
            kept.discard().await;
        }
        match failure {
            Some(failure) => AttemptResult::Failed(failure),
            None => self.sink.end(taken).await,
        }
    }

    /// Ends a process that has not answered.
    async fn end(&self, mut kept: Kept, end: End) -> AttemptResult {
        let Self { work, sink, .. } = *self;
        let failure = match end {
            End::Exited(status) if !status.success() => Some(kept.host.why(status, work, sink, &kept.place).await),
            _ => None,
        };
        let is_interrupted = matches!(end, End::TimedOut | End::Stopped(_));
        kept.end(&work.log, is_interrupted).await;
        let ended = match (end, failure) {
            (_, Some(failure)) | (End::Failed(failure), _) => AttemptResult::Failed(failure),
            (End::OutputRefused(taken), _) => sink.end(taken).await,
            (End::TimedOut, _) => AttemptResult::Failed(process::timed_out(work)),
            (End::Stopped(cause), _) => AttemptResult::stopped(cause),
            (End::Exited(_) | End::Answered { .. }, _) => kept.host.collect(work, sink, &kept.place).await,
        };
        kept.place.leave().await;
        ended
    }
}

impl Kept {
    /// Ends a process that has no job.
    async fn discard(mut self) {
        self.end(&AttemptLog::default(), false).await;
        self.place.leave().await;
    }
}
