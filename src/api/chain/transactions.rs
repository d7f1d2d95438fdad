//! `GET /blockchain/transactions`: the transactions that were prepared, newest first, and their outcome.

use std::sync::Arc;

use ciro_domain::access::Right;
use ciro_domain::money::chain::{ChainState, FinishedTransaction, Landed, TrackedNonce};
use ciro_domain::{JobId, State, Timestamp};
use ciro_submission::settlement::confirmation_name;
use serde::Serialize;
use utoipa::ToSchema;
use warp::reply::Response;

use crate::lists::pagination::{self, Page, after};
use crate::problem::Problem;
use crate::request::Request;
use crate::request::params::{Kind, Param};
use crate::route::Route;
use crate::{Api, json_format, respond};

const STATES: [&str; 6] = ["prepared", "preconfirmed", "accepted_l2", "accepted_l1", "reverted", "abandoned"];

/// Bytes of a cursor: the time at which a transaction was prepared, in milliseconds, and its nonce.
const KEY: usize = 16;

pub fn routes() -> Vec<Route> {
    vec![
        Route::get(
            Right::Read,
            "/blockchain/transactions",
            "List transactions and their jobs, newest first",
            transactions,
        )
        .params(pagination::params(&[KEY]))
        .param(Param::new("state", Kind::Choice(STATES.to_vec()), "Only transactions in this state."))
        .param(Param::new("job", Kind::JobId, "Only transactions that settle a stage of this job."))
        .fresh()
        .answers::<TransactionList>(200, "A page of the open transactions and the last 1000 closed ones"),
    ]
}

#[derive(Serialize, ToSchema)]
pub struct TransactionList {
    pub transactions: Vec<TransactionBody>,
    pub next_cursor: Option<String>,
    pub applied_index: u64,
}

#[derive(Serialize, ToSchema)]
#[schema(as = Transaction)]
pub struct TransactionBody {
    /// Hash of the transaction that is in a block, or of the newest attempt.
    pub hash: String,
    /// prepared: not known to be in a block. reverted: in a block, but without effect. abandoned: another transaction
    /// used the nonce. The other values are the finality of a successful transaction.
    #[schema(pattern = "^(prepared|preconfirmed|accepted_l2|accepted_l1|reverted|abandoned)$")]
    pub state: &'static str,
    pub nonce: u64,
    pub epoch: u64,
    /// The jobs whose stages the transaction settles.
    pub job_ids: Vec<String>,
    /// Number of calls, including the check of the epoch.
    pub calls: usize,
    /// Number of the transaction's block; null until the block is closed.
    pub block: Option<u64>,
    pub block_hash: Option<String>,
    /// The fee, in the fee token's smallest unit; null until the transaction is in a block.
    pub fee: Option<String>,
    /// Why the transaction was reverted.
    pub error: Option<String>,
    /// Hashes of all transactions that were prepared with this nonce, oldest first. For closed ones, only the final
    /// hash.
    pub tries: Vec<String>,
    #[schema(format = DateTime)]
    pub prepared_at: String,
    #[schema(format = DateTime)]
    pub landed_at: Option<String>,
    /// Index of the log entry that prepared the transaction; null when it is closed.
    pub log_index: Option<u64>,
    /// Whether the transaction is final and no longer watched.
    pub closed: bool,
}

/// An open transaction or a closed one.
pub enum AnyTransaction<'a> {
    Open(u64, &'a Arc<TrackedNonce>),
    Closed(&'a Arc<FinishedTransaction>),
}

impl AnyTransaction<'_> {
    fn prepared_at(&self) -> Timestamp {
        match self {
            Self::Open(_, tracked_nonce) => tracked_nonce.prepared_at,
            Self::Closed(closed) => closed.prepared_at,
        }
    }

    pub fn landed_at(&self) -> Option<Timestamp> {
        match self {
            Self::Open(_, tracked_nonce) => tracked_nonce.landed.as_ref().and(tracked_nonce.landed_at),
            Self::Closed(closed) => closed.landed.as_ref().and(closed.landed_at),
        }
    }

    /// Time from preparation until the transaction was in a block.
    pub fn took_ms(&self) -> Option<u64> {
        self.landed_at().map(|at| at.since(self.prepared_at()))
    }

    fn key(&self) -> [u8; KEY] {
        let nonce = match self {
            Self::Open(nonce, _) => *nonce,
            Self::Closed(closed) => closed.nonce,
        };
        (u128::from(self.prepared_at().0) << 64 | u128::from(nonce)).to_be_bytes()
    }

    fn state(&self) -> &'static str {
        let landed = match self {
            Self::Open(_, tracked_nonce) => tracked_nonce.landed.as_ref(),
            Self::Closed(closed) => closed.landed.as_ref(),
        };
        match (landed, self) {
            (Some(Landed { reverted: Some(_), .. }), _) => "reverted",
            (Some(Landed { confirmation, .. }), _) => confirmation_name(*confirmation),
            (None, Self::Open(..)) => "prepared",
            (None, Self::Closed(_)) => "abandoned",
        }
    }

    fn is_of(&self, job: JobId) -> bool {
        match self {
            Self::Open(_, tracked_nonce) => tracked_nonce.items().iter().any(|item| item.job == job),
            Self::Closed(closed) => closed.jobs.contains(&job),
        }
    }

    fn body(&self) -> TransactionBody {
        match self {
            Self::Open(nonce, tracked_nonce) => open(*nonce, tracked_nonce, self.state()),
            Self::Closed(closed) => shut(closed, self.state()),
        }
    }
}

