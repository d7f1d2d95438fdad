//! Each test lets some runs end, one after the other, and reads a worker's factors. Workers below 4 are trusted.

use ciro_domain::testing::fixtures;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;

const FIRST: Likeness = Likeness { work: 1, program: 1, batch: 11, setup: 1, model: None };
const SECOND: Likeness = Likeness { batch: 12, ..FIRST };
const WITH_PROCESS: Likeness = Likeness { batch: 13, setup: 13, ..FIRST };

#[derive(Default)]
struct History {
    usages: Usages,
    now: u64,
    /// What every worker asks for each part.
    price: u32,
}

impl History {
    fn of(attempts: impl IntoIterator<Item = (u64, u32)>) -> Self {
        let mut history = Self::default();
        attempts.into_iter().for_each(|(worker, ms)| history.add(FIRST, worker, ms));
        history
    }

    fn add(&mut self, like: Likeness, worker: u64, ms: u32) {
        self.end(like, worker, ms, true);
    }

    /// With the noise, the attempt takes `ms`, and claims as many tokens.
    fn end(&mut self, like: Likeness, worker: u64, ms: u32, is_completed: bool) {
        let (began, ended) = (Timestamp(self.now + 1), Timestamp(self.now + 2));
        let used =
            Usage { attempts: 1.0, ms: f64::from(ms) - NOISE.ms, input: 1.0, output: f64::from(ms) - NOISE.output };
        let (prices, guess) = (Parts::all(self.price.into()), Parts::all(1.0).zip(NOISE, f64::max));
        let (worker, is_trusted) = (worker.into(), worker < 4);
        self.usages.note(&PaidAttempt {
            like,
            worker,
            is_trusted,
            prices,
            used,
            bill: 1.0,
            guess,
            is_completed,
            began,
            ended,
        });
        self.now += 2;
    }

    fn factors(&self, like: Likeness, worker: u64) -> Factors {
        self.usages.factors(like, &worker_with(worker), Timestamp(0)).at_prices(Parts::all(self.price.into()))
    }

    fn time(&self, worker: u64) -> f64 {
        rounded(self.factors(FIRST, worker).expected.ms)
    }
}

fn worker_with(id: u64) -> Worker {
    let mut worker = Worker::clone(fixtures::state(id.into(), 1, [], vec![]).worker(id.into()).unwrap());
    worker.standing.is_trusted = id < 4;
    worker
}

fn rounded(factor: f64) -> f64 {
    (factor * 10.0).round() / 10.0
}

#[test]
fn a_difference_in_speed_counts_once() {
    let history = History::of([(1, 5_000), (2, 1_000)].repeat(50));
    let [slow, fast] = [1, 2].map(|worker| history.factors(FIRST, worker).expected.ms);
    assert!((4.8..=5.0).contains(&(slow / fast)), "{slow}, {fast}");
}

#[test]
fn one_trusted_run_judges_all_earlier_runs_of_a_sleeper_for_that_client_alone() {
    let mut history = History::of([(4, 25_000); 20]);
    assert_eq!(history.time(4), 1.0);
    history.add(FIRST, 1, 1_000);
    assert_eq!((history.time(4).round(), rounded(history.usages.size(SECOND).unwrap().ms)), (24.0, 1_000.0));
    let of_another_client = Likeness { work: 2, program: 2, batch: 21, setup: 2, model: None };
    assert_eq!(history.factors(of_another_client, 4).expected, Factors::USUAL.expected);
}

#[test]
fn a_few_honest_runs_do_not_clear_a_record_but_it_fades_with_the_work_of_others() {
    let mut history = History::of([[(1, 1_000)].as_slice(), &[(4, 9_000); 16], &[(4, 1_000); 20]].concat());
    assert!(history.time(4) > 4.0);
    (0..5_000).for_each(|_| history.add(FIRST, 1, 1_000));
    assert_eq!(history.time(4), 1.0);
}

#[test]
fn a_worker_that_has_lost_on_one_long_job_is_soon_hoped_to_be_usual() {
    let mut history = History::of([(1, 1_000), (4, 1_000), (4, 6_000)]);
    assert!(history.factors(FIRST, 4).hoped.ms > 2.0);
    (0..400).for_each(|_| history.add(FIRST, 1, 1_000));
    assert!(history.factors(FIRST, 4).hoped.ms < 1.0);
}

#[test]
fn a_batch_with_longer_jobs_makes_no_worker_look_slow() {
    let mut history = History::of([(1, 1_000), (2, 1_000)].repeat(10));
    (0..20).for_each(|_| history.add(SECOND, 1, 25_000));
    assert!(history.time(1) <= 1.1 && history.time(2) == 1.0, "{}", history.time(1));
}

