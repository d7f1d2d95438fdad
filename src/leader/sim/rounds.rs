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
use ciro_domain::command::{Complete, Fail, Submit};
use ciro_domain::extension::WorkerExtension;
use ciro_domain::feature_level::NEWEST;
use ciro_domain::job::Source;
use ciro_domain::worker::{Capabilities, Location};
use ciro_domain::{Command, Digest, JobId, JobSpec, LogEntry, Price, State, Timestamp, WorkerId, fixtures};
use ciro_mesh::Identity;

use super::world::START;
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

/// The run that a report is about.
#[derive(Clone, Copy)]
pub(super) struct Reported {
    pub job: JobId,
    pub attempt: u32,
    pub worker: WorkerId,
}

impl Rounds {
    pub fn new(trusted: impl Iterator<Item = WorkerId>) -> Self {
        let (state, market, heartbeats) = (State::default(), Market::new(1), Heartbeats::default());
        let mut rounds = Self { state, market, heartbeats, now: 0, base: clock::instant() };
        let levels = (2..=NEWEST).map(|to| Command::RaiseLevel { to });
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
        let now = self.base + Duration::from_millis(self.now);
        let beat = proto::Heartbeat { seq: self.now, started_ms: START, ..Default::default() };
        let heard = LastHeartbeat::from_proto(beat, self.at(), now).unwrap();
        for bidder in bidders {
            self.heartbeats.record(bidder.identity.id(), heard.clone(), true);
        }
        let input = DutyInput { state: &self.state, heartbeats: &self.heartbeats, at: self.at(), now };
        for (audiences, message) in self.market.open(&input, &BTreeMap::new()) {
            for bidder in bidders.iter().filter(|bidder| is_for(&audiences, bidder.identity.id())) {
                self.market.receive(bidder.identity.id(), bidder.answer(&message), now);
            }
        }
        if let Some((commit_id, awards)) = self.market.close(now) {
            self.commit(awards);
            self.market.end_commit(commit_id);
        }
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
