//! Encodes the calls of the Job Manager contract.
//!
//! Encoding in felts: a u256 is two, the low 128 bits first; an array is its length and its items; an enum is the index
//! of its variant.
//!
//! Every call depends only on properties of a job that never change, so that every leader makes the same call. The
//! contract accepts a repeated call only if it is identical in every felt.

use ciro_domain::basics::felt::{Felt, U256};
use ciro_domain::money::chain::Call;
use ciro_domain::{Digest, Job, JobId, WorkerId};

use super::selectors::{self, Name};

/// Begins the metadata of a job that a coordinator registered. The job's id follows, which is also the contract's id.
pub const TAG: &[u8] = b"ciro.job.v1";

/// The worker's id in a reservation. No worker has this id, because workers' ids are digests.
const RESERVED: &[u8] = b"ciro.reserved";

/// How long the contract keeps a job open after its deadline, or without one, after the time limit of one attempt. So
/// late settlements are still paid, and nobody can take the payment back earlier.
const OPEN_SECS: u64 = 30 * 24 * 3_600;

/// A worker's part of the payment for a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Share {
    pub worker: WorkerId,
    /// Before the contract's fee is deducted, in the payment token's smallest unit.
    pub amount: u128,
}

/// The result of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Outcome {
    pub worker: WorkerId,
    pub output: Digest,
    /// The duration of the run.
    pub seconds: u64,
}

/// A worker's id in the contract: the first 31 bytes of SHA-256 of its key.
pub fn worker_felt(worker: WorkerId) -> Felt {
    cut(Digest::of(&worker.0))
}

/// A digest without its last byte, so that it fits a felt.
pub fn cut(digest: Digest) -> Felt {
    digest.0.first_chunk::<31>().and_then(|bytes| Felt::short(bytes)).unwrap_or_default()
}

/// The index of the contract's `JobType` for a job type of this cluster.
pub fn job_type(kind: &str) -> u64 {
    match kind {
        "ai_training" => 1,
        "proof_generation" => 2,
        "proof_verification" => 3,
        // Includes `ai_inference`. The metadata has the exact job type.
        _ => 0,
    }
}

/// The Unix time after which the contract lets anybody return the payment; never 0.
pub fn sla_deadline(job: &Job) -> u64 {
    match job.spec.deadline {
        Some(deadline) => deadline.0.div_ceil(1_000).saturating_add(OPEN_SECS),
        None => (job.submitted_at.0 / 1_000).saturating_add(OPEN_SECS).saturating_add(job.spec.timeout_secs.into()),
    }
}

/// Registers a job and puts the payment into escrow. A repeated call has no effect.
pub fn submit_ai_job(contract: Felt, job: &Job, payment: u128, client: Felt) -> Call {
    let redundant = job.spec.redundancy > 1;
    let mut data = Data::default();
    data.number(job_type(&job.spec.kind))
        .u256(U256::default()) // model_id
        .felt(cut(job.spec.input.sha256)) // input_data_hash
        .felt(Felt::ZERO) // expected_output_format
        .number(if redundant { 3 } else { 0 }) // ConsensusValidation, None
        .amount(payment) // max_reward
        .number(sla_deadline(job))
        .array(&[]) // compute_requirements
        .array(&metadata(job.id, &job.spec.kind))
        .amount(payment)
        .felt(client);
    data.call(contract, selectors::SUBMIT_AI_JOB)
}

/// The tag, the job's id, and its type with 31 bytes per felt.
fn metadata(id: JobId, kind: &str) -> Vec<Felt> {
    let tag = Felt::short(TAG).unwrap_or_default();
    let kind = kind.as_bytes().chunks(31).filter_map(Felt::short);
    [tag, Felt::from(U256::of(id).low)].into_iter().chain(kind).collect()
}

/// The payment and the client in a call of [`submit_ai_job`]; `None` for other calls.
pub fn payment(call: &Call) -> Option<(u128, Felt)> {
    let data = (call.selector == selectors::SUBMIT_AI_JOB.felt()).then_some(&call.calldata)?;
    let (rest, client) = data.split_last_chunk::<1>()?;
    let [low, _high] = rest.last_chunk::<2>()?;
    Some((low.to_u128()?, client[0]))
}

/// Names another client in a call of [`submit_ai_job`].
pub fn set_client(call: &mut Call, client: Felt) {
    if let Some(last) = call.calldata.last_mut() {
        *last = client;
    }
}

/// Reserves a job by assigning it to a placeholder. Before that its client can take the payment back, even while a
/// worker runs the job.
pub fn reserve_job(contract: Felt, job: U256) -> Call {
    let mut data = Data::default();
    data.u256(job).felt(Felt::short(RESERVED).unwrap_or_default());
    data.call(contract, selectors::ASSIGN_JOB_TO_WORKER)
}

pub fn assign_job_to_worker(contract: Felt, job: U256, worker: WorkerId) -> Call {
    let mut data = Data::default();
    data.u256(job).felt(worker_felt(worker));
    data.call(contract, selectors::ASSIGN_JOB_TO_WORKER)
}

/// The contract's interface has the job's id twice: as an argument, and in the result.
pub fn submit_job_result(contract: Felt, job: U256, outcome: &Outcome) -> Call {
    let mut data = Data::default();
    data.u256(job).result(job, outcome);
    data.call(contract, selectors::SUBMIT_JOB_RESULT)
}

