//! What cheating gains in one large checked batch: 30 workers, of which 5 are trusted and 10 cheat.
//!
//! Real code: the state with its full limits, the market's rounds, and the closing of lots. Modelled: the log, which
//! commits at once, and workers with two slots. A job takes 2 s, and an invented result no time. The cheats ask the
//! lowest price, and take a new key whenever theirs is caught.

mod tests;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ciro_base::soft_state::{Heartbeats, LastHeartbeat};
use ciro_base::wire::proto::mesh::v1 as proto;
use ciro_base::{clock, wire};
use ciro_domain::access::AccessCommand;
use ciro_domain::apply::Position;
use ciro_domain::command::{Complete, Fail, Submit};
use ciro_domain::extension::JobExtension;
use ciro_domain::feature_level::MARKET;
use ciro_domain::job::Source;
use ciro_domain::worker::{Capabilities, Location};
use ciro_domain::{Command, Digest, JobId, LogEntry, Price, State, Timestamp, WorkerId, fixtures};
use ciro_mesh::Identity;
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};

use super::cheats::{Act, Cheat, JUNK};
use super::world::START;
use crate::sim_duties::{DutyInput, Market, is_for};

const WORKERS: usize = 30;
const TRUSTED: usize = 5;
const CHEATS: usize = 10;
const SLOTS: u32 = 2;

const STEP_MS: u64 = 500;
const RUN_MS: u64 = 2_000;
const TIMEOUT_MS: u64 = 60_000;

const HONEST_PRICE: Price = Price(10);
const CHEAP_PRICE: Price = Price(1);

/// Results after which a key feels proven, and after which [`Cheat::ChangingKeys`] takes a new one.
const PROVEN_AFTER: u64 = 20;
const KEY_LIFE: u64 = 40;

const RIGHT: &[u8] = b"the right output";

struct Hand {
    identity: Identity,
    cheat: Option<Cheat>,
}

struct Batch {
    state: State,
    market: Market,
    heartbeats: Heartbeats,
    hands: Vec<Hand>,
    /// The report of each run, and when it is due.
    runs: BTreeMap<(JobId, u32), (u64, Command)>,
    /// Jobs that cheats really computed.
    computed_by_cheats: u64,
    rng: StdRng,
    now: u64,
    base: Instant,
}

impl Batch {
    fn new(seed: u64, jobs: u32, cheat: Option<Cheat>) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let hand =
            |n| Hand { identity: Identity::from_secret(rng.random()), cheat: cheat.filter(|_| n >= WORKERS - CHEATS) };
        let mut batch = Self {
            state: State::default(),
            market: Market::new(1),
            heartbeats: Heartbeats::default(),
            hands: (0..WORKERS).map(hand).collect(),
            runs: BTreeMap::new(),
            computed_by_cheats: 0,
            rng,
            now: 0,
            base: clock::instant(),
        };
        let levels = (2..=MARKET).map(|to| Command::RaiseLevel { to });
        let trust =
            batch.hands[..TRUSTED].iter().map(|it| Command::Access(AccessCommand::TrustWorker(it.identity.id())));
        batch.commit(levels.chain(trust).collect());
        batch.register();
        batch.commit((0..jobs).map(|n| checked_job(seed, n)).collect());
        batch
    }

    fn step(&mut self) {
        assert!(self.now < 24 * 3_600_000, "the batch does not end");
        self.now += STEP_MS;
        self.report();
        self.register();
        let due = self.state.due_lot_commands(self.at(), usize::MAX, || Digest(self.rng.random()));
        self.commit(due.into_iter().map(Command::Lot).collect());
        self.auction();
        self.start_runs();
    }

    fn at(&self) -> Timestamp {
        Timestamp(START + self.now)
    }

    fn commit(&mut self, commands: Vec<Command>) {
        let position = Position { index: self.state.applied() + 1, term: self.state.applied_term().max(1) };
        self.state.apply(position, &LogEntry { at: self.at(), commands });
    }

    fn report(&mut self) {
        let due = self.runs.extract_if(.., |_, (at, _)| *at <= self.now);
        let reports = due.map(|(_, (_, report))| report).collect();
        self.commit(reports);
    }

    /// Replaces the keys that cheats have used up, and registers the new ones.
    fn register(&mut self) {
        let mut commands = Vec::new();
        for hand in &mut self.hands {
            if let Some(known) = self.state.worker(hand.identity.id()) {
                let is_old = hand.cheat == Some(Cheat::ChangingKeys) && known.completed >= KEY_LIFE;
                if hand.cheat.is_none() || !(is_old || known.failed >= 2) {
                    continue;
                }
                commands.extend(self.state.removal_commands(known.id));
                hand.identity = Identity::from_secret(self.rng.random());
            }
            commands.push(registration(hand.identity.id()));
        }
        self.commit(commands);
    }

    fn auction(&mut self) {
        let now = self.base + Duration::from_millis(self.now);
        let beat = proto::Heartbeat { seq: self.now, started_ms: START, ..Default::default() };
        let heard = LastHeartbeat::from_proto(beat, self.at(), now).unwrap();
        for hand in &self.hands {
            self.heartbeats.record(hand.identity.id(), heard.clone(), true);
        }
        let input = DutyInput { state: &self.state, heartbeats: &self.heartbeats, at: self.at(), now };
        for (audiences, message) in self.market.open(&input, &BTreeMap::new()) {
            for hand in self.hands.iter().filter(|hand| is_for(&audiences, hand.identity.id())) {
                self.market.receive(hand.identity.id(), hand.bids(&message), now);
            }
        }
        if let Some((commit_id, awards)) = self.market.close(now) {
            self.commit(awards);
            self.market.end_commit(commit_id);
        }
    }

    fn start_runs(&mut self) {
        for (job, run) in self.state.held_runs() {
            let worker = run.award.worker;
            if self.runs.contains_key(&(job.id, run.attempt)) {
                continue;
            }
            // After a restore, a run may belong to a key that a cheat has given up.
            let hand = self.hands.iter().find(|hand| hand.identity.id() == worker);
            let cheat = hand.map_or(Some(Cheat::NeverFinishing), |hand| hand.cheat);
            let is_proven = self.state.worker(worker).is_some_and(|known| known.completed >= PROVEN_AFTER);
            let act = cheat.map_or(Act::Compute, |cheat| cheat.act(job.id, is_proven, &mut self.rng));
            self.computed_by_cheats += u64::from(cheat.is_some() && act == Act::Compute);
            let (takes_ms, report) = outcome_of(act, job.id, run.attempt, worker);
            self.runs.insert((job.id, run.attempt), (self.now + takes_ms, report));
        }
    }
}

