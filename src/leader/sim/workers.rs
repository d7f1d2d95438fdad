//! Workers with their real bidder and real running attempts, and an executor that only takes time.
//!
//! The outbox survives a crash, running attempts do not. Results are sent to any coordinator until one has acknowledged
//! them.

mod long_attempts;
mod slots;
mod strangers;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ciro_base::soft_state::LastHeartbeat;
use ciro_base::wire;
use ciro_base::wire::proto::mesh::v1::{self as proto, coordinator_request::Body};
use ciro_domain::basics::felt::Felt;
use ciro_domain::jobs::messages::{Complete, Fail};
use ciro_domain::workers::worker::{Capabilities, Location};
use ciro_domain::{Command, Digest, JobId, Price, Timestamp, WorkerId};
use ciro_mesh::Audience;
use ciro_mesh::Identity;
use ciro_worker::bids::bidder::{self, JobTypeTerms, WorkerCapacity};
use ciro_worker::{AssignmentAnswer, RunningAttempts};
use rand::RngExt as _;
use rand::rngs::StdRng;
use tokio::sync::oneshot::Receiver;

use self::long_attempts::LongAttempts;
use super::cards::{self, SimCards};
use super::cheats::{Act, Cheat, JUNK};
use super::faults::Defect;
use super::log::Outcome;
use super::world::{NODES, START, World, note};
use crate::sim_duties::Key;
use crate::sim_duties::is_for;

/// A simulated worker.
pub(super) struct SimWorker {
    identity: Identity,
    pub id: WorkerId,
    pub up: bool,
    /// Its distance to the nodes, in milliseconds.
    pub round_trip: u64,
    /// End of its partition: until then it runs, but no message reaches or leaves it.
    pub cut_until: u64,
    life: u32,
    /// Start time of its process.
    started: u64,
    seq: u64,
    registered: bool,
    running_attempts: RunningAttempts,
    cards: SimCards,
    slots: slots::SimSlots,
    /// Running attempts with the receivers of their stop orders.
    stops: BTreeMap<Key, Receiver<ciro_worker::Cause>>,
    outbox: BTreeMap<Key, Command>,
    /// Results from the outbox that are being sent.
    sending: BTreeSet<Key>,
    capabilities: Capabilities,
    terms: BTreeMap<String, JobTypeTerms>,
    region: &'static str,
    cheat: Option<Cheat>,
    pub long_attempts: Option<LongAttempts>,
}

impl SimWorker {
    pub fn draw(rng: &mut StdRng, has_cards: bool) -> Vec<Self> {
        let count = rng.random_range(3..=5_u8);
        (1..=count).map(|n| Self::new(n, rng, has_cards)).collect()
    }

    fn new(n: u8, rng: &mut StdRng, has_cards: bool) -> Self {
        let identity = Identity::from_secret([n; 32]);
        let max_parallel_jobs = rng.random_range(1..=3);
        let both = n <= 3 || rng.random_range(0..2) == 0;
        let kinds = if both { vec!["sha256", "wordcount"] } else { vec!["sha256"] };
        let mut capabilities = Capabilities {
            cpu_cores: 4,
            ram_mb: 8_192,
            job_types: kinds.iter().map(|kind| (*kind).to_owned()).collect(),
            max_parallel_jobs,
            payout_address: Felt::short(format!("the account of worker {n}").as_bytes()),
            ..Capabilities::default()
        };
        if has_cards {
            cards::declare(&mut capabilities);
        }
        let price = Price(rng.random_range(10..=60));
        let terms = JobTypeTerms { price, max_input_bytes: 10_000, max_run_secs: 3_600, ..JobTypeTerms::default() };
        Self {
            id: identity.id(),
            identity,
            up: true,
            round_trip: if rng.random() { rng.random_range(0..=400) } else { 0 },
            cut_until: 0,
            life: 0,
            started: START,
            seq: 0,
            registered: false,
            running_attempts: RunningAttempts::new(max_parallel_jobs),
            cards: SimCards::new(&capabilities),
            slots: slots::SimSlots::default(),
            stops: BTreeMap::new(),
            outbox: BTreeMap::new(),
            sending: BTreeSet::new(),
            capabilities,
            terms: kinds.iter().map(|kind| ((*kind).to_owned(), terms.clone())).collect(),
            cheat: None,
            long_attempts: None,
            region: ["north", "south"][usize::from(n % 2)],
        }
    }
}

/// The output of a correct run.
fn output(job: JobId) -> Vec<u8> {
    Digest::of(&job.0).0[..8].to_vec()
}

/// Replaces a signature: binds the output to worker, job and attempt.
pub(super) fn seal(job: JobId, attempt: u32, worker: WorkerId, output: Digest) -> Vec<u8> {
    let parts = [&job.0[..], &attempt.to_be_bytes(), &worker.0, &output.0];
    Digest::of(&parts.concat()).0.to_vec()
}

