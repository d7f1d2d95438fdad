//! Days of a lab: who waits how long for a GPU, and who gets how much of them.
//!
//! Real code: the [`Rounds`] with the queue, limits, set-aside workers and preemptions, and all bills. Modelled: the
//! [`machines`] with their owners, and the [`people`] who submit. A new leader is a new market. Time moves in short steps
//! after an event, and in long ones while nothing happens.
//!
//! ```text
//! CIRO_SIM_SEED=17 cargo unit ciro-leader sim::lab::tests::a_few -- --nocapture   one drawn lab
//! cargo unit ciro-leader sim::lab -- --include-ignored --nocapture                the figures, and 100 drawn labs
//! ```

mod machines;
mod people;
mod record;
mod tests;

use ciro_domain::access::{AccessCommand, ClientId, NewToken, Right, TokenId};
use ciro_domain::market::shares::{Limit, ShareCommand};
use ciro_domain::testing::fixtures;
use ciro_domain::{Command, Digest, Price};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::rounds::Rounds;
use crate::sim_duties::{Market, is_for};
use machines::Machine;
use people::{Habit, Person};
use record::Record;

const MINUTE: u64 = 60_000;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;

/// After an event, each step is twice as long as the last.
const STEP_MIN: u64 = 1_000;
const STEP_MAX: u64 = 2 * MINUTE;

const CREDIT: Price = Price(1 << 60);

#[derive(Clone, Debug, Default)]
struct Plan {
    /// The GPUs of each machine, and its price for a second of one.
    machines: Vec<(u32, u128)>,
    people: Vec<Habit>,
    limit: Limit,
    is_trusted: bool,
    /// Whether the machines keep room for their free GPUs.
    has_reserves: bool,
    /// The mean times between two changes of the leader, and between two pauses of one owner.
    leader_every: Option<u64>,
    pause_every: Option<u64>,
}

struct Lab {
    rounds: Rounds,
    machines: Vec<Machine>,
    people: Vec<Person>,
    record: Record,
    plan: Plan,
    term: u64,
    next_leader_at: u64,
    step: u64,
    rng: StdRng,
}

impl Lab {
    fn new(seed: u64, plan: Plan) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let machines = Vec::from_iter(plan.machines.iter().map(|it| Machine::new(*it, &plan, &mut rng)));
        let people = Vec::from_iter(plan.people.iter().enumerate().map(|(n, it)| Person::new(n, *it, &mut rng)));
        let mut rounds = Rounds::new(machines.iter().filter(|_| plan.is_trusted).map(Machine::id));
        rounds.commit(machines.iter().map(Machine::registration).collect());
        let mut access: Vec<_> = (0..).zip(&people).flat_map(|(n, person)| welcome(n, &person.name)).collect();
        access.extend([AccessCommand::CloseAdmission, AccessCommand::Require { trial_ms: None }]);
        let limit = ShareCommand::Set { client: None, limit: plan.limit };
        access.extend((!plan.limit.is_none()).then_some(AccessCommand::Share(limit)));
        rounds.commit(access.into_iter().map(Command::Access).collect());
        assert_eq!(rounds.state.share_rules().default, plan.limit);
        let next_leader_at = after(plan.leader_every, &mut rng);
        Self { rounds, machines, people, record: Record::default(), plan, term: 1, next_leader_at, step: STEP_MIN, rng }
    }

    /// Runs for this time, and checks the books.
    fn run(mut self, length: u64) -> Self {
        while self.rounds.now < length {
            self.step();
        }
        self.record.check_books(&self.rounds.state, self.people.iter().map(|it| ClientId::of(&it.name)));
        self
    }

    fn step(&mut self) {
        let (before, now) = (self.rounds.state.applied(), self.rounds.now);
        let events = self.machines.iter().map(Machine::next_event).chain(self.people.iter().map(Person::next_event));
        self.rounds.now = events.fold(now + self.step, u64::min).max(now + STEP_MIN);
        self.record.count_time(&self.rounds, self.rounds.now - now);
        self.change_leader();
        for machine in &mut self.machines {
            machine.work(&mut self.rounds, &mut self.record, &mut self.rng);
        }
        for person in &mut self.people {
            person.act(&mut self.rounds, &mut self.record, &mut self.rng);
        }
        self.auction();
        let is_preempting = self.preempt();
        self.record.check(&self.rounds, &self.machines);
        let is_quiet = self.rounds.state.applied() == before && !is_preempting;
        self.step = if is_quiet { (self.step * 2).min(STEP_MAX) } else { STEP_MIN };
    }

    fn change_leader(&mut self) {
        if self.rounds.now >= self.next_leader_at {
            self.term += 1;
            self.rounds.market = Market::new(self.term);
            self.next_leader_at = self.rounds.now + after(self.plan.leader_every, &mut self.rng);
        }
    }

    fn auction(&mut self) {
        let machines = &self.machines;
        self.rounds.round(|audience, message| {
            let asked = machines.iter().filter(|machine| is_for(audience, machine.id()));
            asked.map(|machine| (machine.id(), machine.answer(message))).collect()
        });
        for machine in &mut self.machines {
            machine.start_attempts(&mut self.rounds, &mut self.record);
        }
    }

    /// One reply in twenty is lost. Returns whether a preemption is under way.
    fn preempt(&mut self) -> bool {
        for request in self.rounds.preempt_requests() {
            let machine = self.machines.iter_mut().find(|machine| machine.id() == request.worker).unwrap();
            let reply = machine.preempt(&request.body, &mut self.rounds, &mut self.record);
            let is_lost = request.body.is_order && self.rng.random_ratio(1, 20);
            self.rounds.reply(&request, (!is_lost).then_some(reply));
        }
        !self.rounds.market.preemptions().workers().is_empty()
    }
}

/// The commands that give a person a token and credit.
fn welcome(number: u8, name: &str) -> [AccessCommand; 2] {
    let AccessCommand::Create(token) = fixtures::create_token(TokenId([number; 8]), Right::Submit) else { panic!() };
    let create = AccessCommand::Create(NewToken { client: name.into(), ..*token }.into());
    [create, AccessCommand::Credit { client: name.into(), amount: CREDIT, key: Digest::of(name.as_bytes()) }]
}

/// A time between half and one and a half times the mean. Without a mean, it never passes.
fn after(mean: Option<u64>, rng: &mut StdRng) -> u64 {
    mean.map_or(u64::MAX / 2, |mean| rng.random_range(mean / 2..=mean * 3 / 2))
}
