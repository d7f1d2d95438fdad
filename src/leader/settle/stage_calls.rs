//! The contract calls of each stage of a job.
//!
//! On chain, a client may take its job back until a worker is assigned. It could wait for the result and then take back
//! the payment. So a job is *reserved* when it is registered, or when it arrives from the chain.
//!
//! An item contains everything it needs, since its job may be removed later. So each payment also registers the
//! addresses of its workers until the contract is known to have them. Repeating that does no harm.
//!
//! Deliberately absent: the order of items, see [`super::plan`].

use std::collections::BTreeSet;

use ciro_chain::calls::{self, Outcome};
use ciro_chain::{ContractVersion, Share};
use ciro_domain::basics::felt::{Felt, U256};
use ciro_domain::jobs::job::Source;
use ciro_domain::money::bill::Bill;
use ciro_domain::money::chain::{Call, ChainState, JobStage, Stage};
use ciro_domain::{Job, State, WorkerId};

/// Code of a payment that is parked until the worker names its address.
pub(super) const NO_PAYOUT_ADDRESS: &str = "no_payout_address";

/// Placeholder for an unknown address. No account has it.
const UNKNOWN_ADDRESS: Felt = Felt::ZERO;

/// Code of a job without `max_price`, whose escrow is unknown.
const NO_MAX_PRICE: &str = "no_max_price";

/// The contract, the account that calls it, and what they allow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SettlementContext {
    pub contract: Felt,
    pub account: Felt,
    pub version: ContractVersion,
    /// The most that the account can put into escrow for one job, in the payment token's smallest unit.
    pub escrow_limit: u128,
}

/// Result of turning a journal entry into an item.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum StageResult {
    Item(JobStage),
    /// The item can not be settled now.
    Unfit {
        item: JobStage,
        code: &'static str,
        reason: String,
    },
    /// There is nothing to settle.
    Nothing,
}

/// A stage that a journal entry asks for.
#[derive(Clone, Copy, Debug)]
pub(super) struct StageRequest<'a> {
    pub seq: u64,
    pub stage: Stage,
    pub job: &'a Job,
    /// The worker that was awarded the job, for [`Stage::Assign`].
    pub worker: Option<WorkerId>,
}

impl SettlementContext {
    /// Whether the contract supports a stage.
    pub fn takes(&self, stage: Stage) -> bool {
        stage == Stage::Register || self.version != ContractVersion::SubmissionOnly
    }

    pub fn item(&self, state: &State, request: StageRequest) -> StageResult {
        let (job, chain) = (request.job, state.chain());
        let contract = self.contract;
        if job.spec.settlement.is_none() || !self.takes(request.stage) || id_was_reused(chain, job) {
            return StageResult::Nothing;
        }
        match request.stage {
            Stage::Register if job.source != Source::Chain => self.register(request),
            Stage::Register if job.is_refundable() => StageResult::Nothing,
            Stage::Register => single_call(request, calls::reserve_job(contract, id_of(chain, job))),
            Stage::Assign => match request.worker {
                Some(worker) => single_call(request, calls::assign_job_to_worker(contract, id_of(chain, job), worker)),
                None => StageResult::Nothing,
            },
            Stage::Settle => self.settle(state, request),
            Stage::Refund if job.is_refundable() => {
                single_call(request, calls::cancel_job(contract, id_of(chain, job)))
            }
            Stage::Refund => StageResult::Nothing,
        }
    }

    fn register(&self, request: StageRequest) -> StageResult {
        let job = request.job;
        let Some(price) = job.spec.max_price else {
            let reason = "the job has no max_price, so the escrow's amount is unknown".to_owned();
            return StageResult::Unfit { item: item(request, vec![]), code: NO_MAX_PRICE, reason };
        };
        let payment = price.0.saturating_mul(u128::from(job.spec.redundancy.max(1)));
        let client = job.spec.client_address.as_deref().and_then(|address| address.parse().ok());
        let client = client.unwrap_or(self.account);
        let mut calls = vec![calls::submit_ai_job(self.contract, job, payment, client)];
        if client != self.account && self.takes(Stage::Assign) {
            calls.push(calls::reserve_job(self.contract, U256::of(job.id)));
        }
        StageResult::Item(item(request, calls))
    }

    fn settle(&self, state: &State, request: StageRequest) -> StageResult {
        let job = request.job;
        let Some(bill) = job.bill() else { return StageResult::Nothing };
        let Some(worker) = bill.main_attempt.map(|it| it.award.worker) else { return StageResult::Nothing };
        // A metered job may pay without a result. Its digest is then zero.
        let output = job.outcome.as_ref().map(|accepted| accepted.output_sha256).unwrap_or_default();
        let duration_ms = bill.used_ms().or(job.outcome.as_ref().map(|accepted| accepted.duration_ms));
        let outcome = Outcome { worker, output, seconds: duration_ms.unwrap_or(0).div_ceil(1_000) };
        let shares = shares(&bill, worker);
        let call = calls::settle_job(self.contract, id_of(state.chain(), job), &outcome, &shares);
        let mut item = item(request, vec![call]);
        item.payees = paid_workers(job).into_iter().map(|worker| (worker, UNKNOWN_ADDRESS)).collect();
        self.with_payees(state, item)
    }

