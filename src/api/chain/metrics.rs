//! `GET /blockchain/metrics`: counts, fees, latency, and why transactions were reverted.

use std::collections::BTreeMap;

use ciro_domain::State;
use ciro_domain::access::Right;
use serde::Serialize;
use utoipa::ToSchema;
use warp::reply::Response;

use super::summary::Summary;
use super::transactions::known;
use crate::problem::Problem;
use crate::request::Request;
use crate::route::Route;
use crate::{Api, respond};

pub fn routes() -> Vec<Route> {
    vec![
        Route::get(
            Right::Read,
            "/blockchain/metrics",
            "Transactions of the cluster: counts, fees, latency and reverts",
            metrics,
        )
        .fresh()
        .answers::<BlockchainMetrics>(200, "Totals since the cluster was created, the same on all nodes"),
    ]
}

#[derive(Serialize, ToSchema)]
pub struct BlockchainMetrics {
    /// State of this node's connection to the chain.
    #[schema(pattern = "^(connected|connecting|down|disabled|paused)$")]
    state: &'static str,
    /// Number of transactions that were prepared, each nonce counted once.
    transactions_sent: u64,
    /// Number of successful transactions.
    transactions_confirmed: u64,
    transactions_reverted: u64,
    /// Number of transactions whose nonce was used by another one.
    transactions_abandoned: u64,
    /// Number of transactions that are not known to be in a block.
    transactions_pending: u64,
    /// Number of calls in successful transactions.
    calls: u64,
    /// All fees, in the fee token's smallest unit.
    fees_total: String,
    fees_this_hour: String,
    /// Average fee of a call; null before the first one.
    fee_per_call: Option<String>,
    /// Time from the preparation of a transaction to its inclusion in a block, for the transactions in
    /// /blockchain/transactions; null before the first one.
    confirm_p50_ms: Option<u64>,
    confirm_p99_ms: Option<u64>,
    confirm_max_ms: Option<u64>,
    /// Number of reverted transactions by the contract's error.
    reverts_by_reason: BTreeMap<String, u64>,
    /// Number of stages that are planned again.
    again: u64,
    parked: u64,
    /// Number of jobs created from the contract's events. `jobs_refused` counts those that the cluster cannot run.
    jobs_arrived: u64,
    jobs_refused: u64,
    applied_index: u64,
}

async fn metrics(api: Api, _request: Request) -> Result<Response, Problem> {
    let summary = Summary::of(&api.context);
    let view = api.client().view();
    respond::json(&metrics_of(&summary, &view))
}

pub fn metrics_of(summary: &Summary, state: &State) -> BlockchainMetrics {
    let totals = &summary.totals;
    let mut took: Vec<u64> = known(state.chain()).iter().filter_map(|one| one.took_ms()).collect();
    took.sort_unstable();
    BlockchainMetrics {
        state: summary.state(),
        transactions_sent: summary.prepared(),
        transactions_confirmed: totals.succeeded,
        transactions_reverted: totals.reverted,
        transactions_abandoned: totals.abandoned,
        transactions_pending: summary.waiting,
        calls: totals.calls,
        fees_total: totals.fees.to_string(),
        fees_this_hour: summary.spent_this_hour.to_string(),
        fee_per_call: totals.fees.checked_div(u128::from(totals.calls)).map(|fee| fee.to_string()),
        confirm_p50_ms: percentile(&took, 50),
        confirm_p99_ms: percentile(&took, 99),
        confirm_max_ms: took.last().copied(),
        reverts_by_reason: totals.reasons.iter().map(|(reason, count)| (reason.to_string(), *count)).collect(),
        again: summary.again,
        parked: summary.parked,
        jobs_arrived: totals.arrived,
        jobs_refused: totals.refused,
        applied_index: summary.applied_index,
    }
}

/// The percentile of sorted values.
fn percentile(sorted: &[u64], percent: usize) -> Option<u64> {
    let rank = sorted.len().saturating_mul(percent).div_ceil(100).max(1);
    sorted.get(rank - 1).copied()
}
