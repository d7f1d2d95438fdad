//! What has happened in a lab, and the rules that must hold all the time.

use std::collections::BTreeMap;

use ciro_domain::access::ClientId;
use ciro_domain::jobs::resources::{Resources, Room};
use ciro_domain::testing::invariants;
use ciro_domain::{Job, JobId, JobState, Price, State, WorkerId};

use super::machines::Machine;
use super::{CREDIT, Rounds};
use crate::sim_duties::{Key, PREEMPT_AFTER};

/// The time from the end of a preemption's victims to the start of its job.
const START_MS: u64 = 5_000;

/// A job's length, and the part of it that its checkpoint has.
#[derive(Default)]
pub(super) struct Work {
    pub length: u64,
    pub saved: u64,
    pub can_save: bool,
}

#[derive(Default)]
pub(super) struct Record {
    pub work: BTreeMap<JobId, Work>,
    pub clients: BTreeMap<ClientId, Client>,
    pub preemptions: usize,
    /// The start of each run for GPUs.
    starts: Vec<(u64, ClientId)>,
    /// The jobs for which room was made, with the worker and the time.
    due: BTreeMap<JobId, (WorkerId, u64)>,
}

#[derive(Default)]
pub(super) struct Client {
    pub gpu_ms: u64,
    /// For each first attempt: the wait, and the runs for GPUs that other clients have started meanwhile.
    pub waits: Vec<(u64, usize)>,
    /// The longest time for which one job has been the client's oldest within its limit.
    pub longest_first: u64,
    first: Option<(JobId, u64)>,
}

impl Record {
    /// Returns how long the attempt takes.
    pub fn start(&mut self, rounds: &Rounds, job: &Job) -> u64 {
        let (client, waited) = (rounds.state.claimant(job), rounds.at().since(job.submitted_at));
        if job.attempt == 1 {
            let since = self.starts.iter().rev().take_while(|(at, _)| *at + waited > rounds.now && *at < rounds.now);
            let overtaken = since.filter(|(_, other)| *other != client).count();
            self.clients.entry(client).or_default().waits.push((waited, overtaken));
        }
        check_reserve(&rounds.state, job);
        self.starts.extend(job.spec.claim().filter(|it| it.gpus > 0).map(|_| (rounds.now, client)));
        self.due.remove(&job.id);
        self.work[&job.id].length.saturating_sub(self.work[&job.id].saved)
    }

    pub fn preemption(&mut self, rounds: &Rounds, waiting: JobId, worker: WorkerId, victims: &[Key]) {
        let (state, waiting) = (&rounds.state, rounds.state.job(waiting).unwrap());
        assert!(!waiting.spec.is_preemptible());
        assert_eq!(state.limit_wait(waiting), None, "job {} at {}", waiting.id, rounds.now);
        for job in victims.iter().map(|(job, _)| state.job(*job).unwrap()).filter(|job| !job.state.is_final()) {
            let ran_ms = rounds.at().since(job.attempts[0].award.assigned_at);
            assert!(job.can_give_way(rounds.at()) && job.source != waiting.source, "job {}", job.id);
            assert!(u128::from(ran_ms) >= PREEMPT_AFTER.as_millis(), "job {} has run for {ran_ms} ms", job.id);
        }
        self.preemptions += 1;
        self.due.insert(waiting.id, (worker, rounds.now));
    }

    pub fn count_time(&mut self, rounds: &Rounds, elapsed: u64) {
        for (job, _) in rounds.state.held_attempts() {
            let client = self.clients.entry(rounds.state.claimant(job)).or_default();
            client.gpu_ms += elapsed * u64::from(job.spec.resources().unwrap().gpus);
        }
    }

    pub fn check(&mut self, rounds: &Rounds, machines: &[Machine]) {
        let state = &rounds.state;
        for (client, holding) in state.holdings() {
            let limit = state.share_rules().limit_of(client);
            assert!(
                limit.allows(Resources::default(), holding.ordinary.plus(holding.disconnected)),
                "{holding:?} is above {limit}"
            );
        }
        let is_paused = |worker| machines.iter().any(|it| it.id() == worker && it.is_paused);
        // A client can cancel the job, or give its part of the limit to one with a higher priority.
        let is_gone = |job: &Job| job.state.is_final() || state.limit_wait(job).is_some();
        self.due.retain(|job, (worker, _)| !is_gone(state.job(*job).unwrap()) && !is_paused(*worker));
        for (job, (worker, since)) in &self.due {
            assert!(rounds.now <= since + START_MS, "room was made on {worker} in vain for job {job}, at {since}");
        }
        self.follow_first_jobs(rounds);
    }

    fn follow_first_jobs(&mut self, rounds: &Rounds) {
        let state = &rounds.state;
        let mut oldest: BTreeMap<ClientId, &Job> = BTreeMap::new();
        for (job, _) in state.queues() {
            let known = oldest.entry(state.claimant(job)).or_insert(job);
            *known = if job.submitted_index < known.submitted_index { job } else { known };
        }
        oldest.retain(|_, job| state.limit_wait(job).is_none() && !state.would_pass_limit(job));
        oldest.keys().for_each(|client| _ = self.clients.entry(*client).or_default());
        for (id, client) in &mut self.clients {
            let job = oldest.get(id).map(|job| job.id);
            client.first = client.first.filter(|(first, _)| Some(*first) == job).or(job.map(|job| (job, rounds.now)));
            client.longest_first = client.longest_first.max(client.first.map_or(0, |(_, since)| rounds.now - since));
        }
    }

    /// The clients have spent what the workers have earned, and each millisecond of a saving job is paid once.
    pub fn check_books(&self, state: &State, clients: impl Iterator<Item = ClientId>) {
        invariants::check(state);
        let balances = Vec::from_iter(clients.map(|client| state.balance(client)));
        assert!(balances.iter().all(|it| it.available.plus(it.reserved).plus(it.spent) == CREDIT));
        let earned: Price = state.workers().map(|worker| state.account(worker.id).unsettled).sum();
        assert_eq!(balances.iter().map(|it| it.spent).sum::<Price>(), earned);
        assert!(earned.0 > 0);
        for job in state.jobs_after(None).filter(|job| job.state == JobState::Completed && job.spec.saves()) {
            let paid_ms: u64 = job.paid_attempts().iter().map(|it| it.used_ms).sum();
            assert_eq!(paid_ms, self.work[&job.id].length, "the paid time of job {}", job.id);
        }
    }
}

/// A job that starts on a machine whose GPUs are all free has left their reserve, unless it has a GPU itself.
fn check_reserve(state: &State, job: &Job) {
    let worker = state.worker(job.leading_attempt().unwrap().award.worker).unwrap();
    let has = &worker.capabilities;
    let free = Room { slots: state.free_slots(worker), resources: state.free_resources(worker) };
    let is_left = free.resources.gpus < has.gpu_count || free.covers(has.reserve_for(has.gpu_count));
    assert!(is_left, "job {} leaves {free:?} on {}", job.id, worker.id);
}
