//! Plans the market's rounds: which jobs a round names, which workers it asks, and who wins.
//!
//! Pure logic without a clock; [`crate::market`] does the waiting and sending. What is
//! remembered between rounds only avoids repetition: a new leader starts without it.
//!
//! A round names at most [`JOBS_PER_SLOT`] jobs per free slot and one per free waiting slot, in the order of the queue.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ciro_base::soft_state::Refused;
use ciro_base::wire::proto::mesh::v1 as proto;
use ciro_domain::jobs::outage_wait::OutageWaits;
use ciro_domain::market::auction::{Bid, Win};
use ciro_domain::workers::matching::class;
use ciro_domain::{Job, State, Timestamp, WorkerId};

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

/// Jobs that are announced per free slot; more choice makes better matches.
const JOBS_PER_SLOT: usize = 2;

/// After this many rounds without a valid bid, about ten seconds, a job has no use for the workers that have room.
const UNWANTED_ROUNDS: u32 = 8;

/// Input of the planner besides the state.
pub(crate) struct PlannerInput<'a> {
    pub now: Instant,
    /// The log's clock.
    pub at: Timestamp,
    pub fresh: &'a Attendance,
    pub pending_awards: &'a PendingAwards,
    pub offline_after: Duration,
    pub announced_max: usize,
    /// Whether this leader has a connection to a worker.
    pub connected: &'a dyn Fn(WorkerId) -> bool,
    pub is_far: &'a dyn Fn(WorkerId) -> bool,
    /// Whether the process of an offline worker is known to have ended.
    pub has_ended: &'a dyn Fn(WorkerId) -> bool,
    pub outage_waits: OutageWaits,
}

impl PlannerInput<'_> {
    /// Whether an award of the job is under way, or the job waits for a bid, for its offline worker or for money.
    fn is_taken(&self, state: &State, job: &Job) -> bool {
        self.pending_awards.holds(state, job.id)
            || job.waits_for_worker(self.at, self.has_ended)
            || (job.runs.len() >= job.runs_max() && self.outage_waits.any(state, job, self.at))
            || state.awaits_money(job, self.at)
    }
}

#[derive(Default)]
pub(crate) struct RoundPlanner {
    scan: Scan,
    pub backoffs: Backoffs,
    pub(super) fleet: Fleet,
    /// In a small fleet, the workers that have ceased to accept jobs a moment ago.
    left_at: BTreeMap<WorkerId, Instant>,
    /// Whether the last scan found more jobs than the free workers have use for, in a long queue.
    pub has_backlog: bool,
    pub backfill: Backfill,
    pub preemptions: Preemptions,
    pub offers: Offers,
    trials: NewcomerTrials,
    passes: Passes,
    pub(super) memory: Memory,
    /// Why the last scan has passed over jobs.
    pub refused: Vec<Refused>,
    first_plan_at: Option<Timestamp>,
    pub(super) tailor: Tailor,

    congestion_window: CongestionWindow,
}

impl RoundPlanner {
    /// Plans the next round.
    pub fn plan(&mut self, state: &State, input: &PlannerInput<'_>) -> Round {
        let (now, at) = (input.now, input.at);
        let mut vetting = self.update_fleet(state, input);
        self.passes.forget(state);
        self.backoffs.forget(state, now);
        self.backfill.review(state, &mut self.fleet, &self.backoffs, (now, at));
        self.memory.record.follow(state, at);
        self.first_plan_at.get_or_insert(at);
        self.preempt(state, input);
        let awaited = &Awaited::new(state, &self.fleet, &vetting, &self.passes, &self.memory.record.streaks, at);
        let is_taken = &|job: &Job| input.is_taken(state, job);
        let jobs_max = self.jobs_max(input);
        let scan_input = ScanInput { awaited, backoffs: &self.backoffs, is_taken, jobs_max, now, at };
        let Picked { mut jobs, classes } = self.scan.pick(state, &scan_input);
        for job in self.preemptions.with_room(state).filter(|job| !is_taken(job)) {
            jobs.retain(|other| other.id != job.id);
            jobs.insert(0, Arc::clone(job));
        }
        jobs.truncate(input.announced_max);
        self.has_backlog = jobs.len() >= jobs_max && is_queue_long(state);
        self.refused = awaited.refused.take();
        vetting.limits = jobs.iter().filter_map(|job| Some((job.id, awaited.limit(job)?))).collect();
        let has_large = classes.iter().any(|(_, example)| example.spec.needs_more_than_a_slot());
        self.fleet.pool(classes, now);
        self.memory.holders.note_parents(state, &jobs, at, now);
        let mut free_workers = self.shortlist(state, &jobs, &vetting, input);
        if has_large && !jobs.is_empty() {
            let mut gate = RedundancyGate::among(&self.fleet);
            let is_open = |job: &Job| !input.is_taken(state, job) && gate.may_go_on(job);
            self.backfill.protect(state, &jobs, &mut free_workers, (now, at), is_open);
        }
        let rounds_without_bids = jobs.iter().map(|job| self.backoffs.rounds_without_bids(job)).max().unwrap_or(0);
        let kinds = kinds(&jobs);
        let bidders = free_workers.values().filter(|free| runs_any(&free.worker, &kinds)).map(|free| free.worker.id);
        let asked = Recipients::among(bidders.collect(), input.connected, self.fleet.len(), rounds_without_bids);
        let compared = jobs.iter().filter(|job| job.redundancy() > 1).flat_map(|job| &job.runs);
        let involved = compared.filter_map(|run| state.worker(run.award.worker).cloned()).collect();
        let mut round = Round { involved, asked, ..self.round_of(state, at, jobs, free_workers, vetting) };
        self.tailor.tailor(&mut round, state, input.connected);
        round
    }

