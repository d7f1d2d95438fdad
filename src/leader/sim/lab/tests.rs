//! The labs with 12 GPUs whose figures the manual gives, and drawn ones.

use super::machines::SAVE_MS;
use super::record::Client;
use super::*;

const SWEEP: Habit = Habit {
    gpus: 1,
    other_gpus: None,
    length: 8 * HOUR,
    unfinished: 40,
    thinks: 0,
    is_preemptible: false,
    is_careless: false,
};
const STUDENT: Habit = Habit { length: 10 * MINUTE, unfinished: 1, thinks: 2 * HOUR, ..SWEEP };

const FOUR_GPUS: Limit = Limit { gpus: Some(4), cpus: None };

fn twelve_gpus(people: &[Habit], limit: Limit) -> Plan {
    let machines = vec![(1, 10), (1, 10), (1, 12), (1, 12), (2, 11), (2, 13), (4, 14)];
    Plan { machines, people: people.to_vec(), limit, leader_every: Some(DAY / 2), ..Plan::default() }
}

impl Lab {
    fn client(&self, number: usize) -> &Client {
        &self.record.clients[&ClientId::of(&self.people[number].name)]
    }

    fn mean_wait(&self, number: usize) -> u64 {
        let waits = &self.client(number).waits;
        waits.iter().map(|(wait, _)| wait).sum::<u64>() / waits.len() as u64
    }

    fn use_of_gpus(&self) -> f64 {
        let gpus: u32 = self.plan.machines.iter().map(|(gpus, _)| gpus).sum();
        self.record.clients.values().map(|it| it.gpu_ms).sum::<u64>() as f64
            / (self.rounds.now * u64::from(gpus)) as f64
    }
}

fn student_beside_a_sweep(length: u64) {
    let lab = Lab::new(1, twelve_gpus(&[SWEEP, STUDENT], Limit::default())).run(length);
    let waits = &lab.client(1).waits;
    println!("beside a sweep, {} jobs have waited {} minutes each", waits.len(), lab.mean_wait(1) / MINUTE);
    assert!(waits.iter().all(|(_, overtaken)| *overtaken == 0), "she gets the next free GPU: {waits:?}");
    assert_eq!(lab.record.preemptions, 0);
}

fn two_busy_clients(length: u64) {
    let lab = Lab::new(2, twelve_gpus(&[SWEEP, Habit { length: 10 * MINUTE, ..SWEEP }], Limit::default())).run(length);
    let ratio = lab.client(0).gpu_ms as f64 / lab.client(1).gpu_ms as f64;
    println!("long jobs get {ratio:.2} times the GPU time of short ones");
    assert!((1.0 / 1.2..1.2).contains(&ratio));
}

fn student_beside_a_preemptible_sweep(length: u64) {
    let lab = Lab::new(3, twelve_gpus(&[Habit { is_preemptible: true, ..SWEEP }, STUDENT], FOUR_GPUS)).run(length);
    let (longest, used) = (lab.client(1).waits.iter().map(|(wait, _)| *wait).max().unwrap(), lab.use_of_gpus());
    println!("with a limit, she waits at most {longest} ms, and {:.1} % of the GPUs are in use", used * 100.0);
    assert!(longest <= SAVE_MS + 10_000 && used >= 0.95 && lab.record.preemptions > 0);
}

#[test]
fn a_student_gets_the_next_free_gpu_beside_a_sweep() {
    student_beside_a_sweep(DAY);
}

#[test]
fn long_jobs_and_short_ones_get_the_same_gpu_time() {
    two_busy_clients(6 * HOUR);
}

#[test]
fn a_preemptible_sweep_uses_idle_gpus_and_gives_way_within_one_save() {
    student_beside_a_preemptible_sweep(DAY);
}

#[test]
fn a_sweep_on_cpus_blocks_no_gpu_unless_the_owners_keep_no_reserve() {
    let longest_wait = |has_reserves| {
        let plan = twelve_gpus(&[Habit { gpus: 0, unfinished: 100, ..SWEEP }, STUDENT], Limit::default());
        let lab = Lab::new(5, Plan { has_reserves, ..plan }).run(DAY / 2);
        lab.client(1).waits.iter().map(|(wait, _)| *wait).max().unwrap()
    };
    assert!(longest_wait(true) <= 2 * STEP_MIN);
    assert!(longest_wait(false) > 10 * MINUTE);
}

