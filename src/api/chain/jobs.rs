//! `GET /blockchain/jobs/{id}`: a job's settlement in full.

use std::sync::Arc;

use ciro_domain::basics::felt::U256;
use ciro_domain::money::chain::{Payment, StageToRetry};
use ciro_domain::{Job, State};
use serde::Serialize;
use utoipa::ToSchema;
use warp::reply::Response;

use super::dead_letters::ParkedBody;
use crate::access::Need;
use crate::jobs::read::{unknown, with_job};
use crate::problem::{Code, Problem};
use crate::request::Request;
use crate::route::Route;
use crate::{Api, respond};
use ciro_bodies::settlement::{SettlementBody, StageBody};

pub fn routes() -> Vec<Route> {
    vec![
        Route::get(Need::SeeJobs, "/blockchain/jobs/{id}", "Get the settlement of a job, by stage", job)
            .fresh()
            .answers::<JobOnChain>(200, "Status, transactions, and stages that are not settled yet")
            .problems(&[Code::UnknownJob, Code::ArchiveDamaged]),
    ]
}

#[derive(Serialize, ToSchema)]
pub struct JobOnChain {
    #[schema(format = "uuid")]
    pub job_id: String,
    #[schema(pattern = "^(pending|assigned|running|completed|failed|cancelled)$")]
    pub state: &'static str,
    pub settlement: SettlementBody,
    /// Whether the job is not offered to workers until its registration is confirmed.
    pub awaits_chain: bool,
    /// The job's id in the contract, even if it is not registered.
    pub id_in_contract: String,
    /// Amount that goes into escrow at the registration: max_price for each worker. Null if the job is not settled.
    pub escrow: Option<String>,
    /// Sum of the payments to the workers, if the job completes with its current runs.
    pub price: Option<String>,
    /// The job's stages and their transactions, in the order of the log.
    pub transactions: Vec<StageBody>,
    /// Payments for this job, according to the contract's events.
    pub payments: Vec<PaymentBody>,
    /// Stages whose transaction failed and that are planned again.
    pub again: Vec<AgainBody>,
    /// Parked stages, which are not settled until the cause is gone or an operator retries them.
    pub parked: Vec<ParkedBody>,
    pub applied_index: u64,
}

#[derive(Serialize, ToSchema)]
#[schema(as = ChainPayment)]
pub struct PaymentBody {
    pub payee: String,
    /// Amount in the token's smallest unit, without the contract's fee.
    pub amount: String,
    pub block: u64,
}

impl PaymentBody {
    fn of(payment: &Payment) -> Self {
        let Payment { payee, amount, block, .. } = payment;
        Self { payee: payee.to_string(), amount: amount.to_string(), block: *block }
    }
}

#[derive(Serialize, ToSchema)]
#[schema(as = StageAgain)]
pub struct AgainBody {
    /// Number of the event that the stage settles.
    pub id: String,
    #[schema(pattern = "^(register|assign|settle|refund)$")]
    pub stage: &'static str,
    /// Number of transactions that contained the stage.
    pub tries: u32,
    pub reason: String,
}

impl AgainBody {
    fn of(again: &StageToRetry) -> Self {
        let StageToRetry { item, tries, reason } = again;
        Self { id: item.seq.to_string(), stage: item.stage.as_str(), tries: *tries, reason: reason.to_string() }
    }
}

async fn job(api: Api, request: Request) -> Result<Response, Problem> {
    let id = request.job()?;
    let (view, client) = (api.client().view(), api.client().clone());
    let told = move || {
        let state = with_job(&view, &client, id)?;
        respond::json(&job_of(&state, state.job(id).ok_or_else(|| unknown(id))?))
    };
    api.run_blocking(told).await?
}

pub fn job_of(state: &State, job: &Job) -> JobOnChain {
    let ledger = state.chain();
    let settlement = ledger.settlement(job.id).map(Arc::as_ref);
    let parked = settlement.map(|settlement| settlement.parked.as_slice()).unwrap_or_default();
    let deposit = |price: ciro_domain::Price| price.0.saturating_mul(u128::from(job.spec.redundancy));
    JobOnChain {
        job_id: job.id.to_string(),
        state: job.state.as_str(),
        settlement: SettlementBody::of(state, job),
        awaits_chain: job.state == ciro_domain::JobState::Pending && job.awaits_chain,
        id_in_contract: settlement.and_then(|settlement| settlement.chain_job).unwrap_or(U256::of(job.id)).to_string(),
        escrow: job.spec.settlement.and(job.spec.max_price).map(|price| deposit(price).to_string()),
        price: job.price().map(|price| price.to_string()),
        transactions: settlement.iter().flat_map(|settlement| &settlement.links).map(StageBody::of).collect(),
        payments: settlement.iter().flat_map(|settlement| &settlement.payments).map(PaymentBody::of).collect(),
        again: ledger.retries().filter(|again| again.item.job == job.id).map(|again| AgainBody::of(again)).collect(),
        parked: parked.iter().filter_map(|seq| ledger.parked(*seq)).map(|parked| ParkedBody::of(parked)).collect(),
        applied_index: state.applied(),
    }
}
