//! The going price of a round's jobs: the bill that they could expect if they waited for a busy worker.
//!
//! It is the lowest expected bill among the trusted workers. Without one, it is the median among the strangers, weighted
//! by the jobs that each has completed, so more keys move it in neither direction. Only workers count that may run the
//! job, ask more than nothing, and make progress. [`super::expected_bills`] compares the bids with it.
//!
//! Invariants
//!
//! * The going price is never below the lowest bill of a trusted worker that may run the job.
//! * A round examines at most [`WORKERS_MAX`] workers for a group of jobs, besides its bidders.

use std::collections::BTreeMap;
use std::sync::Arc;

use ciro_domain::matching::{Class, class};
use ciro_domain::score::Policy;
use ciro_domain::{Job, JobId, State, Timestamp, Worker, WorkerId};

use super::fleet::Fleet;
use super::likeness::{Key, Likeness, key};
use super::price_memory::{PriceMemory, Terms, bytes_of};
use super::track_record::TrackRecord;
use super::vetting::Vetting;

const WORKERS_MAX: usize = 48;

/// The runs of a worker that are examined for its progress.
const RUNS_MAX: usize = 16;

/// A busy worker makes progress if it has won a job within the longest of these times: a minimum, a share of the waiting
/// job's timeout, and a multiple of the time of like jobs.
const PROGRESS_MIN_MS: u64 = 30_000;
const PROGRESS_TIMEOUT_SHARE: u64 = 10;
const PROGRESS_RUNS: f64 = 4.0;

/// No job waits for a stranger that takes this many times as long as others.
const SLOWNESS_MAX: f64 = 4.0;

/// A cheap stranger may be very slow, and only a run on another worker shows that. Until there was one, the default
/// factor is added once for each such time that a job has waited, up to this many times the factor.
const DOUBT_EVERY_MS: u64 = 30_000;
const DOUBT_MAX: u32 = 16;

/// While the time of like jobs is not known, bills are compared for this time and for the whole timeout.
const SHORT_MS: f64 = 1_000.0;

/// The jobs of a round, in groups that are expected to get the same bids.
#[derive(Default)]
pub(crate) struct Groups {
    pub(super) of_job: BTreeMap<JobId, Key>,
    pub(super) by_key: BTreeMap<Key, Group>,
}

pub(super) struct Group {
    pub example: Arc<Job>,
    pub like: Likeness,
    pub typical_ms: Option<f64>,
    has_compared: bool,
    /// The workers whose terms are known.
    pub sellers: BTreeMap<WorkerId, Seller>,
}

#[derive(Clone, Copy)]
pub(super) struct Seller {
    pub terms: Terms,
    pub slowness: f64,
    is_trusted: bool,
    completed: u64,
    makes_progress: bool,
    /// The group's type is one of its models, so the jobs are requests with a queue.
    serves_model: bool,
}

/// The going price for one run time.
#[derive(Clone, Copy)]
pub(super) struct Reference {
    pub bill: f64,
    pub worker: WorkerId,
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

impl Survey<'_> {
    pub fn groups(&self, jobs: &[Arc<Job>]) -> Groups {
        let mut groups = Groups::default();
        for job in jobs {
            let (class, like) = (class(&job.spec), Likeness::of(job));
            let runs = (!job.runs.is_empty()).then_some(job.id);
            let ceiling = job.ceiling(self.at).map(|price| price.0);
            let tokens = job.spec.model().map(|_| job.spec.token_limits());
            let tokens = tokens
                .map(|it| (it.input.checked_ilog2(), it.output.checked_ilog2(), job.error.is_some().then_some(job.id)));
            let key =
                key((class, like.batch, job.spec.timeout_secs, bytes_of(&job.spec).ilog2(), ceiling, runs, tokens));
            groups.of_job.insert(job.id, key);
            groups.by_key.entry(key).or_insert_with(|| self.group(key, class, like, job));
        }
        groups
    }

    fn group(&self, key: Key, class: Class, like: Likeness, job: &Arc<Job>) -> Group {
        let typical_ms = self.record.speeds.typical_ms(like, self.at);
        let has_compared = self.record.speeds.has_compared(like);
        let mut group = Group { example: Arc::clone(job), like, typical_ms, has_compared, sellers: BTreeMap::new() };
        for worker in self.fleet.able_for(class).take(WORKERS_MAX) {
            let terms = self.memory.expected(self.state, key, job, worker);
            if let Some(terms) = terms.filter(|_| self.vetting.could_run(job, worker)) {
                let makes_progress = self.makes_progress(&group, worker);
                group.add(worker, terms, makes_progress, self.record, self.at);
            }
        }
        group
    }

