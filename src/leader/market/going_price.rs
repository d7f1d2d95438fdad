//! The going price of a round's jobs: the bill that they could expect if they waited for a busy worker.
//!
//! It is the lowest expected bill among the trusted workers. Without one, it is the median among the strangers, weighted
//! by the jobs that each has completed, so more keys move it in neither direction. Only workers count that may run the
//! job, ask more than nothing, can be paid, and are working. [`super::expected_bills`] compares the bids with it.
//!
//! In a closed cluster every key needs an admission, so the median among the admitted strangers also counts if it is lower.
//!
//! This is needed when the cheap workers are busy and an expensive one is idle. Without it, such a fleet of honest
//! workers bills several times as much, and `max_price_factor` does nothing.
//!
//! Invariants
//!
//! * In an open cluster, the going price is never below the lowest bill of a trusted worker that may run the job.
//! * An admitted stranger lowers the price only of jobs that it may win, and only while it keeps winning jobs.
//! * A round examines at most [`WORKERS_MAX`] workers for a group of jobs, besides its bidders.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ciro_domain::market::auction::let_down;
use ciro_domain::market::score::Policy;
use ciro_domain::workers::matching::{Class, class};
use ciro_domain::{Job, JobId, Price, State, Timestamp, Worker, WorkerId};

use super::fleet::Fleet;
use super::likeness::{Key, Likeness, is_judged_by_price, key};
use super::parts::Usage;
use super::price_memory::{Bills, PriceMemory, Terms, bytes_of, sizes};
use super::track_record::TrackRecord;
use super::usage::{Factors, NOISE, Usages};
use super::vetting::{Vetting, is_last_attempt, is_passed_around};

const WORKERS_MAX: usize = 48;

/// The attempts of a worker that are examined to see whether it is working.
const ATTEMPTS_MAX: usize = 16;

/// A busy stranger is working if it has won a job within this many usual attempts, or within the minimum.
const STRANGER_ATTEMPTS: u64 = 4;
const STRANGER_MIN_MS: u64 = 30_000;

/// How long a job waits for a trusted worker's attempt of another client.
const TRUSTED_MS: u64 = 3_600_000;

/// A cheap stranger may be very slow, and only an attempt on another worker shows that. Until there was one, the
/// default factor is added once for each such time that a job has waited, up to this many times the factor.
const DOUBT_EVERY_MS: u64 = 30_000;
const DOUBT_MAX: u32 = 16;

/// The jobs of a round, in groups that are expected to get the same bids.
#[derive(Default)]
pub(crate) struct Groups {
    pub(super) of_job: BTreeMap<JobId, Key>,
    pub(super) by_key: BTreeMap<Key, Group>,
    /// The round's workers that hold a job of a family.
    pub(super) holding: BTreeSet<(Key, WorkerId)>,
}

pub(super) struct Group {
    pub example: Arc<Job>,
    pub like: Likeness,
    size: Usage,
    /// The least and the most that a job may use. Both are its size, once that is known.
    extremes: [Usage; 2],
    has_compared: bool,
    /// A process for the jobs is gone if it has been idle since before this.
    kept_since: Timestamp,
    /// The client's available balance if its running jobs cost nothing.
    unspent: Option<Price>,
    /// The workers whose terms are known, and that can be paid.
    pub sellers: BTreeMap<WorkerId, Seller>,
    /// The going price unless admitted strangers lower it, with the worker that sets it.
    going_price: Option<(WorkerId, Bills)>,
    /// The admitted strangers that may lower a trusted worker's price, in the order of their bills.
    admitted: Vec<WorkerId>,
}

pub(super) struct Seller {
    /// The amount that an award needs of the client's balance.
    pub needed: Price,
    pub is_working: bool,
    factors: Factors,
    pub bills: Bills,
    is_trusted: bool,
    /// The worker, if it is a stranger that a closed cluster has admitted.
    admitted: Option<Arc<Worker>>,
    completed: u64,
    /// The group's type is one of its models, so the jobs are requests with a queue.
    serves_model: bool,
}

