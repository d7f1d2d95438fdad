//! What follows when an attempt ends without a result, and which time a job pays for. [`crate::money::bill`] has the amounts.
//!
//! Everything here is pure, and each function lists its rules in their order of precedence. `apply` carries out the
//! [`Decision`]. All of it enters the state's hash, so a changed rule needs a new feature level.

use crate::jobs::attempt::Attempt;
use crate::jobs::checkpoints::history::SaveId;
use crate::jobs::checkpoints::{BUDGET_USED, MAX_PRICE_USED};
use crate::jobs::container::IMAGE_UNAVAILABLE;
use crate::jobs::job::{Cause, JobError};
use crate::jobs::retry_delay::retry_delay_ms;
use crate::workers::reputation::Fact;
use crate::{Job, Timestamp};

/// The error code of a job whose worker went offline.
pub(crate) const LOST: &str = "worker_lost";
const STOPPING: &str = "worker_stopping";

const NOT_RESUMABLE: &str =
    "the job is not resumable, so no attempt follows: a new job can continue from its checkpoint";

/// Delay after a returned assignment, so that a full worker is not asked in a tight loop.
const RETURNED_DELAY_MS: u64 = 200;

/// A metered job that fails before this time has failed early.
pub const EARLY_MS: u32 = 30_000;

/// What the code of a failure means. In messages, codes are strings.
#[derive(Clone, Copy, Debug)]
pub struct FailureKind {
    /// How the worker is rated, for a command of its own and for a client's container.
    pub rating: Option<Fact>,
    pub rating_in_container: Option<Fact>,
    /// A metered job pays for it.
    pub is_paid: bool,
    /// One that [keeps the owner's price](crate::JobSpec::keeps_owners_price) pays for it unless it is early.
    pub is_paid_late: bool,
    pub has_exit_code: bool,
    /// The attempt has lost its worker. That counts as no failure if it has saved a checkpoint.
    pub loses_worker: bool,
    /// The worker does not suspect its own machine because of it.
    pub is_blameless: bool,
}

const BY_WORKER: FailureKind = FailureKind {
    rating: Some(Fact::FailedByWorker),
    rating_in_container: Some(Fact::FailedByWorker),
    is_paid: false,
    is_paid_late: false,
    has_exit_code: false,
    loses_worker: false,
    is_blameless: false,
};
const BY_CONTAINER: FailureKind = FailureKind { rating_in_container: Some(Fact::FailedByJob), ..BY_WORKER };
const BY_JOB: FailureKind = FailureKind { rating: Some(Fact::FailedByJob), ..BY_CONTAINER };
const STOPPED: FailureKind = FailureKind { rating: None, rating_in_container: None, is_blameless: true, ..BY_WORKER };

pub const FAILURES: [(&[&str], FailureKind); 15] = [
    (&["exit_code", "signal"], FailureKind { is_paid: true, has_exit_code: true, ..BY_JOB }),
    (&["out_of_memory"], FailureKind { is_paid: true, has_exit_code: true, ..BY_CONTAINER }),
    (&["timeout"], FailureKind { is_paid: true, rating: Some(Fact::TimedOut), ..BY_JOB }),
    (&["too_many_processes", "disk_limit", "no_output"], FailureKind { is_paid_late: true, ..BY_CONTAINER }),
    (&["container_start"], BY_CONTAINER),
    (&[IMAGE_UNAVAILABLE], FailureKind { rating_in_container: None, ..BY_WORKER }),
    (&["input_not_found", "input_refused", "input_mismatch", "input_unreachable", "input_forbidden"], BY_JOB),
    (&["wasm_payload", "wasm_invalid", "input_damaged", "http_status"], BY_JOB),
    (&["wasm_trap", "wasm_out_of_fuel", "wasm_out_of_memory"], FailureKind { is_paid_late: true, ..BY_JOB }),
    (&["output_too_large"], FailureKind { is_paid_late: true, ..BY_JOB }),
    (&["module_unknown"], FailureKind { is_blameless: true, ..BY_JOB }),
    (&["cancelled"], STOPPED),
    (&[STOPPING], FailureKind { loses_worker: true, ..STOPPED }),
    (&["lease_lost"], FailureKind { loses_worker: true, is_blameless: true, ..BY_WORKER }),
    (&[LOST, "worker_restarted", "worker_forgot", "lease_expired"], FailureKind { loses_worker: true, ..BY_WORKER }),
];

