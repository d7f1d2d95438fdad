//! Trusted workers and cheats among the simulated workers.

use ciro_domain::access::AccessCommand;
use ciro_domain::basics::feature_level::NEWEST;
use ciro_domain::jobs::attempt::Attempt;
use ciro_domain::jobs::attempt_end::FAILURES;
use ciro_domain::jobs::checkpoints;
use ciro_domain::jobs::extension::WorkerExtension;
use ciro_domain::jobs::resources;
use ciro_domain::money::metering;
use ciro_domain::{Command, JobId, Price};
use ciro_mesh::Identity;
use rand::RngExt as _;
use rand::seq::IteratorRandom as _;

use super::SimWorker;
use crate::sim::cheats::{Act, Cheat, is_first_of_lot};
use crate::sim::combined;
use crate::sim::faults::Defect;
use crate::sim::world::{World, note};

/// The first workers are trusted. The third is an honest stranger.
const TRUSTED: usize = 2;

impl World {
    /// Makes all workers after the third cheat, and adds checked and metered jobs.
    pub(in crate::sim) fn add_strangers(&mut self, has_cards: bool) {
        self.crew.push(SimWorker::new(9, &mut self.rng, has_cards));
        for hand in &mut self.crew[TRUSTED + 1..] {
            hand.cheat = Some(Cheat::ALL[self.rng.random_range(0..Cheat::ALL.len())]);
        }
        self.checks.trusted = self.crew[..TRUSTED].iter().map(|hand| hand.id).collect();
        self.clients.add_checked(&mut self.rng);
        self.clients.meter_some();
        self.add_combined_jobs();
        self.prepay_some();
        self.crew.iter_mut().for_each(SimWorker::sell_by_the_hour);
    }

    /// Adds 45 to 55 strangers, of whom one in eight cheats.
    pub(in crate::sim) fn add_crowd(&mut self, has_cards: bool) {
        for n in 10..self.rng.random_range(55..=65) {
            let mut stranger = SimWorker::new(n, &mut self.rng, has_cards);
            let cheat = Cheat::ALL[self.rng.random_range(0..Cheat::ALL.len())];
            stranger.cheat = (n % 8 == 0).then_some(cheat);
            stranger.sell_by_the_hour();
            self.crew.push(stranger);
        }
    }

    pub(in crate::sim) fn has_strangers(&self) -> bool {
        !self.checks.trusted.is_empty()
    }

    /// What the operator does before a worker registers.
    pub(super) fn introduction(&self, worker: usize) -> Vec<Command> {
        let is_trusted = worker < TRUSTED || self.defect == Some(Defect::StrangersUnchecked);
        let trust = is_trusted.then_some(Command::Access(AccessCommand::TrustWorker(self.crew[worker].id)));
        let raises = self.nodes[0].state.raises_to(NEWEST);
        raises.into_iter().chain(trust).filter(|_| self.has_strangers()).collect()
    }

    pub(super) fn act(&mut self, worker: usize, job: JobId) -> Act {
        let hand = &self.crew[worker];
        let Some(cheat) = hand.cheat else { return Act::Compute };
        let is_proven = self.nodes[0].state.worker(hand.id).is_some_and(|known| known.is_proven());
        if cheat == Cheat::ChangingKeys && !self.is_quiet() && self.chance(300) {
            self.after(1_000, "new key", move |world| world.change_key(worker));
        }
        let saves = self.nodes[0].state.job(job).is_none_or(|job| job.spec.saves());
        match cheat.act(job, is_proven, is_first_of_lot(&self.nodes[0].state, job), &mut self.rng) {
            // Such an attempt gets time for its last checkpoints on the slowest link, which is more than a seed lasts.
            Act::Stall if saves => Act::Fail,
            act => act,
        }
    }

    pub(in crate::sim) fn is_running(&self, job: JobId, attempt: &Attempt) -> bool {
        self.crew.iter().any(|hand| hand.id == attempt.award.worker && hand.stops.contains_key(&(job, attempt.number)))
    }

    /// Half of the failures among strangers have any code.
    pub(super) fn failure_code(&mut self) -> &'static str {
        let codes = FAILURES.iter().flat_map(|(codes, _)| codes.iter().copied());
        let is_any = self.has_strangers() && self.chance(500);
        if is_any { codes.choose(&mut self.rng).unwrap() } else { "exit_code" }
    }

    fn change_key(&mut self, worker: usize) {
        note!(self, "worker {worker} leaves, and takes a new key");
        self.worker_crashes(worker);
        self.submit(0, None, vec![Command::UnregisterWorker { worker: self.crew[worker].id }], |_, _| {});
        let hand = &mut self.crew[worker];
        hand.identity = Identity::from_secret(self.rng.random());
        hand.id = hand.identity.id();
    }
}

impl SimWorker {
    fn sell_by_the_hour(&mut self) {
        let common =
            [resources::FEATURE, metering::FEATURE, checkpoints::FEATURE, ciro_domain::jobs::project_run::FEATURE]
                .map(str::to_owned);
        let of_types = self
            .terms
            .keys()
            .flat_map(|kind| [checkpoints::feature_of(kind), ciro_domain::jobs::ssh::feature_of(kind)]);
        let features = WorkerExtension::Features(common.into_iter().chain(of_types).collect());
        let others = self.capabilities.extensions.iter().filter(|it| !matches!(it, WorkerExtension::Features(_)));
        let models = combined::models(self.id.0[1].is_multiple_of(2));
        self.capabilities.extensions = others.cloned().chain([features]).chain(models).collect();
        for terms in self.terms.values_mut() {
            terms.rates.hourly.per_cpu = Price(300);
            terms.rates.charge_time_used = self.id.0[0].is_multiple_of(2);
        }
    }
}
