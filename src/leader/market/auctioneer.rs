//! The steps of an auction round, without I/O: plan, announce, collect answers, close, award.
//!
//! The market's duty and simulated histories run the same steps. Their types keep the order: a [`Round`] is planned,
//! [`Auctioneer::begin`] turns it into an [`OpenRound`], and closing that gives a [`Decision`]. A round that asked far
//! workers stays until they have answered, and may give more decisions: see [`super::far_bids`].

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ciro_base::soft_state::Heartbeats;
use ciro_base::telemetry::metrics;
use ciro_base::wire::proto::mesh::v1 as proto;
use ciro_domain::market::auction::{Bid, PackedEvidence, Win};
use ciro_domain::market::refusal::AwardRefusal;
use ciro_domain::market::unplaced::UnplacedRound;
use ciro_domain::market::waiting_slots::BACKLOG_MS;
use ciro_domain::{Command, Job, JobId, State, Timestamp, WorkerId};
use tracing::{debug, info};

use super::attendance::Attendance;
use super::bid_signatures;
use super::fanout::{Recipients, ResponseRate, gathering};
use super::far_bids::{FarWorkers, Reservations, WAIT_MAX, is_far};
use super::pauses::Idle;
use super::pending_awards::{PendingAwards, add_taken};
use super::planner::RoundPlanner;
use super::responders::{PendingResponses, UnresponsiveWorkers};
use super::round::{INVENTED, JobDetails, LATE, Round, check_round, parse};
use super::waiting_slots::is_long;
use crate::BidMessage;
use crate::leases::millis;

/// Size limit of one announcement: gossip takes 64 KiB.
const ANNOUNCEMENT_BYTES: usize = 56 * 1024;

/// Longest first lease of an award, so that a job is soon free again if its worker never acknowledges it. An attempt
/// that lasts gets the full lease when it is renewed.
const FIRST_LEASE: Duration = Duration::from_secs(15);

pub(crate) struct Auctioneer {
    term: u64,
    /// Number of the last round, announced or not.
    pub seq: u64,
    /// How long a round collects bids, unless all asked workers answer sooner.
    window: Duration,
    pub planner: RoundPlanner,
    pub pending_awards: PendingAwards,
    attendance: Attendance,
    unresponsive: UnresponsiveWorkers,
    far_workers: FarWorkers,
    /// Closed rounds whose far workers have not all answered, by their numbers.
    waiting: BTreeMap<u64, OpenRound>,
    /// The numbers and times of the last announcements.
    announced_at: VecDeque<(u64, Instant)>,
    /// Workers that received the last announcement.
    pub recipients: usize,
    /// How long the round after it waits for more jobs.
    pub gathering: Duration,
}

/// A round that was announced and collects answers.
pub(crate) struct OpenRound {
    /// Has the jobs that are not decided yet.
    pub round: Round,
    answers: BTreeMap<WorkerId, proto::Bids>,
    started: Instant,
    /// How long the near workers were waited for.
    took: Duration,
    /// Whether its jobs must be decided again.
    has_news: bool,
    jobs: Vec<Arc<Job>>,
    /// The announced attempt of each job.
    announced: BTreeMap<JobId, u32>,
    responses: PendingResponses,
    bids: Vec<Bid>,
    /// In a large fleet, also the bids for the decided jobs.
    all_bids: Vec<Bid>,
}

/// The outcome for the jobs of a round that wait no longer.
pub(crate) struct Decision {
    pub jobs: Vec<Arc<Job>>,
    /// The log's clock when they were announced, and the time since.
    pub at: Timestamp,
    pub took: Duration,
    pub wins: Vec<Win>,
    /// Awards that the log will refuse for lack of money. They are proposed first, while their workers have room.
    pub unpayable: Vec<Win>,
    /// Number of bids that the jobs could afford.
    pub bids: usize,
    /// Why jobs found no worker. Bids that were too expensive are left out if a cheaper one may be late.
    pub unplaced: Vec<(JobId, UnplacedRound)>,
    pub refused: Vec<(Bid, AwardRefusal)>,
}

impl Auctioneer {
    /// Whether so many workers are free that a round asks only a shortlist.
    #[cfg(test)]
    pub fn asks_shortlist(&self) -> bool {
        self.planner.fleet.free.len() > super::fleet::FEW
    }

    pub fn new(term: u64, seq: u64, window: Duration) -> Self {
        let (planner, pending_awards, unresponsive, far_workers, waiting, announced_at) = Default::default();
        Self {
            term,
            seq,
            window,
            planner,
            pending_awards,
            unresponsive,
            far_workers,
            waiting,
            announced_at,
            recipients: 0,
            gathering: Duration::ZERO,
            attendance: Attendance::default(),
        }
    }