impl World {
    pub(super) fn begin_crew(&mut self) {
        for worker in 0..self.crew.len() {
            let at = self.between(1, 1_500);
            self.after(at, "register", move |world| world.register(worker));
            self.after(at + 10, "beat", move |world| world.beat(worker));
            self.after(at + 20, "work", move |world| world.work(worker));
        }
    }

    /// Whether the worker can exchange messages with the others.
    fn reaches(&self, worker: usize) -> bool {
        let hand = &self.crew[worker];
        hand.up && hand.cut_until <= self.now
    }

    /// Posts a message to or from a worker.
    fn post_far(&mut self, worker: usize, label: &'static str, deed: impl FnOnce(&mut Self) + Clone + 'static) {
        self.after(self.crew[worker].round_trip / 2, label, move |world| world.post(label, deed));
    }

    fn register(&mut self, worker: usize) {
        if self.reaches(worker) && !self.crew[worker].registered {
            let (node, life) = (self.rng.random_range(0..NODES), self.crew[worker].life);
            let hand = &self.crew[worker];
            let location = Location { region: hand.region.to_owned(), ..Location::default() };
            let command = Command::RegisterWorker {
                worker: hand.id,
                capabilities: Box::new(hand.capabilities.clone()),
                location,
                version: "1.0.0".to_owned(),
            };
            let mut commands = self.introduction(worker);
            commands.push(command);
            self.submit(node, None, commands, move |world, outcome| {
                let done = matches!(outcome, Outcome::Done(ref replies) if replies.last().is_some_and(Result::is_ok));
                let hand = &mut world.crew[worker];
                hand.registered |= done && hand.life == life;
            });
        }
        let next = self.between(600, 1_500);
        self.after(next, "register", move |world| world.register(worker));
    }

    /// Sends a heartbeat to every coordinator.
    fn beat(&mut self, worker: usize) {
        if self.reaches(worker) {
            self.crew[worker].seq += 1;
            for node in 0..NODES {
                let heard = self.heard(worker);
                self.post_far(worker, "beat", move |world| world.hear(node, worker, heard));
            }
        }
        let next = self.between(900, 1_100);
        self.after(next, "beat", move |world| world.beat(worker));
    }

    fn heard(&self, worker: usize) -> LastHeartbeat {
        let hand = &self.crew[worker];
        LastHeartbeat {
            at: self.wall(),
            instant: self.instant(),
            version: "1.0.0".to_owned(),
            started: Timestamp(hand.started),
            seq: hand.seq,
            cpu_permille: 0,
            memory_permille: 0,
            gpu_permille: None,
            disk_permille: 0,
            load_permille: hand.running_attempts.load_permille(),
            room: hand.running_attempts.room(),
            running: hand.reported_attempts(),
            progress: Arc::default(),
            utilization: vec![],
            stopping: false,
            paused: false,
            rests: false,
            cannot_run: false,
            unavailable: vec![],
            terms: None,
        }
    }

    fn hear(&mut self, node: usize, worker: usize, heard: LastHeartbeat) {
        let now = self.instant();
        let at = self.nodes[node].log_now(self.now, now);
        let (it, id) = (&self.nodes[node], self.crew[worker].id);
        if it.up && it.paused_until <= self.now {
            it.heartbeats.note_running(now);
            let registered = it.state.worker(id).is_some();
            it.heartbeats.record(id, LastHeartbeat { instant: now, at, ..heard }, registered);
        }
    }

    /// Sends an announcement to the workers.
    pub(super) fn announce(&mut self, node: usize, life: u32, to: &Audience, message: &proto::Announcement) {
        for worker in 0..self.crew.len() {
            if self.has_strangers() && !is_for(to, self.crew[worker].id) {
                continue;
            }
            let message = message.clone();
            self.post_far(worker, "announce", move |world| {
                let Some(bids) = world.bid(worker, &message) else { return };
                world.post_far(worker, "bid", move |world| {
                    if world.nodes[node].life == life {
                        let id = world.crew[worker].id;
                        world.receive_bids(node, id, bids);
                    }
                });
            });
        }
    }

