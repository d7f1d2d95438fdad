//! Turns jobs that others submitted to the contract into jobs of this cluster.
//!
//! The metadata names the job type, the input's URI and its digest. The payment in escrow is the maximum price. These
//! jobs are validated like all submissions. Our account pays their gas, so the operator may demand a least payment, or
//! accept none. A job that is not run is counted and left to its client, who gets the escrow back by cancelling it or
//! when it expires.
//!
//! Invariants
//!
//! * The same job on chain always gets the same id here. The contract's id alone is not enough: after a reorganisation
//!   the contract may assign it again. So the id here is also derived from the transaction that submitted the job.
//! * Jobs that this cluster registered are ignored. They have ids of 2^64 and above.
//! * No job runs before it is reserved in the contract: until then its client can take the payment back.

use ciro_chain::{self as chain, Event, EventKind, Handle, JobStatus, Spec};
use ciro_consensus::RealTime;
use ciro_domain::basics::felt::{Felt, U256};
use ciro_domain::jobs::job::Source;
use ciro_domain::jobs::messages::Submit;
use ciro_domain::money::chain::{Policy, SettlementTerms, Stage, SubmittedJob};
use ciro_domain::{JobId, Price, State, Timestamp};
use ciro_submission::{Submission, json_format};
use futures::future::try_join_all;
use serde_json::json;
use tracing::debug;

use crate::TermContext;

/// Ids below this were assigned by the contract, those above by coordinators.
const FIRST_COORDINATOR_ID: u128 = 1 << 64;

/// Concurrent requests for specifications of jobs.
const REQUESTS_MAX: usize = 16;

/// How long before its deadline on chain a job must be finished here. It must be settled by that deadline, because
/// afterwards anybody may return the payment to the client.
const SETTLING_SECS: u64 = 120;

/// The new jobs among these events.
pub(super) async fn new_jobs(
    term: &TermContext,
    chain: &Handle,
    events: &[Event],
) -> Result<Vec<SubmittedJob>, chain::Error> {
    let restored = term.context.client.read(State::is_restored);
    let mut submitted = vec![];
    for jobs in unknown(term, chain.options().contract, events).chunks(REQUESTS_MAX) {
        let ids: Vec<U256> = jobs.iter().map(|job| job.id).collect();
        let details = chain.details(&ids).await?;
        let mut questions = Vec::with_capacity(jobs.len());
        for (job, details) in jobs.iter().zip(details) {
            let ours = restored || term.context.client.read(|state| is_reserved(state, job.id));
            let is_wanted = is_open(details.state, ours) && is_accepted(chain.options(), job.payment);
            questions.push(spec(chain.clone(), job.id, is_wanted));
        }
        let RealTime { now, clock_skew_ms } = term.context.client.real_time();
        for (job, spec) in jobs.iter().zip(try_join_all(questions).await?) {
            let mut submit = spec.and_then(|spec| submit(chain, job, &spec, now));
            if let Some(submit) = &mut submit {
                submit.spec.postpone_deadline(clock_skew_ms);
            }
            submitted.push(SubmittedJob { job: job.id, submit: submit.map(Box::new) });
        }
    }
    Ok(submitted)
}

/// A job as described by its event.
#[derive(Clone, Copy, Debug)]
struct JobEvent {
    id: U256,
    transaction: Felt,
    client: Felt,
    payment: U256,
}

impl JobEvent {
    /// The job's id here.
    fn job(&self, contract: Felt) -> JobId {
        JobId::from_key("chain", &format!("{contract}:{}:{}", self.id, self.transaction))
    }
}

