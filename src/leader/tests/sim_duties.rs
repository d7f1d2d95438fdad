//! The leader's decisions without mesh and log, for `crate::sim`.
//!
//! The decisions are the duties' own code. The simulation does the waiting, sending and committing in
//! virtual time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::dispatch::{self, CompletedDelivery, DeliveryLog};
use super::failure_detector::{FailureDetector, Need};
use super::leases::{self, Leases};
use super::market::auctioneer::{Auctioneer, Decision, OpenRound};
use super::market::planner::PlannerInput;
use super::market::preemption::Preemptions;
use super::market::tailoring;
pub(crate) use super::publish::sim::{Publisher, SimBatch as Records};
pub(crate) use super::settle::sim as settle;
use super::{BidMessage, reconcile};
use ciro_base::soft_state::Heartbeats;
use ciro_base::wire::proto::mesh::v1 as proto;
use ciro_domain::market::unplaced::Why;
use ciro_domain::workers::worker::Worker;
use ciro_domain::{Command, JobId, State, Timestamp, WorkerId};
use ciro_mesh::Audience;

pub(crate) type Key = (JobId, u32);

pub(crate) const WINDOW: Duration = Duration::from_millis(200);
pub(crate) const LEASE: Duration = Duration::from_secs(9);
pub(crate) const OFFLINE_AFTER: Duration = Duration::from_secs(4);
pub(crate) const PREEMPT_AFTER: Duration = Duration::from_secs(600);
const ANNOUNCED_MAX: usize = 64;

/// Input of a duty.
pub(crate) struct DutyInput<'a> {
    pub state: &'a State,
    pub heartbeats: &'a Heartbeats,
    /// The log's clock.
    pub at: Timestamp,
    pub now: Instant,
}

// ---------------------------------------------------------------- the market

pub(crate) struct Market {
    auctioneer: Auctioneer,
    open: Option<OpenRound>,
    /// Free slots and waiting slots of each worker when the round was planned.
    rooms: BTreeMap<WorkerId, u32>,
    /// A deliberate defect: too much room is counted.
    pub overcommits: bool,
    /// The reasons of the bids for the jobs that the last round has left open.
    pub reasons: Vec<Why>,
}

impl Market {
    pub fn new(term: u64) -> Self {
        let mut auctioneer = Auctioneer::new(term, 0, WINDOW);
        auctioneer.planner.preemptions.protected_for = PREEMPT_AFTER;
        Self { auctioneer, open: None, rooms: BTreeMap::new(), overcommits: false, reasons: vec![] }
    }

    pub fn is_open(&self) -> bool {
        self.open.is_some()
    }

    pub fn asks_shortlist(&self) -> bool {
        self.auctioneer.asks_shortlist()
    }

    /// Opens a round, if there are jobs to announce and workers to ask.
    pub fn open(
        &mut self,
        input: &DutyInput<'_>,
        round_trips: &BTreeMap<WorkerId, Duration>,
    ) -> Vec<(Audience, proto::Announcement)> {
        let DutyInput { now, at, state, heartbeats } = *input;
        self.auctioneer.seq += 1;
        let planned = self.auctioneer.plan(heartbeats, now, |planner, fresh, pending_awards| {
            let (offline_after, announced_max, connected) = (OFFLINE_AFTER, ANNOUNCED_MAX, &|_| true);
            let (is_far, has_ended) = (&|_| false, &|_| false);
            let input = PlannerInput {
                now,
                at,
                fresh,
                pending_awards,
                offline_after,
                announced_max,
                connected,
                is_far,
                has_ended,
                outage_waits: Default::default(),
            };
            planner.plan(state, &input)
        });
        let Ok(mut round) = planned else { return vec![] };
        self.note_rooms(state);
        if self.overcommits {
            round.free_workers.values_mut().for_each(|free| free.room += 1);
        }
        let details = round.details(state);
        let message = self.auctioneer.announcement(&mut round, details, vec![]);
        let messages = tailoring::messages(&round, message);
        audit_privacy(state, &messages);
        self.open =
            Some(self.auctioneer.begin(round, now, &|worker| round_trips.get(&worker).copied().unwrap_or_default()));
        messages
    }

    pub fn receive(&mut self, worker: WorkerId, bids: proto::Bids, now: Instant) {
        let received = self.auctioneer.receive(self.open.as_mut(), BidMessage { worker, bids }, None, now);
        received.expect("honest workers bid for what is announced");
    }

