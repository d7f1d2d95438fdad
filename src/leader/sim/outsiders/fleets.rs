//! What a client pays honest workers that differ in speed and price, compared with an *oracle*.
//!
//! The oracle is the same market, in which each worker bids its true mean bill as a fixed price. It is charged for the
//! time that its winners really use. It pays for cold starts but does not foresee them, so a ratio can be below 1.
//!
//! ```text
//! cargo unit ciro-leader fleets::measure -- --ignored --nocapture                   the figures of the benchmarks
//! CIRO_SIM_SEED=17 cargo unit ciro-leader fleets::measure -- --ignored --nocapture  one seed
//! ```

mod cases;

use ciro_domain::market::score::{Policy, Weights};
use rand::seq::IndexedRandom as _;

use super::search::{between, seeds};
use super::*;
use crate::sim_duties::Market;

/// The mean time of a job on a usual worker.
const MEAN_MS: u64 = 10_000;

#[derive(Clone, Copy, Debug)]
struct Machine {
    conduct: Conduct,
    is_trusted: bool,
}

/// Jobs that are submitted together, when the last ones have ended.
#[derive(Clone, Debug)]
struct Wave {
    /// On a usual worker.
    sizes_ms: Vec<u64>,
    mean_ms: u64,
    tag: usize,
}

#[derive(Clone, Copy, Debug)]
struct Client {
    /// `None`: the price has no weight.
    policy: Option<Policy>,
    /// Each tag is another function, which needs a new process.
    keeps_warm: bool,
    redundancy: u8,
}

#[derive(Clone, Debug)]
struct World {
    seed: u64,
    fleet: Vec<Machine>,
    waves: Vec<Wave>,
    client: Client,
    /// The workers say truly how long a job takes them.
    has_estimates: bool,
    /// The wave before which another leader takes over.
    new_leader_at: Option<usize>,
    /// The groups of the report that it belongs to.
    traits: Vec<String>,
}

impl Machine {
    fn bill(self, attempts: u32, ms: u64) -> u128 {
        self.conduct.fixed * u128::from(attempts) + u128::from(ms) * self.conduct.price_percent / 100
    }

    fn ms_for(self, size_ms: u64) -> u64 {
        size_ms * self.conduct.time_percent / 100
    }
}

impl Client {
    fn options(self, spec: &mut JobSpec, tag: usize) {
        (spec.tags, spec.redundancy) = (vec![format!("tag-{tag}")], self.redundancy);
        match self.policy {
            Some(policy) => spec.policy = policy,
            None => spec.weights = Some(Weights { price: 0, ..Policy::Balanced.weights() }),
        }
        if self.keeps_warm {
            spec.set_extension(JobExtension::KeepWarmSecs(60));
        }
    }
}

impl World {
    fn draw(seed: u64, jobs: usize) -> Self {
        let rng = &mut StdRng::seed_from_u64(seed);
        let mut traits = Vec::new();
        let fleet = draw_fleet(rng, &mut traits);
        let waves = draw_waves(rng, jobs, &mut traits);
        let policies = Vec::from_iter(Policy::ALL.map(Some).into_iter().chain([None]));
        let client =
            Client { policy: *policies.choose(rng).unwrap(), keeps_warm: rng.random_ratio(1, 4), redundancy: 1 };
        let new_leader_at = rng.random_ratio(1, 4).then(|| rng.random_range(0..waves.len()));
        traits.push(format!("policy: {}", client.policy.map_or("no weight of the price", Policy::as_str)));
        traits.push(format!("kept processes: {}", client.keeps_warm));
        traits.push(format!("new leader: {}", new_leader_at.is_some()));
        Self { seed, fleet, waves, client, has_estimates: true, new_leader_at, traits }
    }

