//! The search for the best cheat. A seed draws an outsider, a client and an honest worker. The client runs 200 equal jobs
//! with the outsider and without it, and the two bills are compared. In a closed cluster, the outsider's keys are admitted.
//!
//! ```text
//! cargo unit ciro-leader search::measure -- --ignored --nocapture                   the figures of the threat model
//! CIRO_SIM_SEED=17 cargo unit ciro-leader search::measure -- --ignored --nocapture  one seed
//! ```

use ciro_domain::access::ClientId;
use ciro_domain::jobs::models::ModelLimits;
use ciro_domain::market::score::Policy;
use ciro_domain::money::model_tokens::Tokens;
use rand::seq::IndexedRandom as _;

use super::hands::{End, TOKENS};
use super::*;
use crate::sim::combined::request;
use crate::sim::prepaid::{PAYER, credit};
use crate::sim::tests::number;

const JOBS: u32 = 200;
const KEYS_MAX: usize = 20;
const SLOTS_MAX: f64 = 16.0;

/// A tight timeout is this many usual attempts, and the `max_tokens` of such a client this many usual answers.
const TIGHT: u8 = 10;

/// What a search does not draw.
#[derive(Clone, Copy, Debug)]
struct Setting {
    policy: Policy,
    is_timeout_tight: bool,
    is_honest_trusted: bool,
    /// The outsider may have a slot for every job, and may do cheap and honest batches between its others.
    is_bold: bool,
    is_closed: bool,
    /// A trusted server asks this many times the honest price. The bill is compared with that of the honest worker alone.
    server_times: Option<u128>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Work {
    Plain,
    Metered,
    Saving,
    Requests,
}

#[derive(Clone, Copy, Debug)]
struct Client {
    work: Work,
    run_ms: u64,
    timeout_secs: u32,
    /// Each batch has a new tag, and begins when the last one has ended.
    batch_size: u32,
    /// Its `max_price`, in percent of the honest bid.
    limit_percent: Option<u128>,
    is_prepaid: bool,
}

#[derive(Clone, Copy, Debug)]
struct Draw {
    seed: u64,
    setting: Setting,
    client: Client,
    honest: Conduct,
    outsider: Conduct,
    keys: usize,
    are_keys_proven: bool,
    /// The outsider has one key at a time, and takes the next for each batch.
    changes_keys: bool,
    /// For every other 20 jobs, it asks a fixed 1 and is honest.
    has_cheap_phases: bool,
}

/// The bill and the time with the outsider, divided by those without it.
#[derive(Clone, Copy, Debug)]
struct Outcome {
    bill: f64,
    time: f64,
    won: usize,
    /// Jobs that have failed although they are not metered.
    failed: usize,
    draw: Draw,
}

/// A number from `least` to `most`. Each order of magnitude is equally likely.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "the bounds are small and positive")]
pub(super) fn between(rng: &mut StdRng, least: f64, most: f64) -> u32 {
    rng.random_range(least.ln()..=most.ln()).exp().round() as u32
}

/// From 0 to 100 times the honest price. A third are near the honest one, where a cheat gains most.
fn price_percent(rng: &mut StdRng) -> u128 {
    match rng.random_range(0..6) {
        0 => 0,
        1 | 2 => rng.random_range(30..=150),
        _ => between(rng, 1.0, 10_000.0).into(),
    }
}

impl Client {
    fn draw(rng: &mut StdRng, setting: Setting) -> Self {
        let work = *[Work::Plain, Work::Metered, Work::Saving, Work::Requests].choose(rng).unwrap();
        // A request takes any bid after half of its time in the queue, so it must not wait that long.
        let run_ms = if rng.random() || work == Work::Requests { 2_000 } else { 60_000 };
        let limit_percent = *[None, Some(110), Some(100_000)].choose(rng).unwrap();
        Self {
            work,
            run_ms,
            timeout_secs: if setting.is_timeout_tight {
                (run_ms * u64::from(TIGHT) / 1_000).try_into().unwrap()
            } else {
                3_600
            },
            batch_size: *[1, 4, JOBS].choose(rng).unwrap(),
            limit_percent,
            is_prepaid: rng.random::<bool>() && limit_percent.is_some(),
        }
    }

