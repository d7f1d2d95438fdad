//! Plans and closes the rounds of the market.
//!
//! In a *round*, the leader announces some waiting jobs to some workers, and these answer with bids.
//! [`RoundPlanner::plan`] chooses the jobs and the workers, and [`RoundPlanner::close`] turns the bids into awards.
//! Both follow the numbered steps under "A round" in `docs/internals/scheduling.md`.
//!
//! Invariants
//!
//! * Nothing here reads a clock or sends a message. [`crate::market`] does that.
//! * The planner's memory is not in the log. A new leader starts without it, and loses no job by that.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ciro_base::soft_state::Refused;
use ciro_base::wire::proto::mesh::v1 as proto;
use ciro_domain::jobs::outage_wait::OutageWaits;
use ciro_domain::market::auction::{Bid, Win};
use ciro_domain::workers::matching::class;
use ciro_domain::{Job, State, Timestamp, Worker, WorkerId};

use super::attendance::Attendance;
use super::backfill::Backfill;
use super::backoffs::Backoffs;
use super::bid_signatures;
use super::fanout::{CongestionWindow, Recipients, ResponseRate};
use super::far_bids::{self, Reservations};
use super::fleet::{FEW, Fleet, News, Outside};
use super::going_price::Survey;
use super::newcomers::NewcomerTrials;
use super::pending_awards::PendingAwards;
use super::preemption::{Preemptions, Search};
use super::price_notes;
use super::purses::Purses;
use super::redundancy::RedundancyGate;
use super::room::FreeWorker;
use super::round::{Round, kinds, runs_any};
use super::scan::{Picked, Scan, ScanInput};
use super::shortlist::Shortlist;
use super::sieve::{Memory, Sifted, sift};
use super::tailoring::Tailor;
use super::vetting::Vetting;
use super::waiting::{Awaited, Passes};
use super::waiting_slots::{Offers, is_queue_long};

/// A round names this many jobs for each free slot, because more choice makes better matches.
const JOBS_PER_SLOT: usize = 2;

/// After this many rounds without a valid bid, about ten seconds, a job has no use for the workers that have room.
const UNWANTED_ROUNDS: u32 = 8;

/// What the planner needs to know besides the replicated state.
pub(crate) struct PlannerInput<'a> {
    /// The leader's own clock.
    pub now: Instant,
    /// The log's clock.
    pub at: Timestamp,
    /// The workers that send heartbeats and answer announcements.
    pub fresh: &'a Attendance,
    /// The awards of earlier rounds that are not committed yet.
    pub pending_awards: &'a PendingAwards,
    /// A worker is offline after this time without a heartbeat.
    pub offline_after: Duration,
    /// The most jobs that one announcement may name.
    pub announced_max: usize,
    /// Whether this leader has a connection to a worker.
    pub connected: &'a dyn Fn(WorkerId) -> bool,
    /// Whether a worker's round trip is too long for a round to wait for it.
    pub is_far: &'a dyn Fn(WorkerId) -> bool,
    /// Whether the process of an offline worker is known to have ended.
    pub has_ended: &'a dyn Fn(WorkerId) -> bool,
    /// The rules by which a job waits for its offline worker.
    pub outage_waits: OutageWaits,
}

impl PlannerInput<'_> {
    /// Whether a job waits for something that a round cannot give it: the commit of its award, a far worker's bid, the
    /// return of its offline worker, or money.
    fn waits_for_something_else(&self, state: &State, job: &Job) -> bool {
        let has_all_attempts = job.attempts.len() >= job.attempts_max();
        self.pending_awards.holds(state, job.id)
            || job.waits_for_worker(self.at, self.has_ended)
            || (has_all_attempts && self.outage_waits.any(state, job, self.at))
            || state.awaits_money(job, self.at)
    }
}

type FreeWorkers = BTreeMap<WorkerId, FreeWorker>;