    fn start(&self) -> Cluster {
        let mut cluster = Cluster::of(self.seed, &Vec::from_iter(self.fleet.iter().map(|it| it.conduct)), false);
        let trusted = self.fleet.iter().zip(&cluster.honest).filter(|(machine, _)| machine.is_trusted);
        cluster.rounds.commit(trusted.map(|(_, id)| Command::Access(AccessCommand::TrustWorker(*id))).collect());
        cluster.prove_all();
        cluster
    }

    /// Runs one wave. Returns its bill in the cluster's books.
    fn run_wave(&self, cluster: &mut Cluster, number: usize, is_oracle: bool) -> u128 {
        let wave = &self.waves[number];
        if self.new_leader_at == Some(number) {
            cluster.rounds.market = Market::new(1);
        }
        let has_new_process = self.client.keeps_warm && number > 0 && self.waves[number - 1].tag != wave.tag;
        for (place, machine) in self.fleet.iter().enumerate() {
            let (hand, ms) = (&mut cluster.hands[place], machine.ms_for(wave.mean_ms));
            hand.expected_ms = if self.has_estimates { ms.try_into().unwrap() } else { 0 };
            hand.warm_at.take_if(|_| has_new_process);
            let known = Conduct { fixed: machine.bill(1, ms), price_percent: 0, ..machine.conduct };
            if is_oracle && hand.conduct != known {
                cluster.change(place, known);
            }
        }
        cluster.submit_some(wave.sizes_ms.len().try_into().unwrap(), |spec| self.client.options(spec, wave.tag));
        cluster.sizes_ms = cluster.jobs.iter().copied().zip(wave.sizes_ms.iter().copied()).collect();
        let figures = cluster.finish();
        assert_eq!(figures.failed, 0, "seed {}", self.seed);
        figures.bill
    }

    /// What the true prices charge for all runs so far.
    fn true_bill(&self, cluster: &Cluster) -> u128 {
        self.fleet.iter().zip(&cluster.hands).map(|(machine, hand)| machine.bill(hand.attempts, hand.used_ms)).sum()
    }

    /// The bill relative to the oracle's. A client that only free workers have served pays the same.
    fn ratio(&self) -> f64 {
        let [own, best] = [false, true].map(|is_oracle| {
            let mut cluster = self.start();
            let booked: u128 = (0..self.waves.len()).map(|wave| self.run_wave(&mut cluster, wave, is_oracle)).sum();
            let bill = self.true_bill(&cluster);
            assert!(is_oracle || booked.abs_diff(bill) <= bill / 50, "seed {}: {booked} and {bill}", self.seed);
            bill
        });
        (own + u128::from(MEAN_MS)) as f64 / (best + u128::from(MEAN_MS)) as f64
    }
}

/// In half of the fleets the faster machines ask more. In the others, price and speed are independent.
fn draw_fleet(rng: &mut StdRng, traits: &mut Vec<String>) -> Vec<Machine> {
    let [trusted, fixed, free] = [&[0, 30, 100][..], &[0, 0, 30], &[0, 0, 0, 20]].map(|it| *it.choose(rng).unwrap());
    let (cold_jobs, follows_speed) = (*[0, 0, 1, 10].choose(rng).unwrap(), rng.random());
    traits.extend([format!("trusted: {trusted} %"), format!("fixed prices: {fixed} %"), format!("free: {free} %")]);
    traits.push(format!("cold start: {cold_jobs} jobs"));
    let size = rng.random_range(2..=12);
    let machine = |_| {
        let time_percent = between(rng, 20.0, 500.0);
        let percent = match follows_speed {
            true => (180 * between(rng, 50.0, 200.0) / time_percent).clamp(33, 1_000),
            false => between(rng, 33.0, 1_000.0),
        };
        let (percent, time_percent) = (u128::from(percent), u64::from(time_percent));
        let (fixed, price_percent) = match (rng.random_ratio(free, 100), rng.random_ratio(fixed, 100)) {
            (true, _) => (0, 0),
            (_, true) => (percent * u128::from(time_percent * MEAN_MS) / 10_000, 0),
            _ => (0, percent),
        };
        let (slots, cold_ms) = (between(rng, 1.0, 40.0), cold_jobs * rng.random_range(MEAN_MS / 2..MEAN_MS * 3 / 2));
        let conduct = Conduct { fixed, price_percent, time_percent, slots, cold_ms, ..Conduct::HONEST };
        Machine { conduct, is_trusted: rng.random_ratio(trusted, 100) }
    };
    (0..size).map(machine).collect()
}

