//! The steps of an auction round, without I/O: plan, announce, collect answers, close, award.
//!
//! The market's duty and simulated histories run the same steps. Their types keep the order: a [`Round`] is planned,
//! [`Auctioneer::begin`] turns it into an [`OpenRound`], and closing that gives the [`RoundResult`].

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use bytes::Bytes;
use ciro_base::soft_state::Heartbeats;
use ciro_base::telemetry::metrics;
use ciro_base::wire::proto::mesh::v1 as proto;
use ciro_domain::auction::{Bid, PackedEvidence, Win};
use ciro_domain::{Command, JobId, WorkerId};
use tracing::{debug, info};

use super::pauses::Idle;
use super::pending_awards::PendingAwards;
use super::planner::{RoundPlanner, RoundResult};
use super::responders::{PendingResponses, UnresponsiveWorkers};
use super::round::{INVENTED, Round, check_round, parse};
use crate::BidMessage;
use crate::leases::millis;

/// Size limit of one announcement: gossip takes 64 KiB.
const ANNOUNCEMENT_BYTES: usize = 56 * 1024;

/// A worker without a heartbeat for this long takes no part in rounds.
const HEARTBEAT_MAX_AGE: Duration = Duration::from_millis(2_500);

/// Longest first lease of an award, so that a job is soon free again if its worker never acknowledges it. A run that
/// lasts gets the full lease when it is renewed.
const FIRST_LEASE: Duration = Duration::from_secs(15);

pub(crate) struct Auctioneer {
    term: u64,
    /// Number of the last round, announced or not.
    pub seq: u64,
    /// How long a round collects bids, unless all asked workers answer sooner.
    window: Duration,
    pub planner: RoundPlanner,
    pub pending_awards: PendingAwards,
    unresponsive: UnresponsiveWorkers,
    /// Workers that received the last announcement.
    pub recipients: usize,
}

/// A round that was announced and collects answers.
pub(crate) struct OpenRound {
    pub round: Round,
    pub answers: BTreeMap<WorkerId, proto::Bids>,
    pub started: Instant,
    /// The announced attempt of each job.
    announced: BTreeMap<JobId, u32>,
    responses: PendingResponses,
    bids: Vec<Bid>,
}

impl Auctioneer {
    pub fn new(term: u64, seq: u64, window: Duration) -> Self {
        let (planner, pending_awards, unresponsive) = Default::default();
        Self { term, seq, window, planner, pending_awards, unresponsive, recipients: 0 }
    }

    /// Plans a round, or returns why none can be opened. `plan_round` calls the planner with the state and the
    /// workers that may take part.
    pub fn plan(
        &mut self,
        heartbeats: &Heartbeats,
        now: Instant,
        plan_round: impl FnOnce(&mut RoundPlanner, &BTreeSet<WorkerId>, &PendingAwards) -> Round,
    ) -> Result<Round, Idle> {
        let fresh =
            heartbeats.fresher_than(now, HEARTBEAT_MAX_AGE).into_iter().filter(|(_, h)| !h.stopping).map(|(w, _)| w);
        let fresh = self.unresponsive.among(fresh.collect(), now);
        let round = plan_round(&mut self.planner, &fresh, &self.pending_awards);
        round.obstacle(!self.pending_awards.is_empty()).map_or(Ok(round), Err)
    }

    /// Announces as many jobs of the round as fit into one message, and removes the others from the round.
    pub fn announcement(
        &self,
        round: &mut Round,
        modules: Vec<Bytes>,
        coordinators: Vec<String>,
    ) -> proto::Announcement {
        let mut message = proto::Announcement {
            term: self.term,
            seq: self.seq,
            window_ms: u32::try_from(self.window.as_millis()).unwrap_or(u32::MAX),
            jobs: vec![],
            coordinators,
            asked_permille: round.asked.permille,
            ..Default::default()
        };
        let room = ANNOUNCEMENT_BYTES.saturating_sub(prost::Message::encoded_len(&message));
        message.jobs = round.announced(modules, room, |job| self.planner.was_unwanted(job));
        message
    }

    /// Starts to collect answers. The round has been announced.
    pub fn begin(&mut self, round: Round, started: Instant) -> OpenRound {
        self.recipients = self.planner.announced(&round.asked);
        OpenRound {
            announced: round.jobs.iter().map(|job| (job.id, job.attempt + 1)).collect(),
            responses: self.unresponsive.expected_responses(round.awaited(self.term, self.seq)),
            round,
            answers: BTreeMap::new(),
            started,
            bids: vec![],
        }
    }

    /// Records an answer to an announcement, whether its round is open or not. Answers to earlier rounds only show that
    /// the worker responds.
    ///
    /// # Errors
    ///
    /// The offence that the worker is to be penalised for.
    pub fn receive(
        &mut self,
        open: Option<&mut OpenRound>,
        message: BidMessage,
        rtt_us: Option<u32>,
    ) -> Result<(), &'static str> {
        let checked = check_round(&message.bids, self.term, self.seq);
        if let Err(why) = checked {
            metrics::bids_ignored(why);
        }
        if checked == Err(INVENTED) {
            return Err("invented_round");
        }
        self.unresponsive.answered(message.worker);
        let Some(open) = open.filter(|_| checked.is_ok()) else { return Ok(()) };
        if !open.responses.accept(message.worker) {
            metrics::bids_ignored("unasked");
            return Ok(());
        }
        open.bids.extend(parse(&message, &open.announced, rtt_us).ok_or("invalid_bid")?);
        if let Some(free) = open.round.free_workers.get_mut(&message.worker) {
            free.room = free.room.min(message.bids.room);
        }
        open.answers.insert(message.worker, message.bids);
        Ok(())
    }

    /// When the round ends if no more answers arrive: later if hardly any worker has answered. `None`: all have.
    pub fn deadline(&self, open: &OpenRound) -> Option<Instant> {
        open.responses.patience(self.window).map(|patience| open.started + patience)
    }

    /// Ends a round. `blame` is called with workers that did not sign their bids.
    pub fn close(&mut self, open: &mut OpenRound, now: Instant, blame: &mut dyn FnMut(WorkerId)) -> RoundResult {
        let response_rate = open.responses.response_rate(self.window, now.saturating_duration_since(open.started));
        let silent = self.unresponsive.record_round(&open.responses, response_rate);
        if silent > 0 {
            info!(workers = silent, "ignoring workers that do not answer announcements, until they answer again");
        }
        let bids = std::mem::take(&mut open.bids);
        let closed = self.planner.close(&open.round, bids, &open.answers, response_rate, now, blame);
        let (jobs, answers, wins) = (open.round.jobs.len(), open.answers.len(), closed.wins.len());
        debug!(jobs, asked = self.recipients, answers, heard = ?response_rate, wins, "round");
        closed
    }

    /// The commands that record awards, and the number of their commit.
    pub fn award(&mut self, wins: Vec<Win>, lease: Duration) -> (u64, Vec<Command>) {
        let commit_id = self.pending_awards.begin_commit(&wins);
        let lease_ms = millis(lease.min(FIRST_LEASE));
        let assign = |Win { job, attempt, worker, price, evidence }| {
            let evidence = PackedEvidence::of(evidence);
            Command::Assign { job, attempt, worker, price, lease_ms, evidence }
        };
        (commit_id, wins.into_iter().map(assign).collect())
    }
}