/// What the leader remembers from one round to the next.
#[derive(Default)]
pub(crate) struct RoundPlanner {
    /// The workers that accept jobs, with their free slots and resources.
    pub(super) fleet: Fleet,
    /// When workers have stopped accepting jobs, if that was a moment ago. Only a small fleet keeps this.
    left_at: BTreeMap<WorkerId, Instant>,
    /// The slots in which busy workers offer to queue short jobs.
    pub offers: Offers,
    /// The workers that are set aside for large jobs.
    pub backfill: Backfill,
    /// The jobs that are being stopped to make room for others.
    pub preemptions: Preemptions,

    /// The position of the scan in the queue.
    scan: Scan,
    /// The jobs that found no bidder, and when each is announced again.
    pub backoffs: Backoffs,
    /// How often a worker had room for a job and did not take it.
    passes: Passes,
    /// Whether the last scan found more jobs than the free workers have use for, in a long queue.
    pub has_backlog: bool,
    /// Why the last scan has passed over jobs.
    pub refused: Vec<Refused>,

    /// The workers' prices, speeds, failures and files.
    pub(super) memory: Memory,
    /// When the next job goes to a new worker, as its trial.
    trials: NewcomerTrials,
    /// The log's clock at this leader's first plan.
    leads_since: Option<Timestamp>,

    /// Limits the size of rounds while answers come late.
    congestion_window: CongestionWindow,
    /// Decides whether each worker hears only of the jobs that it can win.
    pub(super) tailor: Tailor,
}

impl RoundPlanner {
    /// Plans the next round.
    pub fn plan(&mut self, state: &State, input: &PlannerInput<'_>) -> Round {
        // 1. Catch up with the workers and the log. The vetting says which workers may win which jobs.
        let mut vetting = self.update_fleet(state, input);
        self.update_memory(state, input);

        // 2. Make room for jobs that fit on no worker.
        self.advance_preemptions(state, input);

        // 3. Pick the jobs.
        let picked = self.pick_jobs(state, input, &mut vetting);

        // 4. Pick the workers.
        let mut workers = self.pick_workers(state, input, &picked, &vetting);

        // 5. Set workers aside for large jobs that the picked ones would overtake.
        self.set_workers_aside(state, input, &picked, &mut workers);

        // 6. Estimate the prices, and address the announcement.
        let mut round = self.new_round(state, input.at, picked.jobs, workers, vetting);
        round.involved = workers_of_redundant_jobs(state, &round.jobs);
        round.asked = self.recipients(&round, input);
        self.tailor.tailor(&mut round, state, input.connected);
        round
    }

    /// Picks the winners of a round. `blame` is called with each worker that did not sign its bids.
    pub fn close(
        &mut self,
        round: &mut Round,
        bids: Vec<Bid>,
        answers: &BTreeMap<WorkerId, proto::Bids>,
        response_rate: ResponseRate,
        now: Instant,
        blame: &mut dyn FnMut(WorkerId),
    ) -> (Vec<Win>, Sifted) {
        // 7. Learn the workers' prices from their bids.
        price_notes::note(round, &bids, answers, &mut self.memory.prices, &self.memory.record);

        // 8. Refuse the bids that a rule keeps out.
        let mut sifted = sift(round, &self.memory, &mut self.trials, bids, now);

        // 9. Hold the auction among the other bids.
        let mut wins = bid_signatures::award(round, &mut sifted, answers, blame);
        note_refused_bids_in_evidence(&mut wins, &sifted);

        // 10. Remember the winners, and put off the jobs that nobody has won.
        self.memory.note_awards(round, &wins, now);
        price_notes::note_waits(round, &sifted.waits, &wins, &mut self.memory.prices);
        if !self.fleet.is_small() {
            self.trials.awards += wins.len();
        }
        self.passes.count(round, answers, &sifted.kept, &wins);
        self.backoffs.update(round, &self.fleet, (&sifted.kept, &wins), response_rate, now);
        self.backoffs.await_others(&sifted, now, round.at);
        (wins, sifted)
    }

