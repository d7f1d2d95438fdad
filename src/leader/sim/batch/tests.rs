//! The promises of a checked batch against each kind of cheat, also across restores.

use std::collections::BTreeSet;

use ciro_domain::apply::restore::Sinks;
use ciro_domain::jobs::job::Cause;
use ciro_domain::testing::invariants;
use ciro_domain::{JobState, State};

use super::*;
use crate::sim::tests::number;
use crate::sim_duties::Market;

/// Sums over the batches of several seeds.
#[derive(Debug, Default)]
struct Figures {
    jobs: u64,
    wrong: u64,
    by_strangers: u64,
    checks: u64,
    paid_to_cheats: u64,
    computed_by_cheats: u64,
    ms: u64,
}

impl Figures {
    /// Runs a batch to its end. No job may fail, and the budget holds for every single batch.
    fn add(&mut self, seed: u64, jobs: u32, cheat: Option<Cheat>) {
        let mut batch = Batch::new(seed, jobs, cheat);
        while batch.rounds.state.has_unfinished_jobs() {
            batch.step();
        }
        let (checks, own): (Vec<_>, Vec<_>) =
            batch.rounds.state.jobs_after(None).partition(|job| job.spec.check_of().is_some());
        let checks = checks.iter().filter(|check| check.state == JobState::Completed).count() as u64;
        assert_eq!(own.len(), jobs as usize);
        assert!(checks * 100 <= u64::from(jobs) * 15, "seed {seed}, {cheat:?}: {checks} checks");
        for job in own {
            assert_eq!(job.state, JobState::Completed, "seed {seed}, {cheat:?}: {job:?}");
            self.jobs += 1;
            self.wrong += u64::from(**batch.rounds.state.output(job.id).unwrap() != *RIGHT);
            self.by_strangers += u64::from(!job.has_trusted_worker());
            self.paid_to_cheats += u64::from(job.price() == Some(CHEAP_PRICE));
        }
        self.checks += checks;
        self.computed_by_cheats += batch.computed_by_cheats;
        self.ms += batch.rounds.now;
    }
}

fn measure(jobs: u32, seeds: u64, cheat: Option<Cheat>) -> Figures {
    let mut sum = Figures::default();
    (0..seeds).for_each(|seed| sum.add(seed, jobs, cheat));
    let share = |part: u64| part as f64 / sum.jobs as f64;
    let gain = sum.paid_to_cheats as f64 / sum.computed_by_cheats.max(1) as f64;
    let time = share(sum.ms) / RUN_MS as f64 * WORKERS as f64 * f64::from(SLOTS);
    let [wrong, strangers] = [sum.wrong, sum.by_strangers].map(|part| 100.0 * share(part));
    let work = 1.0 + share(sum.checks);
    println!(
        "{cheat:?}, seeds 0..{seeds}: wrong {wrong:.2} %, work {work:.3}, gain {gain:.2}, strangers {strangers:.0} %, time {time:.1}"
    );
    assert!(wrong < 1.0 && gain <= 1.0, "{cheat:?}: {sum:?}");
    sum
}

#[test]
fn no_cheat_gains_in_a_small_batch() {
    for cheat in [Cheat::AlwaysWrong, Cheat::HonestUntilProven, Cheat::NeverFinishing, Cheat::ReportingFailures] {
        assert_eq!(measure(600, 1, Some(cheat)).wrong, 0);
    }
}

#[test]
#[ignore = "scripts/test.sh --all: beside no_cheat_gains_in_a_small_batch"]
fn no_cheat_gains_in_ten_thousand_jobs() {
    let seeds = number("CIRO_SIM_SEEDS").unwrap_or(3);
    let honest = measure(10_000, seeds, None);
    assert!(honest.by_strangers * 100 >= honest.jobs * 70, "{honest:?}");
    for cheat in Cheat::ALL {
        measure(10_000, seeds, Some(cheat));
    }
}

/// Every 8 s the cluster falls back to a backup that is 2 s old, while workers still report to it.
#[test]
fn lots_hold_across_restores_and_cancels() {
    let mut batch = Batch::new(7, 600, Some(Cheat::Colluding));
    let mut backup = Vec::new();
    let mut cancelled = BTreeSet::new();
    let mut restored_with_checks = 0;
    while batch.rounds.state.has_unfinished_jobs() {
        batch.step();
        if batch.rounds.now % 8_000 == 6_000 {
            let held = batch.rounds.state.active_jobs_after(None).filter(|job| job.held_result().is_some());
            let jobs: Vec<JobId> = held.take(3).map(|job| job.id).collect();
            batch.rounds.commit(jobs.iter().map(|&job| Command::Cancel { job, reason: String::new() }).collect());
            cancelled.extend(jobs);
            backup = fixtures::bytes(&batch.rounds.state);
        } else if batch.rounds.now.is_multiple_of(8_000) {
            let old = State::read_from(&mut &backup[..]).unwrap();
            batch.rounds.state = old.restored(&Sinks::new(), 0, Digest::default()).unwrap();
            batch.rounds.market = Market::new(batch.rounds.state.applied_term());
            invariants::check(&batch.rounds.state);
            restored_with_checks += batch.rounds.state.lots().iter().filter(|(_, lot)| lot.is_closed()).count();
        }
    }
    assert!(restored_with_checks > 0 && !cancelled.is_empty());
    for job in batch.rounds.state.jobs_after(None).filter(|job| job.spec.check().is_some()) {
        let completions = job.history.iter().filter(|line| line.cause == Cause::Completed).count();
        let was_rejected = !job.spec.checking().unwrap().rejected.is_empty();
        match batch.rounds.state.output(job.id) {
            Some(output) => assert!(**output == *RIGHT && completions == 1, "{job:?}"),
            None => assert!(cancelled.contains(&job.id) && was_rejected && job.price().is_none(), "{job:?}"),
        }
    }
}