    /// Closes the round if all workers have answered or its window is over. Returns the number of the commit, and its
    /// commands.
    pub fn close(&mut self, now: Instant) -> Option<(u64, Vec<Command>)> {
        let is_over = |open: &mut OpenRound| self.auctioneer.deadline(open).is_none_or(|deadline| now >= deadline);
        let open = self.open.take_if(is_over)?;
        let decision = self.auctioneer.close(open, now, &mut |_| {});
        self.reasons = decision.unplaced.iter().flat_map(|(_, it)| &it.cheapest).map(|bid| bid.why.clone()).collect();
        self.award(vec![decision])
    }

    /// Like [`Self::close`], for the jobs that wait for far workers.
    pub fn decide_waiting(&mut self, input: &DutyInput<'_>) -> Option<(u64, Vec<Command>)> {
        self.note_rooms(input.state);
        let decisions = self.auctioneer.decide_waiting(input.state, input.now, &mut |_| {});
        self.award(decisions)
    }

    fn note_rooms(&mut self, state: &State) {
        let taken = self.auctioneer.pending_awards.taken(state);
        let held = |worker: &Worker| state.held_count(worker) + taken.get(&worker.id).map_or(0, |it| it.slots);
        let room = |worker: &Arc<Worker>| (worker.id, worker.capabilities.jobs_max().saturating_sub(held(worker)));
        self.rooms = state.workers().map(room).collect();
    }

    fn award(&mut self, decisions: Vec<Decision>) -> Option<(u64, Vec<Command>)> {
        audit(&decisions, &self.rooms);
        let wins: Vec<_> = decisions.into_iter().flat_map(|it| it.unpayable.into_iter().chain(it.wins)).collect();
        (!wins.is_empty()).then(|| self.auctioneer.award(wins, LEASE))
    }

    pub fn preemptions(&mut self) -> &mut Preemptions {
        &mut self.auctioneer.planner.preemptions
    }

    /// Notes that a commit of awards was answered or has failed.
    pub fn end_commit(&mut self, commit_id: u64) {
        self.auctioneer.pending_awards.end_commit(commit_id);
    }
}

/// Whether a worker gets a message. Only a message for one worker alone is kept from the others.
pub(crate) fn is_for(audience: &Audience, worker: WorkerId) -> bool {
    !matches!(audience, Audience::Chosen(workers) if !workers.contains(&worker))
}

/// Asserts that a job which chooses its workers is announced to no other.
fn audit_privacy(state: &State, messages: &[(Audience, proto::Announcement)]) {
    for (audience, message) in messages {
        let jobs = message.jobs.iter().filter_map(|open| state.job(ciro_base::wire::job_id(&open.id)?));
        for job in jobs.filter(|job| job.spec.workers().is_some()) {
            let Audience::Chosen(workers) = audience else { panic!("job {} is announced to {audience:?}", job.id) };
            for to in workers {
                assert_eq!(job.spec.objection_to(state.worker(*to).unwrap()), None, "{to} hears of job {}", job.id);
            }
        }
    }
}

/// Asserts that no worker wins more than it has room for, and no job is awarded twice or above its maximum price.
fn audit(decisions: &[Decision], rooms: &BTreeMap<WorkerId, u32>) {
    let mut taken: BTreeMap<WorkerId, u32> = BTreeMap::new();
    let mut jobs = BTreeSet::new();
    for (round, win) in decisions.iter().flat_map(|round| round.wins.iter().map(move |win| (round, win))) {
        *taken.entry(win.worker).or_default() += 1;
        assert!(jobs.insert(win.job), "a round awarded job {} twice", win.job);
        let job = round.jobs.iter().find(|job| job.id == win.job).expect("what was announced");
        assert!(
            job.ceiling(round.at).is_none_or(|most| win.price <= most),
            "job {} was awarded above its maximum price",
            win.job
        );
        assert_eq!(win.attempt, job.attempt + 1);
    }
    for (worker, taken) in taken {
        let room = rooms.get(&worker).copied().unwrap_or(0);
        assert!(taken <= room, "a round gave {worker} {taken} jobs, it has room for {room}");
    }
}

// ---------------------------------------------------------------- workers and their attempts

/// A request to a worker, and the attempts that it is about.
pub(crate) struct WorkerRequest {
    pub worker: WorkerId,
    pub body: proto::coordinator_request::Body,
    pub keys: Vec<Key>,
    doubtful: bool,
}

