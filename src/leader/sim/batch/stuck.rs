//! Batches that cannot be checked: each job ends or waits for a reason, and ends when it is cancelled.

use ciro_domain::testing::invariants;
use ciro_domain::trust::check::{Check, Judge};
use ciro_domain::trust::lots::STUCK_MS;
use ciro_domain::{Job, JobSpec};

use super::*;

const JOBS: u32 = 60;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Trouble {
    TrustedLeave,
    BadInputs,
    ExpensiveJudge,
}

fn spec_of(trouble: Trouble, n: u32) -> JobSpec {
    let mut check = Check { budget_permille: 1_000, ..Check::default() };
    let mut spec = fixtures::spec();
    match trouble {
        Trouble::BadInputs if n.is_multiple_of(5) => spec.priority = BAD_INPUT,
        Trouble::ExpensiveJudge => {
            (check.max_wrong_permille, check.judge) = (0, Some(Judge::Type(spec.kind.clone())));
            spec.max_price = Some(CHEAP_PRICE);
        }
        _ => {}
    }
    spec.set_extension(JobExtension::Check(check.into()));
    spec
}

impl Batch {
    fn run_for(&mut self, steps: u64) {
        for _ in 0..steps {
            self.step();
            invariants::check(&self.rounds.state);
        }
    }

    /// Whether nothing but a worker that is gone, or asks too much, could move the job on.
    fn has_reason_to_wait(&self, job: &Job) -> bool {
        let state = &self.rounds.state;
        if let Some(lot) = job.lot().and_then(|lot| state.lots().lot(lot)) {
            return state.open_checks(lot).any(|check| self.has_reason_to_wait(check));
        }
        let could_win = |hand: &Hand| {
            let worker = state.worker(hand.identity.id()).unwrap();
            let is_paid = job.spec.max_price.is_none_or(|most| hand.bidder().price <= most);
            is_paid
                && ciro_domain::workers::matching::may_win(&job.spec, worker, None)
                && state.places().refusal(&job.spec, worker).is_none()
        };
        job.needs_attempt() && !self.hands.iter().any(could_win)
    }
}

fn play(seed: u64, trouble: Trouble) -> usize {
    println!("seed {seed}, {trouble:?}");
    let mut batch = Batch::new(seed, 0, Some(Cheat::WrongIn3Percent));
    batch
        .hands
        .drain(2..WORKERS - 3)
        .for_each(|hand| batch.rounds.commit(batch.rounds.state.removal_commands(hand.identity.id())));
    let job = |n: u32| submission(JobId::from_key(&seed.to_string(), &n.to_string()), spec_of(trouble, n));
    batch.rounds.commit((0..JOBS).map(job).collect());
    let steps = batch.rng.random_range(1..50);
    batch.run_for(steps);
    for hand in batch.hands.drain(..if trouble == Trouble::TrustedLeave { 2 } else { 0 }) {
        batch.rounds.commit(batch.rounds.state.removal_commands(hand.identity.id()));
    }
    batch.run_for(200);
    let waiting: Vec<_> = batch.rounds.state.active_jobs_after(None).cloned().collect();
    waiting.iter().for_each(|job| assert!(batch.has_reason_to_wait(job), "{job:?}"));
    let held = batch.rounds.state.held_results();
    assert!(trouble != Trouble::BadInputs || waiting.is_empty());
    assert!(trouble != Trouble::ExpensiveJudge || held == 3, "each stranger gets one job");

    let own = waiting.iter().filter(|job| job.spec.check_of().is_none());
    batch.rounds.commit(own.map(|job| Command::Cancel { job: job.id, reason: String::new() }).collect());
    batch.rounds.now += STUCK_MS;
    batch.run_for(3);
    assert_eq!(batch.rounds.state.active_jobs_after(None).next(), None);
    held
}

#[test]
fn every_job_ends_or_has_a_reason_and_every_cancelled_one_ends() {
    let seeds = 0..crate::sim::tests::number("CIRO_SIM_SEEDS").unwrap_or(6).min(100);
    let held: usize = seeds.map(|seed| play(seed, Trouble::TrustedLeave)).sum();
    assert!(held > 0, "no result was held when the trusted workers left");
    play(1, Trouble::BadInputs);
    play(1, Trouble::ExpensiveJudge);
}
