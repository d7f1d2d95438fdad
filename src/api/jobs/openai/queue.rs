//! The wait of a request for a worker, and the end of a worker that stays silent.

use std::time::Duration;

use ciro_domain::jobs::messages::Fail;
use ciro_domain::jobs::models::{ModelCommand, NO_FIRST_TOKEN};
use ciro_domain::market::auction;
use ciro_domain::money::ledger::Balance;
use ciro_domain::workers::matching::may_win;
use ciro_domain::workers::worker::WorkerState;
use ciro_domain::{Command, Job, JobId, State};
use tokio::time::timeout;

use super::wishes::Patience;
use super::{commit, errors, price};
use crate::Api;
use crate::jobs::explain::low_balance;
use crate::problem::{Code, Problem};

pub(super) fn running(job: &Job) -> Option<u32> {
    job.attempts_in_force().next().map(|it| it.number)
}

/// Completes when the attempt is no longer in force.
pub(super) async fn until_ended(api: &Api, id: JobId, attempt: u32) {
    let has_ended = |job: &Job| job.state.is_final() || running(job) != Some(attempt);
    api.client().wait_until(|state: &State| state.job(id).is_none_or(|job| has_ended(job))).await;
}

/// Waits up to `limit` for an attempt. `None` if the job has ended.
pub(super) async fn next_attempt(api: &Api, id: JobId, limit: Duration) -> Result<Option<u32>, Problem> {
    tokio::select! {
        outcome = wait(api, id, limit) => outcome,
        problem = price::until_too_low(api, id) => Err(problem),
    }
}

async fn wait(api: &Api, id: JobId, limit: Duration) -> Result<Option<u32>, Problem> {
    let outcome = |state: &State, is_late| match state.job(id).filter(|job| !job.state.is_final()) {
        None => Some(Ok(None)),
        Some(job) if let Some(attempt) = running(job) => Some(Ok(Some(attempt))),
        Some(job) => obstacle(api, state, job, is_late).map(Err),
    };
    loop {
        let is_late = timeout(limit, api.client().wait_until(|state| outcome(state, false).is_some())).await.is_err();
        match api.client().read(|state| outcome(state, is_late)) {
            Some(outcome) => return outcome,
            None if is_late => {
                let secs = limit.as_secs();
                let detail = format!("no worker has taken the request within {secs} s: all are busy, or ask for more");
                return Err(Problem::new(Code::ModelUnavailable, detail));
            }
            None => {}
        }
    }
}

/// The reason for which a pending request need not wait any longer.
fn obstacle(api: &Api, state: &State, job: &Job, is_late: bool) -> Option<Problem> {
    let is_refused = job.spec.model().is_some() && errors::was_refused(job);
    if is_refused && (is_late || !has_other_worker(api, state, job)) {
        return Some(errors::of_job(job));
    }
    let detail = (is_late || is_unpayable(state, job)).then(|| low_balance(state, job)).flatten()?;
    Some(Problem::new(Code::InsufficientQuota, detail))
}

/// Whether the balance could not pay for the job even if the client's running jobs cost nothing.
fn is_unpayable(state: &State, job: &Job) -> bool {
    let unspent = |balance: Balance| balance.available.plus(balance.reserved).0;
    state.awaits_money(job, job.queued_at)
        && state.shortage(job).is_some_and(|(it, balance)| it.needed.0 > unspent(balance))
}

/// Whether a ready worker has not had the request yet.
fn has_other_worker(api: &Api, state: &State, job: &Job) -> bool {
    state.workers().any(|worker| {
        matches!(state.worker_state(worker), WorkerState::Online | WorkerState::Busy)
            && may_win(&job.spec, worker, None)
            && !job.has_worker(worker.id)
            && !job.exceeds_context_of(worker)
            && !auction::let_down(job, worker.id)
            && api.context.heartbeats.unavailable(worker.id, |it| it.covers(&job.spec)).is_none()
    })
}

/// Fails an attempt that has sent no token in time. Without a limit from the client, the last worker may take longer.
pub(super) async fn end_silence(api: &Api, id: JobId, attempt: u32, patience: Patience) {
    let command = api.client().read(|state| {
        let job = state.job(id).filter(|_| state.files().produced_by(id, attempt).is_none())?;
        let worker = job.held_attempt(attempt)?.award.worker;
        if patience.is_default && !has_other_worker(api, state, job) {
            return Some(Command::Model(ModelCommand::Excuse { job: id }));
        }
        let (code, detail) =
            (NO_FIRST_TOKEN.to_owned(), format!("no token has come within {} s", patience.time.as_secs()));
        Some(Command::Fail(Fail { job: id, attempt, worker, code, detail, retryable: true }.into()))
    });
    if let Some(command) = command {
        commit(api, command).await;
    }
}
