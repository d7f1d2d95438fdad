//! `GET /blockchain/events`: the contract's events, read from the node's endpoint at the time of the request.
//!
//! Operators and clients can compare the chain with the replicated state without an endpoint of their own. Requests are
//! passed on to the endpoint, so each covers at most [`BLOCKS_MAX`] blocks, and few are served at the same time.

use std::collections::BTreeMap;

use ciro_chain::{Event, EventKind, worker_felt};
use ciro_domain::access::Right;
use ciro_domain::basics::felt::{Felt, U256};
use ciro_domain::{JobId, State, WorkerId};
use serde::Serialize;
use utoipa::ToSchema;
use warp::reply::Response;

use super::{amount, disabled};
use crate::Api;
use crate::problem::{Code, Problem};
use crate::request::Request;
use crate::request::params::{Kind, Param};
use crate::route::Route;

/// Most blocks of one answer. A request for more is refused with 400.
pub const BLOCKS_MAX: u64 = 1_000;

/// Blocks of an answer if the request does not name the first one.
const BLOCKS_USUAL: u64 = 100;

pub fn routes() -> Vec<Route> {
    let number = || Kind::Integer { min: 0, max: u64::MAX >> 1 };
    vec![
        Route::get(Right::Read, "/blockchain/events", "Read the contract's events from the chain", events)
            .param(Param::new("from", number(), "First block. By default, the last 100 blocks are read."))
            .param(Param::new("to", number(), "Last block, at most 999 after the first. By default the newest."))
            .answers::<EventList>(200, "The events, in the order of the chain")
            .problems(&[Code::NotAvailable, Code::ChainUnreachable, Code::Overloaded]),
    ]
}

#[derive(Serialize, ToSchema)]
#[schema(as = ChainEventList)]
pub struct EventList {
    pub from: u64,
    pub to: u64,
    /// Number of the newest block that this node knows.
    pub block_number: Option<u64>,
    pub events: Vec<EventBody>,
}

#[derive(Serialize, ToSchema)]
#[schema(as = ChainEvent)]
pub struct EventBody {
    /// JobSubmitted, JobAssigned, JobCompleted, PaymentReleased, JobCancelled, JobExpired, WorkerRegistered or
    /// EpochRaised.
    pub event: &'static str,
    /// Number of the event's block; null until the block is closed.
    pub block: Option<u64>,
    pub block_hash: Option<String>,
    pub transaction_hash: String,
    /// The job's id in the contract.
    pub chain_job: Option<String>,
    /// The cluster's job with that id, if this node knows it.
    pub job_id: Option<String>,
    /// The account that submitted the job, is paid, gets a refund, or raised the epoch.
    pub account: Option<String>,
    /// The worker's id in the contract.
    pub worker: Option<String>,
    /// The cluster's worker with that id, if this node knows it.
    pub worker_id: Option<String>,
    /// Amount in the token's smallest unit.
    pub amount: Option<String>,
    pub epoch: Option<u64>,
}

/// Finds the job and the worker that an event of the contract is about.
pub struct Names<'a> {
    state: &'a State,
    workers: BTreeMap<Felt, WorkerId>,
}

#[cfg_attr(all(not(feature = "chain"), not(test)), expect(dead_code, reason = "without a client nothing is read"))]
impl<'a> Names<'a> {
    pub fn of(state: &'a State) -> Self {
        Self { state, workers: state.workers().map(|worker| (worker_felt(worker.id), worker.id)).collect() }
    }

    fn job(&self, id: U256) -> Option<JobId> {
        let ours = JobId(id.low.to_be_bytes());
        let named = self.state.chain().arrived(id);
        named.or((id == U256::of(ours) && self.state.job(ours).is_some()).then_some(ours))
    }
}

