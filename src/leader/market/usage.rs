//! The estimate behind every expected bill: the *size* of a batch's jobs, times a *factor* for each worker.
//!
//! A factor is all that a worker was paid for, divided by the jobs that it has done. So it covers a slow machine, a
//! sleeper, overstated tokens, paid failures and junk checkpoints. The *hoped* factor counts some more jobs as done, so
//! each worker is tried until that gift is used up.
//!
//! ```text
//! factor       = (U + p) ÷ (D + ½)           p    = ½ × min(1, √(U ÷ D))
//! hoped factor = (U + p) ÷ (D + ½ + gift)    gift = √N ÷ (2 K)
//! ```
//!
//! U is the usage of the worker's paid attempts of a program, each divided by the size of its batch, and D counts the jobs
//! that it has completed. Both fade by 0.998 with each completed job of the program. N counts those jobs, up to 500, and K
//! the workers that have won or ended one of the last 500. Time, tokens and the number of attempts are estimated apart.
//!
//! This is needed against workers that are slow, or that overstate their tokens. Without factors they keep winning by
//! their low prices, and the client pays several times as much.
//!
//! Invariants
//!
//! * A factor is a ratio of usage and not of money, so changing the prices hides nothing.
//! * Only as much honest work as was overbilled clears a record. More keys only divide the gift.
//! * One client alone changes no worker's expected factors for another.

mod family;
mod record;
mod size;

use std::collections::{BTreeMap, VecDeque};

use ciro_domain::{Timestamp, Worker, WorkerId};

pub(super) use self::family::Family;
use self::record::{PRIOR, Record, Sum};
use self::size::Batch;
use super::likeness::{Key, Likeness, bound, key};
use super::parts::{Parts, Usage};

/// Added to every usage, so that the noise of small values does not count.
pub(super) const NOISE: Usage = Usage { attempts: 0.0, ms: 100.0, input: 0.1, output: 4.0 };

/// A record fades with this many completed attempts of its program.
const MEMORY_ATTEMPTS: u32 = 500;

/// The lowest factor of a stranger, or junk that it returns at once would make any price look low.
const STRANGER_MIN: f64 = 0.125;

/// Up to this many times its earlier prices, a stranger keeps the speed that it has shown.
const RISE: f64 = 1.25;

/// The highest factor that a stranger gets from others, once it has completed any client's job.
const PROVEN_KEY_MAX: f64 = 4.0;

/// The records behind a median.
const RECENT_MAX: usize = 8;

#[derive(Default)]
pub(super) struct Usages {
    /// By program.
    records: BTreeMap<(Key, WorkerId), Record>,
    batches: BTreeMap<Key, Batch>,
    programs: BTreeMap<Key, Program>,
    families: BTreeMap<Key, Family>,
    /// When a worker's first attempt with a [setup](Likeness::setup) ended. The attempts that began before that are
    /// *cold*.
    first_ends: BTreeMap<(Key, WorkerId), Timestamp>,
    /// The last programs that a worker has served with a model.
    clients: BTreeMap<Key, (Timestamp, VecDeque<Key>)>,
}

pub(super) struct PaidAttempt {
    pub like: Likeness,
    pub worker: WorkerId,
    pub is_trusted: bool,
    /// The bid's price for a unit of each part.
    pub prices: Usage,
    pub used: Usage,
    pub bill: f64,
    /// The size of its job if nothing is known.
    pub guess: Usage,
    pub is_completed: bool,
    pub began: Timestamp,
    pub ended: Timestamp,
}

#[derive(Default)]
struct Program {
    /// Completed attempts.
    attempts: u32,
    /// The last ones to have come.
    strangers: VecDeque<WorkerId>,
    at: Timestamp,
}