    /// The item of a stage that was settled, and then lost by the chain. A payment also registers the addresses that
    /// the contract had, since it may have lost them, too.
    pub fn item_again(&self, state: &State, request: StageRequest) -> Option<JobStage> {
        let (StageResult::Item(mut item) | StageResult::Unfit { mut item, .. }) = self.item(state, request) else {
            return None;
        };
        if item.stage == Stage::Settle {
            for worker in paid_workers(request.job) {
                let Some(address) = state.chain().payee(worker).filter(|_| !has_payee(&item, worker)) else { continue };
                item.calls.insert(0, calls::register_worker(self.contract, worker, address));
                item.payees.push((worker, address));
            }
        }
        Some(item)
    }

    /// Adds calls that register the workers' addresses before a payment. Unknown addresses are looked up again, and so
    /// are those that the contract had when the item was planned and may have lost since.
    pub fn with_payees(&self, state: &State, mut item: JobStage) -> StageResult {
        for worker in state.job(item.job).map(|job| paid_workers(job)).unwrap_or_default() {
            if state.chain().payee(worker).is_none() && !has_payee(&item, worker) {
                item.payees.push((worker, UNKNOWN_ADDRESS));
            }
        }
        let (unknown, mut payees): (Vec<_>, Vec<_>) =
            std::mem::take(&mut item.payees).into_iter().partition(|(_, address)| *address == UNKNOWN_ADDRESS);
        let mut known = vec![];
        for (worker, _) in unknown {
            match payout(state, worker) {
                Payout::Registered => {}
                Payout::New(address) => {
                    known.push(calls::register_worker(self.contract, worker, address));
                    payees.push((worker, address));
                }
                Payout::Unknown => payees.push((worker, UNKNOWN_ADDRESS)),
            }
        }
        item.calls.splice(0..0, known);
        item.payees = payees;
        match item.payees.iter().find(|(_, address)| *address == UNKNOWN_ADDRESS) {
            None => StageResult::Item(item),
            Some((worker, _)) => {
                let reason = format!(
                    "worker {worker} has no payout address on Starknet: set worker.payout_address in its \
                     configuration, or drop this stage"
                );
                StageResult::Unfit { item, code: NO_PAYOUT_ADDRESS, reason }
            }
        }
    }

    /// The same item for this contract, since it may have been planned for another one.
    pub fn with_contract(&self, mut item: JobStage) -> JobStage {
        for call in &mut item.calls {
            call.to = self.contract;
        }
        item
    }
}

/// The payout address of a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Payout {
    /// The contract has it.
    Registered,
    New(Felt),
    Unknown,
}

fn payout(state: &State, worker: WorkerId) -> Payout {
    let known = state.chain().payee(worker).filter(Felt::is_payable);
    match state.payout_address(worker).filter(Felt::is_payable) {
        Some(declared) if known != Some(declared) => Payout::New(declared),
        None if known.is_none() => Payout::Unknown,
        _ => Payout::Registered,
    }
}

/// Whether all workers of a parked payment have named their addresses by now.
pub(super) fn can_be_paid(state: &State, item: &JobStage) -> bool {
    let mut unknown = item.payees.iter().filter(|(_, address)| *address == UNKNOWN_ADDRESS);
    unknown.all(|(worker, _)| payout(state, *worker) != Payout::Unknown)
}

/// The workers to pay, each with the price of its attempt. The worker of the accepted result is included even if its
/// price is 0, so that the contract accepts the result from a worker whose assignment it has not seen.
fn shares(bill: &Bill<'_>, accepted: WorkerId) -> Vec<Share> {
    let paid = bill.shares().into_iter().filter(|(worker, amount)| amount.0 > 0 || *worker == accepted);
    paid.map(|(worker, amount)| Share { worker, amount: amount.0 }).collect()
}

/// The workers that are paid for a job. Those that are paid nothing need no address.
fn paid_workers(job: &Job) -> BTreeSet<WorkerId> {
    let lines = job.bill().into_iter().flat_map(|bill| bill.lines);
    lines.filter(|line| line.amount.0 > 0).map(|line| line.attempt.award.worker).collect()
}

fn has_payee(item: &JobStage, worker: WorkerId) -> bool {
    item.payees.iter().any(|(known, _)| *known == worker)
}

/// The job's id in the contract.
fn id_of(chain: &ChainState, job: &Job) -> U256 {
    let given = chain.settlement(job.id).and_then(|settlement| settlement.chain_job);
    given.unwrap_or_else(|| U256::of(job.id))
}

/// Whether the job came from the contract, and the contract now has another one with its id.
pub(super) fn id_was_reused(chain: &ChainState, job: &Job) -> bool {
    let is_known = chain.settlement(job.id).is_some_and(|settlement| settlement.chain_job.is_some());
    job.source == Source::Chain && !is_known
}

fn item(request: StageRequest, calls: Vec<Call>) -> JobStage {
    JobStage { seq: request.seq, job: request.job.id, stage: request.stage, calls, payees: vec![] }
}

fn single_call(request: StageRequest, call: Call) -> StageResult {
    StageResult::Item(item(request, vec![call]))
}