/// All transactions, newest first.
pub fn known(ledger: &ChainState) -> Vec<AnyTransaction<'_>> {
    let open = ledger.tracked().map(|(nonce, tracked_nonce)| AnyTransaction::Open(nonce, tracked_nonce));
    let mut all: Vec<AnyTransaction> = open.chain(ledger.recent_after(None).map(AnyTransaction::Closed)).collect();
    all.sort_by_key(|one| std::cmp::Reverse(one.key()));
    all
}

fn open(nonce: u64, tracked_nonce: &TrackedNonce, state: &'static str) -> TransactionBody {
    let sent = tracked_nonce
        .landed
        .as_ref()
        .and_then(|landed| tracked_nonce.tries.iter().find(|known| known.hash == landed.hash));
    let sent = sent.or(tracked_nonce.newest());
    let mut jobs: Vec<JobId> = Vec::new();
    for item in tracked_nonce.items() {
        if jobs.last() != Some(&item.job) {
            jobs.push(item.job);
        }
    }
    TransactionBody {
        hash: sent.map(|sent| sent.hash.to_string()).unwrap_or_default(),
        epoch: sent.map_or(0, |sent| sent.epoch),
        calls: sent.map_or(0, |sent| sent.calls().count()),
        tries: tracked_nonce.tries.iter().map(|known| known.hash.to_string()).collect(),
        log_index: Some(tracked_nonce.prepared_index),
        closed: false,
        ..outcome(
            nonce,
            state,
            &jobs,
            (tracked_nonce.prepared_at, tracked_nonce.landed_at),
            tracked_nonce.landed.as_ref(),
        )
    }
}

fn shut(closed: &FinishedTransaction, state: &'static str) -> TransactionBody {
    TransactionBody {
        hash: closed.hash.to_string(),
        epoch: closed.epoch,
        calls: usize::try_from(closed.calls).unwrap_or(usize::MAX),
        tries: vec![closed.hash.to_string()],
        log_index: None,
        closed: true,
        ..outcome(closed.nonce, state, &closed.jobs, (closed.prepared_at, closed.landed_at), closed.landed.as_ref())
    }
}

/// The fields that open and closed transactions have in common; the others are empty.
fn outcome(
    nonce: u64,
    state: &'static str,
    jobs: &[JobId],
    (prepared_at, landed_at): (Timestamp, Option<Timestamp>),
    landed: Option<&Landed>,
) -> TransactionBody {
    let block = landed.and_then(|landed| landed.block);
    TransactionBody {
        hash: String::new(),
        state,
        nonce,
        epoch: 0,
        job_ids: jobs.iter().map(JobId::to_string).collect(),
        calls: 0,
        block: block.map(|block| block.number),
        block_hash: block.map(|block| block.hash.to_string()),
        fee: landed.map(|landed| landed.fee.to_string()),
        error: landed.and_then(|landed| landed.reverted.as_deref()).map(str::to_owned),
        tries: vec![],
        prepared_at: json_format::time(prepared_at),
        landed_at: landed.and(landed_at).map(json_format::time),
        log_index: None,
        closed: false,
    }
}

async fn transactions(api: Api, request: Request) -> Result<Response, Problem> {
    let view = api.client().view();
    respond::json(&list_of(&view, &request))
}

pub fn list_of(state: &State, request: &Request) -> TransactionList {
    let wanted = request.text("state");
    let job: Option<JobId> = request.text("job").and_then(|job| job.parse().ok());
    let start = after::<KEY>(request);
    let mut page = Page::of(request);
    for one in known(state.chain()) {
        let key = one.key();
        let takes = start.is_none_or(|start| key < start)
            && wanted.is_none_or(|wanted| wanted == one.state())
            && job.is_none_or(|job| one.is_of(job));
        if takes && !page.push(key, || one.body()) {
            break;
        }
    }
    let (transactions, next_cursor) = page.finish();
    TransactionList { transactions, next_cursor, applied_index: state.applied() }
}
