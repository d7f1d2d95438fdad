//! The market: auction rounds that announce open jobs, collect bids and award the jobs.
//!
//! One round is open at a time, and no round waits for a far worker; only jobs do ([`far_bids`]).
//!
//! 1. **Plan.** The [`planner`] picks jobs at the head of the queue, and workers to ask about them.
//! 2. **Announce.** One message by gossip names all jobs of the round, unless it needs [`tailoring`].
//! 3. **Collect.** Each asked worker answers with one message, even if it bids for nothing. The
//!    round ends when all near ones have answered, or when its window is over.
//! 4. **Award.** The [`sieve`] leaves out bids, and the auction picks the winners. Their awards are
//!    committed as one batch, while the next round is already open ([`pending_awards`]). `dispatch` delivers the jobs.
//!
//! Beside the rounds, [`preemption`] makes room for jobs that fit on no worker.
//!
//! The [`auctioneer`] has these steps without I/O, and simulations run the same ones.
//!
//! Only awards are logged, so a new leader announces the jobs again. When leadership ends, the open
//! round and the commits under way are dropped, and the log alone decides which awards are valid.

mod attendance;
pub(super) mod auctioneer;
mod awards;
pub(super) mod backfill;
mod backoffs;
pub(super) mod bid_signatures;
mod expected_bills;
pub(super) mod fanout;
pub(super) mod far_bids;
mod fleet;
mod going_price;
pub(super) mod holders;
mod job_bids;
mod likeness;
mod newcomers;
mod packing;
mod parts;
pub(super) mod pauses;
pub(super) mod pending_awards;
pub(super) mod planner;
mod pool;
pub(super) mod preemption;
mod price_memory;
mod price_notes;
mod purses;
pub(super) mod redundancy;
mod resource_wins;
pub(super) mod responders;
pub(super) mod room;
pub(super) mod round;
mod scan;
mod shortlist;
mod sieve;
mod streaks;
pub(super) mod tailoring;
mod track_record;
mod usage;
pub(super) mod vetting;
pub(super) mod waiting;
pub(super) mod waiting_slots;

use std::time::Duration;

use futures::future::BoxFuture;
use tokio::sync::{mpsc, watch};
use tracing::{debug, info};

use super::{BidMessage, TermContext, completed_elsewhere};
use auctioneer::{Auctioneer, Decision, OpenRound};
use ciro_base::soft_state::Refused;
use ciro_base::tasks::Tasks;
use ciro_base::telemetry::metrics;
use ciro_base::wire::proto::mesh::v1 as proto;
use ciro_base::{clock, wire};
use ciro_domain::market::auction::Win;
use ciro_domain::market::refusal::AwardRefusal;
use ciro_domain::{Applied, JobId, NodeId, State};
use ciro_mesh::{KEEP_MAX, Topic, is_loopback};
use fanout::TimeToAward;
use pauses::{Idle, Linger};
use pending_awards::{Commits, CompletedCommit};
use planner::PlannerInput;
use preemption::{Answer, Request};
use round::Round;

/// Longest pause after a check that found nothing to announce.
const PAUSE_MAX: Duration = Duration::from_millis(10);

/// The time for a worker's answer about a preemption, in addition to the round trip. Its bid hook may take a second.
const PREEMPT_LIMIT: Duration = Duration::from_secs(5);

/// More than the requests about preemptions that are under way.
const PREEMPT_ANSWERS_MAX: usize = 256;

pub(super) async fn run(term: TermContext, mut inbox: mpsc::Receiver<BidMessage>, tasks: Tasks) {
    let mut applied = term.context.client.applied();
    term.context.lost_bids.clear();
    let mut market = Market::new(term);
    let mut commits = Commits::default();
    loop {
        applied.borrow_and_update();
        market.follow_attempts(&tasks);
        market.announce_members();
        market.wait_for_room(&mut commits).await;
        market.award_after_far_bids(&mut inbox, &mut commits).await;
        let begun = clock::instant();
        let (outcome, completed) = commits.alongside(market.round(&mut inbox)).await;
        completed.into_iter().for_each(|commit| market.on_commit(commit));
        market.talk_about_preemptions(&tasks);
        let pause = market.pause(&outcome, begun.elapsed());
        if let Outcome::Awarded(wins) = outcome {
            commits.push(market.commit_awards(wins));
            market.rest(pause, &mut commits).await;
        } else {
            market.rest(pause, &mut commits).await;
            market.wait_for_news(&mut inbox, &mut commits, &mut applied).await;
        }
    }
}

fn members_of(state: &State) -> Vec<NodeId> {
    state.members().raft_members().map(|(node, _)| node.to_owned()).collect()
}

