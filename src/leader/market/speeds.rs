//! How long like jobs take, and how much slower than others each worker is at them.
//!
//! A run is compared with the recent runs of other workers in its batch, and only with trusted ones if there are any: a
//! stranger that returns junk at once must not make honest workers look slow. The result holds for the client's later
//! batches of the same program. Jobs differ in length, so a difference counts only beyond the spread of those runs.
//!
//! A key costs nothing. So a new worker is expected to be as slow as the last new workers were in their first run.

use std::collections::{BTreeMap, VecDeque};

use ciro_domain::{Timestamp, Worker, WorkerId};

use super::likeness::{Key, Likeness, bound};

/// Runs that are kept of a batch, and the least that a comparison needs.
const RUNS_MAX: usize = 32;
const RUNS_MIN: usize = 3;

/// Added to every time, so that the noise of short runs does not count.
const NOISE_MS: f64 = 100.0;

/// A new comparison weighs at least one in this many.
const WEIGHT_MIN: u32 = 4;

/// New workers are judged by the first runs of at least this many others.
const NEW_WORKERS_MIN: u32 = 3;

/// In this time the logarithm of a worker's slowness halves, so that a slow worker is tried again.
const HALF_LIFE_MS: f64 = 6.0 * 3_600_000.0;

/// The runs of a batch are forgotten this long after the last one.
const RUNS_KEPT_MS: u64 = 24 * 3_600_000;

#[derive(Default)]
pub(super) struct Speeds {
    runs: BTreeMap<Key, VecDeque<TimedRun>>,
    /// `None` stands for the first runs of new workers.
    slowness: BTreeMap<(Key, Option<WorkerId>), Slowness>,
}

#[derive(Clone, Copy)]
pub(super) struct TimedRun {
    pub worker: WorkerId,
    pub is_trusted: bool,
    /// Whether the worker was new when it won the job.
    pub is_new: bool,
    pub ms: u64,
    pub at: Timestamp,
}

#[derive(Default)]
struct Slowness {
    /// Of the worker's time divided by that of the others.
    logarithm: f64,
    comparisons: u32,
    at: Timestamp,
}

impl Slowness {
    fn faded(&self, at: Timestamp) -> f64 {
        self.logarithm * 0.5_f64.powf(at.since(self.at) as f64 / HALF_LIFE_MS)
    }

    fn add(&mut self, excess: f64, at: Timestamp) {
        let (before, comparisons) = (self.faded(at), (self.comparisons + 1).min(WEIGHT_MIN));
        *self = Self { logarithm: before + (excess - before) / f64::from(comparisons), comparisons, at };
    }
}

impl Speeds {
    pub fn note(&mut self, like: Likeness, run: TimedRun) {
        let runs = self.runs.entry(like.batch).or_default();
        if let Some(excess) = excess(run, runs) {
            let own = self.slowness.entry((like.program, Some(run.worker))).or_default();
            own.add(excess, run.at);
            if run.is_new && own.comparisons == 1 {
                self.slowness.entry((like.program, None)).or_default().add(excess, run.at);
            }
        }
        if runs.len() >= RUNS_MAX {
            runs.pop_front();
        }
        runs.push_back(run);
        bound(&mut self.runs, |runs| runs.back().map(|run| run.at).unwrap_or_default());
        bound(&mut self.slowness, |slowness| slowness.at);
    }

    /// The median time of like jobs, in milliseconds. `None` until one has a result.
    pub fn typical_ms(&self, like: Likeness, at: Timestamp) -> Option<f64> {
        let runs = self.runs.get(&like.batch)?.iter().filter(|run| at.since(run.at) < RUNS_KEPT_MS);
        median(&mut believed(runs).map(|run| run.ms.max(1) as f64).collect::<Vec<_>>())
    }

    /// Whether the runs of two workers have been compared.
    pub fn has_compared(&self, like: Likeness) -> bool {
        self.slowness.range((like.program, None)..).next().is_some_and(|((program, _), _)| *program == like.program)
    }

    /// How many times as long as others the worker is expected to take. 1 if that is not known.
    pub fn slowness(&self, like: Likeness, worker: &Worker, at: Timestamp) -> f64 {
        let of_new = || self.slowness.get(&(like.program, None)).filter(|it| it.comparisons >= NEW_WORKERS_MIN);
        let own = self.slowness.get(&(like.program, Some(worker.id)));
        own.or_else(|| of_new().filter(|_| !worker.is_proven())).map_or(1.0, |known| known.faded(at).exp())
    }
}

