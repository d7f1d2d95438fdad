//! Makes room for an ordinary job that fits on no worker, by preempting jobs that have passed their clients' limits.
//!
//! 1. A search finds a worker, and the [`victims`] on it.
//! 2. The leader asks that worker what it would bid, and tries a round with that bid.
//! 3. If the job would win, the leader repeats an order until the victims have ended. The worker saves them first.
//! 4. The job wins the room in an ordinary round. From the first step on, no other job gets that room.
//!
//! Invariants
//!
//! * A worker has one preemption at a time, and a job preempts once on each worker.
//! * Nothing here is in the log. A worker stops nothing for an order that is no longer repeated, and a new leader
//!   searches again before its first round.

mod victims;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ciro_base::wire;
use ciro_base::wire::proto::mesh::v1 as proto;
use ciro_domain::jobs::resources::Room;
use ciro_domain::market::auction::Bid;
use ciro_domain::money::ledger::Funding;
use ciro_domain::{Job, JobId, Price, State, Timestamp, WorkerId};
use tracing::{debug, info};

use super::backfill::{Backfill, PATIENCE};
use super::fleet::Fleet;
use super::room::{FreeWorker, SetAside};
use super::round::{JobDetails, parse_bid};
use victims::{Candidates, Victim};

const SEARCH_EVERY: Duration = Duration::from_secs(1);
const ORDER_EVERY: Duration = Duration::from_secs(1);

/// How long a job leaves a worker alone that has refused it, or could not save.
const REST: Duration = Duration::from_secs(60);

/// Most preemptions at a time, and most waiting jobs that a search considers.
const JOBS_MAX: usize = 64;

/// Most jobs and queues that a search examines.
const LOOKS_MAX: usize = 4_096;

#[derive(Default)]
pub(crate) struct Preemptions {
    /// A job is not preempted before it has run this long.
    pub protected_for: Duration,
    by_worker: BTreeMap<WorkerId, Preemption>,
    /// Until when a job may not preempt on a worker. `None`: it has done so.
    barred: BTreeMap<(JobId, WorkerId), Option<Instant>>,
    next_search: Option<Instant>,
    requests: u64,
}

struct Preemption {
    job: Arc<Job>,
    /// Those that still run.
    victims: Vec<Victim>,
    step: Step,
    /// Set once the preemption is ordered: the part of a balance that the award will need.
    needed: Option<Price>,
}

enum Step {
    /// The next request is due then.
    Send(Instant),
    /// The request with this number is under way.
    Sent(u64),
    Offered(Bid),
    /// The worker has refused, or could not save.
    Refused,
    /// The victims have been gone since then.
    Free(Instant),
}

/// A question or an order for a worker.
pub(crate) struct Request {
    pub worker: WorkerId,
    pub number: u64,
    pub body: proto::Preempt,
}

pub(crate) struct Answer {
    pub worker: WorkerId,
    pub number: u64,
    /// `None` if the worker has not answered.
    pub reply: Option<proto::PreemptReply>,
    pub rtt_us: Option<u32>,
}

/// What a search knows besides the state.
pub(super) struct Search<'a> {
    pub fleet: &'a Fleet,
    pub backfill: &'a Backfill,
    /// Whether a job waits for nothing but room.
    pub lacks_room: &'a dyn Fn(&Job) -> bool,
    pub now: Instant,
    pub at: Timestamp,
}

impl Preemptions {
    /// The worker on which room is made for each job.
    pub fn workers(&self) -> BTreeMap<JobId, WorkerId> {
        self.by_worker.iter().map(|(worker, it)| (it.job.id, *worker)).collect()
    }

    /// Like [`Self::workers`], without those that are only asked.
    pub fn ordered(&self) -> BTreeMap<JobId, WorkerId> {
        self.by_worker.iter().filter(|(_, it)| it.needed.is_some()).map(|(worker, it)| (it.job.id, *worker)).collect()
    }

    /// The jobs whose room is free.
    pub(super) fn with_room<'a>(&'a self, state: &'a State) -> impl Iterator<Item = &'a Arc<Job>> {
        self.by_worker.values().filter(|it| matches!(it.step, Step::Free(_))).filter_map(|it| it.waiting_job(state))
    }

    /// Ends the preemptions that have served their purpose, or cannot.
    pub(super) fn review(&mut self, state: &State, fleet: &Fleet, now: Instant) {
        let is_unfinished = |job| state.job(job).is_some_and(|job| !job.state.is_final());
        self.barred.retain(|(job, _), until| until.map_or_else(|| is_unfinished(*job), |until| until > now));
        for (worker, mut it) in std::mem::take(&mut self.by_worker) {
            it.victims.retain(|victim| victim.is_running(state));
            if it.victims.is_empty() && !matches!(it.step, Step::Free(_)) {
                it.step = Step::Free(now);
                self.barred.extend(it.needed.map(|_| ((it.job.id, worker), None)));
            }
            let is_wanted = it.waiting_job(state).is_some() && fleet.able(worker).is_some();
            match it.step {
                Step::Refused => _ = self.barred.insert((it.job.id, worker), Some(now + REST)),
                Step::Free(since) if now >= since + PATIENCE => {}
                _ if is_wanted => _ = self.by_worker.insert(worker, it),
                _ => {}
            }
        }
    }