pub fn distribute_rewards(contract: Felt, job: U256) -> Call {
    let mut data = Data::default();
    data.u256(job);
    data.call(contract, selectors::DISTRIBUTE_REWARDS)
}

/// Submits the result and pays the workers in one call. The rest of the escrow returns to the payer.
pub fn settle_job(contract: Felt, job: U256, outcome: &Outcome, shares: &[Share]) -> Call {
    let mut data = Data::default();
    data.u256(job).result(job, outcome).length(shares.len());
    for share in shares {
        data.felt(worker_felt(share.worker)).amount(share.amount);
    }
    data.call(contract, selectors::SETTLE_JOB)
}

pub fn cancel_job(contract: Felt, job: U256) -> Call {
    let mut data = Data::default();
    data.u256(job);
    data.call(contract, selectors::CANCEL_JOB)
}

pub fn expire_job(contract: Felt, job: U256) -> Call {
    let mut data = Data::default();
    data.u256(job);
    data.call(contract, selectors::EXPIRE_JOB)
}

/// Sets the address to which a worker is paid.
pub fn register_worker(contract: Felt, worker: WorkerId, payee: Felt) -> Call {
    let mut data = Data::default();
    data.felt(worker_felt(worker)).felt(payee);
    data.call(contract, selectors::REGISTER_WORKER)
}

/// Reverts the whole transaction if a later leader has used a higher epoch.
pub fn assert_epoch(contract: Felt, epoch: u64) -> Call {
    let mut data = Data::default();
    data.number(epoch);
    data.call(contract, selectors::ASSERT_EPOCH)
}

/// The steps that the contract's `perform` accepts, by index.
const STEPS: [Name; 5] = [
    selectors::SUBMIT_AI_JOB,
    selectors::ASSIGN_JOB_TO_WORKER,
    selectors::SETTLE_JOB,
    selectors::REGISTER_WORKER,
    selectors::CANCEL_JOB,
];

/// Combines consecutive steps into calls of `perform`, which only this project's contract has. Such a contract is
/// recognised by a leading [`assert_epoch`]. Entering a contract costs more than most steps in it.
pub fn combined<'a>(calls: impl Iterator<Item = &'a Call>) -> Vec<Call> {
    let mut sent: Vec<Call> = vec![];
    let mut steps = vec![];
    for call in calls {
        let ours =
            sent.first().is_some_and(|first| first.selector == selectors::ASSERT_EPOCH.felt() && first.to == call.to);
        match STEPS.iter().position(|name| ours && name.felt() == call.selector) {
            Some(index) => steps.push((index, call)),
            None => {
                sent.extend(perform(std::mem::take(&mut steps)));
                sent.push(call.clone());
            }
        }
    }
    sent.extend(perform(steps));
    sent
}

fn perform(steps: Vec<(usize, &Call)>) -> Option<Call> {
    let contract = steps.first()?.1.to;
    let mut data = Data::default();
    data.length(steps.len());
    for (index, call) in steps {
        data.length(index).0.extend_from_slice(&call.calldata);
    }
    Some(data.call(contract, selectors::PERFORM))
}

/// Allows the contract to take `amount` of a token from the account.
pub fn approve(token: Felt, contract: Felt, amount: U256) -> Call {
    let mut data = Data::default();
    data.felt(contract).u256(amount);
    data.call(token, selectors::APPROVE)
}

/// Sends `amount` of a token from the account.
pub fn transfer(token: Felt, to: Felt, amount: U256) -> Call {
    let mut data = Data::default();
    data.felt(to).u256(amount);
    data.call(token, selectors::TRANSFER)
}

/// Pauses or resumes the contract: jobs and payments. Only its admin may call this.
pub fn pause(contract: Felt, paused: bool) -> Call {
    Data::default().call(contract, if paused { selectors::PAUSE } else { selectors::UNPAUSE })
}

/// Builds calldata.
#[derive(Debug, Default)]
struct Data(Vec<Felt>);

impl Data {
    fn felt(&mut self, felt: Felt) -> &mut Self {
        self.0.push(felt);
        self
    }

    fn number(&mut self, number: u64) -> &mut Self {
        self.felt(number.into())
    }

    fn u256(&mut self, number: U256) -> &mut Self {
        self.felt(number.low.into()).felt(number.high.into())
    }

    fn amount(&mut self, amount: u128) -> &mut Self {
        self.u256(U256 { high: 0, low: amount })
    }

    fn length(&mut self, length: usize) -> &mut Self {
        self.number(u64::try_from(length).unwrap_or(u64::MAX))
    }

    fn array(&mut self, items: &[Felt]) -> &mut Self {
        self.length(items.len());
        self.0.extend_from_slice(items);
        self
    }

    /// `JobResult`.
    fn result(&mut self, job: U256, outcome: &Outcome) -> &mut Self {
        self.u256(job)
            .felt(worker_felt(outcome.worker))
            .felt(cut(outcome.output))
            .array(&[]) // computation_proof
            .amount(0) // gas_used
            .number(outcome.seconds)
    }

    fn call(self, to: Felt, selector: Name) -> Call {
        Call { to, selector: selector.felt(), calldata: self.0 }
    }
}

#[cfg(test)]
#[path = "calls/tests.rs"]
mod tests;