/// What a plan knows about the workers.
pub(super) struct Survey<'a> {
    pub state: &'a State,
    pub fleet: &'a Fleet,
    pub vetting: &'a Vetting,
    pub memory: &'a PriceMemory,
    pub record: &'a TrackRecord,
    /// The log's clock now, and when this leader made its first plan.
    pub at: Timestamp,
    pub leads_since: Timestamp,
}

impl Groups {
    pub(super) fn of(&self, job: JobId) -> Option<&Group> {
        self.by_key.get(self.of_job.get(&job)?)
    }
}

impl Survey<'_> {
    pub fn groups(&self, jobs: &[Arc<Job>], workers: impl Iterator<Item = WorkerId>) -> Groups {
        let mut groups = Groups::default();
        for job in jobs {
            let (class, like) = (class(&job.spec), Likeness::of(job));
            let limits = job.spec.model().map(|_| job.spec.token_limits());
            let tokens = limits.map(|it| (it.input.checked_ilog2(), it.output.checked_ilog2()));
            let is_particular = !job.attempts.is_empty() || (tokens.is_some() && job.error.is_some());
            let sizes = (job.spec.timeout_secs, bytes_of(&job.spec).ilog2(), tokens);
            let key =
                key((class, like.batch, sizes, job.ceiling(self.at).map(|it| it.0), is_particular.then_some(job.id)));
            groups.of_job.insert(job.id, key);
            groups.by_key.entry(key).or_insert_with(|| self.group(key, class, like, job));
        }
        let families = BTreeSet::from_iter(groups.by_key.values().map(|group| group.like.family()));
        let pairs = workers.flat_map(|worker| families.iter().map(move |family| (*family, worker)));
        groups.holding = pairs.filter(|(family, worker)| self.holds_last_job(*family, *worker)).collect();
        groups
    }

    fn holds_last_job(&self, family: Key, worker: WorkerId) -> bool {
        let job = self.record.usages.family(family).and_then(|it| self.state.job(it.last_job(worker)?));
        job.is_some_and(|job| {
            job.attempt_of(worker).is_some() || (job.needs_attempt() && self.fleet.has_new_award(worker))
        })
    }

    fn group(&self, key: Key, class: Class, like: Likeness, job: &Arc<Job>) -> Group {
        let [least, guess, most] = sizes(&job.spec);
        let known =
            self.record.usages.size(like).map(|size| Usage { attempts: size.attempts, ..size.zip(most, f64::min) });
        let mut group = Group {
            example: Arc::clone(job),
            like,
            size: known.unwrap_or(guess),
            extremes: known.map_or([least, most], |size| [size; 2]),
            has_compared: self.record.usages.has_compared(like),
            kept_since: Timestamp(
                job.spec.keep_warm_secs().map_or(0, |secs| self.at.0.saturating_sub(u64::from(secs) * 1_000)),
            ),
            unspent: job.spec.reserves_from().map(|client| self.state.unspent(client)),
            sellers: BTreeMap::new(),
            going_price: None,
            admitted: Vec::new(),
        };
        for worker in self.fleet.able_for(class).take(WORKERS_MAX) {
            let terms = self.memory.expected(self.state, key, job, worker);
            if let Some(terms) = terms.filter(|_| self.vetting.could_run(job, worker))
                && let Some(worker) = self.state.worker(worker.id)
            {
                group.add(worker, terms, self.is_working(&group, worker), self.record, self.at);
            }
        }
        group.find_going_price(self.memory, self.at);
        group
    }

    /// The time without a leader does not count against a worker.
    fn is_working(&self, group: &Group, worker: &Worker) -> bool {
        let (job, state) = (&group.example, self.state);
        let Some(held) = state.jobs_of(worker.id) else { return true };
        let is_worth_waiting = |held: &Arc<Job>| {
            let won_at = held.attempt_of(worker.id).map(|it| it.award.assigned_at).unwrap_or_default();
            match worker.standing.is_trusted {
                true => {
                    self.at.since(won_at.max(job.queued_at)) <= TRUSTED_MS || Likeness::of(held).work == group.like.work
                }
                false => self.at.since(won_at.max(self.leads_since)) <= group.patience_ms(),
            }
        };
        self.fleet.free.get(&worker.id).is_some_and(|free| free.fits_now(job))
            || self.fleet.has_new_award(worker.id)
            || held.iter().rev().take(ATTEMPTS_MAX).filter_map(|id| state.job(*id)).any(is_worth_waiting)
    }
}

