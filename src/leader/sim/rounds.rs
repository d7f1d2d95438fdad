//! The market's rounds without faults, for the simulations of whole batches.
//!
//! Real code: the state with its full limits, and the market. Modelled: the log, which commits at once, and workers that
//! answer every announcement at once.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ciro_base::soft_state::{Heartbeats, LastHeartbeat};
use ciro_base::wire::proto::mesh::v1 as proto;
use ciro_base::{clock, wire};
use ciro_domain::access::AccessCommand;
use ciro_domain::apply::Position;
use ciro_domain::basics::feature_level::NEWEST;
use ciro_domain::jobs::extension::WorkerExtension;
use ciro_domain::jobs::job::Source;
use ciro_domain::jobs::messages::{Complete, Fail, Submit};
use ciro_domain::testing::fixtures;
use ciro_domain::workers::worker::{Capabilities, Location};
use ciro_domain::{Command, Digest, JobId, JobSpec, LogEntry, Price, State, Timestamp, WorkerId};
use ciro_mesh::{Audience, Identity};

use super::world::START;
use crate::market::preemption::{Answer, Request};
use crate::sim_duties::{DutyInput, Market, is_for};

pub(super) const SLOTS: u32 = 2;

pub(super) struct Rounds {
    pub state: State,
    pub market: Market,
    heartbeats: Heartbeats,
    /// Milliseconds since the start.
    pub now: u64,
    base: Instant,
}

/// A worker, and what it bids for every job.
pub(super) struct Bidder<'a> {
    pub identity: &'a Identity,
    pub slots: u32,
    pub price: Price,
    pub hourly_part: Price,
    /// 0: it gives no estimate.
    pub expected_ms: u32,
}

/// The attempt that a report is about.
#[derive(Clone, Copy)]
pub(super) struct Reported {
    pub job: JobId,
    pub attempt: u32,
    pub worker: WorkerId,
}

impl Rounds {
    pub fn new(trusted: impl Iterator<Item = WorkerId>) -> Self {
        let (state, market, heartbeats) = (fixtures::empty(), Market::new(1), Heartbeats::default());
        let mut rounds = Self { state, market, heartbeats, now: 0, base: clock::instant() };
        let levels = rounds.state.raises_to(NEWEST).into_iter();
        rounds.commit(levels.chain(trusted.map(|id| Command::Access(AccessCommand::TrustWorker(id)))).collect());
        rounds
    }

    pub fn at(&self) -> Timestamp {
        Timestamp(START + self.now)
    }

    pub fn commit(&mut self, commands: Vec<Command>) {
        let position = Position { index: self.state.applied() + 1, term: self.state.applied_term().max(1) };
        self.state.apply(position, &LogEntry { at: self.at(), commands });
    }

    /// Holds one round, and commits its awards.
    pub fn auction(&mut self, bidders: &[Bidder<'_>]) {
        bidders.iter().for_each(|bidder| self.hear(bidder.identity.id(), false));
        self.round(|audience, message| {
            let asked = bidders.iter().filter(|bidder| is_for(audience, bidder.identity.id()));
            asked.map(|bidder| (bidder.identity.id(), bidder.answer(message))).collect()
        });
    }

    /// Records a heartbeat.
    pub fn hear(&mut self, worker: WorkerId, paused: bool) {
        let beat = proto::Heartbeat { seq: self.now, started_ms: START, paused, ..Default::default() };
        self.heartbeats.record(worker, LastHeartbeat::from_proto(beat, self.at(), self.instant()).unwrap(), true);
    }

    /// As [`Self::auction`], with the answers that `answer` gives.
    pub fn round(&mut self, answer: impl Fn(&Audience, &proto::Announcement) -> Vec<(WorkerId, proto::Bids)>) {
        let now = self.instant();
        let input = DutyInput { state: &self.state, heartbeats: &self.heartbeats, at: self.at(), now };
        for (audience, message) in self.market.open(&input, &BTreeMap::new()) {
            for (worker, bids) in answer(&audience, &message) {
                self.market.receive(worker, bids, now);
            }
        }
        if let Some((commit_id, awards)) = self.market.close(now) {
            self.commit(awards);
            self.market.end_commit(commit_id);
        }
    }

    /// The requests about preemptions that are due.
    pub fn preempt_requests(&mut self) -> Vec<Request> {
        let (now, at) = (self.instant(), self.at());
        self.market.preemptions().requests(&self.state, now, at)
    }

    pub fn reply(&mut self, &Request { worker, number, .. }: &Request, reply: Option<proto::PreemptReply>) {
        let now = self.instant();
        self.market.preemptions().receive(Answer { worker, number, reply, rtt_us: None }, now);
    }

    fn instant(&self) -> Instant {
        self.base + Duration::from_millis(self.now)
    }
}

impl Bidder<'_> {
    fn answer(&self, message: &proto::Announcement) -> proto::Bids {
        let bid = |job: &proto::OpenJob| proto::Bid {
            job: job.id.clone(),
            attempt: job.attempt,
            price: wire::price_to_bytes(self.price),
            hourly_part: wire::price_to_bytes(self.hourly_part),
            expected_ms: self.expected_ms,
        };
        let bids = message.jobs.iter().map(bid).collect();
        let mut answer =
            proto::Bids { term: message.term, seq: message.seq, room: self.slots, bids, ..Default::default() };
        answer.signature = self.identity.sign(&wire::signed_bids(&answer).unwrap()).into();
        answer
    }
}

impl Reported {
    pub fn failure(self, code: &str, retryable: bool) -> Command {
        let Self { job, attempt, worker } = self;
        Command::Fail(Fail { job, attempt, worker, code: code.to_owned(), detail: String::new(), retryable }.into())
    }

    pub fn result(self, output: &[u8], duration_ms: u64) -> Command {
        let Self { job, attempt, worker } = self;
        let (output_sha256, output) = (Digest::of(output), output.to_vec());
        let (kept_size, exit_code, signature) = (0, 0, vec![]);
        let all =
            Complete { job, attempt, worker, output, kept_size, output_sha256, exit_code, duration_ms, signature };
        Command::Complete(all.into())
    }
}

pub(super) fn registration(worker: WorkerId, slots: u32, extensions: Box<[WorkerExtension]>) -> Command {
    let job_types = vec![fixtures::spec().kind];
    let capabilities = Capabilities { job_types, max_parallel_jobs: slots, extensions, ..Capabilities::default() };
    let (capabilities, location) = (capabilities.into(), Location::default());
    Command::RegisterWorker { worker, capabilities, location, version: String::new() }
}

pub(super) fn submission(id: JobId, spec: JobSpec) -> Command {
    let payload = Some(fixtures::INPUT.to_vec());
    Command::Submit(Submit { id, spec, payload, fingerprint: Digest::default(), source: Source::Api }.into())
}
