//! Why a pending job waits: in words for one job, and as a code for the many jobs of a list.
//!
//! Both take the reason from [`Reason::of`], so a list and an explanation cannot differ.

use std::collections::HashMap;
use std::sync::Arc;

use ciro_base::clock;
use ciro_domain::basics::plural::{counted, counted_as};
use ciro_domain::jobs::outage_wait::{OutageWait, OutageWaits};
use ciro_domain::jobs::phase::Phase;
use ciro_domain::market::shares::LimitWaits;
use ciro_domain::money::ledger::Balance;
use ciro_domain::workers::matching::{Class, class};
use ciro_domain::{Job, State, Timestamp};

use super::candidates::{Candidates, RankedWorker, live};
use super::price_wait::{PriceWait, PriceWaits};
use super::{absences, ask_leader, bids, coverage, room};
use crate::{Context, json_format};

/// Comparisons of a job with a worker for one list. The jobs beyond them get no reason.
const COMPARISONS_MAX: usize = 50_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reason {
    AwaitsJobs,
    AwaitsChain,
    AwaitsCheck,
    Limit,
    BalanceLow,
    Price(PriceWait),
    WorkerSilent,
    WaitingForRetry,
    /// The job is offered to workers.
    Offered,
}

/// Why a job that is offered has no worker yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Offer {
    NoWorkers,
    NoWorkerFits,
    NoWorkerAvailable,
    WaitingForResources,
    InAuction,
}

impl Reason {
    /// `None` unless the job is pending. `price_wait` follows from its last bids, and `is_short` from its balance.
    /// `is_limited` says whether it waits for its client's limit, and `is_in_outage` whether it has an [`OutageWait`].
    pub fn of(
        job: &Job,
        now: Timestamp,
        price_wait: Option<PriceWait>,
        is_short: bool,
        is_limited: bool,
        is_in_outage: bool,
    ) -> Option<Self> {
        let is_due = job.next_attempt_at <= now;
        Some(match job.phase(now) {
            Phase::Active | Phase::Ended(_) => return None,
            Phase::Held => Self::AwaitsCheck,
            Phase::AwaitsParents => Self::AwaitsJobs,
            Phase::AwaitsChain => Self::AwaitsChain,
            Phase::Delayed => Self::WaitingForRetry,
            Phase::Disconnected if is_in_outage => Self::WorkerSilent,
            Phase::Open | Phase::AwaitsVotes | Phase::Disconnected if is_due && is_limited => Self::Limit,
            Phase::Open | Phase::AwaitsVotes | Phase::Disconnected if is_due && is_short => Self::BalanceLow,
            Phase::Open | Phase::AwaitsVotes | Phase::Disconnected if is_due && let Some(wait) = price_wait => {
                Self::Price(wait)
            }
            Phase::Disconnected if silent_worker(job, now).is_some() => Self::WorkerSilent,
            Phase::Disconnected if !is_due => Self::WaitingForRetry,
            Phase::Open | Phase::AwaitsVotes | Phase::Disconnected => Self::Offered,
        })
    }

    /// `offer` compares the job with the workers, and is called only if that is needed.
    pub fn code(self, offer: impl FnOnce() -> Option<Offer>) -> Option<&'static str> {
        Some(match self {
            Self::AwaitsJobs => "awaits_jobs",
            Self::AwaitsChain => "awaits_chain",
            Self::AwaitsCheck => "awaits_check",
            Self::Limit => "waiting_for_limit",
            Self::BalanceLow => "balance_low",
            Self::Price(PriceWait::TooLow) => "price_too_low",
            Self::Price(PriceWait::ForCheaperWorker) => "awaits_cheaper_worker",
            Self::WorkerSilent => "worker_silent",
            Self::WaitingForRetry => "waiting_for_retry",
            Self::Offered => match offer()? {
                Offer::NoWorkers => "no_workers",
                Offer::NoWorkerFits => "no_worker_fits",
                Offer::NoWorkerAvailable => "no_worker_available",
                Offer::WaitingForResources => "waiting_for_resources",
                Offer::InAuction => "in_auction",
            },
        })
    }
}

/// The reasons of many jobs. Those with the same requirements are compared with the workers once.
pub struct Reasons<'a> {
    context: &'a Context,
    state: &'a State,
    too_low: &'a PriceWaits,
    now: Timestamp,
    /// `None` until a job needs them.
    workers: Option<Vec<RankedWorker>>,
    by_class: HashMap<Class, Offer>,
    limit_waits: LimitWaits,
    outage_waits: OutageWaits,
}

impl<'a> Reasons<'a> {
    pub fn new(context: &'a Context, state: &'a State, too_low: &'a PriceWaits) -> Self {
        let now = clock::now().max(state.now());
        Self {
            context,
            state,
            too_low,
            now,
            workers: None,
            by_class: HashMap::new(),
            limit_waits: LimitWaits::default(),
            outage_waits: OutageWaits::default(),
        }
    }