    /// Plans a round, or returns why none can be opened. `plan_round` calls the planner with the state and the
    /// workers that may take part.
    pub fn plan(
        &mut self,
        heartbeats: &Heartbeats,
        now: Instant,
        plan_round: impl FnOnce(&mut RoundPlanner, &Attendance, &PendingAwards) -> Round,
    ) -> Result<Round, Idle> {
        for worker in self.attendance.follow(heartbeats, now) {
            self.far_workers.forget(worker);
            self.unresponsive.answered(worker);
        }
        self.attendance.leave_out(self.unresponsive.left_out(now));
        let mut round = plan_round(&mut self.planner, &self.attendance, &self.pending_awards);
        self.attendance.changed.clear();
        // The connection to a worker that has missed a round may be dead. Other members may still reach it.
        if self.planner.fleet.is_small() && round.awaited().iter().any(|worker| self.unresponsive.has_missed(*worker)) {
            match round.asked.is_tailored {
                true => self.planner.tailor.left_workers_out = true,
                false => round.asked = Recipients::default(),
            }
        }
        round.obstacle(!self.pending_awards.is_empty()).map_or(Ok(round), Err)
    }

    /// Announces as many jobs of the round as fit into one message, and removes the others from the round.
    pub fn announcement(
        &self,
        round: &mut Round,
        details: Vec<JobDetails>,
        coordinators: Vec<String>,
    ) -> proto::Announcement {
        let mut message = proto::Announcement {
            term: self.term,
            seq: self.seq,
            window_ms: u32::try_from(self.window.as_millis()).unwrap_or(u32::MAX),
            jobs: vec![],
            coordinators,
            backlog_ms: if self.planner.has_backlog { BACKLOG_MS } else { 0 },
            ..Default::default()
        };
        let room = ANNOUNCEMENT_BYTES.saturating_sub(prost::Message::encoded_len(&message));
        message.jobs = round.announced(details, room, |job| self.planner.backoffs.was_unwanted(job));
        message
    }

    /// Starts to collect answers. The round has been announced.
    pub fn begin(&mut self, round: Round, started: Instant, round_trip: &dyn Fn(WorkerId) -> Duration) -> OpenRound {
        self.recipients = round.asked.workers.as_ref().map_or(self.planner.fleet.len(), BTreeSet::len);
        self.gathering = gathering(round.jobs.len(), self.planner.fleet.free.len());
        self.announced_at.push_back((self.seq, started));
        while self.announced_at.pop_front_if(|(_, at)| started.saturating_duration_since(*at) > WAIT_MAX).is_some() {}
        let awaited = round.awaited();
        awaited.iter().for_each(|worker| self.planner.offers.withdraw(*worker));
        let mut responses = self.unresponsive.expected_responses(awaited);
        responses.set_far_apart(|worker| {
            let delay = self.far_workers.delay(worker, round_trip(worker));
            is_far(delay, self.window).then(|| started + (delay + self.window).min(WAIT_MAX.max(self.window)))
        });
        OpenRound {
            announced: round.jobs.iter().map(|job| (job.id, job.attempt + 1)).collect(),
            jobs: round.jobs.clone(),
            responses,
            round,
            answers: BTreeMap::new(),
            started,
            took: Duration::ZERO,
            has_news: false,
            bids: vec![],
            all_bids: vec![],
        }
    }

