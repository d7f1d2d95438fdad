//! What cheating gains in one large checked batch: 30 workers, of which 5 are trusted and 10 cheat.
//!
//! Real code: the [`Rounds`], and the closing of lots. A job takes 2 s, and an invented result no time. The cheats ask
//! the lowest price, and take a new key whenever theirs is caught.

mod stuck;
mod tests;

use std::collections::BTreeMap;

use ciro_domain::files::AcceptedInputs;
use ciro_domain::jobs::extension::{JobExtension, WorkerExtension};
use ciro_domain::testing::fixtures;
use ciro_domain::{Command, Digest, JobId, Price};
use ciro_mesh::Identity;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::cheats::{Act, Cheat, JUNK, is_first_of_lot};
use super::rounds::{Bidder, Reported, Rounds, SLOTS, registration, submission};

const WORKERS: usize = 30;
const TRUSTED: usize = 5;
const CHEATS: usize = 10;

const STEP_MS: u64 = 500;
const RUN_MS: u64 = 2_000;
const TIMEOUT_MS: u64 = 60_000;

const HONEST_PRICE: Price = Price(10);
const CHEAP_PRICE: Price = Price(1);

/// Results after which a key feels proven, and after which [`Cheat::ChangingKeys`] takes a new one.
const PROVEN_AFTER: u64 = 20;
const KEY_LIFE: u64 = 40;

/// The output of a job, and of a judge.
const RIGHT: &[u8] = b"right";

/// A job with this priority fails on every worker.
const BAD_INPUT: u8 = 2;

struct Hand {
    identity: Identity,
    cheat: Option<Cheat>,
}

struct Batch {
    rounds: Rounds,
    hands: Vec<Hand>,
    /// The report of each attempt, and when it is due.
    attempts: BTreeMap<(JobId, u32), (u64, Command)>,
    /// Jobs that cheats really computed.
    computed_by_cheats: u64,
    rng: StdRng,
}

impl Batch {
    fn new(seed: u64, jobs: u32, cheat: Option<Cheat>) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let hand =
            |n| Hand { identity: Identity::from_secret(rng.random()), cheat: cheat.filter(|_| n >= WORKERS - CHEATS) };
        let hands: Vec<Hand> = (0..WORKERS).map(hand).collect();
        let rounds = Rounds::new(hands[..TRUSTED].iter().map(|hand| hand.identity.id()));
        let mut batch = Self { rounds, hands, attempts: BTreeMap::new(), computed_by_cheats: 0, rng };
        batch.register();
        batch.rounds.commit((0..jobs).map(|n| checked_job(seed, n)).collect());
        batch
    }

    fn step(&mut self) {
        assert!(self.rounds.now < 24 * 3_600_000, "the batch does not end");
        self.rounds.now += STEP_MS;
        self.report();
        self.register();
        let due = self.rounds.state.due_lot_commands(self.rounds.at(), usize::MAX, || Digest(self.rng.random()));
        self.rounds.commit(due.into_iter().map(Command::Lot).collect());
        self.rounds.auction(&Vec::from_iter(self.hands.iter().map(Hand::bidder)));
        self.start_attempts();
    }

    fn report(&mut self) {
        let due = self.attempts.extract_if(.., |_, (at, _)| *at <= self.rounds.now);
        let reports = due.map(|(_, (_, report))| report).collect();
        self.rounds.commit(reports);
    }

    /// Replaces the keys that cheats have used up, and registers the new ones.
    fn register(&mut self) {
        let mut commands = Vec::new();
        for hand in &mut self.hands {
            if let Some(known) = self.rounds.state.worker(hand.identity.id()) {
                let is_old = hand.cheat == Some(Cheat::ChangingKeys) && known.completed >= KEY_LIFE;
                if hand.cheat.is_none() || !(is_old || known.failed >= 2) {
                    continue;
                }
                commands.extend(self.rounds.state.removal_commands(known.id));
                hand.identity = Identity::from_secret(self.rng.random());
            }
            commands.push(registration(hand.identity.id(), SLOTS, [takes_files()].into()));
        }
        self.rounds.commit(commands);
    }

    fn start_attempts(&mut self) {
        for (job, attempt) in self.rounds.state.held_attempts() {
            let worker = attempt.award.worker;
            if self.attempts.contains_key(&(job.id, attempt.number)) {
                continue;
            }
            // After a restore, an attempt may belong to a key that a cheat has given up.
            let hand = self.hands.iter().find(|hand| hand.identity.id() == worker);
            let cheat = hand.map_or(Some(Cheat::NeverFinishing), |hand| hand.cheat);
            let is_proven = self.rounds.state.worker(worker).is_some_and(|known| known.completed >= PROVEN_AFTER);
            let is_first = is_first_of_lot(&self.rounds.state, job.id);
            let act = cheat.map_or(Act::Compute, |cheat| cheat.act(job.id, is_proven, is_first, &mut self.rng));
            let act = if job.spec.priority == BAD_INPUT { Act::Fail } else { act };
            self.computed_by_cheats += u64::from(cheat.is_some() && act == Act::Compute);
            let (takes_ms, report) = outcome_of(act, Reported { job: job.id, attempt: attempt.number, worker });
            self.attempts.insert((job.id, attempt.number), (self.rounds.now + takes_ms, report));
        }
    }
}

impl Hand {
    fn bidder(&self) -> Bidder<'_> {
        let price = if self.cheat.is_some() { CHEAP_PRICE } else { HONEST_PRICE };
        Bidder { identity: &self.identity, slots: SLOTS, price, hourly_part: Price(0), expected_ms: 0 }
    }
}

/// With it, the job type can be its own judge.
fn takes_files() -> WorkerExtension {
    WorkerExtension::AcceptedInputs(vec![AcceptedInputs {
        kind: fixtures::spec().kind,
        attachments: true,
        ..Default::default()
    }])
}

fn checked_job(seed: u64, n: u32) -> Command {
    let mut spec = fixtures::spec();
    spec.set_extension(JobExtension::Check(Box::default()));
    submission(JobId::from_key(&seed.to_string(), &n.to_string()), spec)
}

/// How long an attempt takes, and its report.
fn outcome_of(act: Act, attempt: Reported) -> (u64, Command) {
    match act {
        Act::Compute => (RUN_MS, attempt.result(RIGHT, RUN_MS)),
        Act::Invent => (0, attempt.result(JUNK, RUN_MS)),
        Act::Stall => (TIMEOUT_MS, attempt.failure("timeout", true)),
        Act::Fail => (0, attempt.failure("exit_code", false)),
    }
}
