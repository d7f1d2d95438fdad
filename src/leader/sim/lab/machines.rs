//! The workers of a lab. They bid for what fits, save before they give way, and have owners who take them back.
//!
//! A cancelled attempt keeps its GPUs for a while, as a program that saves does. The log has freed them by then.

use std::collections::BTreeMap;

use ciro_base::wire;
use ciro_base::wire::proto::mesh::v1 as proto;
use ciro_domain::files::{Copies, FileCommand, FileRef, Object};
use ciro_domain::jobs::checkpoints::{self, Save, SaveCommand};
use ciro_domain::jobs::extension::WorkerExtension;
use ciro_domain::jobs::resources;
use ciro_domain::jobs::resources::Resources;
use ciro_domain::market::shares::PREEMPT_FEATURE;
use ciro_domain::money::metering;
use ciro_domain::money::metering::HourlyPrices;
use ciro_domain::testing::fixtures;
use ciro_domain::workers::gpus::RESERVE_FEATURE;
use ciro_domain::workers::worker::{Capabilities, Location};
use ciro_domain::{Command, Digest, Price, WorkerId};
use ciro_mesh::Identity;
use rand::RngExt as _;
use rand::rngs::StdRng;

use super::record::Record;
use super::{HOUR, Plan, Rounds, after};
use crate::sim::rounds::Reported;
use crate::sim_duties::Key;

pub(super) const SAVE_MS: u64 = 20_000;

/// How long a cancelled attempt takes to end.
const STOP_MS: u64 = 25_000;

pub(super) struct Machine {
    identity: Identity,
    capabilities: Capabilities,
    prices: HourlyPrices,
    attempts: BTreeMap<Key, Attempt>,
    pub is_paused: bool,
    /// When the owner next pauses or resumes.
    switches_at: u64,
    pause_every: Option<u64>,
}

struct Attempt {
    resources: Resources,
    started_at: u64,
    ends_at: u64,
    is_cancelled: bool,
    /// When its save for a preemption ends.
    saved_at: Option<u64>,
}

impl Machine {
    pub fn new((gpus, price): (u32, u128), plan: &Plan, rng: &mut StdRng) -> Self {
        let pause_every = plan.pause_every;
        let kind = fixtures::spec().kind;
        let features = [resources::FEATURE, metering::FEATURE, checkpoints::FEATURE, PREEMPT_FEATURE];
        let features = features.into_iter().chain(plan.has_reserves.then_some(RESERVE_FEATURE));
        let features = features.map(str::to_owned).chain([checkpoints::feature_of(&kind)]).collect();
        let prices = HourlyPrices { per_gpu: Price(price * 3_600), per_cpu: Price(price * 360), ..Default::default() };
        let capabilities = Capabilities {
            cpu_cores: 4 * gpus + 2,
            ram_mb: 65_536,
            gpu_count: gpus,
            job_types: vec![kind],
            max_parallel_jobs: gpus + 2,
            extensions: [WorkerExtension::Features(features), WorkerExtension::HourlyPrices(prices)].into(),
            ..Capabilities::default()
        };
        let (identity, switches_at) = (Identity::from_secret(rng.random()), after(pause_every, rng));
        Self { identity, capabilities, prices, attempts: BTreeMap::new(), is_paused: false, switches_at, pause_every }
    }

    pub fn id(&self) -> WorkerId {
        self.identity.id()
    }

    pub fn registration(&self) -> Command {
        let (capabilities, location) = (self.capabilities.clone().into(), Location::default());
        Command::RegisterWorker { worker: self.id(), capabilities, location, version: String::new() }
    }

    pub fn next_event(&self) -> u64 {
        self.attempts.values().map(|it| it.ends_at).fold(self.switches_at, u64::min)
    }

    /// Ends runs, follows the owner, and sends a heartbeat.
    pub fn work(&mut self, rounds: &mut Rounds, record: &mut Record, rng: &mut StdRng) {
        let (worker, now) = (self.id(), rounds.now);
        for ((job, _), attempt) in &mut self.attempts {
            if !attempt.is_cancelled && rounds.state.job(*job).unwrap().state.is_final() {
                (attempt.is_cancelled, attempt.ends_at) = (true, now + STOP_MS);
            }
        }
        for ((job, number), attempt) in self.attempts.extract_if(.., |_, attempt| attempt.ends_at <= now) {
            if !attempt.is_cancelled {
                rounds.commit(vec![
                    Reported { job, attempt: number, worker }.result(b"", attempt.ends_at - attempt.started_at),
                ]);
            }
        }
        if now >= self.switches_at {
            self.is_paused = !self.is_paused;
            self.switches_at = now + after(if self.is_paused { Some(HOUR) } else { self.pause_every }, rng);
            Vec::from_iter(self.attempts.keys().copied())
                .into_iter()
                .for_each(|key| self.hand_back(key, rounds, record));
        }
        rounds.hear(worker, self.is_paused);
    }