struct Market {
    term: TermContext,
    auctioneer: Auctioneer,
    time_to_award: TimeToAward,
    linger: Linger,
    /// The members that workers were last told of, or those at the start of the term.
    members: Vec<NodeId>,
    preempt_answers: (mpsc::Sender<Answer>, mpsc::Receiver<Answer>),
}

/// Outcome of a round.
enum Outcome {
    NotAnnounced(Idle),
    /// Jobs were announced, and none was awarded.
    Announced,
    Awarded(Vec<Win>),
}

impl Market {
    /// Round numbers start at the log's clock, which advances faster than rounds do. So a leader that loses its
    /// majority for a moment and leads again in the same term reuses no number, and answers to its earlier rounds count
    /// as late, not invented.
    fn new(term: TermContext) -> Self {
        let options = &term.context.options;
        let mut auctioneer = Auctioneer::new(term.number, term.context.client.log_now().0, options.window);
        auctioneer.planner.preemptions.protected_for = options.preempt_after;
        let preempt_answers = mpsc::channel(PREEMPT_ANSWERS_MAX);
        let members = term.context.client.read(members_of);
        Self {
            term,
            auctioneer,
            time_to_award: TimeToAward::default(),
            linger: Linger::default(),
            members,
            preempt_answers,
        }
    }

    async fn round(&mut self, inbox: &mut mpsc::Receiver<BidMessage>) -> Outcome {
        self.auctioneer.seq += 1;
        let mut round = match self.plan() {
            Ok(round) => round,
            Err(idle) => return Outcome::NotAnnounced(idle),
        };
        let started = clock::instant();
        if let Err(error) = self.announce(&mut round) {
            debug!(%error, "announcement not published");
            return Outcome::NotAnnounced(Idle::Unsent);
        }
        let mut open = self.auctioneer.begin(round, started, &|worker| self.term.context.mesh.round_trip(worker));
        self.time_to_award.announced(open.round.jobs.iter().map(|job| job.id), started);
        self.collect(&mut open, inbox).await;
        let mesh = &self.term.context.mesh;
        let mut blame = |worker| mesh.penalise(worker, "unsigned_bid");
        let decision = self.auctioneer.close(open, clock::instant(), &mut blame);
        let wins = self.note(decision);
        if wins.is_empty() { Outcome::Announced } else { Outcome::Awarded(wins) }
    }