impl FailureKind {
    /// An unknown code counts as the worker's fault: otherwise it could invent one.
    pub fn of(code: &str) -> Self {
        FAILURES.iter().find(|(codes, _)| codes.contains(&code)).map_or(BY_WORKER, |(_, kind)| *kind)
    }
}

pub(crate) enum End {
    /// The worker reports a failure. With `duration_ms`, it asks a metered job to pay for that time.
    Failed { error: JobError, is_retryable: bool, duration_ms: Option<u64> },
    /// The lease has expired, or the worker is gone.
    Lost { error: JobError, cause: Cause },
    /// The worker gives the job back, or may no longer run it.
    Returned,
    /// The worker is offline, and another one gets its place.
    Replaced,
}

/// What a decision needs besides the job.
pub(crate) struct Facts<'a> {
    pub now: Timestamp,
    /// The worker's word is enough for an exit code that the client has declared final: it is no new key in an open
    /// cluster.
    pub is_believed: bool,
    /// See [`Rule::RepeatEarlyFailures`](crate::basics::feature_level::Rule::RepeatEarlyFailures).
    pub repeats_early_failures: bool,
    /// Whether another worker could run the job. This reads all workers.
    pub has_other_worker: &'a dyn Fn() -> bool,
}

pub(crate) struct Decision {
    pub next: Next,
    pub uses: Uses,
    /// Replaces the job's error.
    pub error: Option<JobError>,
    /// The time that the job pays the attempt for.
    pub paid_ms: Option<u64>,
}

pub(crate) enum Next {
    Retry {
        cause: Cause,
        delay_ms: u64,
    },
    /// At feature level 4: a retry at once, from the checkpoint before the newest.
    EarlierCheckpoint,
    /// The attempt has failed to start from a checkpoint. The retry has the same one, or the one before it.
    Restart {
        from: SaveId,
        gives_up: bool,
        cause: Cause,
        delay_ms: u64,
    },
    /// The award that replaces the attempt follows in the same step.
    Award,
    /// The error is the attempt's vote.
    Vote,
    Fail(Cause),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Uses {
    Nothing,
    Attempt,
    /// One of the attempts that strangers may waste on a checked job. They are not the job's own.
    StrangersAttempt,
}

impl Decision {
    fn new(next: Next, uses: Uses, error: Option<JobError>) -> Self {
        Self { next, uses, error, paid_ms: None }
    }

    /// Another worker gets the request at once, and it keeps its attempts.
    pub fn for_larger_context(error: JobError) -> Self {
        Self::new(Next::Retry { cause: Cause::Failed, delay_ms: 0 }, Uses::Nothing, Some(error))
    }