impl Group {
    /// Adds a worker, or replaces its terms.
    pub fn add(&mut self, worker: &Arc<Worker>, terms: Terms, is_working: bool, record: &TrackRecord, at: Timestamp) {
        let (job, streaks, work) = (&self.example, &record.streaks, self.like.work);
        let is_paused = streaks.paused(work).is_some_and(|paused| paused.contains(&worker.id));
        let is_failing = is_paused && (streaks.is_broken(work, worker.id) || !worker.is_proven());
        let (is_trusted, completed) = (worker.standing.is_trusted, worker.completed);
        let needed = self.unspent.map(|_| job.needed_for_award(terms.price, !is_trusted));
        let is_affordable = job.ceiling(at).is_none_or(|most| terms.price <= most) && needed <= self.unspent;
        if !is_affordable || is_failing || job.was_refused_by(worker, at) {
            self.sellers.remove(&worker.id);
            return;
        }
        let factors = if terms.price.0 == 0 { Factors::USUAL } else { self.factors(&record.usages, worker) };
        let (needed, bills) = (needed.unwrap_or_default(), self.bills(terms, factors));
        let serves_model = worker.capabilities.models().types.contains(&job.spec.kind);
        let is_admitted = worker.standing.is_in_closed_cluster && !worker.standing.is_outsider && !is_trusted;
        let admitted = is_admitted.then(|| Arc::clone(worker));
        let seller = Seller { needed, factors, is_working, bills, is_trusted, admitted, completed, serves_model };
        self.sellers.insert(worker.id, seller);
    }

    /// They are calculated once for a group.
    pub fn factors(&self, usages: &Usages, worker: &Worker) -> Factors {
        if is_judged_by_price(&self.example, worker) {
            return Factors::USUAL;
        }
        let known = self.sellers.get(&worker.id).filter(|seller| seller.bills.usual > 0.0);
        known.map_or_else(|| usages.factors(self.like, worker, self.kept_since), |seller| seller.factors)
    }

    pub fn bills(&self, terms: Terms, factors: Factors) -> Bills {
        terms.bills(self.size, self.extremes, factors)
    }

    pub fn find_going_price(&mut self, memory: &PriceMemory, at: Timestamp) {
        let mut all: Vec<_> = self.sellers.iter().filter(|(_, seller)| seller.bills.usual > 0.0).collect();
        all.sort_by(|a, b| a.1.bills.usual.total_cmp(&b.1.bills.usual));
        let floor = all.iter().find(|(_, seller)| seller.is_trusted).map(|(_, seller)| seller.bills);
        all.retain(|(_, seller)| seller.is_working);
        let found = all.iter().find(|(_, seller)| seller.is_trusted).or_else(|| weighted_median(&all));
        let at_least = |bills: Bills| floor.filter(|floor| floor.usual > bills.usual).unwrap_or(bills);
        self.going_price = found.map(|(worker, seller)| (**worker, at_least(seller.bills)));

        let keeps_winning = |worker| memory.awaited_ms(worker, at) <= self.patience_ms();
        all.retain(|(worker, seller)| floor.is_some() && seller.admitted.is_some() && keeps_winning(**worker));
        self.admitted = all.into_iter().map(|(worker, _)| *worker).collect();
    }

    /// The going price of one job, with the worker that sets it.
    pub fn going_price(&self, job: &Job, vetting: &Vetting) -> Option<(WorkerId, Bills)> {
        self.lowered_price(job, vetting).or(self.going_price)
    }