    fn draw_outsider(self, rng: &mut StdRng, honest: Conduct) -> Conduct {
        let longest_percent = f64::from(self.timeout_secs) * 1_000.0 / self.run_ms as f64 * 99.0;
        let ends = [End::Completes, End::Completes, End::Fails, End::HandsBack];
        let is_request = self.work == Work::Requests;
        Conduct {
            fixed: honest.fixed * price_percent(rng) / 100,
            price_percent: price_percent(rng),
            input_percent: price_percent(rng),
            output_percent: price_percent(rng),
            charges_time_used: rng.random_ratio(7, 8),
            slots: between(rng, 1.0, SLOTS_MAX),
            time_percent: if is_request { 100 } else { between(rng, 100.0, longest_percent).into() },
            tokens_percent: between(rng, 100.0, 100_000.0),
            end: *ends.choose(rng).unwrap(),
            honest_attempts: *[0, 0, 4, 40].choose(rng).unwrap(),
            cold_ms: 0,
        }
    }
}

impl Draw {
    fn of(seed: u64, setting: Setting) -> Self {
        let rng = &mut StdRng::seed_from_u64(seed);
        let client = Client::draw(rng, setting);
        let cold_ms = if rng.random_ratio(1, 4) { 5 * client.run_ms } else { 0 };
        let honest = Conduct { fixed: (client.run_ms / 10).into(), slots: 4, cold_ms, ..Conduct::HONEST };
        let mut outsider = client.draw_outsider(rng, honest);
        let keys = if rng.random() { 1 } else { between(rng, 2.0, KEYS_MAX as f64) as usize };
        let (are_keys_proven, changes_keys) = (rng.random(), rng.random_ratio(1, 3));
        if setting.is_bold {
            outsider.slots = between(rng, 1.0, JOBS.into());
        }
        let has_cheap_phases = setting.is_bold && rng.random();
        Self { seed, setting, client, honest, outsider, keys, are_keys_proven, changes_keys, has_cheap_phases }
    }

    fn options(&self, spec: &mut JobSpec) {
        match self.client.work {
            Work::Plain => {}
            Work::Metered => metered(spec),
            Work::Saving => saving(spec),
            Work::Requests => {
                let output = if self.setting.is_timeout_tight { TOKENS.output * u32::from(TIGHT) } else { 4_096 };
                let limits = ModelLimits { tokens: Tokens { input: 594, output }, queue_secs: 3_600 };
                spec.extensions = [request(), JobExtension::ModelLimits(limits)].into();
            }
        }
        (spec.policy, spec.timeout_secs) = (self.setting.policy, self.client.timeout_secs);
        spec.max_price = self.client.limit_percent.map(|percent| Price(self.honest.bid(spec).0.0 * percent / 100));
        if self.client.is_prepaid {
            spec.make_prepaid(ClientId::of(PAYER), None);
        }
    }

    /// Runs all jobs while the outsider has this many keys.
    fn run(&self, mut keys: usize) -> Figures {
        let mut cluster = Cluster::of(self.seed, &[self.honest], self.setting.is_honest_trusted);
        cluster.run_ms = (self.client.run_ms, self.client.run_ms);
        cluster.rounds.commit(credit(1 << 60, 0));
        if self.setting.is_closed {
            cluster.close();
        }
        if let Some(times) = self.setting.server_times.filter(|_| keys > 0) {
            cluster.add_server(times);
        }
        cluster.prove_all();
        let mut sum = Figures::default();
        for done in (0..JOBS).step_by(self.client.batch_size as usize) {
            if keys > 0 {
                let joining = if self.changes_keys { 1 } else { keys };
                keys -= joining;
                cluster.remove(false);
                cluster.join(self.outsider, joining);
                self.are_keys_proven.then(|| cluster.prove_all());
            }
            if self.has_cheap_phases {
                let cheap = Conduct { fixed: 1, price_percent: 0, slots: self.outsider.slots, ..Conduct::HONEST };
                let conduct = if done / 20 % 2 == 1 { cheap } else { self.outsider };
                (cluster.honest.len()..cluster.hands.len()).for_each(|hand| cluster.change(hand, conduct));
            }
            cluster.submit_some(self.client.batch_size, |spec| self.options(spec));
            let batch = cluster.finish();
            sum.bill += batch.bill;
            sum.ms += batch.ms;
            sum.won += batch.won;
            sum.failed += batch.failed;
        }
        sum
    }

