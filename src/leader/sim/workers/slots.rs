//! The slots of a simulated worker: attempts that run, and those that wait.

use std::collections::BTreeMap;

use ciro_base::wire::proto::mesh::v1::Assignment;
use ciro_domain::Command;
use ciro_domain::jobs::extension::WorkerExtension;
use ciro_domain::market::waiting_slots::SHORT_MIN_MS;
use ciro_worker::bids::bidder::WaitingTerms;
use ciro_worker::{Line, Turn};

use super::super::world::{World, note};
use super::SimWorker;
use crate::sim_duties::Key;

/// The type whose attempts are short in seeds with waiting slots, but for one in five.
const SHORT_TYPE: &str = "sha256";
const SHORT_RUN_MS: u32 = 25;
const WAITING_SLOTS: u32 = 6;

#[derive(Default)]
pub(super) struct SimSlots {
    pub expected_ms: BTreeMap<String, u32>,
    /// Whether the last answer offered waiting slots.
    pub has_offered: bool,
    /// Attempts, and whether each is of the short type.
    running: BTreeMap<Key, bool>,
    waiting: BTreeMap<Key, bool>,
    /// The order of the waiting attempts. It may still have some that wait no longer.
    line: Line<Key>,
}

impl SimWorker {
    pub(super) fn waiting_terms(&self) -> WaitingTerms<'static> {
        let long = self.slots.running.values().filter(|is_short| !**is_short).count();
        WaitingTerms {
            slots_max: self.capabilities.waiting_slots(),
            short_ms: SHORT_MIN_MS,
            short_types: &[SHORT_TYPE],
            short_slots: self.capabilities.max_parallel_jobs.saturating_sub(long as u32),
        }
    }
}

impl World {
    /// Gives all workers but the first waiting slots, and adds a burst of short jobs.
    pub(in crate::sim) fn add_short_jobs(&mut self) {
        for hand in &mut self.crew[1..] {
            hand.capabilities.extensions = [WorkerExtension::WaitingSlots(WAITING_SLOTS)].into();
            hand.slots.expected_ms.insert(SHORT_TYPE.to_owned(), SHORT_RUN_MS);
        }
        self.clients.add_burst(&mut self.rng, SHORT_TYPE);
    }

    /// Runs an accepted attempt, or lets it wait.
    pub(super) fn claim_slot(&mut self, worker: usize, key: Key, assignment: &Assignment) {
        self.start_waiting(worker);
        let hand = &mut self.crew[worker];
        let is_short = hand.slots.expected_ms.contains_key(&assignment.r#type);
        if assignment.wait_ms == 0 || hand.slots.running.len() < hand.capabilities.max_parallel_jobs as usize {
            return self.run(worker, key, is_short);
        }
        let client = assignment.payment.as_ref().map(|payment| payment.client.clone()).unwrap_or_default();
        hand.slots.line.push(&Turn { client, priority: assignment.priority }, key);
        hand.slots.waiting.insert(key, is_short);
        self.after(assignment.wait_ms.into(), "gives back", move |world| world.give_back(worker, key));
    }

    /// Fills the slots of attempts that have ended.
    pub(super) fn start_waiting(&mut self, worker: usize) {
        loop {
            let SimWorker { slots, stops, capabilities, .. } = &mut self.crew[worker];
            slots.running.retain(|key, _| stops.contains_key(key));
            slots.waiting.retain(|key, _| stops.contains_key(key));
            if slots.running.len() >= capabilities.max_parallel_jobs as usize {
                return;
            }
            let Some(key) = slots.line.pop() else { return };
            let Some(is_short) = slots.waiting.remove(&key) else { continue };
            self.checks.seen.waited += 1;
            self.run(worker, key, is_short);
        }
    }

    fn run(&mut self, worker: usize, key: Key, is_short: bool) {
        note!(self, "worker {worker} runs {} attempt {}", key.0, key.1);
        let took = if let Some(long_attempts) = &mut self.crew[worker].long_attempts {
            long_attempts.start(key, &mut self.rng)
        } else if is_short && self.chance(800) {
            SHORT_RUN_MS.into()
        } else if self.chance(100) {
            self.between(3_000, 9_000)
        } else {
            self.between(50, 2_000)
        };
        self.crew[worker].slots.running.insert(key, is_short);
        let life = self.crew[worker].life;
        self.after(took, "ends", move |world| {
            world.attempt_ends(worker, life, key);
            world.start_waiting(worker);
        });
    }

    fn give_back(&mut self, worker: usize, key @ (job, attempt): Key) {
        let hand = &mut self.crew[worker];
        if hand.slots.waiting.contains_key(&key) && hand.stops.remove(&key).is_some() {
            hand.running_attempts.finish(key);
            hand.cards.end(key);
            hand.outbox.insert(key, Command::NotReady { job, attempt, worker: hand.id });
            self.checks.seen.given_back += 1;
        }
    }
}