    /// The time without a leader does not count against a worker.
    fn makes_progress(&self, group: &Group, worker: &Worker) -> bool {
        let (job, state) = (&group.example, self.state);
        let Some(held) = state.jobs_of(worker.id) else { return true };
        let least_ms = PROGRESS_MIN_MS.max(job.spec.timeout_ms() / PROGRESS_TIMEOUT_SHARE);
        let patience_ms = (group.typical_ms.unwrap_or(0.0) * PROGRESS_RUNS).max(least_ms as f64);
        let is_recent = |held: &Arc<Job>| {
            let assigned_at = held.run_of(worker.id).map(|run| run.award.assigned_at).unwrap_or_default();
            let age_ms = self.at.since(assigned_at.max(self.leads_since));
            // Nobody knows yet how long such a job takes, and the worker has no reason to stall.
            let is_first = group.typical_ms.is_none() && worker.standing.is_trusted;
            age_ms as f64 <= patience_ms || (is_first && Likeness::of(held).work == group.like.work)
        };
        self.fleet.free.get(&worker.id).is_some_and(|free| free.fits_now(job))
            || self.fleet.has_new_award(worker.id)
            || held.iter().rev().take(RUNS_MAX).filter_map(|id| state.job(*id)).any(is_recent)
    }
}

impl Group {
    /// Adds a worker, or replaces its terms.
    pub fn add(&mut self, worker: &Worker, terms: Terms, makes_progress: bool, record: &TrackRecord, at: Timestamp) {
        let (spec, streaks, work) = (&self.example.spec, &record.streaks, self.like.work);
        let is_paused = streaks.paused(work).is_some_and(|paused| paused.contains(&worker.id));
        let is_failing = is_paused && (streaks.is_broken(work, worker.id) || !worker.is_proven());
        let is_affordable = self.example.ceiling(at).is_none_or(|most| terms.price <= most.0 as f64);
        if terms.price <= 0.0 || !is_affordable || is_failing || self.example.was_refused_by(worker.id, at) {
            self.sellers.remove(&worker.id);
            return;
        }
        let (slowness, is_trusted) = (record.speeds.slowness(self.like, worker, at), worker.standing.is_trusted);
        let seller = Seller {
            terms,
            slowness,
            is_trusted,
            completed: worker.completed,
            makes_progress: makes_progress && (is_trusted || slowness <= SLOWNESS_MAX),
            serves_model: worker.capabilities.models().types.contains(&spec.kind),
        };
        self.sellers.insert(worker.id, seller);
    }

    /// The run times for which bills are compared, as shares of the timeout.
    pub fn shares(&self) -> Vec<f64> {
        let timeout_ms = self.example.spec.timeout_ms() as f64;
        self.typical_ms.map_or_else(|| vec![SHORT_MS / timeout_ms, 1.0], |ms| vec![ms / timeout_ms])
    }

    /// `None` if no worker counts.
    pub fn reference(&self, share: f64) -> Option<Reference> {
        let priced = |(worker, seller): (&WorkerId, &Seller)| {
            (Reference { bill: seller.terms.bill(share * seller.slowness), worker: *worker }, *seller)
        };
        let mut all: Vec<(Reference, Seller)> = self.sellers.iter().map(priced).collect();
        all.sort_by(|a, b| a.0.bill.total_cmp(&b.0.bill));
        let floor = all.iter().find(|(_, seller)| seller.is_trusted).map_or(0.0, |(lowest, _)| lowest.bill);
        all.retain(|(_, seller)| seller.makes_progress);
        let (found, _) = all.iter().find(|(_, seller)| seller.is_trusted).or_else(|| weighted_median(&all))?;
        Some(Reference { bill: found.bill.max(floor), ..*found })
    }

    /// How many times the going price a job pays rather than wait, in thousandths. `None`: any price.
    pub fn factor_permille(&self, job: &Job, at: Timestamp) -> Option<u32> {
        let is_default = job.spec.max_price_factor().is_none() && job.spec.policy != Policy::LowestCost;
        let is_in_doubt = is_default && !self.has_compared && !self.sellers.values().any(|seller| seller.is_trusted);
        let times = if is_in_doubt { 1 + at.since(job.queued_at) / DOUBT_EVERY_MS } else { 1 };
        Some(job.price_factor_permille()? * u32::try_from(times).unwrap_or(DOUBT_MAX).min(DOUBT_MAX))
    }

    /// When a job stops waiting for `worker`: after half of the time that its deadline or its queue allows, and early
    /// enough for two runs.
    pub fn waits_until(&self, job: &Job, worker: WorkerId) -> Option<Timestamp> {
        let is_request = job.spec.model().is_some() || self.sellers.get(&worker).is_some_and(|it| it.serves_model);
        let for_queue = is_request.then(|| job.queued_at.after_ms(job.spec.queue_ms() / 2));
        let for_deadline = job.spec.deadline.map(|deadline| {
            let runs_ms = 2 * whole(self.typical_ms.unwrap_or(0.0));
            Timestamp(deadline.0.saturating_sub(runs_ms.max(deadline.since(job.queued_at) / 2)))
        });
        for_queue.into_iter().chain(for_deadline).min()
    }
}

/// The first of the sorted sellers at which half of all their completed jobs are reached.
fn weighted_median(sorted: &[(Reference, Seller)]) -> Option<&(Reference, Seller)> {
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
fn whole(ms: f64) -> u64 {
    ms as u64
}
