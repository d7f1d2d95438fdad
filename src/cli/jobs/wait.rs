//! Waits for a job to end, and turns its end into the result of the command.

use std::sync::Once;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use ciro_base::clock;
use ciro_bodies::explanation::Explanation;
use ciro_bodies::job_error::ErrorBody;
use ciro_domain::JobState;
use ciro_domain::basics::plural::counted_as;
use futures::{StreamExt, stream};
use indicatif::ProgressBar;

use crate::connection::client::{Call, Client, job_path};
use crate::connection::typed::Job;
use crate::error::{Failure, Kind, printable};
use crate::money::{amounts, currency};
use crate::terminal::output;
use crate::terminal::output::say;
use crate::terminal::terminal_text::indented;

/// How long one request waits for a job to end. Then it is repeated.
const WAIT_PER_REQUEST: Duration = Duration::from_secs(25);

/// Pause before the first question why a job waits. It doubles up to the longest.
const EXPLAIN_FIRST: Duration = Duration::from_secs(2);
const EXPLAIN_PAUSE_MAX: Duration = Duration::from_secs(10);

/// The limit of a wait without `--wait-timeout`.
const USUAL_LIMIT: Duration = Duration::from_secs(300);

/// Pause after no node has answered for the client's whole patience.
pub(crate) const OUTAGE_PAUSE: Duration = Duration::from_secs(1);

/// Jobs that are waited for at a time.
const AT_ONCE: usize = 32;

pub(crate) const STATES: &[&str] =
    &["pending", "assigned", "running", "completed", "failed", "cancelled", "active", "all"];

/// A time limit that starts once for all jobs together.
#[derive(Clone, Copy)]
pub(crate) struct Limit {
    total: Duration,
    give_up: Instant,
    /// Otherwise an outage ends the wait after the client's patience.
    outlasts_outages: bool,
}

impl Limit {
    pub(crate) fn new(total: Duration) -> Self {
        Self { total, give_up: clock::instant() + total, outlasts_outages: false }
    }

    /// The limit for the value of `--wait-timeout`. Only a time that the user has named also holds in an outage.
    pub(crate) fn of_option(secs: Option<u64>) -> Self {
        let total = secs.map_or(USUAL_LIMIT, |secs| Duration::from_secs(secs.min(u32::MAX.into())));
        Self::new(total).outlasting_outages(secs.is_some())
    }

    pub(crate) fn outlasting_outages(self, outlasts_outages: bool) -> Self {
        Self { outlasts_outages, ..self }
    }

    /// A limit that no command reaches.
    pub(crate) fn none() -> Self {
        Self::new(Duration::from_secs(u32::MAX.into()))
    }

    fn left(self) -> Duration {
        self.give_up.saturating_duration_since(clock::instant())
    }

    /// Pauses if the wait continues after this failure, and says so once for each command. Otherwise returns it.
    pub(crate) async fn outlast(self, failure: Failure) -> Result<(), Failure> {
        static NOTICE: Once = Once::new();
        if !self.outlasts_outages || failure.kind != Kind::Unreachable || self.left().is_zero() {
            return Err(failure);
        }
        NOTICE.call_once(|| {
            say(&format!(
                "{}; jobs continue, and this command waits for the cluster until its --wait-timeout",
                failure.message
            ));
        });
        tokio::time::sleep(OUTAGE_PAUSE.min(self.left())).await;
        Ok(())
    }
}

/// Waits until the job has ended. `seen` is a log index that the answer must include.
///
/// # Errors
///
/// Also if `limit` passes first, with [`Kind::Timeout`].
pub(crate) async fn wait(client: &Client, id: &str, seen: Option<u64>, limit: Limit) -> Result<Job, Failure> {
    loop {
        let left = limit.left();
        // The request takes whole seconds: at least one while there is time left, then 0 for a last check.
        let held = if left.is_zero() { 0 } else { left.min(WAIT_PER_REQUEST).as_secs().max(1) };
        let call = Call::get(job_path(id)).query("wait", "terminal").query("timeout_secs", held);
        let call = match seen {
            Some(index) => call.query("min_index", index),
            None => call.query("consistency", "linearizable"),
        };
        let job: Job = match client.read(&call.limit(Duration::from_secs(held) + Duration::from_secs(10))).await {
            Ok(job) => job,
            Err(failure) => {
                limit.outlast(with_next_steps(failure, id)).await?;
                continue;
            }
        };
        super::checkpoint_warnings::warn(id, &job.checkpoint_warnings);
        if job.state.is_final() {
            return Ok(job);
        }
        if limit.left().is_zero() {
            let state = printable(job.state.as_str());
            let message = format!("job {id} is still {state} after {} s", limit.total.as_secs());
            return Err(Failure::new(Kind::Timeout, message).hint(format!(
                "`ciro-coordinator job explain {id}` shows the reason; `job wait {id}` continues waiting"
            )));
        }
    }
}

/// An outage or the expiry of a token ends the wait, but not the job.
fn with_next_steps(failure: Failure, id: &str) -> Failure {
    if failure.kind != Kind::Unreachable && !failure.has_code("token_expired") {
        return failure;
    }
    let advice = failure.hint.as_ref().map(|hint| format!("{hint}\n       ")).unwrap_or_default();
    failure.hint(format!(
        "{advice}no job was cancelled: `ciro-coordinator job wait {id}` continues waiting, and `job cancel {id}` cancels \
         it. Both also take --tag, and a wait with --wait-timeout 1h outlasts an outage of that length"
    ))
}

