//! What broken, slow, sleeping, expensive and cheap workers cost a client, in money and in time.
//!
//! By default, three honest workers run batches of 100 jobs that take about 2 s and may take an hour. They ask 1 for each
//! millisecond, and charge the time used. *Outsiders* join them, with one key or with many. The [`search`] draws all of
//! that from a seed, and [`fleets`] draws honest workers that differ. Real code: the [`Rounds`].

mod admitted;
mod balances;
mod fleets;
mod hands;
mod search;
mod tests;

use std::collections::BTreeMap;

use ciro_domain::access::AccessCommand;
use ciro_domain::jobs::extension::JobExtension;
use ciro_domain::testing::fixtures;
use ciro_domain::{Command, JobId, JobSpec, JobState, Price, WorkerId};
use ciro_mesh::Identity;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use self::hands::{Conduct, Hand};
use super::rounds::{Reported, Rounds, submission};

const HONEST: usize = 3;
const JOBS: u32 = 100;

/// The time between two rounds. While nothing happens it grows, up to the second value.
const STEP_MS: u64 = 100;
const STEP_MAX_MS: u64 = 15_000;

const RUN_MS: u64 = 2_000;
const TIMEOUT_SECS: u32 = 3_600;

/// What a batch came to.
#[derive(Clone, Copy, Debug, Default)]
struct Figures {
    bill: u128,
    ms: u64,
    failed: usize,
    /// The awards to outsiders, and what they are owed.
    won: usize,
    owed: u128,
}

struct Cluster {
    rounds: Rounds,
    hands: Vec<Hand>,
    honest: Vec<WorkerId>,
    /// The shortest and the longest time of an honest attempt.
    run_ms: (u64, u64),
    /// The time of an honest attempt of the batch's jobs, if they differ.
    sizes_ms: BTreeMap<JobId, u64>,
    /// The report of each attempt, and when it is due.
    attempts: BTreeMap<(JobId, u32), (u64, Vec<Command>)>,
    batches: u32,
    /// The jobs of the current batch, and how many awards outsiders have won in it.
    spec: JobSpec,
    jobs: Vec<JobId>,
    won: usize,
    began: u64,
    rng: StdRng,
}

impl Cluster {
    fn new(seed: u64, trusts_the_honest: bool) -> Self {
        println!("seed {seed}");
        Self::of(seed, &[Conduct::HONEST; HONEST], trusts_the_honest)
    }