    fn bid(&mut self, worker: usize, message: &proto::Announcement) -> Option<proto::Bids> {
        let turn = self.between(0, 1_000);
        let (hand, disk) = (&self.crew[worker], ciro_worker::files::disk_room::DiskRoom::UNLIMITED);
        let offer = WorkerCapacity {
            secs_left: None,
            hands_back: false,
            is_cluster_too_old: false,
            checkpoint_max: u64::MAX,
            disk: &disk,
            unpaid_clients: &[],
            unavailable: &[],
            capabilities: &hand.capabilities,
            terms: &hand.terms,
            expected_ms: &hand.slots.expected_ms,
            fetched_max: 0,
            stored_max: 0,
            pool: &hand.cards.pool,
            room: hand.running_attempts.room(),
            load_permille: hand.running_attempts.load_permille(),
            waiting: hand.waiting_terms(),
            turn,
        };
        let room = hand.running_attempts.free_slots_for_leader() + u32::from(hand.slots.has_offered);
        let in_books = WorkerCapacity { room, ..offer };
        if !self.reaches(worker) || !bidder::is_due(message, &in_books) {
            return None;
        }
        let mut bids = bidder::answer(message, &offer);
        bids.signature = hand.identity.sign(&wire::signed_bids(&bids)?).into();
        self.crew[worker].slots.has_offered = bids.waiting_slots > 0;
        Some(bids)
    }

    // ------------------------------------------------------------ requests

    /// Sends a request to a worker. `then` gets its answer, or `None`.
    pub(super) fn request(
        &mut self,
        worker: WorkerId,
        body: Body,
        then: impl FnOnce(&mut Self, Option<Vec<proto::ItemReply>>) + 'static,
    ) {
        let id = self.serial();
        self.requests.insert(id, Box::new(then));
        self.after(1_500, "no answer", move |world| world.requested(id, None));
        let Some(worker) = self.crew.iter().position(|hand| hand.id == worker) else { return };
        self.post_far(worker, "order", move |world| {
            if let Some(answer) = world.obey(worker, &body) {
                world.post_far(worker, "reply", move |world| world.requested(id, Some(answer)));
            }
        });
    }

    fn requested(&mut self, id: u64, answer: Option<Vec<proto::ItemReply>>) {
        if let Some(then) = self.requests.remove(&id) {
            then(self, answer);
        }
    }

    fn obey(&mut self, worker: usize, body: &Body) -> Option<Vec<proto::ItemReply>> {
        if !self.reaches(worker) {
            return None;
        }
        let accepted = |accepted: bool| proto::ItemReply { accepted, ..Default::default() };
        let now = self.instant();
        Some(match body {
            Body::Assign(assign) => {
                // The claim is often wrong, so the starts of long attempts are recorded late.
                let answer = |one: &proto::Assignment| proto::ItemReply {
                    has_quick_process: !one.process_digest.is_empty(),
                    ..accepted(self.take(worker, one))
                };
                assign.assignments.iter().map(answer).collect()
            }
            Body::Appraise(_) | Body::Preempt(_) => vec![],
            Body::Renew(renew) => {
                let running_attempts = &mut self.crew[worker].running_attempts;
                let mut extend = |one: &proto::Renewal| {
                    let key = wire::parse_attempt(one.attempt.as_ref()).unwrap();
                    running_attempts.renew(key, Duration::from_millis(one.lease_ms.into()), now).is_ok()
                };
                renew.renewals.iter().map(|one| accepted(extend(one))).collect()
            }
            Body::Stop(stop) => {
                let hand = &mut self.crew[worker];
                hand.registered &= stop.reason != "unknown_worker";
                let keys = stop.attempts.iter().filter_map(|attempt| wire::parse_attempt(Some(attempt)));
                keys.for_each(|key| hand.running_attempts.stop(key, ciro_worker::Cause::Cancelled));
                stop.attempts.iter().map(|_| accepted(true)).collect()
            }
        })
    }

    fn take(&mut self, worker: usize, assignment: &proto::Assignment) -> bool {
        let key = wire::parse_attempt(assignment.attempt.as_ref()).unwrap();
        let (lease, now) = (Duration::from_millis(assignment.lease_ms.into()), self.instant());
        let hand = &mut self.crew[worker];
        if hand.running_attempts.renew(key, lease, now).is_err() && !hand.cards.begin(key, assignment) {
            return false;
        }
        let waiting_slots = if assignment.wait_ms > 0 { hand.capabilities.waiting_slots() } else { 0 };
        match hand.running_attempts.take(key, lease, now, waiting_slots) {
            AssignmentAnswer::Known => true,
            AssignmentAnswer::Refused(code) => {
                hand.cards.end(key);
                note!(self, "worker {worker} refuses {} attempt {}: {code}", key.0, key.1);
                false
            }
            AssignmentAnswer::New(stop) => {
                hand.stops.insert(key, stop);
                self.claim_slot(worker, key, assignment);
                true
            }
        }
    }

    // ------------------------------------------------------------ execution

