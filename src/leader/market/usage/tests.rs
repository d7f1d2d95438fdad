//! Each test lets some runs end, one after the other, and reads a worker's excess for time. Workers below 4 are trusted.

use ciro_domain::fixtures;

use super::*;

const FIRST: Likeness = Likeness { work: 1, program: 1, batch: 11, model: None };
const SECOND: Likeness = Likeness { batch: 12, ..FIRST };
const HOUR_MS: u64 = 3_600_000;

#[derive(Default)]
struct History {
    usages: Usages,
    now: u64,
}

impl History {
    fn of(runs: impl IntoIterator<Item = (u64, u32)>) -> Self {
        let mut history = Self::default();
        runs.into_iter().for_each(|(worker, ms)| history.add(FIRST, worker, ms, 1.0));
        history
    }

    /// The run claims as many tokens as milliseconds.
    fn add(&mut self, like: Likeness, worker: u64, ms: u32, done: f64) {
        let (began, ended) = (Timestamp(self.now + 1), Timestamp(self.now + 2));
        let used = [1.0, ms.into(), 1.0, ms.into()];
        let (is_trusted, is_new) = (worker < 4, worker >= 4);
        self.usages.note(PaidRun {
            job: JobId([1; 16]),
            like,
            worker: worker.into(),
            is_trusted,
            is_new,
            used,
            done,
            began,
            ended,
        });
        self.now += 2;
    }

    fn excess(&self, worker: u64) -> f64 {
        rounded(self.usages.own_excess(FIRST, &new_worker(worker), Timestamp(self.now))[TIME])
    }
}

fn rounded(excess: f64) -> f64 {
    (excess * 10.0).round() / 10.0
}

fn new_worker(id: u64) -> Worker {
    Worker::clone(fixtures::state(id.into(), 1, [], vec![]).worker(id.into()).unwrap())
}

#[test]
fn one_trusted_run_judges_all_earlier_runs_of_a_sleeper_and_that_fades() {
    let mut history = History::of([(4, 24_900); 3]);
    assert_eq!(history.excess(4), 1.0);
    history.add(FIRST, 1, 900, 1.0);
    assert_eq!((history.excess(4), history.usages.usual(SECOND).unwrap()[TIME]), (25.0, 900.0));
    history.now += 6 * HOUR_MS;
    assert_eq!(history.excess(4), 5.0);
    let of_another_client = Likeness { work: 2, program: 2, batch: 21, model: None };
    assert_eq!(history.usages.own_excess(of_another_client, &new_worker(4), Timestamp(0)), NO_EXCESS);
}

#[test]
fn a_batch_with_longer_jobs_makes_no_worker_look_slow_until_a_trusted_worker_is_faster() {
    let mut history = History::of([(1, 900)]);
    history.add(SECOND, 4, 24_900, 1.0);
    assert_eq!(history.excess(4), 1.0);
    history.add(Likeness { batch: 13, ..FIRST }, 1, 900, 1.0);
    assert_eq!(history.excess(4), 25.0);
    history.add(SECOND, 1, 24_900, 1.0);
    assert_eq!(history.excess(4), 1.0);
}

#[test]
fn a_cold_start_earns_one_more_job_and_stops_counting_after_it() {
    let mut history = History::of([(1, 400), (4, 14_900)]);
    assert_eq!((history.excess(4), history.usages.deserves_second_job(FIRST, 4.into())), (30.0, true));
    history.usages.note_award(FIRST, 4.into());
    assert!(!history.usages.deserves_second_job(FIRST, 4.into()));
    history.add(FIRST, 4, 400, 1.0);
    assert_eq!(history.excess(4), 1.0);
}

#[test]
fn a_run_that_is_handed_back_counts_as_waste_until_its_checkpoint_has_saved_time() {
    let mut history = History::of([(1, 9_900)]);
    history.add(FIRST, 4, 4_900, 0.0);
    assert_eq!(history.excess(4), EXCESS_MAX);
    history.usages.credit(FIRST, 4.into(), JobId([1; 16]), 0.5);
    assert_eq!(history.excess(4), 1.0);
}

#[test]
fn after_three_slow_new_workers_the_next_is_expected_to_be_slow() {
    let after = |slow: &[u64]| History::of([(1, 900)].into_iter().chain(slow.iter().map(|id| (*id, 24_900))));
    assert_eq!([after(&[4, 4, 4, 5]).excess(9), after(&[4, 5, 6]).excess(9)], [1.0, 25.0]);
    let proven = Worker { completed: 1, ..new_worker(9) };
    assert_eq!(after(&[4, 5, 6]).usages.own_excess(FIRST, &proven, Timestamp(0)), NO_EXCESS);
}

#[test]
fn instant_junk_does_not_make_others_look_slow_and_halves_its_own_bill_at_most() {
    let history = History::of([(1, 900)].into_iter().chain([(9, 0); 20]).chain([(4, 900)]));
    assert_eq!([1, 4, 9].map(|worker| history.excess(worker)), [1.0, 1.0, 0.5]);
}

#[test]
fn a_long_job_among_unequal_ones_does_not_make_its_worker_look_slow() {
    let history = History::of([(1, 200), (2, 1_000), (3, 5_000), (1, 25_000), (2, 400), (3, 9_000), (4, 30_000)]);
    assert!(history.excess(4) < 3.0);
}

#[test]
fn overstated_tokens_count_for_all_clients_once_two_have_seen_them() {
    let client = |program| Likeness { work: program, program, batch: program + 10, model: Some(99) };
    let mut history = History::default();
    let mut after_client = |program| {
        history.add(client(program), 4, 996, 1.0);
        history.add(client(program), 1, 16, 1.0);
        history.usages.with_other_clients(NO_EXCESS, client(9), 4.into(), Timestamp(0)).map(rounded)
    };
    assert_eq!([after_client(1), after_client(1), after_client(2)], [NO_EXCESS, NO_EXCESS, [1.0, 1.0, 1.0, 50.0]]);
}
