//! The chain's dead letters, the parked stages of jobs that can not be settled: list, show, retry and drop them.

use ciro_domain::access::Right;
use ciro_domain::money::chain::{Call, ChainCommand, ParkedStage};
use ciro_domain::{Command, State};
use serde::Serialize;
use utoipa::ToSchema;
use warp::reply::Response;

use crate::lists::pagination::{self, Page, after};
use crate::problem::{Code, Problem};
use crate::request::Request;
use crate::route::Route;
use crate::{Api, json_format, respond};

pub fn routes() -> Vec<Route> {
    let known = &[Code::UnknownDeadLetter];
    vec![
        Route::get(Right::Read, "/blockchain/dead-letter-queue", "List the parked stages of jobs", list)
            .params(pagination::params(&[8]))
            .fresh()
            .answers::<ParkedList>(200, "The size of the queue and a page of its entries, oldest event first"),
        Route::get(
            Right::Read,
            "/blockchain/dead-letter-queue/{id}",
            "Get a parked stage with the calldata of its calls",
            get,
        )
        .fresh()
        .answers::<WholeParked>(200, "The parked stage")
        .problems(known),
        Route::post(
            Right::Operate,
            "/blockchain/dead-letter-queue/{id}/retry",
            "Try again to settle a parked stage",
            retry,
        )
        .answers::<ParkedBody>(200, "The stage is planned again, with the later stages of the same job")
        .write()
        .problems(known),
        Route::delete(
            Right::Admin,
            "/blockchain/dead-letter-queue/{id}",
            "Drop a parked stage: it is never settled",
            drop,
        )
        .answers_raw(204, "Dropped", vec![])
        .write()
        .problems(known),
    ]
}

#[derive(Serialize, ToSchema)]
pub struct ParkedList {
    pub size: u64,
    pub entries: Vec<ParkedBody>,
    pub next_cursor: Option<String>,
    pub applied_index: u64,
}

#[derive(Serialize, ToSchema)]
#[schema(as = ParkedStage)]
pub struct ParkedBody {
    /// Number of the event that the stage settles; later ones have higher ids.
    pub id: String,
    #[schema(format = "uuid")]
    pub job_id: String,
    #[schema(pattern = "^(register|assign|settle|refund)$")]
    pub stage: &'static str,
    /// A stable code for the reason why the stage cannot be settled:
    ///
    /// * `limit_too_low`: its `max_price` times its `redundancy` is above its client's charge limit in the contract.
    ///   Run `blockchain dlq retry` when the client has raised the limit.
    /// * `no_payout_address`: its worker has no known account on Starknet. It continues when the worker names one.
    /// * `escrow_low`: it needs more escrow than the account has or the contract may take. It continues when there is
    ///   enough.
    /// * `payout_refused`: the payment token would not pay its escrow out again. Keep `max_escrow` below what the token
    ///   transfers at once.
    /// * `no_max_price`: it has no amount to put into escrow.
    /// * `behind`: it waits for a parked stage of the same job.
    /// * `keeps_reverting`: it reverted repeatedly, also when it was sent alone, and no estimate shows why.
    /// * `job_ended`, `reopened`: the contract or the job has moved on, so nothing is left to settle.
    ///
    /// Any other code is the contract's error in lower case, such as `spec_mismatch` or `payment_too_low`.
    pub code: String,
    /// The reason as text.
    pub reason: String,
    #[schema(format = DateTime)]
    pub parked_at: String,
    pub calls: usize,
}

impl ParkedBody {
    pub fn of(parked: &ParkedStage) -> Self {
        Self {
            id: parked.item.seq.to_string(),
            job_id: parked.item.job.to_string(),
            stage: parked.item.stage.as_str(),
            code: parked.code.to_string(),
            reason: parked.reason.to_string(),
            parked_at: json_format::time(parked.at),
            calls: parked.item.calls.len(),
        }
    }
}

/// A parked stage with its calls.
#[derive(Serialize, ToSchema)]
#[schema(as = ParkedStageDetail)]
pub struct WholeParked {
    #[serde(flatten)]
    pub parked: ParkedBody,
    pub contract_calls: Vec<CallBody>,
}

#[derive(Serialize, ToSchema)]
#[schema(as = ContractCall)]
pub struct CallBody {
    pub to: String,
    pub selector: String,
    pub calldata: Vec<String>,
}

impl CallBody {
    fn of(call: &Call) -> Self {
        Self {
            to: call.to.to_string(),
            selector: call.selector.to_string(),
            calldata: call.calldata.iter().map(ToString::to_string).collect(),
        }
    }
}

async fn list(api: Api, request: Request) -> Result<Response, Problem> {
    respond::json(&api.client().read(|state| list_of(state, &request)))
}

pub fn list_of(state: &State, request: &Request) -> ParkedList {
    let ledger = state.chain();
    let mut page = Page::of(request);
    for parked in ledger.parked_after(after::<8>(request).map(u64::from_be_bytes)) {
        if !page.push(parked.item.seq.to_be_bytes(), || ParkedBody::of(parked)) {
            break;
        }
    }
    let (entries, next_cursor) = page.finish();
    ParkedList { size: ledger.parked_len() as u64, entries, next_cursor, applied_index: state.applied() }
}

async fn get(api: Api, request: Request) -> Result<Response, Problem> {
    let id = entry(&request)?;
    let view = api.client().view();
    respond::json(&whole_of(&view, id).ok_or_else(|| unknown(id))?)
}

pub fn whole_of(state: &State, id: u64) -> Option<WholeParked> {
    let parked = state.chain().parked(id)?;
    let contract_calls = parked.item.calls.iter().map(CallBody::of).collect();
    Some(WholeParked { parked: ParkedBody::of(parked), contract_calls })
}

async fn retry(api: Api, request: Request) -> Result<Response, Problem> {
    let id = entry(&request)?;
    let before = api.client().read(|state| state.chain().parked(id).map(|parked| ParkedBody::of(parked)));
    write(&api, id, ChainCommand::Retry { seq: id }).await?;
    // If this node did not know the entry before the write, it can not show it: a retry takes it out of the queue.
    respond::json(&before.ok_or_else(|| unknown(id))?)
}

async fn drop(api: Api, request: Request) -> Result<Response, Problem> {
    let id = entry(&request)?;
    write(&api, id, ChainCommand::Drop { seq: id }).await?;
    Ok(respond::empty())
}

async fn write(api: &Api, id: u64, command: ChainCommand) -> Result<(), Problem> {
    match api.write(Command::Chain(command)).await {
        Err(problem) if problem.code == Code::UnknownDeadLetter => Err(unknown(id)),
        written => written.map(|_| ()),
    }
}

/// The entry named by the path.
fn entry(request: &Request) -> Result<u64, Problem> {
    request.letter().map_err(|problem| problem.hint("Ids are numbers: GET /blockchain/dead-letter-queue lists them."))
}

fn unknown(id: u64) -> Problem {
    let problem = Problem::new(Code::UnknownDeadLetter, format!("entry {id} is not in the chain's dead-letter queue"));
    problem.hint("GET /blockchain/dead-letter-queue lists the entries.")
}