    /// Ends attempts that must stop, and sends results.
    fn work(&mut self, worker: usize) {
        let now = self.instant();
        let hand = &mut self.crew[worker];
        // Workers of older builds end an attempt with its lease.
        if worker.is_multiple_of(2) && hand.long_attempts.is_none() {
            hand.running_attempts.expire(now);
        }
        let told = |(key, stop): (&Key, &mut Receiver<_>)| stop.try_recv().is_ok().then_some(*key);
        let stopped: Vec<Key> = hand.stops.iter_mut().filter_map(told).collect();
        for key in stopped {
            hand.stops.remove(&key);
            hand.running_attempts.finish(key);
            hand.cards.end(key);
        }
        self.start_waiting(worker);
        if self.reaches(worker) {
            self.hand_in(worker);
        }
        let next = self.between(150, 400);
        self.after(next, "work", move |world| world.work(worker));
    }

    fn hand_in(&mut self, worker: usize) {
        let hand = &mut self.crew[worker];
        let due: Vec<(Key, Command)> = hand.outbox.iter().map(|(key, report)| (*key, report.clone())).collect();
        for (key, report) in due {
            if !self.crew[worker].sending.insert(key) {
                continue;
            }
            let node = self.rng.random_range(0..NODES);
            let report = self.mistaken(node, report);
            self.submit(node, None, self.with_usage(node, report), move |world, outcome| {
                world.crew[worker].sending.remove(&key);
                // Any reply from the log is final.
                if let Outcome::Done(_) = outcome {
                    world.crew[worker].outbox.remove(&key);
                }
            });
        }
    }

    /// An injected defect: a report on any attempt is applied to the current one.
    fn mistaken(&self, node: usize, report: Command) -> Command {
        let Command::Complete(complete) = &report else { return report };
        let Some(job) = self.nodes[node].state.job(complete.job) else { return report };
        match job.attempts_in_force().next() {
            Some(attempt) if self.defect == Some(Defect::AttemptUnchecked) => {
                let (number, worker) = (attempt.number, attempt.award.worker);
                Command::Complete(Box::new(Complete { attempt: number, worker, ..(**complete).clone() }))
            }
            _ => report,
        }
    }

    fn attempt_ends(&mut self, worker: usize, life: u32, key: Key) {
        let (fails, retryable) = (self.chance(self.faults.failure), self.chance(800));
        let wrong = self.chance(self.faults.wrong);
        let act = self.act(worker, key.0);
        let code = self.failure_code();
        let hand = &mut self.crew[worker];
        if hand.life != life || act == Act::Stall {
            return;
        }
        let Some(mut stop) = hand.stops.remove(&key) else { return };
        let stopped = stop.try_recv().is_ok();
        hand.running_attempts.finish(key);
        hand.cards.end(key);
        if stopped {
            return;
        }
        let ((job, attempt), by) = (key, hand.id);
        let duration_ms = hand.reported_ms(key);
        let report = if fails || act == Act::Fail {
            let (code, detail) = (code.to_owned(), "exited with 1".to_owned());
            let fail = Box::new(Fail { job, attempt, worker: by, code, detail, retryable });
            if self.checks.trusted.is_empty() { Command::Fail(fail) } else { Command::FailAfter { fail, duration_ms } }
        } else {
            let output = match act {
                Act::Invent => JUNK.to_vec(),
                _ if wrong => vec![key.1.to_be_bytes()[3], by.0[0]],
                _ => output(self.checks.checked_by(job).unwrap_or(job)),
            };
            let digest = Digest::of(&output);
            Command::Complete(Box::new(Complete {
                job,
                attempt,
                worker: by,
                output,
                kept_size: 0,
                output_sha256: digest,
                exit_code: 0,
                duration_ms,
                signature: seal(job, attempt, by, digest),
            }))
        };
        hand.outbox.insert(key, report);
    }

    /// Partitions a worker; its jobs continue. After a long partition it registers again.
    pub(super) fn worker_is_cut(&mut self, worker: usize) {
        let length = self.between(1_000, 9_000);
        note!(self, "worker {worker} is cut off for {length} ms");
        let hand = &mut self.crew[worker];
        hand.cut_until = self.now + length;
        hand.registered &= length < 6_000;
    }

    pub(super) fn worker_crashes(&mut self, worker: usize) {
        if !self.crew[worker].up {
            return;
        }
        note!(self, "worker {worker} crashes");
        let hand = &mut self.crew[worker];
        hand.up = false;
        hand.life += 1;
        hand.stops.clear();
        hand.cards = SimCards::new(&hand.capabilities);
        let back = self.between(300, 7_000);
        self.after(back, "worker is back", move |world| {
            let now = world.now;
            let hand = &mut world.crew[worker];
            hand.up = true;
            hand.started = START + now;
            hand.seq = 0;
            hand.registered = false;
            hand.running_attempts = RunningAttempts::new(hand.capabilities.max_parallel_jobs);
            hand.outbox.keys().for_each(|key| hand.running_attempts.remember(*key));
        });
    }
}