    /// The median among the admitted strangers, if it is below the price that the trusted workers allow. Only those count
    /// that the job is not kept from. Otherwise it could refuse every bid that may win it.
    pub fn lowered_price(&self, job: &Job, vetting: &Vetting) -> Option<(WorkerId, Bills)> {
        if self.admitted.is_empty() || needs_trusted(job) {
            return None;
        }
        let may_win = |worker: &Arc<Worker>| !let_down(job, worker.id) && vetting.accepts(job, worker);
        let sellers = self.admitted.iter().filter_map(|worker| self.sellers.get_key_value(worker));
        let able: Vec<_> = sellers.filter(|(_, seller)| seller.admitted.as_ref().is_some_and(may_win)).collect();
        let (worker, median) = weighted_median(&able)?;
        let (_, going) = self.going_price?;
        (median.bills.usual < going.usual).then_some((**worker, median.bills))
    }

    /// How long jobs wait for a stranger that wins nothing.
    fn patience_ms(&self) -> u64 {
        STRANGER_MIN_MS.max(STRANGER_ATTEMPTS * whole_ms(self.size))
    }

    pub fn has_trusted(&self) -> bool {
        self.sellers.values().any(|seller| seller.is_trusted)
    }

    /// A trusted worker that is worth waiting for, and has not let the job down.
    pub fn untried_trusted(&self, job: &Job) -> Option<WorkerId> {
        let trusted = self.sellers.iter().filter(|(_, seller)| seller.is_trusted && seller.is_working);
        trusted.map(|(worker, _)| *worker).find(|worker| !let_down(job, *worker) && !job.has_worker(*worker))
    }

    /// How many times the going price a job pays rather than wait, in thousandths. `None`: any price.
    pub fn factor_permille(&self, job: &Job, at: Timestamp) -> Option<u32> {
        let factor = job.price_factor_permille()?;
        let is_default = job.spec.max_price_factor().is_none() && job.spec.policy != Policy::LowestCost;
        match self.has_trusted() {
            false if is_passed_around(job) => None,
            false if is_default && !self.has_compared => {
                let times = u32::try_from(1 + at.since(job.queued_at) / DOUBT_EVERY_MS).unwrap_or(DOUBT_MAX);
                Some(factor * times.min(DOUBT_MAX))
            }
            _ => Some(factor),
        }
    }

    /// When a job stops waiting for `worker`: after half of the time that its deadline or its queue allows, and early
    /// enough for two attempts.
    pub fn waits_until(&self, job: &Job, worker: WorkerId) -> Option<Timestamp> {
        let is_request = job.spec.model().is_some() || self.sellers.get(&worker).is_some_and(|it| it.serves_model);
        let for_queue = is_request.then(|| job.queued_at.after_ms(job.spec.queue_ms() / 2));
        let for_deadline = job.spec.deadline.map(|deadline| {
            let runs_ms = 2 * whole_ms(self.extremes[0]);
            Timestamp(deadline.0.saturating_sub(runs_ms.max(deadline.since(job.queued_at) / 2)))
        });
        for_queue.into_iter().chain(for_deadline).min()
    }
}

/// Whether the job is kept for a trusted worker, if there is one.
pub(super) fn needs_trusted(job: &Job) -> bool {
    is_last_attempt(job) || is_passed_around(job)
}

/// The first of the sorted sellers at which half of all their completed jobs are reached.
fn weighted_median<'a, T>(sorted: &'a [(T, &'a Seller)]) -> Option<&'a (T, &'a Seller)> {
    let mut missing = sorted.iter().map(|(_, seller)| seller.completed).sum::<u64>().div_ceil(2);
    for item in sorted {
        missing = missing.saturating_sub(item.1.completed);
        if missing == 0 {
            return Some(item);
        }
    }
    None
}

#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a run takes at most a week")]
fn whole_ms(size: Usage) -> u64 {
    (size.ms - NOISE.ms) as u64
}