    fn of(seed: u64, honest: &[Conduct], trusts_the_honest: bool) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let hands: Vec<Hand> = honest.iter().map(|it| Hand::new(Identity::from_secret(rng.random()), *it)).collect();
        let honest: Vec<WorkerId> = hands.iter().map(|hand| hand.identity.id()).collect();
        let mut rounds = Rounds::new(honest.iter().copied().filter(|_| trusts_the_honest));
        rounds.commit(hands.iter().map(Hand::registration).collect());
        let run_ms = (RUN_MS * 9 / 10, RUN_MS * 11 / 10);
        let (sizes_ms, attempts, jobs) = Default::default();
        Self {
            rounds,
            hands,
            honest,
            run_ms,
            sizes_ms,
            attempts,
            batches: 0,
            spec: fixtures::spec(),
            jobs,
            won: 0,
            began: 0,
            rng,
        }
    }

    /// Closes the cluster. Its workers are admitted, and so are all that join later.
    fn close(&mut self) {
        self.rounds.commit(vec![Command::Access(AccessCommand::CloseAdmission)]);
    }

    /// Adds an honest, trusted worker that asks this many times as much as the first one.
    fn add_server(&mut self, times: u128) {
        let first = self.hands[0].conduct;
        self.join(first.with_prices_times(times), 1);
        let server = self.hands.last().unwrap().identity.id();
        self.honest.push(server);
        self.rounds.commit(vec![Command::Access(AccessCommand::TrustWorker(server))]);
    }

    fn join(&mut self, conduct: Conduct, keys: usize) {
        for _ in 0..keys {
            let hand = Hand::new(Identity::from_secret(self.rng.random()), conduct);
            if self.rounds.state.access().is_closed() {
                self.rounds.commit(vec![Command::Access(AccessCommand::AdmitWorker { worker: hand.identity.id() })]);
            }
            self.rounds.commit(vec![hand.registration()]);
            assert!(self.rounds.state.worker(hand.identity.id()).is_some(), "the worker was refused");
            self.hands.push(hand);
        }
    }

    /// Changes what a worker asks and does.
    fn change(&mut self, hand: usize, conduct: Conduct) {
        self.hands[hand].conduct = conduct;
        self.rounds.commit(vec![self.hands[hand].registration()]);
    }

    /// Lets every worker that has completed nothing earn all its slots, with jobs of another client.
    fn prove_all(&mut self) {
        let new = self.rounds.state.workers().filter(|worker| worker.completed == 0);
        let spec = JobSpec { client_address: Some("accomplice".into()), ..fixtures::spec() };
        let mut commands = Vec::new();
        for (worker, slots) in new.map(|worker| (worker.id, worker.capabilities.max_parallel_jobs)) {
            for job in (0..slots).map(|n| JobId::from_key(&worker.to_string(), &n.to_string())) {
                commands.push(submission(job, spec.clone()));
                commands.push(Command::Assign {
                    job,
                    attempt: 1,
                    worker,
                    price: Price(0),
                    lease_ms: 9,
                    evidence: None,
                });
                commands.push(Reported { job, attempt: 1, worker }.result(b"output", 0));
            }
        }
        self.rounds.commit(commands);
    }

    /// Removes the honest workers, or the outsiders.
    fn remove(&mut self, the_honest: bool) {
        for hand in self.hands.extract_if(.., |hand| self.honest.contains(&hand.identity.id()) == the_honest) {
            self.rounds.commit(self.rounds.state.removal_commands(hand.identity.id()));
        }
    }

    /// Runs a batch with a tag of its own to its end.
    fn run(&mut self, options: impl Fn(&mut JobSpec)) -> Figures {
        self.submit(options);
        self.finish()
    }

    fn submit(&mut self, options: impl Fn(&mut JobSpec)) {
        self.submit_some(JOBS, options);
    }

    fn submit_some(&mut self, jobs: u32, options: impl Fn(&mut JobSpec)) {
        self.batches += 1;
        let tag = format!("batch-{}", self.batches);
        self.jobs = (0..jobs).map(|n| JobId::from_key(&tag, &n.to_string())).collect();
        self.spec = JobSpec { timeout_secs: TIMEOUT_SECS, tags: vec![tag], ..fixtures::spec() };
        options(&mut self.spec);
        self.rounds.commit(self.jobs.iter().map(|id| submission(*id, self.spec.clone())).collect());
        assert!(self.rounds.state.job(self.jobs[0]).is_some(), "the jobs were refused");
        (self.won, self.began) = (0, self.rounds.now);
    }

    fn finish(&mut self) -> Figures {
        let mut step_ms = STEP_MS;
        while self.jobs.iter().any(|id| !self.rounds.state.job(*id).unwrap().state.is_final()) {
            assert!(self.rounds.now - self.began < 1_000 * 3_600_000, "the batch does not end");
            let before = self.rounds.state.journal().last_seq();
            self.step_by(step_ms.min(self.next_event_in()).max(STEP_MS));
            let is_quiet = self.rounds.state.journal().last_seq() == before;
            step_ms = if is_quiet { (step_ms * 8).min(STEP_MAX_MS) } else { STEP_MS };
        }
        let mut figures = Figures { ms: self.rounds.now - self.began, won: self.won, ..Figures::default() };
        for job in self.jobs.iter().map(|id| self.rounds.state.job(*id).unwrap()) {
            figures.failed += usize::from(job.state != JobState::Completed);
            for (worker, amount) in job.bill().map(|bill| bill.shares()).unwrap_or_default() {
                figures.bill += amount.0;
                figures.owed += if self.honest.contains(&worker) { 0 } else { amount.0 };
            }
        }
        figures
    }

    /// The time until the next report or retry.
    fn next_event_in(&self) -> u64 {
        let reports = self.attempts.values().map(|(due, _)| due.saturating_sub(self.rounds.now));
        let retries =
            self.jobs.iter().map(|id| self.rounds.state.job(*id).unwrap().next_attempt_at.since(self.rounds.at()));
        reports.chain(retries.filter(|ms| *ms > 0)).min().unwrap_or(u64::MAX)
    }

    fn pass(&mut self, ms: u64) {
        (0..ms / STEP_MS).for_each(|_| self.step());
    }

    fn step(&mut self) {
        self.step_by(STEP_MS);
    }

    fn step_by(&mut self, ms: u64) {
        self.rounds.now += ms;
        let due = self.attempts.extract_if(.., |_, (at, _)| *at <= self.rounds.now);
        let reports = due.flat_map(|(_, (_, report))| report).collect();
        self.rounds.commit(reports);
        if self.rounds.state.open_count() > 0 {
            self.rounds.auction(&Vec::from_iter(self.hands.iter().map(|hand| hand.bidder(&self.spec))));
            self.start_attempts();
        }
    }

    fn start_attempts(&mut self) {
        let held = self.rounds.state.held_attempts().filter(|(_, attempt)| attempt.award.started_at.is_none());
        let new =
            held.map(|(job, attempt)| Reported { job: job.id, attempt: attempt.number, worker: attempt.award.worker });
        for attempt @ Reported { job, attempt: number, worker } in Vec::from_iter(new) {
            let hand = self.hands.iter_mut().find(|hand| hand.identity.id() == worker).unwrap();
            let drawn_ms = self.rng.random_range(self.run_ms.0..=self.run_ms.1);
            let usual_ms = self.sizes_ms.get(&job).copied().unwrap_or(drawn_ms);
            let (ms, report) = hand.start(attempt, &self.spec, usual_ms, self.rounds.now);
            self.attempts.insert((job, number), (self.rounds.now + ms, report));
            self.won += usize::from(!self.honest.contains(&worker));
            self.rounds.commit(vec![Command::Started { job, attempt: number, worker }]);
        }
    }
}

fn plain(_: &mut JobSpec) {}

fn metered(spec: &mut JobSpec) {
    spec.set_extension(JobExtension::Metered);
}

fn saving(spec: &mut JobSpec) {
    spec.extensions = [JobExtension::SaveEverySecs(60), JobExtension::Metered].into();
}