    fn without_budget(why: &str) -> Self {
        let detail = format!("{why}: a new job can continue from the checkpoint, with --resume-from");
        Self::new(Next::Fail(Cause::Failed), Uses::Nothing, Some(JobError { code: BUDGET_USED.to_owned(), detail }))
    }
}

pub(crate) fn decide(job: &Job, attempt: &Attempt, end: End, facts: &Facts<'_>) -> Decision {
    let decision = decide_if_resumable(job, attempt, end, facts);
    if job.may_start_again() { decision } else { without_further_attempt(attempt, decision) }
}

/// Ends a job that has saved and is not resumable. The attempt is paid as that of any other job.
fn without_further_attempt(attempt: &Attempt, decision: Decision) -> Decision {
    let cause = match decision.next {
        Next::Fail(_) => return decision,
        Next::Retry { cause: cause @ (Cause::WorkerLost | Cause::LeaseExpired), .. } => cause,
        _ => Cause::Failed,
    };
    let (code, what) = match decision.error {
        None => (STOPPING.to_owned(), "the worker has given the job back, or may no longer run it".to_owned()),
        Some(_) if cause == Cause::LeaseExpired && attempt.is_disconnected() => {
            (LOST.to_owned(), format!("worker {} has gone offline, and has not returned", attempt.award.worker))
        }
        Some(JobError { code, detail }) => (code, detail),
    };
    let detail = format!("{what}\n{NOT_RESUMABLE}").trim_start().to_owned();
    Decision { next: Next::Fail(cause), error: Some(JobError { code, detail }), ..decision }
}

fn decide_if_resumable(job: &Job, attempt: &Attempt, end: End, facts: &Facts<'_>) -> Decision {
    match end {
        End::Failed { error, is_retryable, duration_ms } => {
            // A stranger's attempt of a checked job is paid only for a result that passes.
            let asked_ms = duration_ms.filter(|_| job.lot().is_none());
            let used_ms = asked_ms.and_then(|ms| metered_ms(job, ms, facts.now)).filter(|ms| is_paid(job, &error, *ms));
            if let Some(decision) = after_failed_start(job, attempt, &error, used_ms, facts) {
                return decision;
            }
            match used_ms {
                Some(ms) if is_repeated(job, attempt, &error, ms, facts) => {
                    retry_or_fail(job, attempt, error, Cause::Failed, Some(0))
                }
                Some(ms) => Decision { paid_ms: Some(ms), ..after_paid_failure(job, attempt, error, ms) },
                None => after_unpaid_failure(job, attempt, error, is_retryable, facts),
            }
        }
        End::Lost { error, cause } => retry_or_fail(job, attempt, error, cause, Some(0)),
        End::Returned if let Some(why) = job.budget_obstacle() => Decision::without_budget(why),
        End::Returned if job.spec.is_streamed() => {
            let detail = "the worker or its server stopped during the answer".to_owned();
            retry_or_fail(job, attempt, JobError { code: LOST.to_owned(), detail }, Cause::WorkerLost, None)
        }
        End::Returned => {
            Decision::new(Next::Retry { cause: Cause::Declined, delay_ms: RETURNED_DELAY_MS }, Uses::Nothing, None)
        }
        End::Replaced => Decision::new(Next::Award, uses(job, attempt, LOST), None),
    }
}

fn is_paid(job: &Job, error: &JobError, used_ms: u64) -> bool {
    let kind = FailureKind::of(&error.code);
    kind.is_paid || (kind.is_paid_late && job.spec.keeps_owners_price() && used_ms >= EARLY_MS.into())
}

/// Whether another worker repeats a metered job that has failed by itself, at no cost for this attempt. A broken
/// machine fails early, and cannot be told from a broken job.
fn is_repeated(job: &Job, attempt: &Attempt, error: &JobError, used_ms: u64, facts: &Facts<'_>) -> bool {
    let is_final = job.spec.is_exit_final() && error.code == "exit_code";
    let has_used_budget = used_ms >= job.time_limit_ms(attempt) && job.time_limit_ms(attempt) < job.spec.timeout_ms();
    facts.repeats_early_failures
        && used_ms < EARLY_MS.into()
        && !is_final
        && !has_used_budget
        && job.may_repeat_early_failure()
        && (facts.has_other_worker)()
}

impl Job {
    /// Whether a metered job still has its one repeat after an early failure. An attempt that has saved more than
    /// [`EARLY_MS`] of work gives it another. Any checkpoint would not do, because a failing attempt stores one too.
    pub fn may_repeat_early_failure(&self) -> bool {
        let worked = self.paid_attempts().iter().rfind(|paid| paid.used_ms >= EARLY_MS.into());
        let saved = worked.map_or(0, |paid| paid.attempt.number);
        let mut lines = self.history.iter().rev().take_while(|line| line.cause != Cause::Reopened);
        let was_repeated = lines.any(|line| line.cause == Cause::Failed && line.attempt >= saved);
        !was_repeated && !self.spec.is_streamed() && self.failures.saturating_add(1) < self.failures_max()
    }
}

/// The rules of the checkpoints' [history](crate::jobs::checkpoints::history). `None` if no checkpoint can be the cause, or
/// there is nothing to go back to. `used_ms` is the time that the worker asks for.
fn after_failed_start(
    job: &Job,
    attempt: &Attempt,
    error: &JobError,
    used_ms: Option<u64>,
    facts: &Facts<'_>,
) -> Option<Decision> {
    let (notes, worker) = (job.spec.save_notes()?, attempt.award.worker);
    let start = job.failed_start_from(attempt.number, used_ms.unwrap_or(0))?;
    let is_gone = matches!(error.code.as_str(), "input_not_found" | "input_mismatch")
        && error.detail.contains(&start.file.sha256.to_string());
    let has_crashed = used_ms.is_some() && error.code != "timeout";
    if !(has_crashed || is_gone || error.code == "input_refused") {
        return None;
    }
    let has_other_worker = (facts.has_other_worker)();
    let mut earlier = notes.failed_starts_of(start.id());
    let gives_up = earlier.clone().count() > usize::from(has_other_worker) || earlier.any(|other| other != worker);
    // If all that the job lists have failed, the program is the likelier cause, and a new start would repeat all its work.
    let has_earlier = job.spec.usable_checkpoints().any(|it| it.id() < start.id()) || !notes.has_older || is_gone;
    let is_free = used_ms.is_some_and(|ms| is_repeated(job, attempt, error, ms, facts));
    let (paid_ms, mut charged) = (used_ms.filter(|_| !is_free), job.clone());
    paid_ms.into_iter().for_each(|ms| charged.record_paid_time(ms));
    if (gives_up && !has_earlier) || charged.budget_obstacle().is_some() {
        return None;
    }
    // The only worker may be the broken one, so another gets some time to arrive.
    let round = u32::try_from(notes.failed_starts.len() + 1).unwrap_or(u32::MAX);
    let delay_ms = if has_other_worker { 0 } else { retry_delay_ms(&job.spec.retry, job.id, round) };
    let cause = if is_free { Cause::Failed } else { Cause::Retry };
    let next = Next::Restart { from: start.id(), gives_up, cause, delay_ms };
    Some(Decision { paid_ms, ..Decision::new(next, Uses::Nothing, Some(error.clone())) })
}

/// A metered job has failed by itself. Only another checkpoint is worth a further attempt.
fn after_paid_failure(job: &Job, attempt: &Attempt, error: JobError, paid_ms: u64) -> Decision {
    let is_timeout = error.code == "timeout";
    if is_timeout && job.time_limit_ms(attempt) < job.spec.timeout_ms() {
        return Decision::without_budget(MAX_PRICE_USED);
    }
    let mut charged = job.clone();
    charged.record_paid_time(paid_ms);
    if !is_timeout && may_fall_back(&charged, attempt) {
        return Decision::new(Next::EarlierCheckpoint, Uses::Nothing, Some(error));
    }
    retry_or_fail(job, attempt, error, Cause::Failed, None)
}

/// A worker that says that no retry can help may be wrong, or lie. So the job ends only if a second worker confirms it,
/// or if no other worker can be asked. Until then its history has [`Cause::Failed`], with the job pending after it.
fn after_unpaid_failure(
    job: &Job,
    attempt: &Attempt,
    error: JobError,
    is_retryable: bool,
    facts: &Facts<'_>,
) -> Decision {
    let is_final_exit = job.spec.is_exit_final() && error.code == "exit_code";
    let is_retryable = is_retryable && !is_final_exit;
    if uses(job, attempt, &error.code) == Uses::Nothing {
        return retry_or_fail(job, attempt, error, Cause::Retry, Some(0));
    }
    if error.code == "input_refused" && may_fall_back(job, attempt) {
        return Decision::new(Next::EarlierCheckpoint, Uses::Nothing, Some(error));
    }
    // With redundancy a single worker cannot end a job.
    if job.spec.redundancy > 1 && !is_retryable {
        return Decision::new(Next::Vote, Uses::Nothing, Some(error));
    }
    let is_confirmed = || job.given_up_by().iter().any(|other| *other != attempt.award.worker);
    let is_hopeless =
        (is_final_exit && facts.is_believed) || (!is_retryable && (is_confirmed() || !(facts.has_other_worker)()));
    let failures = job.failures.saturating_add(1);
    let is_retried = !is_hopeless && !job.spec.is_streamed() && failures < job.failures_max();
    let cause = if is_retried && is_retryable { Cause::Retry } else { Cause::Failed };
    let delay_ms = is_retried.then(|| retry_delay_ms(&job.spec.retry, job.id, job.rounds(failures)));
    let paid_ms = closed_stream_ms(job).filter(|_| error.code == "timeout");
    Decision { paid_ms, ..retry_or_fail(job, attempt, error, cause, delay_ms) }
}

/// `delay_ms` is `None` if the failure itself allows no further attempt.
fn retry_or_fail(job: &Job, attempt: &Attempt, error: JobError, cause: Cause, delay_ms: Option<u64>) -> Decision {
    let uses = uses(job, attempt, &error.code);
    let has_attempts = job.failures.saturating_add((uses == Uses::Attempt).into()) < job.failures_max();
    let next = match delay_ms.filter(|_| has_attempts && !job.spec.is_streamed()) {
        // No stranger can end or delay a checked job.
        _ if uses == Uses::StrangersAttempt => {
            Next::Retry { cause: if cause == Cause::Failed { Cause::Retry } else { cause }, delay_ms: 0 }
        }
        None => Next::Fail(cause),
        Some(_) if let Some(why) = job.budget_obstacle() => return Decision::without_budget(why),
        Some(delay_ms) => Next::Retry { cause, delay_ms },
    };
    Decision::new(next, uses, Some(error))
}

fn uses(job: &Job, attempt: &Attempt, code: &str) -> Uses {
    match job.lot() {
        Some(_) => Uses::StrangersAttempt,
        None if job.has_saved(attempt.number) && FailureKind::of(code).loses_worker => Uses::Nothing,
        None => Uses::Attempt,
    }
}

/// At feature level 4: whether the newest checkpoint may have caused a failure, and the job can pay for a start from the
/// one before.
fn may_fall_back(job: &Job, attempt: &Attempt) -> bool {
    let newest = job.spec.checkpoints().last().filter(|_| job.spec.save_notes().is_none());
    newest.is_some_and(|it| it.attempt != attempt.number && !it.is_suspect) && job.budget_obstacle().is_none()
}

/// The time that a metered job pays for a result, a checkpoint or a failure: the smaller of the worker's and the log's.
pub(crate) fn metered_ms(job: &Job, reported_ms: u64, now: Timestamp) -> Option<u64> {
    let attempt = job.attempts.first().filter(|_| job.spec.is_metered())?;
    let logged_ms = attempt.voted_at().unwrap_or(now).since(attempt.award.assigned_at);
    Some(reported_ms.min(logged_ms).min(job.time_limit_ms(attempt)))
}

/// The time that a job pays for if a cancel or its deadline ends it. An attempt is free if its worker has not started
/// it, or is offline. `result_ms` is the time of a result whose output is still being copied. `term` is that of the log
/// entry, or `None` below [`Rule::KnownTime`](crate::basics::feature_level::Rule::KnownTime). `is_cut` says that the
/// cluster ends the job's stream, and not its client.
pub(crate) fn interrupted_ms(
    job: &Job,
    result_ms: Option<u64>,
    now: Timestamp,
    term: Option<u64>,
    is_cut: bool,
) -> Option<u64> {
    let attempt = job.attempts_in_force().next().filter(|_| job.lot().is_none())?;
    let since_start_ms = now.since(attempt.award.started_at?);
    let ran_ms = result_ms.unwrap_or_else(|| term.map_or(since_start_ms, |term| job.known_ms(attempt, now, term)));
    match closed_stream_ms(job) {
        Some(whole_ms)
            if is_cut || job.hourly_part(attempt).is_some() || job.token_prices(attempt.number).is_some() =>
        {
            Some(ran_ms.min(since_start_ms).min(whole_ms))
        }
        Some(whole_ms) => Some(whole_ms),
        None => metered_ms(job, ran_ms, now),
    }
}

fn closed_stream_ms(job: &Job) -> Option<u64> {
    (job.spec.is_streamed() && !job.spec.is_metered()).then(|| job.spec.timeout_ms())
}
