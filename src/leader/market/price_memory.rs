//! What workers have last asked for each job type, which jobs they have declined, and since when jobs wait for them.
//!
//! A busy worker does not bid, so its price for a job is estimated from its last bid for the type and from its declared
//! prices by the hour. A new leader takes the awards that the worker holds.
//!
//! This is needed while the cheap workers are busy: without their last bids there is no going price, and an expensive
//! idle worker gets the jobs at several times the bill.

use std::collections::BTreeMap;

use ciro_domain::jobs::attempt::Attempt;
use ciro_domain::market::ranking::{self, MILLIONTHS};
use ciro_domain::market::refusal::AwardRefusal;
use ciro_domain::{Job, JobSpec, Price, State, Timestamp, Worker, WorkerId};

use super::likeness::{Key, bound, key};
use super::parts::Usage;
use super::usage::{Factors, NOISE};

/// A worker that has room, and has made no bid for this long and this often, does not want the jobs. For a moment it may
/// only be ending other attempts.
const DECLINED_MS: u64 = 3_000;
const DECLINED_TIMES: u32 = 3;

/// An input up to this size is taken to cost nothing.
const SMALL_BYTES: u64 = 1 << 20;

/// While nothing is known of a job, it may be as short as this.
const SHORT_MS: f64 = 1_000.0;
const SHORT_TOKENS: f64 = 16.0;

/// A bill that a worker's factors raise this much is high because of them.
const NOTABLE: f64 = 1.25;

/// A bid, as its job would pay it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Terms {
    pub price: Price,
    pub per_unit: Usage,
}

/// What terms are expected to come to.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Bills {
    pub usual: f64,
    /// The hoped bill, where that counts.
    pub scored: f64,
    /// For the least and the most that the job may use.
    extremes: [f64; 2],
    pub is_fixed: bool,
    pub is_cold: bool,
    has_excess: bool,
}

impl Terms {
    pub fn of(spec: &JobSpec, worker: &Worker, price: Price, hourly_part: Price) -> Self {
        let Some(prices) = worker.capabilities.token_prices(spec) else {
            let by_time = spec.part_by_time(price, hourly_part);
            let (attempts, ms) = (price.minus(by_time).0 as f64, by_time.0 as f64 / spec.timeout_ms() as f64);
            return Self { price, per_unit: Usage { attempts, ms, input: 0.0, output: 0.0 } };
        };
        // The cost of the tokens is rounded up to a unit, and the bid can be any multiple of the declared prices.
        let unit = price.0 as f64 / prices.cost(spec.token_limits()).0.max(1) as f64;
        let [input, output] = [prices.input, prices.output].map(|per_million| per_million.0 as f64 / 1e6 * unit);
        let input = input * f64::from(spec.estimated_input_tokens());
        Self { price, per_unit: Usage { attempts: unit, ms: 0.0, input, output } }
    }

    pub fn of_attempt(job: &Job, attempt: &Attempt, worker: &Worker) -> Self {
        let hourly_part = job.hourly_part(attempt).map(|part| part.amount).unwrap_or_default();
        Self::of(&job.spec, worker, attempt.award.price, hourly_part)
    }

    /// No bill is limited to the bid, since a worker that uses more delivers nothing, or has lied.
    pub fn bills(self, size: Usage, extremes: [Usage; 2], factors: Factors) -> Bills {
        let bill = |size: Usage, factors: Usage| {
            let net = size.zip(NOISE, |size, noise| ((size - noise).max(noise / 100.0), noise));
            // The noise is taken off only a high factor. Otherwise a fast worker would seem free.
            let used = net.zip(factors, |(net, noise), factor| net * factor + noise * (factor - 1.0).max(0.0));
            let Usage { attempts, ms, input, output } = used.zip(self.per_unit, |used, price| used * price);
            attempts + ms + input + output
        };
        let factors = factors.at_prices(self.per_unit);
        let usual = bill(size, factors.expected);
        Bills {
            usual,
            scored: bill(size, factors.hoped),
            extremes: extremes.map(|size| bill(size, factors.expected)),
            is_fixed: self.per_unit.ms + self.per_unit.input + self.per_unit.output == 0.0,
            is_cold: factors.is_cold,
            has_excess: usual > NOTABLE * bill(size, Factors::USUAL.expected),
        }
    }
}