#[cfg_attr(all(not(feature = "chain"), not(test)), expect(dead_code, reason = "without a client nothing is read"))]
impl EventBody {
    pub fn of(event: &Event, names: &Names) -> Self {
        let (mut account, mut worker, mut sum, mut raised) = (None, None, None, None);
        match &event.what {
            EventKind::Submitted { client, payment, .. } => (account, sum) = (Some(*client), Some(*payment)),
            EventKind::Assigned { worker: felt, .. } | EventKind::Completed { worker: felt, .. } => {
                worker = Some(*felt)
            }
            EventKind::Paid { payee, amount, .. } => (account, sum) = (Some(*payee), Some(*amount)),
            EventKind::Cancelled { payer, refund, .. } | EventKind::Expired { payer, refund, .. } => {
                (account, sum) = (Some(*payer), Some(*refund));
            }
            EventKind::WorkerRegistered { worker: felt, payee } => (account, worker) = (Some(*payee), Some(*felt)),
            EventKind::EpochRaised { coordinator, epoch } => (account, raised) = (Some(*coordinator), Some(*epoch)),
        }
        let job = event.what.job();
        Self {
            event: event.what.name(),
            block: event.block.map(|block| block.number),
            block_hash: event.block.map(|block| block.hash.to_string()),
            transaction_hash: event.transaction.to_string(),
            chain_job: job.map(|id| id.to_string()),
            job_id: job.and_then(|id| names.job(id)).map(|id| id.to_string()),
            account: account.map(|felt| felt.to_string()),
            worker: worker.map(|felt| felt.to_string()),
            worker_id: worker.and_then(|felt| names.workers.get(&felt)).map(|id| id.to_string()),
            amount: sum.map(amount),
            epoch: raised,
        }
    }
}

/// The first and the last block of a request; `head`: the newest block.
///
/// # Errors
///
/// The last block is before the first, or there are too many blocks.
#[cfg_attr(all(not(feature = "chain"), not(test)), expect(dead_code, reason = "without a client nothing is read"))]
pub fn range(request: &Request, head: u64) -> Result<(u64, u64), Problem> {
    let refuse = |field: &'static str, detail: String| Err(Problem::new(Code::InvalidParameter, detail).field(field));
    let to = request.integer("to").unwrap_or_else(|| match request.integer("from") {
        Some(from) => head.min(from.saturating_add(BLOCKS_MAX - 1)).max(from),
        None => head,
    });
    let from = request.integer("from").unwrap_or(to.saturating_sub(BLOCKS_USUAL - 1));
    if to < from {
        return refuse("to", format!("to ({to}) is before from ({from})"));
    }
    if to - from >= BLOCKS_MAX {
        return refuse("to", format!("blocks {from} to {to} are {} blocks, the limit is {BLOCKS_MAX}", to - from + 1));
    }
    Ok((from, to))
}

async fn events(api: Api, request: Request) -> Result<Response, Problem> {
    let Some(chain) = api.context.chain.clone() else { return Err(disabled("it cannot read the contract's events")) };
    if chain.view().block.is_none() {
        return Err(unreachable("this node has not connected to the chain yet".to_owned()));
    }
    let _permit = api.chain_reads.take(request.caller.holder())?;
    read(&api, &chain, &request).await
}

fn unreachable(why: String) -> Problem {
    Problem::new(Code::ChainUnreachable, why)
}

#[cfg(not(feature = "chain"))]
async fn read(_: &Api, _: &ciro_chain::Handle, _: &Request) -> Result<Response, Problem> {
    Err(disabled("it cannot read the contract's events"))
}

#[cfg(feature = "chain")]
async fn read(api: &Api, chain: &ciro_chain::Handle, request: &Request) -> Result<Response, Problem> {
    // The block in the node's view may be a minute old.
    let head = chain.head().await.map_err(problem)?.number;
    let (from, to) = range(request, head)?;
    let read = chain.events(from, to).await.map_err(problem)?;
    let view = api.client().view();
    let names = Names::of(&view);
    let events = read.iter().map(|event| EventBody::of(event, &names)).collect();
    crate::respond::json(&EventList { from, to, block_number: Some(head), events })
}

#[cfg(feature = "chain")]
fn problem(error: ciro_chain::Error) -> Problem {
    use ciro_chain::Error;
    match error {
        Error::TooMany { limit, .. } => {
            let detail = format!("there are more than {limit} events in these blocks: ask for fewer");
            Problem::new(Code::InvalidParameter, detail).field("to")
        }
        Error::Stopping => Problem::new(Code::Stopping, "this node is shutting down"),
        error => unreachable(error.to_string()),
    }
}