/// The multiples of a job's size that a worker is expected and hoped to use.
#[derive(Clone, Copy)]
pub(super) struct Factors {
    pub expected: Usage,
    pub hoped: Usage,
    /// Its last attempt was cold, so the next one may be much faster.
    pub is_cold: bool,
    /// The prices at which a stranger has shown these factors.
    prices: Option<Usage>,
}

impl Factors {
    pub const USUAL: Self = Self { expected: Parts::all(1.0), hoped: Parts::all(1.0), is_cold: false, prices: None };

    /// An expected factor below 1 rises with the price, so junk at a low price buys only a trial at a high one.
    pub fn at_prices(self, prices: Usage) -> Self {
        let Some(shown) = self.prices else { return self };
        let rises = prices.zip(shown, |now, then| now / then / RISE);
        let raise = |factor: f64, rise: f64| if rise > 1.0 { factor.max((factor * rise).min(1.0)) } else { factor };
        Self { expected: self.expected.zip(rises, raise), ..self }
    }
}

impl Usages {
    pub fn note(&mut self, attempt: &PaidAttempt) {
        let PaidAttempt { like, worker, is_completed, ended, .. } = *attempt;
        self.count(attempt);
        self.family_mut(like, ended).note_attempt(attempt);
        let size = self.size(like);
        let fresh = || Record::new(attempt, self.runs(like.program));
        let mut record = self.record(like.program, worker).unwrap_or_else(fresh);
        let first_end = self.first_ends.get(&(like.setup, worker)).copied();
        let has_strangers = self.programs.get(&like.program).is_some_and(|it| !it.strangers.is_empty());
        record.add(attempt, size.unwrap_or(attempt.guess), first_end, has_strangers);
        self.first_ends.entry((like.setup, worker)).or_insert(ended);
        let batch = self.batches.entry(like.batch).or_insert_with(|| Batch::after(size));
        batch.at = ended;
        if is_completed {
            batch.add(record.vote(attempt));
            self.families.entry(like.family()).or_default().last_size = batch.size;
        }
        self.records.insert((like.program, worker), record);
        bound(&mut self.records, |record| record.at);
        bound(&mut self.batches, |batch| batch.at);
        bound(&mut self.first_ends, |at| *at);
    }

    /// Counts the run for its program, and for its worker's model.
    fn count(&mut self, &PaidAttempt { like, worker, is_trusted, is_completed, ended, .. }: &PaidAttempt) {
        let program = self.programs.entry(like.program).or_default();
        (program.attempts, program.at) = (program.attempts.saturating_add(is_completed.into()), ended);
        if !is_trusted && !self.records.contains_key(&(like.program, worker)) {
            push(&mut program.strangers, worker);
        }
        bound(&mut self.programs, |program| program.at);
        if let Some(model) = like.model {
            let (at, programs) = self.clients.entry(key((model, worker))).or_default();
            *at = ended;
            push(programs, like.program);
            bound(&mut self.clients, |(at, _)| *at);
        }
    }

    pub fn family(&self, family: Key) -> Option<&Family> {
        self.families.get(&family)
    }

    pub fn family_mut(&mut self, like: Likeness, at: Timestamp) -> &mut Family {
        bound(&mut self.families, |family| family.at);
        let family = self.families.entry(like.family()).or_default();
        family.at = at;
        family
    }

    /// Credits runs that were noted before with this part of their job.
    pub fn credit(&mut self, like: Likeness, worker: WorkerId, done: f64) {
        self.records.entry((like.program, worker)).and_modify(|record| record.credit(like.batch, done));
    }

    /// With the [`NOISE`]. `None` until such a job has completed.
    pub fn size(&self, like: Likeness) -> Option<Usage> {
        let own = self.batches.get(&like.batch).and_then(|batch| batch.size);
        own.or_else(|| self.family(like.family())?.last_size)
    }

    /// Whether two workers were paid for the program.
    pub fn has_compared(&self, like: Likeness) -> bool {
        let second = self.records.range((like.program, WorkerId::default())..).nth(1);
        second.is_some_and(|((program, _), _)| *program == like.program)
    }