/// The duties about workers: leases, offline workers, stop orders, and the delivery of assignments.
#[derive(Default)]
pub(crate) struct WorkerDuties {
    leases: Leases,
    failure_detector: FailureDetector,
    sent: DeliveryLog,
}

impl WorkerDuties {
    /// Renews and ends leases.
    pub fn leases(&mut self, input: &DutyInput<'_>) -> Vec<Command> {
        let held = self.leases.read(input.state, input.at);
        let reports = leases::reports(&held, input.heartbeats, input.now, OFFLINE_AFTER);
        self.leases.judge(&held, &reports, leases::LeaseInput { at: input.at, instant: input.now, lease: LEASE })
    }

    /// Tells workers how long their leases last.
    pub fn renewals(&mut self, input: &DutyInput<'_>) -> Vec<WorkerRequest> {
        let told = self.leases.renewals(input.state, input.at);
        let request = |(worker, renewals): (WorkerId, Vec<(Key, proto::Renewal)>)| {
            let (keys, renewals): (Vec<Key>, Vec<_>) = renewals.into_iter().unzip();
            self.leases.unsent.retain(|key| !keys.contains(key));
            let body = proto::coordinator_request::Body::Renew(proto::Renew { renewals });
            WorkerRequest { worker, body, keys, doubtful: false }
        };
        told.into_iter().map(request).collect()
    }

    /// Notes that a renewal was not answered.
    pub fn renewal_failed(&mut self, keys: Vec<Key>) {
        self.leases.unsent.extend(keys);
    }

    /// Judges the status of workers. Also returns those to ping.
    pub fn liveness(&mut self, input: &DutyInput<'_>) -> (Vec<Command>, Vec<WorkerId>) {
        input.heartbeats.note_running(input.now);
        let (mut commands, mut asked) = (Vec::new(), Vec::new());
        for case in self.failure_detector.cases(input.state, input.heartbeats, OFFLINE_AFTER, (input.now, input.at)) {
            match self.failure_detector.judge(input.heartbeats, OFFLINE_AFTER, input.now, case) {
                Need::Nothing => {}
                Need::Ask => asked.push(case.worker),
                Need::Tell(liveness) => commands.push(Command::SetLiveness { worker: case.worker, liveness }),
            }
        }
        (commands, asked)
    }

    /// Notes that a ping was not answered.
    pub fn ping_failed(&mut self, worker: WorkerId) {
        self.failure_detector.unanswered.insert(worker);
    }

    /// What each worker must stop.
    pub fn stops(input: &DutyInput<'_>) -> Vec<(WorkerId, proto::Stop)> {
        let fresh = input.heartbeats.active(input.now, OFFLINE_AFTER);
        let stop = |(worker, received)| Some((worker, reconcile::unwanted(input.state, worker, &received)?));
        fresh.into_iter().filter_map(stop).collect()
    }

    /// Assignments that must be sent now.
    pub fn assignments(&mut self, input: &DutyInput<'_>) -> Vec<WorkerRequest> {
        let batches = dispatch::choose(input.state, &mut self.sent, input.at, input.now, 16);
        self.sent.begin(&batches);
        let request = |batch: dispatch::AssignmentBatch| {
            let assignments = batch.items.iter().map(dispatch::assignment).collect();
            let body = proto::coordinator_request::Body::Assign(proto::Assign { assignments });
            let keys = batch.items.iter().map(|item| (item.job.id, item.attempt)).collect();
            WorkerRequest { worker: batch.worker, body, keys, doubtful: batch.doubtful }
        };
        batches.into_iter().map(request).collect()
    }

    /// Notes that a delivery has ended.
    pub fn delivery_ended(&mut self, request: WorkerRequest, answered: bool, now: Instant) {
        let WorkerRequest { worker, keys, doubtful, .. } = request;
        self.sent.end(CompletedDelivery { worker, keys, doubtful, answered }, now);
    }

    /// The commands that record a worker's answers.
    pub fn outcomes(input: &DutyInput<'_>, request: &WorkerRequest, items: &[proto::ItemReply]) -> Vec<Command> {
        dispatch::outcomes(input.state, input.at, request.worker, &request.keys, items)
    }
}

/// Jobs whose deadline has passed, or whose vote has stalled.
pub(crate) fn overdue(state: &State, at: Timestamp) -> Vec<Command> {
    super::deadlines::due(state, at)
}