    /// The jobs that must wait for one of the `awaited` far workers. `bids` include the bids that are expected of those.
    pub fn reserve(&self, round: &Round, bids: Vec<Bid>, awaited: &BTreeSet<WorkerId>, now: Instant) -> Reservations {
        let kept = self.sift_without_effect(round, bids, now);
        far_bids::reserve(round, &kept, awaited)
    }

    /// Records how well a round with this many jobs was answered.
    pub fn learn(&mut self, jobs: usize, response_rate: ResponseRate) {
        self.congestion_window.learn(jobs, response_rate);
    }

    /// The slots, free or taken, of all near workers that accept jobs.
    pub fn slots(&self) -> u32 {
        self.fleet.near_slots()
    }

    /// Reads again the workers that may have changed.
    fn update_fleet(&mut self, state: &State, input: &PlannerInput<'_>) -> Vetting {
        let mut changed = std::mem::take(&mut self.offers.changed);
        changed.extend(&input.fresh.changed);
        changed.extend(self.backfill.workers().values());
        changed.extend(self.preemptions.workers().values());

        let taken = input.pending_awards.taken_or_reserved(state);
        let outside = Outside {
            attends: &|worker| input.fresh.includes(worker),
            is_far: input.is_far,
            waiting_slots: &|worker| self.offers.of(worker),
            taken: &taken,
        };
        let News { with_more_room, joined, left } = self.fleet.update(state, changed, &outside);

        if !with_more_room.is_empty() {
            self.backoffs.note_more_room();
        }
        self.scan.classes.with_new_room.extend(with_more_room);
        for worker in &left {
            self.offers.withdraw(*worker);
        }
        if self.fleet.is_small() {
            self.end_backoffs_for_new_workers(&joined, &left, input);
        }
        self.fleet.vetting(state, &taken)
    }

    /// A new worker may want the jobs that the others did not. One that returns after a moment is not new.
    fn end_backoffs_for_new_workers(&mut self, joined: &[WorkerId], left: &[WorkerId], input: &PlannerInput<'_>) {
        self.left_at.retain(|_, left_at| input.now.saturating_duration_since(*left_at) <= input.offline_after);
        if joined.iter().any(|worker| !self.left_at.contains_key(worker)) {
            self.backoffs.by_job.clear();
        }
        for worker in left {
            self.left_at.insert(*worker, input.now);
        }
    }

    /// Forgets the jobs that no longer wait, and reads how attempts have ended.
    fn update_memory(&mut self, state: &State, input: &PlannerInput<'_>) {
        self.leads_since.get_or_insert(input.at);
        self.passes.forget(state);
        self.backoffs.forget(state, input.now);
        self.backfill.review(state, &mut self.fleet, &self.backoffs, (input.now, input.at));
        self.memory.record.follow(state, input.at);
    }

    fn advance_preemptions(&mut self, state: &State, input: &PlannerInput<'_>) {
        self.preemptions.review(state, &self.fleet, input.now);

        // A preemption is ordered only if the waiting job would win the room with the bid that the worker has named.
        for (job, worker, bid) in self.preemptions.offers(state) {
            let would_win = self.would_win(state, input, job, worker, bid.clone());
            self.preemptions.decide(state, &bid, would_win, input.now);
        }

        // The search for new preemptions must not use the room that the earlier ones are making.
        self.preemptions.keep_room(&mut self.fleet, input.at);
        let search = Search {
            fleet: &self.fleet,
            backfill: &self.backfill,
            lacks_room: &|job| lacks_only_room(state, input, &self.fleet, &self.backoffs, job),
            now: input.now,
            at: input.at,
        };
        self.preemptions.search(state, &search);

        // The room of the preemptions that have just begun is kept from the round's other jobs too.
        self.preemptions.keep_room(&mut self.fleet, input.at);
    }

