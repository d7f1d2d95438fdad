//! `GET /workers/{id}/earnings`: the amounts of a worker's jobs in memory, and the totals of its key.

use ciro_domain::access::Right;
use ciro_domain::money::earnings::Account;
use ciro_domain::{State, WorkerId};
use serde::Serialize;
use utoipa::ToSchema;
use warp::reply::Response;

use crate::problem::{Code, Problem};
use crate::request::Request;
use crate::route::Route;
use crate::{Api, json_format, respond};

pub fn route() -> Route {
    Route::get(Right::Read, "/workers/{id}/earnings", "Get what a worker has earned", get)
        .fresh()
        .answers::<Earnings>(200, "For the finished jobs in memory. GET /history/stats?by=worker has older ones")
        .problems(&[Code::UnknownWorker])
}

#[derive(Serialize, ToSchema)]
struct Earnings {
    jobs: u64,
    /// In the smallest unit of the token. It is paid only for jobs that are settled.
    amount: String,
    /// The end of the first of these jobs.
    #[schema(format = DateTime)]
    since: Option<String>,
    /// Also of the jobs that have left memory.
    totals: Totals,
}

#[derive(Serialize, ToSchema)]
#[schema(as = EarningTotals)]
struct Totals {
    /// For results that wait for their check.
    held: String,
    /// For settled jobs whose payment has not landed.
    owed: String,
    /// The part of `owed` whose payments are parked.
    parked: String,
    /// On chain, before the contract's fee.
    paid: String,
    /// For jobs without settlement, which the cluster does not pay.
    unsettled: String,
    /// Null unless jobs paid from credit have earned something for the worker or its payout address.
    by_hand: Option<ByHand>,
    /// Null if the vault owes the worker's payout address nothing.
    next_payout: Option<NextPayout>,
}

/// For all workers with this payout address. See `GET /payouts`.
#[derive(Serialize, ToSchema)]
#[schema(as = EarningsByHand)]
struct ByHand {
    owed: String,
    paid: String,
}

#[derive(Serialize, ToSchema)]
struct NextPayout {
    /// To all workers with this payout address, after the fee.
    owed: String,
    min_payout: String,
    /// Null until a tenth of `min_payout` is owed.
    #[schema(format = DateTime)]
    at: Option<String>,
}

fn totals(state: &State, worker: WorkerId) -> Totals {
    let (account, by_hand) = (state.account(worker), state.owed_and_paid_by_hand(worker));
    Totals {
        held: state.held_amount(worker).to_string(),
        owed: account.owed.to_string(),
        parked: state.parked_amount(worker).to_string(),
        paid: account.paid.to_string(),
        unsettled: account.unsettled.to_string(),
        by_hand: by_hand.map(|(owed, paid)| ByHand { owed: owed.to_string(), paid: paid.to_string() }),
        next_payout: state.next_payout(worker).map(|next| NextPayout {
            owed: next.owed.to_string(),
            min_payout: next.min_payout.to_string(),
            at: next.at.map(json_format::time),
        }),
    }
}

fn earnings(state: &State, worker: WorkerId) -> Earnings {
    let (mut jobs, mut amount, mut since) = (0, 0_u128, None);
    for (job, bill) in state.jobs_after(None).filter_map(|job| Some((job, job.bill()?))) {
        let share = bill.shares().into_iter().find(|(payee, _)| *payee == worker).map(|(_, owed)| owed);
        if let Some(owed) = share.or(job.has_worker(worker).then(Default::default)) {
            (jobs, amount) = (jobs + 1, amount.saturating_add(owed.0));
            since = since.into_iter().chain(job.finished_at).min();
        }
    }
    let totals = totals(state, worker);
    Earnings { jobs, amount: amount.to_string(), since: since.map(json_format::time), totals }
}

async fn get(api: Api, request: Request) -> Result<Response, Problem> {
    let (worker, view) = (request.worker()?, api.client().view());
    if view.worker(worker).is_none() && view.account(worker) == Account::default() {
        return Err(Problem::new(Code::UnknownWorker, format!("worker {worker} is not known")));
    }
    respond::json(&api.run_blocking(move || earnings(&view, worker)).await?)
}