    fn round_of(
        &self,
        state: &State,
        at: Timestamp,
        jobs: Vec<Arc<Job>>,
        free_workers: BTreeMap<WorkerId, FreeWorker>,
        vetting: Vetting,
    ) -> Round {
        let leads_since = self.first_plan_at.unwrap_or(at);
        let (fleet, memory, record) = (&self.fleet, &self.memory.prices, &self.memory.record);
        let survey = Survey { state, fleet, vetting: &vetting, memory, record, at, leads_since };
        let groups = survey.groups(&jobs, free_workers.keys().copied());
        let purses = Purses::of(state, &jobs);
        Round { at, jobs, free_workers, involved: vec![], asked: Recipients::default(), vetting, groups, purses }
    }

    /// Moves the preemptions on, and keeps their room from other jobs.
    fn preempt(&mut self, state: &State, input: &PlannerInput<'_>) {
        let (now, at) = (input.now, input.at);
        self.preemptions.review(state, &self.fleet, now);
        for (job, free, bid) in self.preemptions.offers(state) {
            let would_win = self.would_win(state, input, job, free, bid.clone());
            self.preemptions.decide(state, &bid, would_win, now);
        }
        self.preemptions.keep_room(&mut self.fleet, at);
        let (fleet, backoffs) = (&self.fleet, &self.backoffs);
        let lacks_room = &|job: &Job| {
            let has_room = |free: &FreeWorker| free.suits(job, at) && free.has_room_for(job, at);
            !input.is_taken(state, job)
                && RedundancyGate::among(fleet).may_go_on(job)
                && (backoffs.rounds_without_bids(job) >= UNWANTED_ROUNDS
                    || !fleet.free_for(class(&job.spec)).any(has_room))
        };
        self.preemptions.search(state, &Search { fleet, backfill: &self.backfill, lacks_room, now, at });
        self.preemptions.keep_room(&mut self.fleet, at);
    }

    /// Whether a round with only this job, worker and bid would make an award.
    fn would_win(&self, state: &State, input: &PlannerInput<'_>, job: Arc<Job>, free: FreeWorker, bid: Bid) -> bool {
        let mut vetting = self.fleet.vetting(state, &input.pending_awards.taken_or_reserved(state));
        let awaited = Awaited::new(state, &self.fleet, &vetting, &self.passes, &self.memory.record.streaks, input.at);
        let limit = awaited.limit(&job);
        vetting.limits.extend(limit.map(|limit| (job.id, limit)));
        let round = self.round_of(state, input.at, vec![job], [(bid.worker, free)].into(), vetting);
        let sifted = sift(&round, &self.memory, &mut self.trials.clone(), vec![bid], input.now);
        !round.award(&sifted.kept).wins.is_empty()
    }

    fn update_fleet(&mut self, state: &State, input: &PlannerInput<'_>) -> Vetting {
        let mut changed = std::mem::take(&mut self.offers.changed);
        changed.extend(&input.fresh.changed);
        changed.extend(self.backfill.workers().values());
        changed.extend(self.preemptions.workers().values());
        let taken = &input.pending_awards.taken_or_reserved(state);
        let outside = Outside {
            attends: &|id| input.fresh.includes(id),
            is_far: input.is_far,
            waiting_slots: &|worker| self.offers.of(worker),
            taken,
        };
        let News { with_more_room, joined, left } = self.fleet.update(state, changed, &outside);
        if !with_more_room.is_empty() {
            self.backoffs.note_more_room();
        }
        self.scan.classes.with_new_room.extend(with_more_room);
        left.iter().for_each(|worker| self.offers.withdraw(*worker));
        if self.fleet.is_small() {
            self.left_at.retain(|_, at| input.now.saturating_duration_since(*at) <= input.offline_after);
            // A new worker may want jobs that the others did not.
            if joined.iter().any(|worker| !self.left_at.contains_key(worker)) {
                self.backoffs.by_job.clear();
            }
            self.left_at.extend(left.into_iter().map(|worker| (worker, input.now)));
        }
        self.fleet.vetting(state, taken)
    }