    /// A process that was kept for such jobs has ended if its last attempt did before `kept_since`.
    pub fn factors(&self, like: Likeness, worker: &Worker, kept_since: Timestamp) -> Factors {
        let is_trusted = worker.standing.is_trusted;
        let record = self.record(like.program, worker.id);
        let unknown = || if is_trusted { Parts::default() } else { self.new_key(like.program, worker) };
        let (sums, gift) =
            (record.map_or_else(unknown, |it| it.totals()), self.family(like.family()).map_or(0.0, Family::gift));
        let (expected, mut hoped) = (sums.map(|sum| sum.factor(0.0)), sums.map(|sum| sum.factor(gift)));
        let is_cold = record.is_some_and(|it| it.is_cold() && it.at >= kept_since);
        if is_cold {
            hoped.ms = hoped.ms.min(1.0 / (1.0 + gift));
        }
        let prices = record.filter(|_| !is_trusted).map(|it| it.prices);
        let speed = if is_trusted { 0.0 } else { STRANGER_MIN };
        let least = Usage { attempts: 1.0, ms: speed, ..self.of_clients(like, worker.id).map(|it| it.max(speed)) };
        Factors { expected: expected.zip(least, f64::max), hoped: hoped.zip(least, f64::max), is_cold, prices }
    }

    /// A key costs nothing, so a new one begins with the median factors of the last new strangers.
    fn new_key(&self, program: Key, worker: &Worker) -> Parts<Sum> {
        let strangers = self.programs.get(&program).into_iter().flat_map(|it| &it.strangers);
        let records = strangers.filter_map(|other| self.record(program, *other));
        let factors = median(records.map(|record| record.unforgiven_factors()).collect(), 3).unwrap_or_default();
        let most = if worker.is_proven() { PROVEN_KEY_MAX } else { f64::MAX };
        factors.map(|factor| Sum { used: PRIOR * (factor.clamp(1.0, most) - 1.0), done: 0.0 })
    }

    /// The median factors of the worker's model over its last clients. All are 0 unless it has had two.
    fn of_clients(&self, like: Likeness, worker: WorkerId) -> Usage {
        let programs = like.model.and_then(|model| self.clients.get(&key((model, worker))));
        let records = programs.into_iter().flat_map(|(_, all)| all).filter_map(|program| self.record(*program, worker));
        median(records.map(|record| record.unforgiven_factors()).collect(), 2).unwrap_or_default()
    }

    /// As of now: faded, and with the present size of its batch.
    fn record(&self, program: Key, worker: WorkerId) -> Option<Record> {
        let mut record = self.records.get(&(program, worker))?.faded(self.runs(program));
        record.size = self.batches.get(&record.batch).and_then(|batch| batch.size).unwrap_or(record.size);
        Some(record)
    }

    fn runs(&self, program: Key) -> u32 {
        self.programs.get(&program).map_or(0, |it| it.attempts)
    }
}

/// Puts an item first in a list of the latest ones.
fn push<T: PartialEq>(list: &mut VecDeque<T>, item: T) {
    list.retain(|other| *other != item);
    list.truncate(RECENT_MAX - 1);
    list.push_front(item);
}

/// The median of each part, if there are `least` values. Of two middle ones it is the lower.
fn median(all: Vec<Usage>, least: usize) -> Option<Usage> {
    let middle = |part: fn(&Usage) -> f64| {
        *Vec::from_iter(all.iter().map(part)).select_nth_unstable_by((all.len() - 1) / 2, f64::total_cmp).1
    };
    let parts: Parts<fn(&Usage) -> f64> =
        Parts { attempts: |it| it.attempts, ms: |it| it.ms, input: |it| it.input, output: |it| it.output };
    (all.len() >= least).then(|| parts.map(middle))
}

#[cfg(test)]
mod tests;