/// The least that a job may use, a guess, and the most, each with the [`NOISE`].
pub(super) fn sizes(spec: &JobSpec) -> [Usage; 3] {
    let limits = spec.token_limits();
    let input = f64::from(limits.input) / f64::from(spec.estimated_input_tokens().max(1));
    let least = Usage { attempts: 1.0, ms: SHORT_MS, input: 1.0, output: SHORT_TOKENS.min(limits.output.into()) };
    let most = Usage { attempts: 1.0, ms: spec.timeout_ms() as f64, input, output: limits.output.into() };
    [least, least.zip(most, |a, b| (a * b).sqrt()), most].map(|size| size.zip(NOISE, |size, noise| size + noise))
}

impl Bills {
    /// Whether these are more than `factor` times the others, for any usage that the job may have.
    pub fn exceed(self, others: Self, factor: f64) -> bool {
        self.extremes.into_iter().zip(others.extremes).any(|(own, other)| own > other * factor)
    }

    /// An owner must learn whether its prices or its attempts are the cause of a refusal.
    pub fn reason(self, by_price: AwardRefusal) -> AwardRefusal {
        if self.has_excess && by_price != AwardRefusal::Comparison { AwardRefusal::BilledMore } else { by_price }
    }

    /// For a bid above 0.
    pub fn in_millionths(self) -> ranking::Bills {
        let [expected, scored] = [self.usual, self.scored].map(|bill| amount(bill * MILLIONTHS as f64).0.max(1));
        ranking::Bills { expected, scored }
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
    /// When a job first waited for an admitted worker's price, since that worker's last award.
    awaited_since: BTreeMap<WorkerId, Timestamp>,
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

    pub fn note_wait(&mut self, worker: WorkerId, at: Timestamp) {
        self.awaited_since.entry(worker).or_insert(at);
        bound(&mut self.awaited_since, |since| *since);
    }

    pub fn note_win(&mut self, worker: WorkerId) {
        self.awaited_since.remove(&worker);
    }

    /// How long jobs have waited for the worker's price while it has won nothing.
    pub fn awaited_ms(&self, worker: WorkerId, at: Timestamp) -> u64 {
        self.awaited_since.get(&worker).map_or(0, |since| at.since(*since))
    }

    /// The terms that the worker is expected to offer for a job of a group. `None` if they are not known, or if it does not
    /// want the job.
    pub fn expected(&self, state: &State, group: Key, job: &Job, worker: &Worker) -> Option<Terms> {
        let declined = self.declined.get(&(group, worker.id));
        if declined.is_some_and(|it| it.times >= DECLINED_TIMES && it.at.since(it.since) >= DECLINED_MS) {
            return None;
        }
        if let Some(prices) = worker.capabilities.token_prices(&job.spec) {
            return Some(Terms::of(&job.spec, worker, prices.cost(job.spec.token_limits()), Price(0)));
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
        let attempt = job.attempt_of(worker.id)?;
        let hourly_part = job.hourly_part(attempt).map(|part| part.amount).unwrap_or_default();
        Some(Self::of(&job.spec, worker, attempt.award.price, hourly_part, attempt.award.assigned_at))
    }

    /// In doubt the estimate is high, so that it leaves out no fair bid.
    fn scaled_to(self, spec: &JobSpec, worker: &Worker) -> Terms {
        let rent = worker.capabilities.rent(spec).0 as f64;
        let hourly = if self.rent.0 > 0 { self.hourly * rent / self.rent.0 as f64 } else { self.hourly.max(rent) };
        let price = self.fixed * (bytes_of(spec) as f64 / self.bytes as f64).max(1.0) + hourly;
        Terms::of(spec, worker, amount(price), amount(if self.charges_time_used { hourly } else { 0.0 }))
    }
}

#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "it saturates, and is only an estimate")]
pub(super) fn amount(estimate: f64) -> Price {
    Price(estimate.round() as u128)
}

/// The size of the files that a worker may charge for, and at least [`SMALL_BYTES`].
pub(super) fn bytes_of(spec: &JobSpec) -> u64 {
    let files = spec.attachments().iter().chain(spec.shared()).map(|attachment| attachment.file.size);
    files.fold(spec.input.size, u64::saturating_add).max(SMALL_BYTES)
}