/// The runs of trusted workers, or all if there are none.
fn believed<'a>(runs: impl Iterator<Item = &'a TimedRun> + Clone) -> impl Iterator<Item = &'a TimedRun> {
    let has_trusted = runs.clone().any(|run| run.is_trusted);
    runs.filter(move |run| run.is_trusted || !has_trusted)
}

/// The logarithm of how much longer a run took than those of other workers, beyond twice their spread.
fn excess(run: TimedRun, recent: &VecDeque<TimedRun>) -> Option<f64> {
    let logarithm = |run: &TimedRun| (run.ms as f64 + NOISE_MS).ln();
    let has_trusted = run.is_trusted || recent.iter().any(|other| other.is_trusted);
    let others = recent.iter().filter(|other| other.worker != run.worker && (other.is_trusted || !has_trusted));
    let mut times: Vec<f64> = others.map(logarithm).collect();
    let middle = median(&mut times).filter(|_| times.len() >= RUNS_MIN)?;
    times.iter_mut().for_each(|time| *time = (*time - middle).abs());
    let spread = median(&mut times)?;
    let difference = logarithm(&run) - middle;
    Some((difference.abs() - 2.0 * spread).max(0.0).copysign(difference))
}

fn median(values: &mut [f64]) -> Option<f64> {
    let middle = values.len().checked_sub(1)? / 2;
    Some(*values.select_nth_unstable_by(middle, f64::total_cmp).1)
}

#[cfg(test)]
mod tests {
    use ciro_domain::fixtures;

    use super::*;

    const FIRST: Likeness = Likeness { work: 1, program: 1, batch: 1 };
    const START: Timestamp = Timestamp(1);

    /// Workers below 4 are trusted.
    fn after(runs: impl IntoIterator<Item = (u64, u64)>) -> Speeds {
        let mut speeds = Speeds::default();
        for (worker, ms) in runs {
            let (is_trusted, is_new) = (worker < 4, worker >= 4);
            speeds.note(FIRST, TimedRun { worker: worker.into(), is_trusted, is_new, ms, at: START });
        }
        speeds
    }

    fn new_worker(id: u64) -> Worker {
        Worker::clone(fixtures::state(id.into(), 1, [], vec![]).worker(id.into()).unwrap())
    }

    #[test]
    fn after_three_slow_new_workers_the_next_is_expected_to_be_slow() {
        let honest = [(1, 900), (2, 900), (3, 900)];
        let slowness = |slow: &[u64], worker: &Worker| {
            after(honest.into_iter().chain(slow.iter().map(|id| (*id, 24_900)))).slowness(FIRST, worker, START).round()
        };
        assert_eq!(slowness(&[4, 4, 4, 5], &new_worker(9)), 1.0);
        assert_eq!(slowness(&[4, 5, 6], &new_worker(9)), 25.0);
        assert_eq!(slowness(&[4, 5, 6], &Worker { completed: 1, ..new_worker(9) }), 1.0);
    }

    #[test]
    fn a_sleeper_is_known_after_one_run_also_in_the_next_batch_and_that_fades() {
        let speeds = after([(1, 900), (2, 900), (3, 900), (4, 24_900)]);
        let (next, of_another_client) = (Likeness { batch: 2, ..FIRST }, Likeness { work: 2, program: 2, batch: 3 });
        let slowness =
            |like, hours: u64| speeds.slowness(like, &new_worker(4), START.after_ms(hours * 3_600_000)).round();
        assert_eq!([slowness(next, 0), slowness(next, 6), slowness(next, 48)], [25.0, 5.0, 1.0]);
        assert_eq!(slowness(of_another_client, 0), 1.0);
        assert_eq!([FIRST, next].map(|like| speeds.typical_ms(like, START)), [Some(900.0), None]);
    }

    #[test]
    fn instant_junk_does_not_make_others_look_slow() {
        let speeds = after([(1, 900), (2, 900), (3, 900)].into_iter().chain([(9, 0); 20]).chain([(4, 900), (1, 900)]));
        assert_eq!([1, 4].map(|worker| speeds.slowness(FIRST, &new_worker(worker), START)), [1.0; 2]);
        assert_eq!(speeds.typical_ms(FIRST, START), Some(900.0));
    }

    #[test]
    fn a_long_job_among_unequal_ones_does_not_make_its_worker_look_slow() {
        let speeds = after([(1, 200), (2, 1_000), (3, 5_000), (1, 25_000), (2, 400), (3, 9_000), (4, 30_000)]);
        assert!(speeds.slowness(FIRST, &new_worker(4), START) < 3.0);
    }
}