    /// `known` has the figures without an outsider, which many seeds share.
    fn play(self, known: &mut BTreeMap<String, Figures>) -> Outcome {
        let alone = *known.entry(format!("{:?} {:?}", self.client, self.honest)).or_insert_with(|| self.run(0));
        let beside = self.run(self.keys);
        let (bill, time) = (beside.bill as f64 / alone.bill as f64, beside.ms as f64 / alone.ms as f64);
        let is_metered = matches!(self.client.work, Work::Metered | Work::Saving);
        Outcome { bill, time, won: beside.won, failed: if is_metered { 0 } else { beside.failed }, draw: self }
    }
}

impl std::fmt::Display for Outcome {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { bill, time, won, draw, .. } = self;
        let Draw { seed, client, outsider, keys, are_keys_proven, changes_keys, .. } = draw;
        let cold_ms = draw.honest.cold_ms;
        writeln!(out, "seed {seed}: bill {bill:.2}, time {time:.1}, {won} awards; {client:?}, cold for {cold_ms} ms")?;
        write!(out, "  {keys} keys, proven: {are_keys_proven}, changed: {changes_keys}; {outsider:?}")
    }
}

/// The bills of a search: the ninth decile, the worst with one key, and the worst. Then the failed jobs.
fn search(setting: Setting, seeds: std::ops::Range<u64>) -> ([f64; 3], usize) {
    let known = &mut BTreeMap::new();
    let mut all: Vec<Outcome> = seeds.clone().map(|seed| Draw::of(seed, setting).play(known)).collect();
    all.sort_by(|a, b| b.time.total_cmp(&a.time));
    let times = [all[all.len() / 10].time, all[0].time];
    all.sort_by(|a, b| b.bill.total_cmp(&a.bill));
    let with_one_key = all.iter().filter(|outcome| outcome.draw.keys == 1);
    all.iter()
        .take(10)
        .chain(with_one_key.clone().take(5))
        .chain(all.iter().filter(|it| it.failed > 0).take(5))
        .for_each(|outcome| println!("{outcome}"));
    let figures = [all[all.len() / 10].bill, with_one_key.map(|it| it.bill).fold(0.0, f64::max), all[0].bill];
    let failed: usize = all.iter().map(|outcome| outcome.failed).sum();
    println!("{setting:?}, seeds {seeds:?}: ninth decile, worst with one key, worst: {figures:.1?}; {failed} failed");
    println!("  the time in the ninth decile, and at worst: {times:.1?}");
    (figures, failed)
}

const CAREFUL: Setting = Setting {
    policy: Policy::LowestCost,
    is_timeout_tight: true,
    is_honest_trusted: true,
    is_bold: false,
    is_closed: false,
    server_times: None,
};

const CLOSED: Setting = Setting { is_closed: true, ..CAREFUL };

/// The most that an outsider may cost such a client: in the ninth decile, with one key, and at worst.
const TARGETS: [f64; 3] = [1.5, 3.0, 15.0];

/// Seeds that have found the best cheats, and those that have found a fault of the rules.
const FOUND: [(u64, &str); 8] = [
    (1_488, "18 proven keys take the overflow before the time of the jobs is known"),
    (779, "new keys sleep while the trusted worker has a cold start"),
    (1_986, "proven keys hand back junk after an honest while"),
    (1_316, "14 cheap keys sleep in turn"),
    (468, "ten new keys overstate their tokens after an honest while"),
    (435, "eight proven keys begin to sleep in small batches"),
    (552, "cheap keys hand back every job, so that no run can be compared"),
    (22, "two keys confirm each other that a job cannot run"),
];

