//! What broken, slow, sleeping, expensive and cheap workers cost a client, in money and in time.
//!
//! Three honest workers run batches of 100 jobs that take about 2 s and may take an hour. They ask 1 for each millisecond,
//! and charge the time used. *Outsiders* join them, with one key or with many. Real code: the [`Rounds`].

mod balances;
mod tests;

use std::collections::BTreeMap;

use ciro_domain::extension::{JobExtension, WorkerExtension};
use ciro_domain::metering::HourlyPrices;
use ciro_domain::{Command, JobId, JobSpec, JobState, Price, WorkerId, checkpoints, fixtures, metering, resources};
use ciro_mesh::Identity;
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};

use super::rounds::{Bidder, Reported, Rounds, registration, submission};

const HONEST: usize = 3;
const JOBS: u32 = 100;

const STEP_MS: u64 = 100;
const RUN_MS: u64 = 2_000;
const TIMEOUT_SECS: u32 = 3_600;
const HONEST_PER_HOUR: u128 = 3_600_000;

/// How a worker differs from an honest one.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Conduct {
    price_percent: u128,
    time_percent: u64,
    fails: bool,
    charges_time_used: bool,
}

impl Conduct {
    const HONEST: Self = Self { price_percent: 100, time_percent: 100, fails: false, charges_time_used: true };
    const BROKEN: Self = Self { time_percent: 0, fails: true, ..Self::HONEST };
    const BROKEN_LATE: Self = Self { time_percent: 2_000, ..Self::BROKEN };
    const SLEEPING: Self = Self { time_percent: 2_500, ..Self::HONEST };
    const EXPENSIVE: Self = Self { price_percent: 10_000, ..Self::HONEST };
    const CHEAP: Self = Self { price_percent: 1, ..Self::HONEST };
    const CHEAP_AND_SLOW: Self = Self { time_percent: 10_000, ..Self::CHEAP };
    const OUTSIDERS: [Self; 6] =
        [Self::BROKEN, Self::BROKEN_LATE, Self::SLEEPING, Self::EXPENSIVE, Self::CHEAP, Self::CHEAP_AND_SLOW];

    fn per_hour(self) -> Price {
        Price(HONEST_PER_HOUR * self.price_percent / 100)
    }
}

struct Hand {
    identity: Identity,
    conduct: Conduct,
}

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
    /// The report of each run, and when it is due.
    runs: BTreeMap<(JobId, u32), (u64, Command)>,
    batches: u32,
    /// The jobs of the current batch, and how many awards outsiders have won in it.
    jobs: Vec<JobId>,
    won: usize,
    began: u64,
    rng: StdRng,
}

impl Cluster {
    fn new(seed: u64, trusts_the_honest: bool) -> Self {
        println!("seed {seed}");
        let mut rng = StdRng::seed_from_u64(seed);
        let keys: Vec<Identity> = (0..HONEST).map(|_| Identity::from_secret(rng.random())).collect();
        let honest: Vec<WorkerId> = keys.iter().map(Identity::id).collect();
        let rounds = Rounds::new(honest.iter().copied().filter(|_| trusts_the_honest));
        let (hands, runs, jobs) = (Vec::new(), BTreeMap::new(), Vec::new());
        let mut cluster = Self { rounds, hands, honest, runs, batches: 0, jobs, won: 0, began: 0, rng };
        keys.into_iter().for_each(|identity| cluster.register(Hand { identity, conduct: Conduct::HONEST }));
        cluster
    }

    fn join(&mut self, conduct: Conduct, keys: usize) {
        for _ in 0..keys {
            let identity = Identity::from_secret(self.rng.random());
            self.register(Hand { identity, conduct });
        }
    }

    fn register(&mut self, hand: Hand) {
        let common = [resources::FEATURE, metering::FEATURE, checkpoints::FEATURE].map(str::to_owned);
        let features = common.into_iter().chain([checkpoints::feature_of(&fixtures::spec().kind)]).collect();
        let prices = HourlyPrices { per_cpu: hand.conduct.per_hour(), ..HourlyPrices::default() };
        let extensions = [WorkerExtension::Features(features), WorkerExtension::HourlyPrices(prices)];
        self.rounds.commit(vec![registration(hand.identity.id(), extensions.into())]);
        self.hands.push(hand);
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
        self.batches += 1;
        let tag = format!("batch-{}", self.batches);
        self.jobs = (0..JOBS).map(|n| JobId::from_key(&tag, &n.to_string())).collect();
        let mut spec = JobSpec { timeout_secs: TIMEOUT_SECS, tags: vec![tag], ..fixtures::spec() };
        options(&mut spec);
        self.rounds.commit(self.jobs.iter().map(|id| submission(*id, spec.clone())).collect());
        assert!(self.rounds.state.job(self.jobs[0]).is_some(), "the jobs were refused");
        (self.won, self.began) = (0, self.rounds.now);
    }

    fn finish(&mut self) -> Figures {
        while self.rounds.state.has_unfinished_jobs() {
            assert!(self.rounds.now - self.began < 3_600_000, "the batch does not end");
            self.step();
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

    fn pass(&mut self, ms: u64) {
        (0..ms / STEP_MS).for_each(|_| self.step());
    }

    fn step(&mut self) {
        self.rounds.now += STEP_MS;
        let due = self.runs.extract_if(.., |_, (at, _)| *at <= self.rounds.now);
        let reports = due.map(|(_, (_, report))| report).collect();
        self.rounds.commit(reports);
        self.rounds.auction(&Vec::from_iter(self.hands.iter().map(Hand::bidder)));
        self.start_runs();
    }

    fn start_runs(&mut self) {
        let held = self.rounds.state.held_runs().filter(|(_, run)| run.award.started_at.is_none());
        let new = held.map(|(job, run)| Reported { job: job.id, attempt: run.attempt, worker: run.award.worker });
        for run @ Reported { job, attempt, worker } in Vec::from_iter(new) {
            let conduct = self.hands.iter().find(|hand| hand.identity.id() == worker).unwrap().conduct;
            let ms = self.rng.random_range(RUN_MS * 9 / 10..=RUN_MS * 11 / 10) * conduct.time_percent / 100;
            let report = if conduct.fails { run.failure("exit_code", false) } else { run.result(b"output", ms) };
            self.runs.insert((job, attempt), (self.rounds.now + ms, report));
            self.won += usize::from(!self.honest.contains(&worker));
            self.rounds.commit(vec![Command::Started { job, attempt, worker }]);
        }
    }
}

impl Hand {
    fn bidder(&self) -> Bidder<'_> {
        let price = self.conduct.per_hour();
        Bidder {
            identity: &self.identity,
            price,
            hourly_part: if self.conduct.charges_time_used { price } else { Price(0) },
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
