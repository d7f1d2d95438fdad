//! What workers have last asked for each job type, and which jobs they have declined.
//!
//! A busy worker does not bid, so its price for a job is estimated from its last bid for the type and from its declared
//! prices by the hour. A new leader takes the awards that the worker holds.

use std::collections::BTreeMap;

use ciro_domain::tokens::Tokens;
use ciro_domain::{Job, JobSpec, Price, State, Timestamp, Worker, WorkerId};

use super::likeness::{Key, bound, key};

/// A worker that has room, and has made no bid for this long and this often, does not want the jobs. For a moment it may
/// only be ending other runs.
const DECLINED_MS: u64 = 3_000;
const DECLINED_TIMES: u32 = 3;

/// An input up to this size is taken to cost nothing.
const SMALL_BYTES: u64 = 1 << 20;

/// The length of an answer for which bids with prices for tokens are compared with others.
const TYPICAL_OUTPUT_TOKENS: u32 = 256;

/// A bid, as its job would pay it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Terms {
    pub price: f64,
    /// The part of the price that is charged for the time used.
    pub by_time: f64,
    /// The part of the price that is for tokens which the request will probably not use.
    unused: f64,
}

impl Terms {
    pub fn of(spec: &JobSpec, worker: Option<&Worker>, price: Price, hourly_part: Price) -> Self {
        let Some(prices) = worker.and_then(|worker| worker.capabilities.token_prices(spec)) else {
            return Self {
                price: price.0 as f64,
                by_time: spec.part_by_time(price, hourly_part).0 as f64,
                unused: 0.0,
            };
        };
        let limits = spec.token_limits();
        let likely = Tokens { input: spec.estimated_input_tokens(), output: limits.output.min(TYPICAL_OUTPUT_TOKENS) };
        Self { price: price.0 as f64, by_time: 0.0, unused: price.minus(prices.charge(price, limits, likely)).0 as f64 }
    }

    /// The bill for a run that takes this share of its timeout. A share above 1 counts in full, since a worker that is so
    /// slow delivers nothing.
    pub fn bill(self, share: f64) -> f64 {
        self.price - self.unused - self.by_time + self.by_time * share
    }
}

/// A bid, split into the parts that scale with a job's size and with its rent.
#[derive(Clone, Copy)]
struct LastBid {
    fixed: f64,
    bytes: u64,
    hourly: f64,
    rent: Price,
    charges_time_used: bool,
    at: Timestamp,
}

struct Declined {
    since: Timestamp,
    at: Timestamp,
    times: u32,
}

#[derive(Default)]
pub(super) struct PriceMemory {
    bids: BTreeMap<(Key, WorkerId), LastBid>,
    declined: BTreeMap<(Key, WorkerId), Declined>,
}

impl PriceMemory {
    pub fn note_bid(&mut self, spec: &JobSpec, worker: &Worker, (price, hourly_part): (Price, Price), at: Timestamp) {
        if worker.capabilities.token_prices(spec).is_some() {
            return;
        }
        self.bids.insert((key(&spec.kind), worker.id), LastBid::of(spec, worker, price, hourly_part, at));
        bound(&mut self.bids, |bid| bid.at);
    }

    /// Notes whether a worker with room has made a usable bid for a group of jobs.
    pub fn note_answer(&mut self, group: Key, worker: WorkerId, has_bid: bool, at: Timestamp) {
        if has_bid {
            self.declined.remove(&(group, worker));
            return;
        }
        let declined = self.declined.entry((group, worker)).or_insert(Declined { since: at, at, times: 0 });
        (declined.at, declined.times) = (at, declined.times.saturating_add(1));
        bound(&mut self.declined, |declined| declined.at);
    }

    /// The terms that the worker is expected to offer for a job of a group. `None` if they are not known, or if it does not
    /// want the job.
    pub fn expected(&self, state: &State, group: Key, job: &Job, worker: &Worker) -> Option<Terms> {
        let declined = self.declined.get(&(group, worker.id));
        if declined.is_some_and(|it| it.times >= DECLINED_TIMES && it.at.since(it.since) >= DECLINED_MS) {
            return None;
        }
        if let Some(prices) = worker.capabilities.token_prices(&job.spec) {
            return Some(Terms::of(&job.spec, Some(worker), prices.cost(job.spec.token_limits()), Price(0)));
        }
        let last = self.bids.get(&(key(&job.spec.kind), worker.id)).copied();
        Some(last.or_else(|| LastBid::held(state, &job.spec.kind, worker))?.scaled_to(&job.spec, worker))
    }
}

impl LastBid {
    fn of(spec: &JobSpec, worker: &Worker, price: Price, hourly_part: Price, at: Timestamp) -> Self {
        let (rent, charges_time_used) = (worker.capabilities.rent(spec), hourly_part.0 > 0);
        let hourly = if charges_time_used { hourly_part } else { rent.min(price) };
        let fixed = price.0.saturating_sub(hourly.0) as f64;
        Self { fixed, bytes: bytes_of(spec), hourly: hourly.0 as f64, rent, charges_time_used, at }
    }

    fn held(state: &State, kind: &str, worker: &Worker) -> Option<Self> {
        let job = state.jobs_of(worker.id)?.iter().filter_map(|id| state.job(*id)).find(|job| job.spec.kind == kind)?;
        let run = job.run_of(worker.id)?;
        let hourly_part = job.hourly_part(run).map(|part| part.amount).unwrap_or_default();
        Some(Self::of(&job.spec, worker, run.award.price, hourly_part, run.award.assigned_at))
    }

    /// In doubt the estimate is high, so that it leaves out no fair bid.
    fn scaled_to(self, spec: &JobSpec, worker: &Worker) -> Terms {
        let rent = worker.capabilities.rent(spec).0 as f64;
        let hourly = if self.rent.0 > 0 { self.hourly * rent / self.rent.0 as f64 } else { self.hourly.max(rent) };
        let price = self.fixed * (bytes_of(spec) as f64 / self.bytes as f64).max(1.0) + hourly;
        let by_time = match self.charges_time_used {
            true if !spec.saves() => hourly,
            _ if spec.is_metered() => price,
            _ => 0.0,
        };
        Terms { price, by_time, unused: 0.0 }
    }
}

/// The size of the files that a worker may charge for, and at least [`SMALL_BYTES`].
pub(super) fn bytes_of(spec: &JobSpec) -> u64 {
    let files = spec.attachments().iter().chain(spec.shared()).map(|attachment| attachment.file.size);
    files.fold(spec.input.size, u64::saturating_add).max(SMALL_BYTES)
}
