//! Reads one stream of an attempt's log from its worker.
//!
//! A follower waits for its attempt in the state, and then for new bytes on the worker. Only workers that
//! cannot be reached are polled.

use std::time::Duration;

use bytes::Bytes;
use ciro_base::wire::proto::mesh::v1::LogRef;
use ciro_base::{clock, wire};
use ciro_domain::workers::worker::Liveness;
use ciro_domain::{Job, JobId, State, WorkerId};
use ciro_mesh::fetch::{self, Log};

use super::billing::{self, Count};
use crate::Api;
use crate::jobs::read::read_any_job;
use crate::problem::{Code, Problem};

/// Both streams in the order in which they were printed.
pub(super) const MERGED: &str = "merged";

/// Largest part, in bytes: a second at 1 Mbit/s.
const PART_MAX: u32 = 128 << 10;

/// Shortest time between two questions that bring nothing new.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// How long a worker that counts as online is tried. It may be connecting to this node just now.
const RECONNECT_WAIT: Duration = Duration::from_secs(5);

#[derive(Clone)]
pub(crate) struct LogReader {
    pub api: Api,
    pub job: JobId,
    /// `None`: the default, which the first read chooses.
    pub attempt: Option<u32>,
    /// `stdout`, `stderr` or [`MERGED`].
    pub stream: &'static str,
    pub offset: u64,
    pub follow: bool,
    /// The client that reads. It [pays](billing) for the answer to its own request.
    pub payer: Option<ciro_domain::jobs::job::Source>,
}

#[derive(Default)]
pub(crate) struct Part {
    pub offset: u64,
    /// Bytes between the requested offset and `offset`.
    pub dropped: u64,
    pub data: Bytes,
    pub size: u64,
    /// Whether no part follows.
    pub ended: bool,
    pub is_result: bool,
}

/// Where the log of an attempt is.
enum Source {
    /// There is none yet, for this reason.
    Later(Problem),
    /// Nothing more is shown.
    Withheld,
    Worker {
        worker: WorkerId,
        attempt: u32,
        is_held: bool,
        is_online: bool,
    },
}

impl LogReader {
    /// The next part. A follower waits up to `wait` for one that has bytes or is the last.
    pub async fn next(&mut self, wait: Duration) -> Result<Part, Problem> {
        let begun = clock::instant();
        loop {
            let (asked, seen) = (clock::instant(), self.api.client().read(|state| self.stage(state)));
            let waits = self.follow && begun.elapsed() < wait;
            let part = self.ask(begun.elapsed() < RECONNECT_WAIT, waits).await?;
            if let Some(part) = part.filter(|part| part.ended || !part.data.is_empty() || !waits) {
                self.bill(&part).await?;
                self.offset = part.offset.saturating_add(part.data.len() as u64);
                return Ok(part);
            }
            let is_pending = seen.is_some_and(|(state, attempt)| {
                !state.is_final() && self.attempt.is_none_or(|wanted| wanted > attempt)
            });
            let again = asked + if is_pending { fetch::LOG_WAIT } else { POLL_INTERVAL };
            tokio::select! {
                () = tokio::time::sleep_until(again.into()) => {}
                () = self.api.client().wait_until(|state| self.stage(state) != seen) => {}
                () = self.api.tasks.token().cancelled() => {
                    return Err(Problem::new(Code::Stopping, "this node is shutting down"));
                }
            }
        }
    }

    /// Commits the tokens up to the end of a part, also those that the reader has skipped.
    async fn bill(&self, part: &Part) -> Result<(), Problem> {
        let reads_answer = self.stream != "stderr" && !part.data.is_empty();
        let Some((attempt, payer)) = self.attempt.zip(self.payer).filter(|_| reads_answer) else { return Ok(()) };
        let count = self.api.client().read(|state| Count::of(state.job(self.job)?, attempt, payer));
        let Some(mut count) = count else { return Ok(()) };
        while count.offset < part.offset {
            let skipped = Self { offset: count.offset, ..self.clone() }.ask(false, false).await?;
            let Some(skipped) = skipped.filter(|skipped| !skipped.data.is_empty()) else { break };
            count.add(skipped.offset, &skipped.data);
        }
        count.add(part.offset, &part.data);
        if let Some(command) = count.command(self.job, attempt) {
            // The pause gathers the next tokens into one log entry. If the commit fails, the next part includes these.
            let commit = self.api.client().submit(command, self.api.limits().write_deadline);
            drop(tokio::join!(commit, tokio::time::sleep(POLL_INTERVAL)));
        }
        Ok(())
    }

    fn stage(&self, state: &State) -> Option<(ciro_domain::JobState, u32)> {
        state.job(self.job).map(|job| (job.state, job.attempt))
    }

