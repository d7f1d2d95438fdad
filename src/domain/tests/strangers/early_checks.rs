//! Checked batches at feature level 5: mistakes are found early, and every held job can end.

use super::lots::{checked, small_check};
use super::*;
use crate::jobs::messages::Fail;
use crate::trust::check::{Check, Judge, NOT_REPEATABLE};
use crate::trust::lots::{IDLE_MS, STUCK_MS};

fn market(jobs: u8, spec: &JobSpec) -> Market {
    let mut market = Market::new();
    market.must(Command::RaiseLevel { to: 5 });
    (1..=jobs).for_each(|n| market.submit(n, spec).unwrap());
    market
}

impl Market {
    /// Jobs 1 to 20. Job 20 was repeated, and worker 3 has passed its trial with job 19.
    fn after_trials(spec: &JobSpec) -> Self {
        let mut market = market(20, spec);
        market.run(job(20), 1, "right");
        assert!(market.award(job(19), 3).is_err(), "the batch may not be repeatable");
        market.check_with(&["right"]);
        market.run(job(19), 3, "right");
        assert!(market.award(job(1), 3).is_err(), "its first result is not checked");
        market.lead(0);
        market.check_with(&["right"]);
        assert_eq!(market.output(19), Some("right"));
        market
    }

    /// As [`Self::after_trials`], with a closed lot of jobs 1 to 4.
    fn with_full_lot(spec: &JobSpec) -> Self {
        let mut market = Self::after_trials(spec);
        (1..=4).for_each(|n| market.run(job(n), 3, "right"));
        assert_eq!(market.lead(IDLE_MS), 1);
        market
    }

    fn wait(&mut self, ms: u64) {
        self.after(ms, Command::SetCurrency(None)).unwrap();
        self.lead(0);
    }

    fn fail_attempt(&mut self, job: JobId, on: u8, code: &str) {
        let (attempt, code, detail) = (self.award(job, on).unwrap(), code.to_owned(), "exit code 2".to_owned());
        self.must(Command::Fail(Fail { job, attempt, worker: worker(on), code, detail, retryable: true }.into()));
    }

    fn end_of(&self, n: u8) -> (JobState, &str, u128) {
        let job = self.job(n);
        (job.state, job.error.as_ref().map_or("", |error| &error.code), job.total_owed().unwrap_or_default().0)
    }
}

#[test]
fn a_batch_that_is_not_repeatable_fails_before_a_stranger_has_worked_and_no_other_batch_does() {
    let mut market = market(20, &checked(small_check()));
    market.submit(21, &JobSpec { tags: vec!["other".to_owned()], ..checked(small_check()) }).unwrap();
    market.run(job(20), 1, "12:00");
    market.check_with(&["12:01"]);
    assert_eq!(market.lead(0), 19);
    assert_eq!((market.end_of(1), market.job(21).state), ((JobState::Failed, NOT_REPEATABLE, 0), JobState::Pending));
}

#[test]
fn a_job_that_no_stranger_could_get_is_not_run_twice() {
    let mut only_trusted = checked(small_check());
    only_trusted.require_trusted();
    for (jobs, spec) in [
        (20, only_trusted),
        (4, checked(small_check())),
        (1, checked(Check { max_wrong_permille: 0, ..small_check() })),
    ] {
        let mut market = market(jobs, &spec);
        market.run(job(1), 1, "right");
        assert_eq!(market.0.jobs_after(None).count(), usize::from(jobs));
    }
}

#[test]
fn a_repeat_that_fails_is_made_again_and_one_that_outlives_its_batch_is_cancelled() {
    let mut market = market(20, &checked(small_check()));
    market.run(job(20), 1, "right");
    market.cancel(1, market.only_check()).unwrap();
    market.run(job(19), 1, "right");
    let repeat = market.only_check();
    (1..=18).for_each(|n| market.cancel(1, job(n)).unwrap());
    assert_eq!(market.0.job(repeat).unwrap().state, JobState::Cancelled);
}

#[test]
fn a_stranger_with_other_digits_loses_one_run_and_a_passed_trial_does_not_shrink_the_sample() {
    let mut market = Market::with_full_lot(&checked(small_check()));
    market.check_with(&["right"]);
    assert_eq!(market.output(1), None);
    market.check_with(&["right"]);
    assert_eq!(market.job(1).spec.checking().unwrap().report.as_ref().unwrap().sample, 2);

    market.run(job(5), 4, "0.30000000000000004");
    market.lead(0);
    market.check_with(&["0.3", "0.3"]);
    assert!(market.award(job(6), 4).is_err() && market.worker(4).failed == 1);
}