    /// `None` unless the job is pending.
    pub fn of(&mut self, job: &Job) -> Option<&'static str> {
        let is_short = self.state.expected_shortage(job).is_some();
        let is_limited = job.needs_attempt() && self.limit_waits.of(self.state, job).is_some();
        let is_in_outage = self.outage_waits.any(self.state, job, self.now);
        let price_wait = self.too_low.get(&job.id).copied();
        Reason::of(job, self.now, price_wait, is_short, is_limited, is_in_outage)?.code(|| self.of_class(job))
    }

    /// The reason of the check that a held job waits for.
    pub fn of_check(&mut self, job: &Job) -> Option<&'static str> {
        self.of(ciro_bodies::checks::awaited_check(self.state, job)?)
    }

    fn of_class(&mut self, job: &Job) -> Option<Offer> {
        let (context, state, class) = (self.context, self.state, class(&job.spec));
        let ranked = |worker: &Arc<_>| (Arc::clone(worker), state.worker_state(worker));
        let workers = self.workers.get_or_insert_with(|| state.expected_workers(self.now).map(ranked).collect());
        if !self.by_class.contains_key(&class) && self.by_class.len() * workers.len().max(100) < COMPARISONS_MAX {
            let leads = ask_leader::leads(&context.client);
            let crowd = Candidates::of(job, workers, &context.heartbeats, &state.places(), |worker| {
                live(context, leads, worker)
            });
            self.by_class.insert(class, offer(job, &crowd, room::is_short(state, job)).0);
        }
        self.by_class.get(&class).copied()
    }
}

/// How prices keep the job waiting, by the bids that this node has seen as leader.
pub fn price_wait_of(context: &Context, job: &Job, now: Timestamp) -> Option<PriceWait> {
    Some(bids::price_wait(job, &bids::heard(context, job)?, now)?.0)
}

/// Gives the amounts if the job's balance cannot pay for it.
pub fn low_balance(state: &State, job: &Job) -> Option<String> {
    let (needed, Balance { available, reserved, .. }) = state.expected_shortage(job)?;
    if let Some(why) = state.vault().standstill(state.now()) {
        return Some(format!("no balance can be used now, because {why}"));
    }
    let coverage = coverage::of_reservation(state, job);
    Some(format!(
        "the job needs {needed} of the balance, which has {available} available and {reserved} reserved{coverage}"
    ))
}

/// Names the offline worker that the job waits for, if there is one.
pub(super) fn silent_worker(job: &Job, now: Timestamp) -> Option<String> {
    let is_last = !job.needs_attempt();
    let attempt = job.held_attempts().find(|it| it.is_disconnected() && (is_last || job.is_in_grace(it, now)))?;
    let (worker, grace) = (attempt.award.worker, job.grace_until(attempt)?);
    let which = if is_last { "the last attempt".to_owned() } else { format!("attempt {}", attempt.number) };
    let until = json_format::time(if is_last { grace.max(attempt.award.lease_until) } else { grace });
    Some(format!(
        "worker {worker}, which has {which}, does not answer; the attempt continues if the worker is back by {until}"
    ))
}

/// Says what the job waits for, if a run of it waits for the end of an outage.
pub(super) fn outage(state: &State, job: &Job, now: Timestamp) -> Option<String> {
    let waits = OutageWaits::default();
    let (attempt, OutageWait { until, has_other_worker }) =
        job.held_attempts().find_map(|it| Some((it, waits.of(state, job, it, now)?)))?;
    let (worker, number, until) = (attempt.award.worker, attempt.number, json_format::time(until));
    let silence = format!("worker {worker}, which has attempt {number}, does not answer");
    Some(match has_other_worker {
        true => format!("{silence}; the attempt continues if the worker is back by {until}"),
        false if !job.may_start_again() => format!(
            "{silence}, and the job is not resumable; it waits for that worker, at most until {until}. Its last save \
             can be fetched now. Cancel the job only to give up the work since then"
        ),
        false => format!(
            "{silence}, and no other worker that could run the job is online; the attempt waits for either, at most \
             until {until}"
        ),
    })
}

/// `lacks_room` is that of [`room::is_short`].
pub(super) fn offer(job: &Job, workers: &Candidates, lacks_room: bool) -> (Offer, String) {
    let Candidates { known, fitting, eligible, paused, not_ready, .. } = *workers;
    if known == 0 {
        return (Offer::NoWorkers, "no worker is registered".to_owned());
    }
    let all = counted(known, "worker");
    let none = if known == 1 { "no worker".to_owned() } else { format!("none of {all}") };
    if fitting == 0 && !job.attempts.is_empty() {
        let detail = format!("{none} meets the job's requirements without already having a run of it");
        return (Offer::NoWorkerFits, detail);
    }
    if fitting == 0 {
        let cause = workers.cause.as_ref().map(|cause| format!(": {cause}")).unwrap_or_default();
        return (Offer::NoWorkerFits, format!("{none} meets the job's requirements{cause}"));
    }
    if eligible == 0 {
        let counts = [(not_ready, "not ready"), (paused, "paused after failures or by the owner")];
        let causes = counts.iter().filter(|(count, _)| *count > 0).map(|(count, cause)| format!("; {cause}: {count}"));
        let no_place = workers
            .no_place
            .map(|why| format!("; the job needs a trusted worker, and a stranger has no place because {why}"));
        let causes: String = causes.chain(no_place).chain([absences::clause(&workers.absent)]).collect();
        let fit = format!("{fitting} of {} the job's requirements", counted_as(known, "worker meets", "workers meet"));
        return (Offer::NoWorkerAvailable, format!("{fit}, but none of them can take a job now{causes}"));
    }
    let asked = job.redundancy();
    if job.attempts.is_empty() && eligible < asked {
        let detail =
            format!("the job needs {asked} workers at the same time, but only {eligible} of {known} can run it now");
        return (Offer::NoWorkerAvailable, detail);
    }
    if lacks_room {
        return (Offer::WaitingForResources, "other jobs have reserved the resources that this job needs".to_owned());
    }
    (Offer::InAuction, format!("{eligible} of {all} may bid"))
}