    /// Whether a round with only this job, worker and bid would make an award.
    fn would_win(&self, state: &State, input: &PlannerInput<'_>, job: Arc<Job>, worker: FreeWorker, bid: Bid) -> bool {
        let taken = input.pending_awards.taken_or_reserved(state);
        let mut vetting = self.fleet.vetting(state, &taken);
        let awaited = Awaited::new(state, &self.fleet, &vetting, &self.passes, &self.memory.record.streaks, input.at);
        if let Some(limit) = awaited.limit(&job) {
            vetting.limits.insert(job.id, limit);
        }

        let workers = FreeWorkers::from([(bid.worker, worker)]);
        let round = self.new_round(state, input.at, vec![job], workers, vetting);
        let kept = self.sift_without_effect(&round, vec![bid], input.now);
        !round.award(&kept).wins.is_empty()
    }

    /// The bids that would enter the auction. No new worker's trial is used up.
    fn sift_without_effect(&self, round: &Round, bids: Vec<Bid>, now: Instant) -> Vec<Bid> {
        sift(round, &self.memory, &mut self.trials.clone(), bids, now).kept
    }

    /// Picks the first jobs of the queue that fit on a free worker.
    ///
    /// A job does not take every free worker. For example, one that has failed on a worker waits for another, even if that
    /// is busy. [`Awaited`] finds the best worker that each job can wait for, and the `vetting` keeps worse ones out.
    fn pick_jobs<'a>(&mut self, state: &'a State, input: &PlannerInput<'_>, vetting: &mut Vetting) -> Picked<'a> {
        let jobs_max = self.jobs_max(input);
        let awaited = Awaited::new(state, &self.fleet, vetting, &self.passes, &self.memory.record.streaks, input.at);
        let scan_input = ScanInput {
            awaited: &awaited,
            backoffs: &self.backoffs,
            is_taken: &|job| input.waits_for_something_else(state, job),
            jobs_max,
            now: input.now,
            at: input.at,
        };
        let mut picked = self.scan.pick(state, &scan_input);

        // A job for which a preemption has made room goes first.
        for job in self.preemptions.with_room(state) {
            if !input.waits_for_something_else(state, job) {
                picked.jobs.retain(|other| other.id != job.id);
                picked.jobs.insert(0, Arc::clone(job));
            }
        }
        picked.jobs.truncate(input.announced_max);

        self.has_backlog = picked.jobs.len() >= jobs_max && is_queue_long(state);
        self.refused = awaited.refused.take();
        // For each job that waits for a better worker, the round keeps the worst one that the job still accepts.
        vetting.limits = picked.jobs.iter().filter_map(|job| Some((job.id, awaited.limit(job)?))).collect();
        picked
    }

    /// The number of jobs that the free workers have use for, and that a round may name.
    fn jobs_max(&self, input: &PlannerInput<'_>) -> usize {
        let allowed = input.announced_max.min(self.congestion_window.jobs());
        let mut wanted = 0;
        for worker in self.fleet.free.values().take(allowed) {
            wanted += worker.room as usize * JOBS_PER_SLOT + worker.free_waiting_slots() as usize;
        }
        wanted.min(allowed)
    }

    /// Picks all free workers if they are few, and otherwise a shortlist.
    fn pick_workers(
        &mut self,
        state: &State,
        input: &PlannerInput<'_>,
        picked: &Picked<'_>,
        vetting: &Vetting,
    ) -> FreeWorkers {
        let jobs = &picked.jobs;
        self.fleet.pool(&picked.classes, input.now);
        self.memory.holders.note_parents(state, jobs, input.at, input.now);

        let first_workers = self.fleet.free.iter().take(FEW);
        if self.fleet.free.len() <= FEW || jobs.is_empty() {
            return first_workers.map(|(id, worker)| (*id, worker.clone())).collect();
        }

        let mean_free_slots = first_workers.map(|(_, worker)| worker.room as usize).sum::<usize>() / FEW;
        let length = self.congestion_window.asked(jobs.len(), mean_free_slots);
        let searches = jobs.iter().map(|job| (job.id, self.backoffs.search(job, &self.fleet))).collect();
        let mut shortlist = Shortlist {
            state,
            at: input.at,
            vetting,
            holders: &self.memory.holders,
            connected: input.connected,
            workers: BTreeMap::new(),
        };
        shortlist.fill(&mut self.fleet, jobs, length, &searches);
        shortlist.workers
    }