impl Hand {
    fn bids(&self, message: &proto::Announcement) -> proto::Bids {
        let price = wire::price_to_bytes(if self.cheat.is_some() { CHEAP_PRICE } else { HONEST_PRICE });
        let bid = |job: &proto::OpenJob| proto::Bid {
            job: job.id.clone(),
            attempt: job.attempt,
            price: price.clone(),
            expected_ms: 0,
        };
        let bids = message.jobs.iter().map(bid).collect();
        let mut answer = proto::Bids { term: message.term, seq: message.seq, room: SLOTS, bids, ..Default::default() };
        answer.signature = self.identity.sign(&wire::signed_bids(&answer).unwrap()).into();
        answer
    }
}

fn registration(worker: WorkerId) -> Command {
    let capabilities =
        Capabilities { job_types: vec![fixtures::spec().kind], max_parallel_jobs: SLOTS, ..Capabilities::default() };
    Command::RegisterWorker {
        worker,
        capabilities: capabilities.into(),
        location: Location::default(),
        version: String::new(),
    }
}

fn checked_job(seed: u64, n: u32) -> Command {
    let mut spec = fixtures::spec();
    spec.set_extension(JobExtension::Check(Box::default()));
    let id = JobId::from_key(&seed.to_string(), &n.to_string());
    let payload = Some(fixtures::INPUT.to_vec());
    Command::Submit(Submit { id, spec, payload, fingerprint: Digest::default(), source: Source::Api }.into())
}

/// How long a run takes, and its report.
fn outcome_of(act: Act, job: JobId, attempt: u32, worker: WorkerId) -> (u64, Command) {
    let failure = |code: &str, retryable| {
        Command::Fail(Fail { job, attempt, worker, code: code.to_owned(), detail: String::new(), retryable }.into())
    };
    let result = |output: &[u8]| {
        Command::Complete(Box::new(Complete {
            job,
            attempt,
            worker,
            output: output.to_vec(),
            kept_size: 0,
            output_sha256: Digest::of(output),
            exit_code: 0,
            duration_ms: RUN_MS,
            signature: vec![],
        }))
    };
    match act {
        Act::Compute => (RUN_MS, result(RIGHT)),
        Act::Invent => (0, result(JUNK)),
        Act::Stall => (TIMEOUT_MS, failure("timeout", true)),
        Act::Fail => (0, failure("exit_code", false)),
    }
}