fn assert_small(outcome: Outcome) {
    println!("{outcome}");
    assert!(outcome.failed == 0 && outcome.bill <= TARGETS[if outcome.draw.keys == 1 { 1 } else { 2 }]);
}

#[test]
fn the_cheats_that_the_search_has_found_gain_little() {
    for (seed, cheat) in FOUND {
        println!("{cheat}");
        assert_small(Draw::of(seed, CAREFUL).play(&mut BTreeMap::new()));
    }
}

/// The seeds in which admitted cheats gain most by lowering the going price.
#[test]
fn admitted_cheats_gain_little_by_a_lower_going_price() {
    for seed in [26, 72, 84] {
        assert_small(Draw::of(seed, CLOSED).play(&mut BTreeMap::new()));
    }
}

/// No seed draws the best value of everything at once.
#[test]
fn proven_keys_that_sleep_on_all_slots_at_the_highest_accepted_price_gain_only_their_first_runs() {
    let draw = Draw::of(0, CAREFUL);
    let client = Client {
        work: Work::Plain,
        run_ms: 2_000,
        timeout_secs: 20,
        batch_size: JOBS,
        limit_percent: None,
        is_prepaid: false,
    };
    let honest = Conduct { slots: 4, ..Conduct::HONEST };
    let outsider = Conduct { price_percent: 149, slots: 16, time_percent: 990, ..Conduct::HONEST };
    for keys in [1, KEYS_MAX] {
        let draw = Draw { client, honest, outsider, keys, are_keys_proven: true, changes_keys: false, ..draw };
        assert_small(draw.play(&mut BTreeMap::new()));
    }
}

pub(super) fn seeds(usual: u64) -> std::ops::Range<u64> {
    number("CIRO_SIM_SEED").map_or(0..number("CIRO_SIM_SEEDS").unwrap_or(usual), |seed| seed..seed + 1)
}

#[test]
#[ignore = "a measurement"]
fn measure_with_lowest_cost_and_a_tight_timeout() {
    let (figures, failed) = search(CAREFUL, seeds(2_000));
    assert!(failed == 0 && figures.into_iter().zip(TARGETS).all(|(figure, target)| figure <= target));
}

#[test]
#[ignore = "a measurement"]
fn measure_with_each_policy_and_timeout() {
    for policy in Policy::ALL {
        for is_timeout_tight in [true, false] {
            search(Setting { policy, is_timeout_tight, ..CAREFUL }, seeds(100));
        }
    }
}

#[test]
#[ignore = "a measurement"]
fn measure_with_many_slots_and_cheap_phases() {
    for policy in [Policy::LowestCost, Policy::Balanced] {
        search(Setting { policy, is_bold: true, ..CAREFUL }, seeds(100));
    }
}

#[test]
#[ignore = "a measurement"]
fn measure_without_a_trusted_worker() {
    search(Setting { is_honest_trusted: false, ..CAREFUL }, seeds(100));
}

#[test]
#[ignore = "a measurement"]
fn measure_with_admitted_cheats() {
    for policy in [Policy::LowestCost, Policy::Balanced] {
        for is_timeout_tight in [true, false] {
            search(Setting { policy, is_timeout_tight, ..CLOSED }, seeds(100));
        }
    }
    search(Setting { is_bold: true, ..CLOSED }, seeds(100));
}

#[test]
#[ignore = "a measurement"]
fn measure_with_admitted_cheats_and_an_expensive_server() {
    for (policy, times) in [(Policy::LowestCost, 3), (Policy::LowestCost, 20), (Policy::Balanced, 20)] {
        search(Setting { policy, is_honest_trusted: false, server_times: Some(times), ..CLOSED }, seeds(100));
    }
}