/// Prints why a job waits, for example because no worker runs its type, and again whenever that changes. Never returns.
pub(crate) async fn say_why_it_waits(client: &Client, id: Option<&str>) -> ! {
    let Some(id) = id else { std::future::pending().await };
    let (mut said, mut pause) = (String::new(), EXPLAIN_FIRST);
    loop {
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(EXPLAIN_PAUSE_MAX);
        let Some(Explanation { reason, detail, checkpoint_warnings, .. }) = explanation(client, id).await else {
            continue;
        };
        super::checkpoint_warnings::warn(id, &checkpoint_warnings);
        if !STATES.contains(&reason.as_str()) && said != detail {
            currency::use_for_display(client).await;
            let shown = amounts::in_reason(&reason, &detail, &std::io::stderr());
            say(&format!("job {id} waits: {}", printable(&shown)));
            said = detail;
        }
    }
}

/// Prints once that the first unfinished job of a batch lacks money. Other waits are usual in a batch. Never returns.
async fn say_if_money_lacks(client: &Client, ids: &[String], ended: &AtomicUsize, bar: &ProgressBar) -> ! {
    let mut pause = EXPLAIN_FIRST;
    loop {
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(EXPLAIN_PAUSE_MAX);
        let Some(id) = ids.get(ended.load(Ordering::Relaxed)) else { break };
        if let Some(answer) = explanation(client, id).await
            && let reason @ ("balance_low" | "price_too_low") = answer.reason.as_str()
        {
            let shown = amounts::in_reason(reason, &printable(&answer.detail), &std::io::stderr());
            bar.suspend(|| say(&format!("job {id} waits: {shown}")));
            break;
        }
    }
    std::future::pending().await
}

async fn explanation(client: &Client, id: &str) -> Option<Explanation> {
    Some(client.read(&Call::get(format!("{}/explain", job_path(id)))).await.ok()?.body)
}

/// Says once for each command that a job has paid for far more time than it used, and what helps.
pub(crate) fn warn_of_unused_time(jobs: &[Job]) {
    static WARNING: Once = Once::new();
    let Some((job, paid_ms)) = jobs.iter().find_map(|job| Some((job, job.paid_for_ms?))) else { return };
    WARNING.call_once(|| {
        say(&format!(
            "warning: job {} has paid for its whole timeout of {}, at least ten times its run time. To pay less, use \
             --metered, a shorter --timeout, or workers with price.charge_time_used",
            job.id(),
            output::duration(paid_ms / 1_000)
        ));
    });
}

fn warn_of_raised_calls(jobs: &[Job]) {
    let Some(first) = jobs.iter().find(|job| job.raised_calls.is_some()) else { return };
    let calls: u64 = jobs.iter().filter_map(|job| job.raised_calls.map(u64::from)).sum();
    let calls = counted_as(calls, "call has", "calls have");
    say(&format!("warning: {calls} raised an exception; `job logs {}` shows one", first.id()));
}

/// Returns an error unless every job completed.
pub(crate) fn judge(jobs: &[Job]) -> Result<(), Failure> {
    warn_of_unused_time(jobs);
    jobs.iter().for_each(|job| super::checkpoint_warnings::warn(&job.id(), &job.checkpoint_warnings));
    warn_of_raised_calls(jobs);
    let unchecked = jobs.iter().flat_map(|job| &job.check).filter(|check| check.state == "unchecked").count();
    if unchecked > 0 {
        say(&format!(
            "warning: {} not repeatable: use --check-with",
            counted_as(
                unchecked,
                "result is not checked, because its job is",
                "results are not checked, because their jobs are"
            )
        ));
    }
    let bad: Vec<&Job> = jobs.iter().filter(|job| job.state != JobState::Completed).collect();
    match bad.as_slice() {
        [] => Ok(()),
        [job] => {
            let why = job.error.as_ref().map(|ErrorBody { code, detail, .. }| match code.as_str() {
                _ if detail.is_empty() => format!(": {}", indented(code)),
                // The detail of a timeout begins with "after".
                "timeout" => format!(": timeout {}", indented(detail)),
                _ => format!(": {}", indented(detail)),
            });
            let state = printable(job.state.as_str());
            Err(Failure::new(Kind::JobFailed, format!("job {} {state}{}", job.id(), why.unwrap_or_default())))
        }
        many => {
            let of_batch = many
                .iter()
                .flat_map(|job| &job.error)
                .find(|error| error.code == ciro_domain::trust::check::NOT_REPEATABLE);
            let why = of_batch.map(|error| format!(": {}", printable(&error.detail))).unwrap_or_default();
            Err(Failure::new(Kind::JobFailed, format!("{} of {} jobs did not complete{why}", many.len(), jobs.len())))
        }
    }
}

/// Waits for jobs in parallel, and returns them in the given order.
pub(crate) async fn wait_for(
    client: &Client,
    jobs: Vec<(String, Option<u64>)>,
    limit: Limit,
) -> Vec<Result<Job, Failure>> {
    let bar = output::progress(jobs.len() as u64, "waiting");
    let ids: Vec<String> = jobs.iter().map(|(id, _)| id.clone()).collect();
    let ended_in_order = AtomicUsize::new(0);
    let explain = async {
        match ids.as_slice() {
            [only] => say_why_it_waits(client, Some(only)).await,
            _ => say_if_money_lacks(client, &ids, &ended_in_order, &bar).await,
        }
    };
    let waits = stream::iter(jobs).map(|(id, seen)| {
        let bar = bar.clone();
        async move {
            let ended = wait(client, &id, seen, limit).await;
            bar.inc(1);
            ended
        }
    });
    let waits = waits.buffered(AT_ONCE).inspect(|_| {
        ended_in_order.fetch_add(1, Ordering::Relaxed);
    });
    let ended = tokio::select! {
        ended = waits.collect() => ended,
        never = explain => match never {},
    };
    bar.finish_and_clear();
    ended
}
