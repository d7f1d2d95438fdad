//! The parts of a job's bill besides its total: the share of each worker, its tokens, and time that was paid but not used.

use ciro_domain::bill::{Basis, Line};
use ciro_domain::run::Run;
use ciro_domain::{Job, JobState, Price, State, WorkerId};
use serde::Serialize;
use utoipa::ToSchema;

/// Clients warn of a job that has paid for at least this many times its run time.
const WARNING_FACTOR: u64 = 10;

/// The amount that a job owes to one worker.
#[derive(Serialize, ToSchema)]
#[schema(as = BillShare)]
pub struct ShareBody {
    worker_id: String,
    owed: String,
}

impl ShareBody {
    /// `None` without a bill, and for a job that can pay only one worker.
    pub fn all(job: &Job) -> Option<Vec<Self>> {
        if job.spec.redundancy == 1 && !job.spec.saves() {
            return None;
        }
        Some(job.bill()?.shares().into_iter().map(Self::of).collect())
    }

    fn of((worker, amount): (WorkerId, Price)) -> Self {
        Self { worker_id: worker.to_string(), owed: amount.to_string() }
    }
}

pub fn owed_earlier(job: &Job) -> Option<Price> {
    Some(job.owed_for_ended_attempts()).filter(|owed| owed.0 > 0 && !job.state.is_final())
}

/// The most that a run could have cost: its bid, which is the price of the whole timeout.
#[derive(Serialize, ToSchema)]
#[schema(as = Exposure)]
pub struct ExposureBody {
    price: String,
    timeout_secs: u32,
}

impl ExposureBody {
    /// `None` unless a stranger has billed the job by time.
    pub fn of(job: &Job) -> Option<Self> {
        let run = job.bill().filter(|bill| bill.used_ms().is_some())?.main_run?;
        let is_exposed = !job.was_trusted(run.attempt) && run.award.price.0 > 0;
        is_exposed.then(|| Self { price: run.award.price.to_string(), timeout_secs: job.spec.timeout_secs })
    }
}

/// The tokens of a request to a model. With prices, it owes its bid × the cost of its tokens ÷ the cost of its limits.
#[derive(Serialize, ToSchema)]
#[schema(as = Tokens)]
pub struct TokensBody {
    /// The server's usage within the limits, or an estimate if it has reported none.
    input: u32,
    output: u32,
    input_limit: u32,
    output_limit: u32,
    /// The worker's price of a million tokens in. Null if the tokens do not decide the bill.
    input_price: Option<String>,
    output_price: Option<String>,
}

impl TokensBody {
    /// Those of the run that a billed job mainly pays for.
    pub fn of_job(job: &Job) -> Option<Self> {
        job.spec.model()?;
        Self::of(job, job.bill()?.main_run?)
    }

    pub fn has_prices(&self) -> bool {
        self.input_price.is_some()
    }

    pub fn of(job: &Job, run: &Run) -> Option<Self> {
        let (used, limits, prices) = (job.tokens_used(run)?, job.spec.token_limits(), job.token_prices(run.attempt));
        Some(Self {
            input: used.input,
            output: used.output,
            input_limit: limits.input,
            output_limit: limits.output,
            input_price: prices.map(|prices| prices.input.to_string()),
            output_price: prices.map(|prices| prices.output.to_string()),
        })
    }
}

/// The hourly parts of the bids that [`Job::price`] adds up. `None` if no bid has one.
pub fn hourly_part(job: &Job) -> Option<Price> {
    let runs = job.runs.iter().filter(|run| job.state != JobState::Completed || job.counts(run));
    let sum: Price = runs.filter_map(|run| job.hourly_part(run)).map(|part| part.amount).sum();
    (sum.0 > 0).then_some(sum)
}

/// The job's timeout, if the job has paid for all of it by the hour, and has used at most a tenth.
pub fn paid_for_ms(state: &State, job: &Job) -> Option<u64> {
    let bill = job.bill().filter(|bill| bill.basis == Basis::WholeBid)?;
    let timeout_ms = job.spec.timeout_ms();
    let is_short = job.outcome.as_ref()?.duration_ms.saturating_mul(WARNING_FACTOR) <= timeout_ms;
    (is_short && bill.lines.iter().any(|line| is_mostly_rent(state, job, line))).then_some(timeout_ms)
}

/// Whether the worker's hourly prices explain at least half of the amount.
fn is_mostly_rent(state: &State, job: &Job, line: &Line<'_>) -> bool {
    let Some(worker) = state.worker(line.run.award.worker) else { return false };
    line.amount.0 > 0 && worker.capabilities.rent(&job.spec).0 >= line.amount.0.div_ceil(2)
}