    /// Reads how attempts have ended, also while no job is open, and tells the workers that are paused for their
    /// failures.
    fn follow_attempts(&mut self, tasks: &Tasks) {
        let (client, record) = (&self.term.context.client, &mut self.auctioneer.planner.memory.record);
        let at = client.log_now();
        client.read(|state| record.follow(state, at));
        for (worker, pause) in record.streaks.notices(at) {
            info!(%worker, kind = pause.r#type, failures = pause.failures, "worker paused for one client's jobs");
            let stop = proto::Stop { attempts: vec![], reason: wire::KEEPS_FAILING.to_owned(), pause: Some(pause) };
            let term = self.term.clone();
            tasks.spawn_until_stopped("notice", async move { completed_elsewhere::tell(&term, worker, stop).await });
        }
    }

    /// Takes the workers' answers about preemptions, and sends the requests that are due.
    fn talk_about_preemptions(&mut self, tasks: &Tasks) {
        let (client, preemptions) = (&self.term.context.client, &mut self.auctioneer.planner.preemptions);
        let now = clock::instant();
        while let Ok(answer) = self.preempt_answers.1.try_recv() {
            preemptions.receive(answer, now);
        }
        let at = client.log_now();
        for Request { worker, number, body } in client.read(|state| preemptions.requests(state, now, at)) {
            let (term, answers) = (self.term.clone(), self.preempt_answers.0.clone());
            let request = proto::CoordinatorRequest { body: Some(proto::coordinator_request::Body::Preempt(body)) };
            tasks.spawn_until_stopped("preempt", async move {
                let reply = term.ask(worker, wire::encode(&request), PREEMPT_LIMIT).await.ok().and_then(wire::decode);
                let rtt_us = term.context.mesh.rtt_us(worker);
                // The market has ended if this fails.
                let _ = answers.send(Answer { worker, number, reply, rtt_us }).await;
            });
        }
    }

    /// Commits the awards of the jobs that have waited for far bids.
    async fn award_after_far_bids(&mut self, inbox: &mut mpsc::Receiver<BidMessage>, commits: &mut Commits) {
        let wins = self.decide_waiting(inbox);
        if !wins.is_empty() {
            commits.push(self.commit_awards(wins));
            self.wait_for_room(commits).await;
        }
    }

    /// Pauses between two rounds, while commits continue.
    async fn rest(&mut self, (reason, pause): (&'static str, Duration), commits: &mut Commits) {
        let ((), completed) = commits.alongside(pauses::rest(reason, pause)).await;
        completed.into_iter().for_each(|commit| self.on_commit(commit));
    }

    /// Waits until another round may have a different outcome.
    async fn wait_for_news(
        &mut self,
        inbox: &mut mpsc::Receiver<BidMessage>,
        commits: &mut Commits,
        applied: &mut watch::Receiver<u64>,
    ) {
        let far_due = self.auctioneer.next_far_deadline().map(|at| at.saturating_duration_since(clock::instant()));
        let tick = self.linger.next_scan_in(self.term.context.options.tick).min(far_due.unwrap_or(Duration::MAX));
        // Without jobs, only a log entry can bring work.
        let has_jobs = far_due.is_some() || self.term.context.client.read(State::has_unfinished_jobs);
        tokio::select! {
            Some(answer) = inbox.recv(), if far_due.is_some() => self.receive(None, answer),
            commit = commits.next_completed() => self.on_commit(commit),
            _ = applied.changed() => {}
            () = tokio::time::sleep(tick), if has_jobs => {}
        }
    }

    /// Takes the answers to closed rounds, and returns the awards of the jobs that have waited for them.
    fn decide_waiting(&mut self, inbox: &mut mpsc::Receiver<BidMessage>) -> Vec<Win> {
        while let Ok(answer) = inbox.try_recv() {
            self.receive(None, answer);
        }
        let (context, now) = (&self.term.context, clock::instant());
        if self.auctioneer.next_far_deadline().is_none_or(|due| due > now) {
            return Vec::new();
        }
        let mut blame = |worker| context.mesh.penalise(worker, "unsigned_bid");
        let decisions = context.client.read(|state| self.auctioneer.decide_waiting(state, now, &mut blame));
        decisions.into_iter().flat_map(|decision| self.note(decision)).collect()
    }

    /// Records a decision for metrics and explanations, and returns its awards.
    fn note(&self, decision: Decision) -> Vec<Win> {
        let Decision { jobs, at, took, wins, unpayable, bids, unplaced, refused } = decision;
        if !jobs.is_empty() {
            metrics::auction_closed(took, jobs.len(), bids, wins.len());
        }
        // A worker knows its own prices and resources.
        let refused =
            refused.into_iter().filter(|(_, why)| !matches!(why, AwardRefusal::AboveOffer | AwardRefusal::NoResources));
        let refused = refused.map(|(bid, why)| Refused { job: bid.job, class: None, worker: bid.worker, why, at });
        self.term.context.lost_bids.refusals().note_round(refused, wins.iter().map(|win| win.worker));
        for (job, note) in unplaced {
            self.term.context.lost_bids.note(job, note);
        }
        unpayable.into_iter().chain(wins).collect()
    }

    /// Picks the jobs and workers of a round, or returns why none can be opened.
    fn plan(&mut self) -> Result<Round, Idle> {
        // Lingering ends with every return but its own.
        let mut linger = std::mem::take(&mut self.linger);
        let now = clock::instant();
        let context = self.term.context.clone();
        let at = context.client.log_now();
        let idle = |state: &State| state.open_count() == 0 && state.open_jobs(at).next().is_none();
        if context.client.read(idle) {
            return Err(Idle::NoJob);
        }
        let (offline_after, announced_max) = (context.options.offline_after, context.options.announced_max);
        let connected = &|worker| context.mesh.is_connected(worker);
        let is_far = &|worker| far_bids::is_far(context.mesh.round_trip(worker), context.options.window);
        // A worker that closes its connection to dial again is back sooner.
        let has_ended = &|worker| context.mesh.closed_for(worker).is_some_and(|time| time > offline_after * 3 / 4);
        let round = self.auctioneer.plan(&context.heartbeats, now, |planner, fresh, pending_awards| {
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
            // A read blocks `apply`, so a long scan uses a frozen view, which costs memory.
            if planner.backoffs.are_many() {
                planner.plan(&context.client.view(), &input)
            } else {
                context.client.read(|state| planner.plan(state, &input))
            }
        });
        context.lost_bids.note_set_aside(self.auctioneer.planner.backfill.workers());
        context.lost_bids.note_preempting(self.auctioneer.planner.preemptions.ordered());
        context.lost_bids.refusals().note_unannounced(std::mem::take(&mut self.auctioneer.planner.refused));
        let round = round?;
        if round.scarce_slots().is_some_and(|free| linger.continues(free, self.auctioneer.planner.slots(), now)) {
            self.linger = linger;
            return Err(Idle::Linger);
        }
        Ok(round)
    }

    /// Announces the round, and removes the jobs that do not fit into the message.
    fn announce(&self, round: &mut Round) -> Result<(), ciro_mesh::Error> {
        let (details, unit) = self.term.context.client.read(|state| {
            let unit = state.books().unit().filter(|_| state.currency().is_none());
            (round.details(state), unit.map(wire::unit_to_proto))
        });
        let message = proto::Announcement { unit, ..self.auctioneer.announcement(round, details, self.coordinators()) };
        for (audience, message) in tailoring::messages(round, message) {
            self.term.context.mesh.publish_to(Topic::Announcements, audience, wire::encode(&message))?;
        }
        Ok(())
    }

    /// Tells idle workers of a new member, because their only coordinator may fail before the next round.
    fn announce_members(&mut self) {
        let members = self.term.context.client.read(members_of);
        if members == self.members {
            return;
        }
        // The message has no term, so an answer to it is ignored.
        let message = proto::Announcement { coordinators: self.coordinators(), ..Default::default() };
        if self.term.context.mesh.publish(Topic::Announcements, wire::encode(&message)).is_ok() {
            self.members = members;
        }
    }

    /// Addresses of the members, for workers: as in the replicated state, and as configured.
    fn coordinators(&self) -> Vec<String> {
        let super::Context { client, coordinators, .. } = &self.term.context;
        let members: Vec<(String, String)> = client.read(|state| {
            state.members().raft_members().map(|(node, known)| (node.to_string(), known.address.to_string())).collect()
        });
        let is_second_address = |configured: &&String| {
            let is_useful =
                |address: &String| address != *configured && (!is_loopback(configured) || is_loopback(address));
            members.iter().any(|(node, address)| configured.ends_with(node) && is_useful(address))
        };
        let configured = coordinators.iter().filter(is_second_address).cloned();
        let replicated = members.iter().map(|(_, address)| address.clone());
        replicated.chain(configured).take(KEEP_MAX).collect()
    }

    /// Collects bids until all asked workers have answered or the window is over.
    async fn collect(&mut self, open: &mut OpenRound, inbox: &mut mpsc::Receiver<BidMessage>) {
        while let Some(deadline) = self.auctioneer.deadline(open) {
            let Ok(Some(message)) = tokio::time::timeout_at(deadline.into(), inbox.recv()).await else { break };
            self.receive(Some(open), message);
        }
    }

    fn receive(&mut self, open: Option<&mut OpenRound>, message: BidMessage) {
        let (mesh, worker) = (&self.term.context.mesh, message.worker);
        if let Err(offence) = self.auctioneer.receive(open, message, mesh.rtt_us(worker), clock::instant()) {
            mesh.penalise(worker, offence);
        }
    }

    /// The reason and length of the pause after a round or check that took this long.
    fn pause(&self, outcome: &Outcome, took: Duration) -> (&'static str, Duration) {
        let pace = fanout::pace(self.auctioneer.recipients);
        match outcome {
            // Lingering is over within milliseconds.
            Outcome::NotAnnounced(idle @ Idle::Linger) => (idle.reason(), took),
            Outcome::NotAnnounced(idle) => {
                let most = if self.auctioneer.pending_awards.is_empty() { PAUSE_MAX } else { pace };
                (idle.reason(), pauses::after_scan(took).min(most))
            }
            Outcome::Announced | Outcome::Awarded(_) => {
                ("announced", pace.max(self.auctioneer.gathering).saturating_sub(took))
            }
        }
    }

    /// Starts to commit awards. The future completes when they are in the log or the commit has failed.
    fn commit_awards(&mut self, wins: Vec<Win>) -> BoxFuture<'static, CompletedCommit> {
        let jobs: Vec<JobId> = wins.iter().map(|win| win.job).collect();
        let (commit_id, commands) = self.auctioneer.award(wins, self.term.context.options.lease);
        let term = self.term.clone();
        Box::pin(async move {
            let awarded = match term.record("market", commands).await {
                Ok(replies) => {
                    let made = jobs.into_iter().zip(&replies).filter(|(_, it)| matches!(it, Ok(Applied::Job { .. })));
                    made.map(|(job, _)| job).collect()
                }
                Err(error) => {
                    info!(%error, "awards not recorded; the jobs will be offered again");
                    vec![]
                }
            };
            CompletedCommit { commit_id, awarded }
        })
    }

    async fn wait_for_room(&mut self, commits: &mut Commits) {
        while commits.is_full() {
            self.on_commit(pauses::counted("commits", commits.next_completed()).await);
        }
    }

    fn on_commit(&mut self, commit: CompletedCommit) {
        self.auctioneer.pending_awards.end_commit(commit.commit_id);
        self.time_to_award.awarded(&commit.awarded, clock::instant()).for_each(metrics::awarded);
    }
}