#[test]
fn a_cluster_without_limits_preempts_nothing() {
    let sweep = Habit { is_preemptible: true, ..SWEEP };
    let lab = Lab::new(4, twelve_gpus(&[sweep, STUDENT], Limit::default())).run(DAY / 2);
    assert_eq!((lab.record.preemptions, lab.client(1).waits.is_empty()), (0, false));
}

#[test]
#[ignore = "scripts/test.sh --all: the figures of the manual"]
fn the_figures_of_a_month() {
    let labs: [fn(u64); 3] = [student_beside_a_sweep, two_busy_clients, student_beside_a_preemptible_sweep];
    labs.into_iter().zip([30, 10, 30]).for_each(|(lab, days)| lab(days * DAY));
}

/// One machine has at least 4 GPUs, so every job can run.
fn draw(seed: u64) -> Plan {
    let rng = &mut StdRng::seed_from_u64(seed);
    let mut machines = vec![(rng.random_range(4..=8), rng.random_range(10..=30))];
    while let left @ 1.. = 12 - machines.iter().map(|(gpus, _)| gpus).sum::<u32>() {
        machines.push((rng.random_range(1..=left.min(4)), rng.random_range(10..=30)));
    }
    let limit = Limit { gpus: rng.random_ratio(2, 3).then(|| rng.random_range(4..=6)), cpus: None };
    let limit = Limit { cpus: rng.random_ratio(1, 4).then(|| rng.random_range(8..=20)), ..limit };
    let habit = |rng: &mut StdRng| Habit {
        gpus: [0, 1, 1, 1, 2, 4][rng.random_range(0..6)],
        other_gpus: rng.random::<bool>().then(|| rng.random_range(0..=4)),
        length: [30 * MINUTE, 2 * HOUR, 8 * HOUR][rng.random_range(0..3)],
        unfinished: [1, 1, 3, 16][rng.random_range(0..4)],
        thinks: [0, HOUR, 6 * HOUR][rng.random_range(0..3)],
        is_preemptible: rng.random_ratio(1, 3),
        is_careless: rng.random(),
    };
    let mut people = Vec::from_iter((0..rng.random_range(1..=5)).map(|_| habit(rng)));
    people.push(Habit { is_preemptible: rng.random_ratio(3, 4), is_careless: rng.random(), ..SWEEP });
    Plan {
        machines,
        people,
        limit,
        is_trusted: rng.random(),
        has_reserves: rng.random_ratio(3, 4),
        leader_every: Some(6 * HOUR),
        pause_every: Some(2 * DAY),
    }
}

/// A job is next after a day. It may then wait for the longest job, and once more if its worker's owner interferes.
const FIRST_MAX: u64 = DAY + 2 * 12 * HOUR;

fn drawn_labs(seeds: std::ops::Range<u64>, length: u64) {
    let one = std::env::var("CIRO_SIM_SEED").ok().map(|seed| seed.parse().unwrap());
    for seed in one.map_or(seeds, |seed: u64| seed..seed + 1) {
        let plan = draw(seed);
        print!("seed {seed}: ");
        let lab = Lab::new(seed, plan).run(if one.is_some() { 4 * DAY } else { length });
        let longest = lab.record.clients.values().map(|it| it.longest_first).max().unwrap();
        let (preemptions, used) = (lab.record.preemptions, lab.use_of_gpus() * 100.0);
        println!("{preemptions} preemptions, {used:.0} % in use, first for at most {} minutes", longest / MINUTE);
        assert!(longest <= FIRST_MAX, "a job starves in {:#?}", lab.plan);
    }
}

#[test]
fn a_few_drawn_labs_keep_their_limits_and_their_books() {
    drawn_labs(0..3, DAY / 2);
}

#[test]
#[ignore = "scripts/test.sh --all: it takes minutes"]
fn no_job_starves_in_a_hundred_drawn_labs() {
    drawn_labs(0..100, 4 * DAY);
}
