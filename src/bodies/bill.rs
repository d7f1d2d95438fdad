//! The parts of a job's bill besides its total: the share of each worker, its tokens, its rounding, and time that was paid
//! but not used.

use ciro_domain::jobs::attempt::Attempt;
use ciro_domain::money::bill::{Basis, Line};
use ciro_domain::{Job, JobSpec, JobState, Price, State, WorkerId};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Clients warn of a job that has paid for at least this many times its run time.
const WARNING_FACTOR: u64 = 10;

/// From this amount on, rounding is too small a part of a line to be told.
const ROUNDED_BELOW: Price = Price(100);

/// The amount that a job owes to one worker.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = BillShare)]
pub struct ShareBody {
    pub worker_id: String,
    pub owed: String,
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
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = Exposure)]
pub struct ExposureBody {
    pub price: String,
    pub timeout_secs: u32,
}

impl ExposureBody {
    /// `None` unless a stranger has billed the job by time.
    pub fn of(job: &Job) -> Option<Self> {
        let attempt = job.bill().filter(|bill| bill.used_ms().is_some())?.main_attempt?;
        let is_exposed = !job.was_trusted(attempt.number) && attempt.award.price.0 > 0;
        is_exposed.then(|| Self { price: attempt.award.price.to_string(), timeout_secs: job.spec.timeout_secs })
    }
}

/// The tokens of a request to a model. With prices, it owes its bid × the cost of its tokens ÷ the cost of its limits.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = Tokens)]
pub struct TokensBody {
    /// The server's usage within the limits, or an estimate if it has reported none.
    pub input: u32,
    pub output: u32,
    pub input_limit: u32,
    pub output_limit: u32,
    /// The worker's price of a million tokens in. Null if the tokens do not decide the bill.
    pub input_price: Option<String>,
    pub output_price: Option<String>,
}

impl TokensBody {
    /// Those of the run that a billed job mainly pays for.
    pub fn of_job(job: &Job) -> Option<Self> {
        job.spec.model()?;
        Self::of(job, job.bill()?.main_attempt?)
    }

    pub fn has_prices(&self) -> bool {
        self.input_price.is_some()
    }

    pub fn of(job: &Job, attempt: &Attempt) -> Option<Self> {
        let (used, limits, prices) =
            (job.tokens_used(attempt)?, job.spec.token_limits(), job.token_prices(attempt.number));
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
    let attempts = job.attempts.iter().filter(|it| job.state != JobState::Completed || job.counts(it));
    let sum: Price = attempts.filter_map(|it| job.hourly_part(it)).map(|part| part.amount).sum();
    (sum.0 > 0).then_some(sum)
}

/// The job's timeout, if the job has paid for all of it by the hour, and has used at most a tenth.
pub fn paid_for_ms(state: &State, job: &Job) -> Option<u64> {
    let bill = job.bill().filter(|bill| bill.basis == Basis::WholeBid && !state.is_free(job))?;
    let timeout_ms = job.spec.timeout_ms();
    let is_short = job.outcome.as_ref()?.duration_ms.saturating_mul(WARNING_FACTOR) <= timeout_ms;
    (is_short && bill.lines.iter().any(|line| is_mostly_rent(state, job, line))).then_some(timeout_ms)
}

/// The part of a small bill that comes from rounding up, in the smallest unit with three decimals.
pub fn rounding(state: &State, job: &Job) -> Option<f64> {
    let bill = job.bill().filter(|_| !state.is_free(job))?;
    let small = bill.lines.iter().filter(|line| line.amount.0 > 0 && line.amount < ROUNDED_BELOW);
    let sum: f64 = small.map(|line| (line.amount.0 as f64 - unrounded(state, job, line)).max(0.0)).sum();
    Some((sum * 1_000.0).floor() / 1_000.0).filter(|sum| *sum > 0.0)
}

/// The amount of a line if neither its bid nor its bill had been rounded.
fn unrounded(state: &State, job: &Job, line: &Line<'_>) -> f64 {
    let bid = line.attempt.award.price;
    if let Some((prices, used)) = job.token_prices(line.attempt.number).zip(job.tokens_used(line.attempt)) {
        let cost = prices.input.0 as f64 * f64::from(used.input) + prices.output.0 as f64 * f64::from(used.output);
        let surcharge = bid.0 as f64 / prices.cost(job.spec.token_limits()).0.max(1) as f64;
        return cost / 1e6 * surcharge;
    }
    let by_time = line.hourly_part.unwrap_or(bid);
    let used_part = line.used_ms.map_or(1.0, |ms| ms as f64 / job.spec.timeout_ms().max(1) as f64);
    let exact_by_time = by_time.0 as f64 - rounding_of_rent(state, job, line, by_time);
    bid.minus(by_time).0 as f64 + exact_by_time * used_part
}

/// A bid does not tell how it was rounded, so the worker's declared prices do, if they fit into it.
fn rounding_of_rent(state: &State, job: &Job, line: &Line<'_>, by_time: Price) -> f64 {
    let Some(worker) = state.worker(line.attempt.award.worker) else { return 0.0 };
    let Some(timeout_secs) = job.spec.timeout_secs.checked_mul(1_000) else { return 0.0 };
    let rent = worker.capabilities.rent(&job.spec);
    if rent > by_time {
        return 0.0;
    }
    let thousandths = worker.capabilities.rent(&JobSpec { timeout_secs, ..JobSpec::clone(&job.spec) });
    rent.0 as f64 - thousandths.0 as f64 / 1_000.0
}

/// Whether the worker's hourly prices explain at least half of the amount.
fn is_mostly_rent(state: &State, job: &Job, line: &Line<'_>) -> bool {
    let Some(worker) = state.worker(line.attempt.award.worker) else { return false };
    line.amount.0 > 0 && worker.capabilities.rent(&job.spec).0 >= line.amount.0.div_ceil(2)
}