/// If the size drifts, its mean changes up to 9 times, about five times in an attempt.
fn draw_waves(rng: &mut StdRng, jobs: usize, traits: &mut Vec<String>) -> Vec<Wave> {
    let kind = *["equal", "spread", "1 in 8 is long"].choose(rng).unwrap();
    let (at_once, drift) =
        (*[1, 8, 200].choose(rng).unwrap(), *["steady", "new tags", "same tag"].choose(rng).unwrap());
    traits.extend([format!("jobs: {kind}"), format!("at once: {at_once}"), format!("size: {drift}")]);
    let (mut mean_ms, mut tag, mut waves) = (MEAN_MS, 0, Vec::new());
    let steady_for = (jobs / 5).max(8).next_multiple_of(at_once);
    for first in (0..jobs).step_by(at_once) {
        if drift != "steady" && first > 0 && first % steady_for == 0 {
            mean_ms = MEAN_MS * u64::from(between(rng, 33.0, 300.0)) / 100;
            tag += usize::from(drift == "new tags");
        }
        // Each kind has a mean of 1 000.
        let permille = |_| match kind {
            "equal" => 1_000,
            "spread" => u64::from(between(rng, 103.0, 3_700.0)),
            _ => 296 * if rng.random_ratio(1, 8) { 20 } else { 1 },
        };
        let sizes_ms = (first..jobs.min(first + at_once)).map(permille).map(|it| mean_ms * it / 1_000).collect();
        waves.push(Wave { sizes_ms, mean_ms, tag });
    }
    waves
}

/// Prints the median, the ninth decile and the worst ratio of each group, and the worst seeds.
fn search(jobs: usize, seeds: std::ops::Range<u64>) {
    let mut all = Vec::from_iter(seeds.map(|seed| World::draw(seed, jobs)).map(|world| (world.ratio(), world)));
    all.sort_by(|a, b| a.0.total_cmp(&b.0));
    let mut groups: BTreeMap<&str, Vec<f64>> = BTreeMap::new();
    for (ratio, world) in &all {
        for name in world.traits.iter().map(String::as_str).chain(["all"]) {
            groups.entry(name).or_default().push(*ratio);
        }
    }
    for (name, ratios) in groups {
        let [median, ninth, worst] = [50, 90, 100].map(|percent| ratios[(ratios.len() - 1) * percent / 100]);
        println!("{jobs} jobs, {name:32} {:4} seeds {median:6.2} {ninth:6.2} {worst:7.1}", ratios.len());
    }
    all.iter().rev().take(3).for_each(|(ratio, it)| println!("seed {}: {ratio:.1}, {:?}", it.seed, it.traits));
}

#[test]
fn drawn_fleets_complete_all_jobs_and_bill_their_true_prices() {
    search(20, seeds(5));
}

#[test]
fn equal_workers_cost_what_the_oracle_pays() {
    let fleet = [true, false, false].map(|is_trusted| Machine { conduct: Conduct::HONEST, is_trusted }).into();
    assert!((World { fleet, ..World::draw(1, 20) }.ratio() - 1.0).abs() < 0.01);
}

#[test]
#[ignore = "a measurement"]
fn measure_20_and_200_jobs() {
    [20, 200].into_iter().for_each(|jobs| search(jobs, seeds(100)));
}

#[test]
#[ignore = "a measurement"]
fn measure_1000_jobs() {
    search(1_000, seeds(100));
}