    fn set_workers_aside(
        &mut self,
        state: &State,
        input: &PlannerInput<'_>,
        picked: &Picked<'_>,
        workers: &mut FreeWorkers,
    ) {
        let has_large_jobs = picked.classes.iter().any(|(_, example)| example.spec.needs_more_than_a_slot());
        if !has_large_jobs || picked.jobs.is_empty() {
            return;
        }
        let mut redundancy = RedundancyGate::among(&self.fleet);
        let is_ready = |job: &Job| !input.waits_for_something_else(state, job) && redundancy.may_go_on(job);
        self.backfill.protect(state, &picked.jobs, workers, (input.now, input.at), is_ready);
    }

    /// A round with its jobs' going prices and its clients' balances. It is not addressed to anybody yet.
    fn new_round(
        &self,
        state: &State,
        at: Timestamp,
        jobs: Vec<Arc<Job>>,
        free_workers: FreeWorkers,
        vetting: Vetting,
    ) -> Round {
        let survey = Survey {
            state,
            fleet: &self.fleet,
            vetting: &vetting,
            memory: &self.memory.prices,
            record: &self.memory.record,
            at,
            leads_since: self.leads_since.unwrap_or(at),
        };
        let groups = survey.groups(&jobs, free_workers.keys().copied());
        let purses = Purses::of(state, &jobs);
        Round { at, jobs, free_workers, involved: vec![], asked: Recipients::default(), vetting, groups, purses }
    }

    /// The round's workers that run one of its job types.
    fn recipients(&self, round: &Round, input: &PlannerInput<'_>) -> Recipients {
        let kinds = kinds(&round.jobs);
        let bidders = round.free_workers.values().filter(|free| runs_any(&free.worker, &kinds));
        let bidders = bidders.map(|free| free.worker.id).collect();
        let rounds_without_bids = round.jobs.iter().map(|job| self.backoffs.rounds_without_bids(job)).max();
        Recipients::among(bidders, input.connected, self.fleet.len(), rounds_without_bids.unwrap_or(0))
    }
}

/// Whether a job is ready to start, but no worker that wants it has room.
fn lacks_only_room(state: &State, input: &PlannerInput<'_>, fleet: &Fleet, backoffs: &Backoffs, job: &Job) -> bool {
    if input.waits_for_something_else(state, job) || !RedundancyGate::among(fleet).may_go_on(job) {
        return false;
    }
    if backoffs.rounds_without_bids(job) >= UNWANTED_ROUNDS {
        return true;
    }
    let mut free_workers = fleet.free_for(class(&job.spec));
    !free_workers.any(|worker| worker.suits(job, input.at) && worker.has_room_for(job, input.at))
}

/// The workers that run or have run one of the redundant jobs. The auction spreads a job's other attempts away from them.
fn workers_of_redundant_jobs(state: &State, jobs: &[Arc<Job>]) -> Vec<Arc<Worker>> {
    let attempts = jobs.iter().filter(|job| job.redundancy() > 1).flat_map(|job| &job.attempts);
    attempts.filter_map(|attempt| state.worker(attempt.award.worker)).cloned().collect()
}

/// Records in each award how many bids for its job were refused in favour of other workers, and the first reason.
fn note_refused_bids_in_evidence(wins: &mut [Win], sifted: &Sifted) {
    let mut evidence_by_job: BTreeMap<_, _> = wins.iter_mut().map(|win| (win.job, &mut win.evidence)).collect();
    for (bid, reason) in &sifted.refused {
        if reason.compares_offers()
            && let Some(evidence) = evidence_by_job.get_mut(&bid.job)
        {
            evidence.left_out = evidence.left_out.saturating_add(1);
            evidence.left_out_for.get_or_insert(*reason);
        }
    }
}

#[cfg(test)]
mod tests;