#[test]
fn a_cold_start_stops_counting_after_a_warm_run_once_for_each_kept_process() {
    let mut history = History::of([(1, 500), (1, 500), (4, 15_000)]);
    let cold = history.factors(FIRST, 4);
    assert!(cold.is_cold && cold.expected.ms > 20.0 && cold.hoped.ms < 1.0);
    history.add(FIRST, 4, 500);
    assert_eq!(history.time(4), 1.0);

    [(1, 8_000), (1, 500), (1, 500), (4, 8_000), (4, 500)]
        .into_iter()
        .for_each(|it| history.add(WITH_PROCESS, it.0, it.1));
    assert_eq!([history.time(1), history.time(4)], [1.0; 2]);
    [15_000, 500].into_iter().for_each(|ms| history.add(WITH_PROCESS, 4, ms));
    assert!(history.time(4) > 5.0, "that run was warm");
}

#[test]
fn nothing_is_hoped_of_a_process_that_has_ended_or_after_two_cold_starts_in_a_row() {
    let mut history = History::of([(1, 500), (1, 500), (4, 15_000)]);
    assert!(!history.usages.factors(FIRST, &worker_with(4), Timestamp(history.now + 1)).is_cold);
    history.add(WITH_PROCESS, 4, 15_000);
    assert!(history.factors(FIRST, 4).hoped.ms > 5.0);
}

#[test]
fn a_cold_start_in_a_new_process_clears_no_earlier_runs() {
    let mut history = History::of([(1, 1_000), (1, 1_000), (4, 25_000), (4, 25_000)]);
    [(1, 1_000), (1, 1_000), (4, 9_000), (4, 1_000)].into_iter().for_each(|it| history.add(WITH_PROCESS, it.0, it.1));
    assert!(history.time(4) > 10.0);
}

#[test]
fn a_run_that_is_handed_back_counts_as_waste_until_its_checkpoint_has_saved_time() {
    let mut history = History::of([(1, 10_000)]);
    history.end(FIRST, 4, 5_000, false);
    assert_eq!((history.time(4), rounded(history.factors(FIRST, 4).hoped.attempts)), (2.0, 2.0));
    history.usages.credit(FIRST, 4.into(), 0.5);
    assert_eq!(history.time(4), 1.0);
}

#[test]
fn after_three_slow_strangers_a_new_key_is_expected_to_be_slow() {
    let after = |slow: &[u64]| History::of([(1, 1_000)].into_iter().chain(slow.iter().map(|id| (*id, 25_000))));
    assert_eq!([after(&[4, 4, 4, 5]).time(9), after(&[4, 5, 6]).time(9)], [1.0, 17.0]);
    let history = after(&[4, 5, 6]);
    let proven = Worker { completed: 1, ..worker_with(9) };
    assert_eq!(history.usages.factors(FIRST, &proven, Timestamp(0)).expected.ms, PROVEN_KEY_MAX);
}

#[test]
fn instant_junk_makes_nobody_look_slow_and_buys_no_higher_price() {
    let mut history = History { price: 100, ..History::default() };
    [[(1, 10_000)].as_slice(), &[(9, 100); 20], &[(4, 10_000)]]
        .concat()
        .into_iter()
        .for_each(|it| history.add(FIRST, it.0, it.1));
    assert_eq!([1, 4, 9].map(|worker| history.time(worker)), [1.0, 1.0, 0.1]);
    history.price = 125;
    assert_eq!(history.factors(FIRST, 9).expected.ms, STRANGER_MIN);
    history.price = 500;
    assert_eq!(history.time(9), 0.5);
    history.price = 5_000;
    assert_eq!(history.time(9), 1.0);
}

#[test]
fn a_higher_price_clears_no_bad_record() {
    let mut history = History::of([(1, 1_000), (4, 25_000), (4, 25_000)]);
    let before = history.time(4);
    history.price = 1_000;
    assert!(before > 20.0 && history.time(4) == before);
}

#[test]
fn overstated_tokens_count_for_all_clients_once_two_have_seen_them() {
    let client = |program| Likeness { work: program, program, batch: program + 10, setup: program, model: Some(99) };
    let mut history = History::default();
    let mut after_client = |program| {
        history.add(client(program), 1, 200);
        history.add(client(program), 4, 10_000);
        let factors = history.factors(client(9), 4);
        [factors.expected.ms, factors.expected.output, factors.hoped.output].map(|factor| factor > 30.0)
    };
    assert_eq!([after_client(1), after_client(1), after_client(2)], [[false; 3], [false; 3], [false, true, true]]);
}

#[test]
fn in_any_history_the_factors_are_finite_and_hope_lowers_them() {
    let seed = rand::random();
    println!("seed {seed}");
    let (rng, mut history) = (&mut StdRng::seed_from_u64(seed), History::default());
    for _ in 0..2_000 {
        let (like, worker) = ([FIRST, SECOND, WITH_PROCESS][rng.random_range(0..3)], rng.random_range(2..8));
        history.price = if rng.random_ratio(1, 50) { rng.random_range(0..1_000) } else { history.price };
        history.end(like, worker, 100 << rng.random_range(0..20), rng.random_ratio(3, 4));
        history.usages.credit(like, worker.into(), rng.random_range(0..2).into());
        let Factors { expected, hoped, .. } = history.factors(like, rng.random_range(1..9));
        assert_eq!(expected.zip(hoped, |all, hoped| all.is_finite() && 0.0 < hoped && hoped <= all), Parts::all(true));
    }
}