    /// The workers of a round with these jobs.
    fn shortlist(
        &mut self,
        state: &State,
        jobs: &[Arc<Job>],
        vetting: &Vetting,
        input: &PlannerInput<'_>,
    ) -> BTreeMap<WorkerId, FreeWorker> {
        if self.fleet.free.len() <= FEW || jobs.is_empty() {
            return self.fleet.free.iter().take(FEW).map(|(id, free)| (*id, free.clone())).collect();
        }
        let search = jobs.iter().map(|job| (job.id, self.backoffs.search(job, &self.fleet))).collect();
        let mut list = Shortlist {
            state,
            at: input.at,
            vetting,
            holders: &self.memory.holders,
            connected: input.connected,
            workers: BTreeMap::new(),
        };
        let room = self.fleet.free.values().take(FEW).map(|free| free.room as usize).sum::<usize>() / FEW;
        list.fill(&mut self.fleet, jobs, self.congestion_window.asked(jobs.len(), room), &search);
        list.workers
    }

    /// The number of jobs that the free workers have use for, and that a round may name.
    fn jobs_max(&self, input: &PlannerInput<'_>) -> usize {
        let most = input.announced_max.min(self.congestion_window.jobs());
        let wanted = |free: &FreeWorker| free.room as usize * JOBS_PER_SLOT + free.free_waiting_slots() as usize;
        self.fleet.free.values().map(wanted).take(most).sum::<usize>().min(most)
    }

    /// The jobs that wait for one of the `awaited` workers. `bids` include their expected ones.
    pub fn reserve(&self, round: &Round, bids: Vec<Bid>, awaited: &BTreeSet<WorkerId>, now: Instant) -> Reservations {
        let sifted = sift(round, &self.memory, &mut self.trials.clone(), bids, now);
        far_bids::reserve(round, &sifted.kept, awaited)
    }

    /// Records how well a round with this many jobs was answered.
    pub fn learn(&mut self, jobs: usize, response_rate: ResponseRate) {
        self.congestion_window.learn(jobs, response_rate);
    }

    /// Decides a round's jobs: picks the winners and starts back-offs. `blame` is called with workers that did not sign their
    /// bids.
    pub fn close(
        &mut self,
        round: &mut Round,
        bids: Vec<Bid>,
        answers: &BTreeMap<WorkerId, proto::Bids>,
        response_rate: ResponseRate,
        now: Instant,
        blame: &mut dyn FnMut(WorkerId),
    ) -> (Vec<Win>, Sifted) {
        price_notes::note(round, &bids, answers, &mut self.memory.prices, &self.memory.record);
        let mut sifted = sift(round, &self.memory, &mut self.trials, bids, now);
        let mut wins = bid_signatures::award(round, &mut sifted, answers, blame);
        count_left_out(&mut wins, &sifted);
        self.memory.note_awards(round, &wins, now);
        price_notes::note_waits(round, &sifted.waits, &wins, &mut self.memory.prices);
        self.trials.awards += if self.fleet.is_small() { 0 } else { wins.len() };
        self.passes.count(round, answers, &sifted.kept, &wins);
        self.backoffs.update(round, &self.fleet, (&sifted.kept, &wins), response_rate, now);
        self.backoffs.await_others(&sifted, now, round.at);
        (wins, sifted)
    }

    /// Slots, free or taken, of all near workers that accept jobs.
    pub fn slots(&self) -> u32 {
        self.fleet.near_slots()
    }
}

/// Records in each award how many other offers the sieve has left out.
fn count_left_out(wins: &mut [Win], sifted: &Sifted) {
    let mut evidence: BTreeMap<_, _> = wins.iter_mut().map(|win| (win.job, &mut win.evidence)).collect();
    for (bid, why) in sifted.refused.iter().filter(|(_, why)| why.compares_offers()) {
        let Some(evidence) = evidence.get_mut(&bid.job) else { continue };
        evidence.left_out = evidence.left_out.saturating_add(1);
        evidence.left_out_for.get_or_insert(*why);
    }
}

#[cfg(test)]
mod tests;