    /// Asks once. `None`: the worker was not reached, and `may_retry` allows another try.
    async fn ask(&mut self, may_retry: bool, waits: bool) -> Result<Option<Part>, Problem> {
        let (nothing_yet, wanted) = (Part { offset: self.offset, ..Part::default() }, self.attempt);
        let (located, _) = read_any_job(&self.api, self.job, |state, job| locate(state, job, wanted)).await?;
        let source;
        (self.attempt, source) = located?;
        let (worker, attempt, is_held, is_online) = match source {
            Source::Later(_) if self.follow => return Ok(Some(nothing_yet)),
            Source::Later(problem) => return Err(problem),
            Source::Withheld => return Ok(Some(Part { ended: true, size: self.offset, ..nothing_yet })),
            Source::Worker { worker, attempt, is_held, is_online } => (worker, attempt, is_held, is_online),
        };
        let log = LogRef {
            attempt: Some(wire::attempt_ref(self.job, attempt)),
            stdout: self.stream == "stdout",
            merged: self.stream == MERGED,
            wait: waits,
        };
        let no_log = |why: &str| Err(Problem::new(Code::NoLog, format!("worker {worker} {why}")));
        match fetch::log(&self.api.context.mesh, worker, log, self.offset, PART_MAX).await {
            Ok(Log::Part(part, _)) if self.stream == MERGED && !part.merged => {
                no_log("does not know the order of this log: ask for stdout and stderr")
            }

            Ok(Log::Part(part, data)) => Ok(Some(Part {
                offset: part.offset,
                dropped: part.offset - self.offset,
                ended: part.ended && part.offset.saturating_add(data.len() as u64) >= part.size,
                data,
                size: part.size,
                is_result: part.is_result,
            })),
            // The assignment is on its way.
            Ok(Log::Missing) if is_held => Ok(Some(nothing_yet)),
            Ok(Log::Missing) => no_log(&format!("has no log of attempt {attempt}")),
            Err(_) if is_held && self.follow => Ok(Some(nothing_yet)),
            Err(_) if is_online && may_retry => Ok(None),
            Err(_) if self.api.client().read(|state| state.worker(worker).is_none()) => {
                no_log("had the log, and was removed")
            }
            Err(missed) => Err(Problem::new(Code::LogUnreachable, missed.to_string())),
        }
    }
}

/// The attempt that is meant, if that is known yet, and where its log is.
fn locate(state: &State, job: &Job, wanted: Option<u32>) -> Result<(Option<u32>, Source), Problem> {
    let (id, is_final) = (job.id, job.state.is_final());
    // Otherwise a worker could read another's output, and return it as its own.
    if job.spec.redundancy > 1 && !is_final {
        let detail = format!("job {id} has redundancy, so its logs are shown when it has ended");
        return Ok((wanted, Source::Later(Problem::new(Code::NotFinished, detail))));
    }
    let attempt = wanted.or(job.leading_attempt().map(|it| it.number)).unwrap_or(job.attempt.max(1));
    if attempt > job.attempt {
        let detail = format!("job {id} is {} and has no attempt {attempt}", job.state.as_str());
        let unknown = Problem::new(Code::UnknownAttempt, detail);
        return if is_final { Err(unknown) } else { Ok((Some(attempt), Source::Later(unknown))) };
    }
    if job.hides_attempt(attempt) {
        return hidden(job, attempt).map(|source| (Some(attempt), source));
    }
    if billing::is_withheld(job, attempt) {
        return Ok((Some(attempt), Source::Withheld));
    }
    let forgotten = || Problem::new(Code::NoLog, format!("the job's history no longer has attempt {attempt}"));
    let worker = job.worker_of(attempt).ok_or_else(forgotten)?;
    let is_online = state.worker(worker).is_some_and(|worker| worker.verdict != Liveness::Offline);
    let is_held = job.held_attempt(attempt).is_some();
    Ok((Some(attempt), Source::Worker { worker, attempt, is_held, is_online }))
}

/// A log has the standard output, which the client of a checked job gets only when it pays for it.
fn hidden(job: &Job, attempt: u32) -> Result<Source, Problem> {
    if job.lot().is_some() && job.attempts.iter().any(|it| it.number == attempt) {
        let detail = format!("a stranger has attempt {attempt}, so its log is shown when its lot has passed the check");
        return Ok(Source::Later(Problem::new(Code::NotFinished, detail)));
    }
    let whose = if job.spec.is_judge() { "a judge" } else { "a stranger's run that does not count" };
    Err(Problem::new(Code::NoLog, format!("the log of {whose} is not shown")))
}