    /// Records an answer to an announcement. One that no round waits for only shows that the worker responds.
    ///
    /// # Errors
    ///
    /// The offence that the worker is to be penalised for.
    pub fn receive(
        &mut self,
        open: Option<&mut OpenRound>,
        message: BidMessage,
        rtt_us: Option<u32>,
        now: Instant,
    ) -> Result<(), &'static str> {
        let (worker, seq) = (message.worker, message.bids.seq);
        let checked = check_round(&message.bids, self.term, self.seq);
        if checked == Err(INVENTED) {
            metrics::bids_ignored(INVENTED);
            return Err("invented_round");
        }
        self.unresponsive.answered(worker);
        if message.bids.waiting_slots == 0 {
            self.planner.offers.withdraw(worker);
        }
        let open = match checked {
            Ok(()) | Err(LATE) => {
                self.note_answer(worker, seq, now);
                open.filter(|_| checked.is_ok()).or(self.waiting.get_mut(&seq))
            }
            Err(_) => None,
        };
        let Some(open) = open else {
            checked.unwrap_or_else(metrics::bids_ignored);
            return Ok(());
        };
        let is_far = open.responses.accept_far(worker);
        if !is_far && !open.responses.accept(worker) {
            metrics::bids_ignored("unasked");
            return Ok(());
        }
        open.has_news = true;
        let bids = parse(&message, &open.announced, rtt_us).ok_or("invalid_bid")?;
        if is_far && (message.bids.room > 0 || message.bids.waiting_slots > 0) {
            self.far_workers.note_bids(&open.round, worker, &open.jobs, &bids);
        }
        let round_trip = Duration::from_micros(rtt_us.unwrap_or(0).into());
        if is_far && now > open.started + round_trip + self.window * 3 / 2 {
            open.responses.note_far_miss(worker);
        }
        if let Some(free) = open.round.free_workers.get_mut(&worker) {
            free.room = free.room.min(message.bids.room);
            free.waiting_slots = self.planner.offers.note(&free.worker, message.bids.waiting_slots, &open.jobs, &bids);
        }
        if !self.planner.fleet.is_small() {
            open.all_bids.extend_from_slice(&bids);
        }
        open.bids.extend(bids);
        open.answers.insert(worker, message.bids);
        Ok(())
    }

    /// Notes how long an answer to round `seq` took. A worker answers only the newest announcement that it has, so
    /// earlier rounds wait for it no longer.
    fn note_answer(&mut self, worker: WorkerId, seq: u64, now: Instant) {
        if let Ok(found) = self.announced_at.binary_search_by_key(&seq, |(seq, _)| *seq) {
            let took = now.saturating_duration_since(self.announced_at[found].1);
            self.far_workers.note_delay(worker, took, self.window);
        }
        for (_, earlier) in self.waiting.range_mut(..seq) {
            earlier.has_news |= earlier.responses.accept_far(worker);
        }
    }

    /// When the round ends if no more answers arrive: later if hardly any worker has answered. `None`: all near ones
    /// have.
    pub fn deadline(&self, open: &OpenRound) -> Option<Instant> {
        open.responses.patience(self.window).map(|patience| open.started + patience)
    }

    /// Ends the wait for a round's near workers. `blame` is called with workers that did not sign their bids.
    pub fn close(&mut self, mut open: OpenRound, now: Instant, blame: &mut dyn FnMut(WorkerId)) -> Decision {
        open.took = now.saturating_duration_since(open.started);
        let response_rate = self.response_rate(&open);
        let silent = self.unresponsive.record_round(&open.responses, response_rate);
        if silent > 0 {
            info!(workers = silent, "ignoring workers that do not answer announcements, until they answer again");
        }
        let decision = self.decide(&mut open, now, blame);
        let (jobs, answers, wins) = (open.jobs.len(), open.answers.len(), decision.wins.len());
        let visits = self.planner.fleet.visits.get();
        debug!(jobs, visits, asked = self.recipients, answers, heard = ?response_rate, wins, "round");
        self.keep(self.seq, open);
        decision
    }

    /// When [`Self::decide_waiting`] is due without another answer. `None`: no far worker is waited for.
    pub fn next_far_deadline(&self) -> Option<Instant> {
        let due = |open: &OpenRound| if open.has_news { Some(open.started) } else { open.responses.far_deadline() };
        self.waiting.values().filter_map(due).min()
    }

    /// Decides the jobs whose far workers have answered, or have missed their time. `state` has the free slots.
    pub fn decide_waiting(&mut self, state: &State, now: Instant, blame: &mut dyn FnMut(WorkerId)) -> Vec<Decision> {
        let (mut taken, mut decisions) = (self.pending_awards.taken(state), Vec::new());
        let is_due = |open: &OpenRound| open.has_news || open.responses.far_deadline().is_none_or(|at| at <= now);
        let due: Vec<_> = self.waiting.extract_if(.., |_, open| is_due(open)).collect();
        for (seq, mut open) in due {
            for worker in open.responses.expire(now) {
                self.unresponsive.record_far_miss(worker);
                self.far_workers.note_bids(&open.round, worker, &open.jobs, &[]);
            }
            if !open.round.jobs.is_empty() {
                for job in &open.round.jobs {
                    self.pending_awards.reserved.remove(&job.id);
                }
                open.round.update(state, &taken);
                let decision = self.decide(&mut open, now, blame);
                decision.wins.iter().for_each(|win| add_taken(&mut taken, state, win.job, win.worker));
                decisions.push(decision);
            }
            self.keep(seq, open);
        }
        decisions
    }

    /// Keeps a round while far workers may answer it.
    fn keep(&mut self, seq: u64, mut open: OpenRound) {
        open.has_news = false;
        if open.responses.far_deadline().is_some() {
            self.waiting.insert(seq, open);
        } else {
            self.planner.learn(open.jobs.len(), self.response_rate(&open));
            let asked = open.answers.keys().copied().chain(open.responses.unheard()).collect();
            super::shortlist::note_prices(&mut self.planner.fleet, &open.jobs, &asked, &open.all_bids);
        }
    }

    fn response_rate(&self, open: &OpenRound) -> ResponseRate {
        open.responses.response_rate(self.window, open.took)
    }

    /// Decides all jobs of the round but those that wait for a far worker, which stay in it.
    fn decide(&mut self, open: &mut OpenRound, now: Instant, blame: &mut dyn FnMut(WorkerId)) -> Decision {
        let (reserved, response_rate) = (self.reserve(open, now), self.response_rate(open));
        let OpenRound { round, answers, .. } = open;
        let waiting: Vec<Arc<Job>> = round.jobs.extract_if(.., |job| reserved.contains_key(&job.id)).collect();
        let decided: BTreeSet<JobId> = round.jobs.iter().map(|job| job.id).collect();
        let bids = open.bids.extract_if(.., |bid| decided.contains(&bid.job)).collect();
        let (wins, sifted) = self.planner.close(round, bids, answers, response_rate, now, blame);
        let unpayable = bid_signatures::unpayable(round, &sifted, answers);
        let unheard: BTreeSet<WorkerId> = open.responses.unheard().collect();
        let is_late = |job: &Job| round.fits_any(job, &unheard) || self.is_expected_elsewhere(job);
        let overpriced = sifted.refused.iter().filter(|(_, why)| *why == AwardRefusal::AboveOffer);
        let mut late: BTreeSet<JobId> = overpriced.map(|(bid, _)| bid.job).collect();
        late = round.jobs.iter().filter(|job| late.contains(&job.id) && is_late(job)).map(|job| job.id).collect();
        let told =
            sifted.refused.iter().filter(|(bid, why)| *why != AwardRefusal::AboveOffer || !late.contains(&bid.job));
        let lost = sifted.kept.iter().map(|bid| (bid, sifted.dropped.why_lost(bid)));
        let lost = lost.chain(told.map(|(bid, why)| (bid, *why)));
        let unplaced = round.unplaced(&wins, lost, &sifted.waits, answers.len());
        let jobs: BTreeMap<JobId, &Arc<Job>> = round.jobs.iter().map(|job| (job.id, job)).collect();
        for (job, win) in wins.iter().filter_map(|win| Some((jobs.get(&win.job)?, win))) {
            let Some(free) = round.free_workers.get_mut(&win.worker) else { continue };
            free.take(job, round.at);
            if is_long(win) {
                free.waiting_slots = 0;
                self.planner.offers.withdraw(win.worker);
            }
        }
        self.pending_awards.reserved.extend(reserved);
        let (jobs, took) = (std::mem::replace(&mut round.jobs, waiting), now.saturating_duration_since(open.started));
        let losers = sifted.losers(round, &wins);
        Decision {
            jobs,
            at: round.at,
            took,
            wins,
            unpayable,
            bids: sifted.kept.len(),
            unplaced,
            refused: sifted.refused.into_iter().chain(losers).collect(),
        }
    }

    /// Whether a worker that could run the job was not asked, because its slots are reserved for other jobs.
    fn is_expected_elsewhere(&self, job: &Job) -> bool {
        let mut reserving = self.waiting.values().filter(|open| !open.round.jobs.is_empty());
        reserving.any(|open| open.round.fits_any(job, &open.responses.far()))
    }

    fn reserve(&self, open: &OpenRound, now: Instant) -> Reservations {
        let awaited = open.responses.far();
        if awaited.is_empty() {
            return Reservations::new();
        }
        let mut bids = self.far_workers.expected_bids(&open.round, &awaited);
        bids.extend(open.bids.iter().cloned());
        self.planner.reserve(&open.round, bids, &awaited, now)
    }

    /// The commands that record awards, and the number of their commit.
    pub fn award(&mut self, wins: Vec<Win>, lease: Duration) -> (u64, Vec<Command>) {
        let commit_id = self.pending_awards.begin_commit(&wins);
        let lease_ms = millis(lease.min(FIRST_LEASE));
        let assign = |Win { job, attempt, worker, price, hourly_part, evidence }| {
            let evidence = PackedEvidence::of(evidence);
            match hourly_part.0 > 0 {
                true => Command::AssignHourly { job, attempt, worker, price, lease_ms, evidence, hourly_part },
                false => Command::Assign { job, attempt, worker, price, lease_ms, evidence },
            }
        };
        (commit_id, wins.into_iter().map(assign).collect())
    }
}

#[cfg(test)]
mod tests;