    /// Begins preemptions for the first waiting jobs that need one.
    pub(super) fn search(&mut self, state: &State, search: &Search<'_>) {
        let Search { fleet, backfill, lacks_room, now, at } = *search;
        if !state.share_rules().has_limits() || self.next_search.is_some_and(|due| now < due) {
            return;
        }
        self.next_search = Some(now + SEARCH_EVERY);
        let leaving = self.by_worker.values().flat_map(|it| &it.victims);
        let Some(mut candidates) = Candidates::of(state, leaving, self.protected_for, at) else { return };
        let may_preempt = |class, job: &Job| {
            job.spec.claim().is_some() && !job.spec.is_preemptible() && state.funding(class, job, at) == Funding::Enough
        };
        let served = self.workers();
        let needs_preemption = |job: &Job| !served.contains_key(&job.id) && lacks_room(job);
        for job in state.serving(at, may_preempt, needs_preemption).within(LOOKS_MAX).take(JOBS_MAX - served.len()) {
            let is_possible = |worker| {
                !self.by_worker.contains_key(&worker)
                    && !self.barred.contains_key(&(job.id, worker))
                    && !backfill.keeps_from(worker, job)
            };
            let Some((worker, victims)) = candidates.take(job, fleet, is_possible) else { continue };
            let preemption = Preemption { job: Arc::clone(job), victims, step: Step::Send(now), needed: None };
            self.by_worker.insert(worker, preemption);
        }
    }

    /// Marks in the fleet the room that is kept.
    pub(super) fn keep_room(&self, fleet: &mut Fleet, at: Timestamp) {
        for (worker, it) in &self.by_worker {
            let Some(free) = fleet.free.get_mut(worker) else { continue };
            let room = free.free().plus(it.room());
            let spare = room.minus(it.job.spec.room_needed(&free.worker.capabilities, room.resources.gpus));
            free.set_aside = Some(SetAside::kept_for(it.job.id, spare, at));
        }
    }

    /// The bids that must be tried, each with its job, and its worker as it would be without the victims.
    pub(super) fn offers(&self, state: &State) -> Vec<(Arc<Job>, FreeWorker, Bid)> {
        let offer = |it: &Preemption| {
            let Step::Offered(bid) = &it.step else { return None };
            let mut free = FreeWorker::of(state, state.worker(bid.worker)?, Room::default());
            free.release(it.room());
            Some((Arc::clone(&it.job), free, bid.clone()))
        };
        self.by_worker.values().filter_map(offer).collect()
    }

    /// Orders a preemption if the job would win with this bid, and can pay for it beside the others of its client.
    pub(super) fn decide(&mut self, state: &State, bid: &Bid, would_win: bool, now: Instant) {
        let Some(job) = self.by_worker.get(&bid.worker).map(|it| Arc::clone(&it.job)) else { return };
        let needed = job.needed_for_award(bid.price, true);
        let others = self.by_worker.values().filter(|it| it.job.spec.reserves_from() == job.spec.reserves_from());
        let in_all: Price = others.filter_map(|it| it.needed).chain([needed]).sum();
        let can_pay = job.spec.reserves_from().is_none_or(|client| in_all <= state.spendable(client));
        let Some(it) = self.by_worker.get_mut(&bid.worker) else { return };
        if would_win && can_pay {
            info!(job = %job.id, worker = %bid.worker, jobs = it.victims.len(), "preempting");
            (it.step, it.needed) = (Step::Send(now), Some(needed));
        } else {
            debug!(job = %job.id, worker = %bid.worker, would_win, can_pay, "not preempting");
            it.step = Step::Refused;
        }
    }

    /// The requests that are due. Each must get its [`Answer`].
    pub fn requests(&mut self, state: &State, now: Instant, at: Timestamp) -> Vec<Request> {
        let mut requests = Vec::new();
        for (&worker, it) in &mut self.by_worker {
            if !matches!(it.step, Step::Send(due) if due <= now) || it.waiting_job(state).is_none() {
                continue;
            }
            self.requests += 1;
            it.step = Step::Sent(self.requests);
            let body = proto::Preempt {
                waiting: Some(JobDetails::of(state, &it.job).announced(&it.job, at)),
                attempts: it.victims.iter().map(|victim| wire::attempt_ref(victim.job.id, victim.attempt)).collect(),
                is_order: it.needed.is_some(),
            };
            requests.push(Request { worker, number: self.requests, body });
        }
        requests
    }

    pub fn receive(&mut self, Answer { worker, number, reply, rtt_us }: Answer, now: Instant) {
        let is_awaited = |it: &&mut Preemption| matches!(it.step, Step::Sent(sent) if sent == number);
        let Some(it) = self.by_worker.get_mut(&worker).filter(is_awaited) else { return };
        let has_objection = reply.as_ref().is_some_and(|it| it.refusal.is_some() || !it.unsaved.is_empty());
        let bid = reply.and_then(|reply| parse_bid(&reply.bid?, worker, 0, rtt_us));
        it.step = match bid.filter(|bid| (bid.job, bid.attempt) == (it.job.id, it.job.attempt + 1)) {
            _ if has_objection => Step::Refused,
            _ if it.needed.is_some() => Step::Send(now + ORDER_EVERY),
            Some(bid) => Step::Offered(bid),
            None => Step::Refused,
        };
    }
}

impl Preemption {
    /// `None` if the job has started or ended, or waits for its limit.
    fn waiting_job<'a>(&self, state: &'a State) -> Option<&'a Arc<Job>> {
        let job = state.job(self.job.id).filter(|job| job.needs_attempt() && job.attempt == self.job.attempt);
        job.filter(|job| state.limit_wait(job).is_none())
    }

    /// The room that the victims take.
    fn room(&self) -> Room {
        self.victims.iter().map(|victim| victim.job.spec.room_taken()).fold(Room::default(), Room::plus)
    }
}