#[test]
fn an_unchecked_result_completes_its_job_only_on_request_and_rates_nobody() {
    let mut asking = checked(small_check());
    asking.set_extension(JobExtension::DeliversUnchecked);
    for (spec, end) in
        [(checked(small_check()), (JobState::Failed, NOT_REPEATABLE, 0)), (asking, (JobState::Completed, "", 10))]
    {
        let mut market = Market::with_full_lot(&spec);
        let reputation = market.worker(3).reputation;
        market.check_with(&["12:00", "12:01"]);
        assert_eq!((market.end_of(1), market.worker(3).reputation), (end, reputation));
    }
}

#[test]
fn finished_results_do_not_wait_for_a_run_that_hangs_which_is_checked_by_itself() {
    let mut market = Market::after_trials(&checked(small_check()));
    let attempt = market.award(job(1), 3).unwrap();
    (2..=4).for_each(|n| market.run(job(n), 3, "right"));
    market.wait(IDLE_MS);
    market.lead(0);
    market.check_with(&["right", "right"]);
    assert_eq!((market.output(2), market.job(1).state), (Some("right"), JobState::Assigned));
    market.must(fixture::complete(job(1), attempt, worker(3), b"junk"));
    market.lead(0);
    market.check_with(&["right", "right"]);
    assert_eq!(market.end_of(1), (JobState::Pending, "result_rejected", 0));
}

#[test]
fn a_check_that_times_out_gets_twice_the_time_once() {
    for (rounds, end) in [(1, JobState::Completed), (2, JobState::Pending)] {
        let mut market = Market::with_full_lot(&checked(small_check()));
        for round in 1..=rounds {
            let check = market.only_check();
            assert_eq!(market.0.job(check).unwrap().spec.timeout_secs, round * market.job(1).spec.timeout_secs);
            (0..3).for_each(|_| market.fail_attempt(check, 1, "timeout"));
        }
        market.check_with(&["right", "right"][..if rounds == 1 { 2 } else { 0 }]);
        assert_eq!(market.job(1).state, end);
    }
}

#[test]
fn a_cancel_or_a_deadline_ends_a_held_job_whose_check_finds_no_worker_and_the_others_are_still_checked() {
    for cancelled in 1..=4 {
        let mut market = Market::with_full_lot(&checked(small_check()));
        market.cancel(1, job(cancelled)).unwrap();
        market.wait(STUCK_MS - 100);
        assert_eq!(market.job(cancelled).state, JobState::Pending);
        market.wait(100);
        assert_eq!((market.end_of(cancelled), market.output(cancelled)), ((JobState::Cancelled, "cancelled", 0), None));
        let next = |state: &State| Some(state.active_jobs_after(None).find(|job| job.spec.check_of().is_some())?.id);
        while let Some(check) = next(&market.0) {
            market.run(check, 1, "right");
        }
        assert_eq!(market.job(cancelled % 4 + 1).spec.checking().unwrap().report.as_ref().unwrap().sample, 2);
    }
    let deadline = Some(market(0, &fixtures::spec()).0.now().after_ms(60_000));
    let mut market = Market::with_full_lot(&JobSpec { deadline, ..checked(small_check()) });
    market.wait(STUCK_MS);
    assert_eq!((market.end_of(1), market.0.lots().iter().count()), ((JobState::Failed, "deadline_exceeded", 0), 0));
}

#[test]
fn a_job_that_only_strangers_can_run_fails_with_its_own_error() {
    let judge = Some(Judge::Type("wordcount".to_owned()));
    let mut market = market(0, &fixtures::spec());
    for n in 1..=2 {
        let Command::RegisterWorker { worker, mut capabilities, location, version } = registration(n) else {
            unreachable!()
        };
        capabilities.job_types = vec!["wordcount".to_owned()];
        market.must(Command::RegisterWorker { worker, capabilities, location, version });
    }
    market.submit(1, &checked(Check { max_wrong_permille: 0, judge, ..Check::default() })).unwrap();
    for _ in 0..2 {
        for _ in 0..10 {
            market.fail_attempt(job(1), 3, "exit_code");
            market.lead(0);
        }
        assert_eq!(market.end_of(1), (JobState::Failed, "exit_code", 0));
        market.must(Command::Retry { job: job(1) });
    }
}

#[test]
fn large_inputs_are_added_to_the_sample() {
    let mut market = Market::after_trials(&checked(small_check()));
    let input = [7; 999];
    let mut large = checked(small_check());
    (large.input.size, large.input.sha256) = (999, crate::Digest::of(&input));
    market.must(fixture::submit(job(21), large, &input));
    (1..=18).chain([21]).for_each(|n| market.run(job(n), 3, "right"));
    market.lead(IDLE_MS);
    assert!(market.0.lots().iter().any(|(_, lot)| lot.sample.iter().any(|sampled| sampled.job == job(21))));
}