    pub fn start_attempts(&mut self, rounds: &mut Rounds, record: &mut Record) {
        let (worker, now) = (self.id(), rounds.now);
        let undelivered = rounds.state.undelivered_attempts().filter(|(_, attempt)| attempt.award.worker == worker);
        for (job, number) in Vec::from_iter(undelivered.map(|(job, attempt)| (job.clone(), attempt.number))) {
            let resources = job.spec.resources().unwrap();
            if !self.free_without(&[]).covers(resources) {
                rounds.commit(vec![Command::NotReady { job: job.id, attempt: number, worker }]);
                continue;
            }
            let ends_at = now + record.start(rounds, &job);
            let attempt = Attempt { resources, started_at: now, ends_at, is_cancelled: false, saved_at: None };
            self.attempts.insert((job.id, number), attempt);
            rounds.commit(vec![Command::Started { job: job.id, attempt: number, worker }]);
        }
    }

    pub fn answer(&self, message: &proto::Announcement) -> proto::Bids {
        let bids = message.jobs.iter().filter_map(|job| self.bid(job, &[])).collect();
        let room = self.capabilities.max_parallel_jobs.saturating_sub(self.attempts.len() as u32);
        let mut answer = proto::Bids { term: message.term, seq: message.seq, room, bids, ..Default::default() };
        answer.signature = self.identity.sign(&wire::signed_bids(&answer).unwrap()).into();
        answer
    }

    /// As a real worker, it takes one step for each repeat of an order.
    pub fn preempt(
        &mut self,
        request: &proto::Preempt,
        rounds: &mut Rounds,
        record: &mut Record,
    ) -> proto::PreemptReply {
        let keys = request.attempts.iter().filter_map(|attempt| wire::parse_attempt(Some(attempt)));
        let keys: Vec<Key> = keys.filter(|key| self.attempts.contains_key(key)).collect();
        let waiting = request.waiting.as_ref().unwrap();
        let bid = self.bid(waiting, &keys);
        let mut reply = proto::PreemptReply { refusal: bid.is_none().then(Default::default), bid, unsaved: vec![] };
        if !request.is_order || reply.refusal.is_some() {
            return reply;
        }
        let (worker, now) = (self.id(), rounds.now);
        let saves = self.attempts.iter_mut().filter(|(key, _)| keys.contains(key));
        if saves.map(|(_, current)| *current.saved_at.get_or_insert(now + SAVE_MS)).max() > Some(now) {
            return reply;
        }
        for &(job, attempt) in keys.iter().filter(|(job, _)| !record.work[job].can_save) {
            let failed = SaveCommand::Failed { job, attempt, worker, number: 1, why: "the disk is full".to_owned() };
            rounds.commit(vec![FileCommand::Checkpoint(failed.into()).into()]);
            reply.unsaved.push(wire::attempt_ref(job, attempt));
        }
        if reply.unsaved.is_empty() {
            record.preemption(rounds, wire::job_id(&waiting.id).unwrap(), worker, &keys);
            keys.into_iter().for_each(|key| self.hand_back(key, rounds, record));
        }
        self.attempts.values_mut().for_each(|it| it.saved_at = None);
        reply
    }

    /// A job that can save is paid up to now, and keeps its work.
    fn hand_back(&mut self, key @ (job, attempt): Key, rounds: &mut Rounds, record: &mut Record) {
        let (worker, current) = (self.id(), self.attempts.remove(&key).unwrap());
        let (work, known) = (record.work.get_mut(&job).unwrap(), rounds.state.job(job).unwrap());
        if !work.can_save || !known.can_give_way(rounds.at()) {
            return rounds.commit(vec![Command::NotReady { job, attempt, worker }]);
        }
        let used_ms = rounds.now - current.started_at;
        work.saved += used_ms;
        let file = FileRef { sha256: Digest::of(format!("{key:?}").as_bytes()), size: 1 };
        let save = Save { job, attempt, worker, number: 2, file, used_ms }.into();
        let copies = Copies::Bucket(Object { cluster_id: 1, uuid: *file.sha256.0.first_chunk().unwrap() });
        rounds.commit(vec![FileCommand::Save { save, copies }.into(), Command::Decline { job, attempt, worker }]);
    }

    fn bid(&self, job: &proto::OpenJob, gone: &[Key]) -> Option<proto::Bid> {
        let wanted = job.resources.as_ref().unwrap();
        let resources = Resources { millicpus: wanted.millicpus, ram_mb: wanted.ram_mb, gpus: wanted.gpus };
        let price = self.prices.rent(Some(resources), false, job.timeout_secs);
        let (price, hourly_part) = (wire::price_to_bytes(price), wire::price_to_bytes(price));
        let bid = proto::Bid { job: job.id.clone(), attempt: job.attempt, price, hourly_part, expected_ms: 0 };
        (!self.is_paused && self.free_without(gone).covers(resources)).then_some(bid)
    }

    fn free_without(&self, gone: &[Key]) -> Resources {
        let staying = self.attempts.iter().filter(|(key, _)| !gone.contains(key));
        staying.fold(self.capabilities.resources(), |free, (_, attempt)| free.minus(attempt.resources))
    }
}