fn unknown(term: &TermContext, contract: Felt, events: &[Event]) -> Vec<JobEvent> {
    let told = events.iter().filter_map(|event| match event.what {
        EventKind::Submitted { job, client, payment } => {
            Some(JobEvent { id: job, transaction: event.transaction, client, payment })
        }
        _ => None,
    });
    let theirs: Vec<JobEvent> = told.filter(|job| job.id.high > 0 || job.id.low < FIRST_COORDINATOR_ID).collect();
    term.context.client.read(|state| {
        let is_new = |job: &JobEvent| state.chain().arrived(job.id) != Some(job.job(contract));
        theirs.into_iter().filter(is_new).collect()
    })
}

/// Whether the operator accepts a job from the contract with this payment.
fn is_accepted(options: &chain::Options, payment: U256) -> bool {
    options.accept_contract_jobs && payment >= U256 { high: 0, low: options.min_contract_job_payment.unwrap_or(0) }
}

/// Whether a new job may be run. `ours`: this cluster has reserved it, so nobody else will run it, and its client can
/// not take the payment back. That happens after a restore from a backup: the previous cluster may have reserved jobs
/// since.
fn is_open(status: JobStatus, ours: bool) -> bool {
    status == JobStatus::Queued || ours && status == JobStatus::Processing
}

/// Whether this cluster reserved the id for an earlier job in an abandoned block. The reservation then applies to the
/// job that has the id now.
fn is_reserved(state: &State, id: U256) -> bool {
    let before = state.chain().arrived(id).and_then(|job| state.chain().settlement(job));
    before.is_some_and(|known| known.links.iter().any(|link| link.stage == Stage::Register))
}

/// The job's specification; `None` if the contract has none, or the job is not wanted.
async fn spec(chain: Handle, job: U256, is_wanted: bool) -> Result<Option<Spec>, chain::Error> {
    if !is_wanted {
        return Ok(None);
    }
    match chain.spec_of(job).await {
        Ok(spec) => Ok(Some(spec)),
        Err(chain::Error::Reverted { .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

/// The job to submit here; `None` if it cannot be run.
fn submit(chain: &Handle, job: &JobEvent, spec: &Spec, now: Timestamp) -> Option<Submit> {
    let options = chain.options();
    match to_submit(options.contract, job, spec, now) {
        Ok(mut submit) => {
            submit.spec.settlement = Some(SettlementTerms {
                policy: Policy::RegisterBeforeDistribution,
                confirmation: options.confirmation,
            });
            Some(submit)
        }
        Err(why) => {
            debug!(chain_job = %job.id, why, "a job on chain cannot be run by this cluster");
            None
        }
    }
}

fn to_submit(contract: Felt, job: &JobEvent, spec: &Spec, now: Timestamp) -> Result<Submit, String> {
    let reference = spec.reference().ok_or("its metadata has no input")?;
    let done_by = spec.sla_deadline.saturating_sub(SETTLING_SECS);
    let deadline = (spec.sla_deadline > 0).then(|| Timestamp(done_by.saturating_mul(1_000)));
    // A later time cannot be written in the text format (year 9999), so it counts as no deadline.
    let deadline = deadline.filter(|deadline| deadline.0 < 253_402_300_799_000);
    let asked = json!({
        "type": reference.kind,
        // The chain does not tell the input's size; the digest is sufficient to check it.
        "input": {"uri": reference.uri, "sha256": hex::encode(reference.sha256.0), "size": 0},
        "deadline": deadline.map(json_format::time),
        "client_address": job.client.to_string(),
        "tags": ["chain"],
    });
    let asked: Submission = serde_json::from_value(asked).map_err(|error| error.to_string())?;
    let mut checked = asked.check(0).map_err(|error| error.detail)?;
    checked.deadline_ahead(now).map_err(|error| error.detail)?;
    checked.spec.max_price = Some(Price(if job.payment.high == 0 { job.payment.low } else { u128::MAX }));
    let fingerprint = checked.fingerprint();
    Ok(Submit { id: job.job(contract), spec: checked.spec, payload: None, fingerprint, source: Source::Chain })
}

#[cfg(test)]
#[path = "tests/submitted_jobs.rs"]
mod tests;
