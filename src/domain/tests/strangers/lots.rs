//! Results of strangers are held in lots, and count only when a sample has passed.

use super::*;
use crate::files::{Copies, FileCommand, Kind, Object};
use crate::trust::check::{Check, Judge, NO_VERDICT, NOT_REPEATABLE};
use crate::trust::lots::IDLE_MS;
use crate::workers::reputation::HOUR_MS;
use crate::{Digest, Timestamp};

/// A sample of 2, and for 10 jobs a budget of two lots.
pub(super) fn small_check() -> Check {
    Check { max_wrong_permille: 190, budget_permille: 600, ..Check::default() }
}

pub(super) fn checked(check: Check) -> JobSpec {
    spec_with(JobExtension::Check(check.into()))
}

fn judged() -> JobSpec {
    checked(Check { judge: Some(Judge::Type("wordcount".to_owned())), ..small_check() })
}

impl Market {
    /// Jobs 1 to 10, of which a trusted worker has run the last.
    fn with_batch(spec: &JobSpec) -> Self {
        let mut market = Self::new();
        (1..=10).for_each(|n| market.submit(n, spec).unwrap());
        assert!(market.award(job(1), 3).is_err(), "nothing shows yet that the price pays for checks");
        market.run(job(10), 1, "right");
        assert_eq!(market.job(10).check_state(), Some("trusted"));
        market
    }

    /// As [`Self::with_batch`], with a closed lot of jobs 1 to 4 of worker 3.
    fn with_lot(spec: &JobSpec, output: &str) -> Self {
        let mut market = Self::with_batch(spec);
        (1..=4).for_each(|n| market.run(job(n), 3, output));
        assert_eq!(market.lead(IDLE_MS - 1), 0);
        assert_eq!(market.lead(IDLE_MS), 1);
        market
    }

    /// Does what a leader would after this time. Returns the number of commands.
    pub(super) fn lead(&mut self, ms: u64) -> usize {
        let due = self.0.due_lot_commands(self.0.now().after_ms(ms), usize::MAX, || Digest::of(b"seed"));
        due.iter().for_each(|command| self.must(Command::Lot(command.clone())));
        due.len()
    }

    #[track_caller]
    pub(super) fn only_check(&self) -> JobId {
        let checks: Vec<_> = self.0.active_jobs_after(None).filter(|job| job.spec.check_of().is_some()).collect();
        assert_eq!(checks.len(), 1);
        checks[0].id
    }

    /// Runs one check after the other, on both trusted workers in turn.
    pub(super) fn check_with(&mut self, outputs: &[&str]) {
        for (output, on) in outputs.iter().zip([1, 2].into_iter().cycle()) {
            self.run(self.only_check(), on, output);
        }
    }

    pub(super) fn cancel(&mut self, ms: u64, job: JobId) -> Result<(), &'static str> {
        self.after(ms, Command::Cancel { job, reason: String::new() })
    }
}

#[test]
fn results_are_held_until_their_sample_has_passed() {
    let spec = JobSpec { tags: vec!["mine".to_owned()], ..checked(small_check()) };
    let mut market = Market::with_lot(&spec, "right");
    let check = market.only_check();
    assert_eq!(market.0.open_jobs(market.0.now()).next().unwrap().id, check, "checks go first");
    assert!(market.0.job(check).unwrap().spec.tags.is_empty() && market.award(check, 4).is_err());
    market.check_with(&["right"]);
    assert!(market.output(1).is_none() && market.job(1).hides_attempt(1) && market.0.jobs_of(worker(3)).is_none());
    market.check_with(&["right"]);
    for n in 1..=4 {
        let report = market.job(n).spec.checking().unwrap().report.clone().unwrap();
        assert_eq!((market.output(n), report.results, report.sample, report.cost), (Some("right"), 4, 2, Price(20)));
    }
    let events = market.0.journal().after(0, usize::MAX);
    let results = events
        .iter()
        .filter(|it| market.0.output_topic(&it.event) == Some(crate::journal::kafka::OutputTopic::Results));
    assert_eq!(results.count(), 5, "Kafka gets no result of a check");
}

#[test]
fn junk_costs_two_checks_and_its_jobs_go_to_all_others() {
    let mut market = Market::with_lot(&checked(small_check()), "junk");
    market.check_with(&["right", "right"]);
    assert_eq!((market.job(1).state, market.job(1).failures, market.job(1).price()), (JobState::Pending, 0, None));
    assert_eq!((market.worker(3).completed, market.worker(3).reputation), (0, 400));
    assert!(market.award(job(5), 3).is_err() && market.award(job(1), 4).is_ok());
    assert!(market.award(job(2), 5).is_err(), "2 checks are spent and 3 are reserved, of 6");
}

#[test]
fn after_a_later_check_has_failed_only_trusted_workers_get_the_jobs() {
    let mut market = Market::with_lot(&checked(small_check()), "a");
    market.check_with(&["a", "b", "b"]);
    assert!(market.award(job(1), 4).is_err() && market.award(job(5), 4).is_ok());
    market.run(job(1), 1, "b");
    assert!(market.job(1).hides_attempt(1) && !market.job(1).hides_attempt(2));
}

#[test]
fn a_batch_whose_trusted_runs_differ_stops_and_rates_nobody() {
    let mut market = Market::with_lot(&checked(small_check()), "12:00");
    market.run(job(5), 4, "12:01");
    market.check_with(&["12:02", "12:03"]);
    assert!(market.award(job(6), 1).is_err());
    market.lead(0);
    assert!(
        (1..=5).all(|n| market.job(n).check_state() == Some("unchecked") && market.job(n).price() == Some(Price(10)))
    );
    assert!((6..=9).all(|n| market.job(n).error.as_ref().unwrap().code == NOT_REPEATABLE));
    assert_eq!((market.worker(3).reputation, market.0.lots.batches.len()), (500, 0));
    market.must(Command::Retry { job: job(6) });
    market.run(job(6), 1, "12:04");
}

#[test]
fn a_client_escapes_payment_neither_by_cancels_nor_by_deadlines() {
    let spec = JobSpec { deadline: Some(Timestamp(60_000)), ..checked(small_check()) };
    for (output, cancelled) in [("right", JobState::Completed), ("junk", JobState::Cancelled)] {
        let mut market = Market::with_lot(&spec, output);
        assert_eq!(market.cancel(1, market.only_check()), Err("job_is_check"));
        market.cancel(60_000, job(1)).unwrap();
        assert!(market.after(1, Command::PassDeadline { job: job(2) }).is_err());
        market.check_with(&["right", "right"]);
        assert_eq!(market.job(1).state, cancelled);
        assert_eq!(market.0.overdue(market.0.now()).any(|id| id == job(2)), output == "junk");
    }
}

#[test]
fn a_check_that_finds_no_worker_for_an_hour_can_be_cancelled() {
    let mut market = Market::with_lot(&checked(small_check()), "right");
    market.cancel(HOUR_MS, market.only_check()).unwrap();
    assert!(market.job(1).needs_attempt() && market.worker(3).reputation == 500);
}

#[test]
fn strangers_cannot_fail_a_job_even_with_one_attempt() {
    let mut spec = checked(small_check());
    spec.retry.max_attempts = 1;
    let mut market = Market::with_batch(&spec);
    market.award(job(1), 3).unwrap();
    market.must(fixture::fail(job(1), 1, worker(3), false));
    assert_eq!(market.job(1).error.as_ref().unwrap().detail, "", "the end of a log could have the output");
    market.award(job(1), 4).unwrap();
    market.must(Command::UnregisterWorker { worker: worker(4) });
    assert_eq!(market.lead(IDLE_MS), 2, "both lots are empty, and return their budget");
    assert!(market.award(job(1), 5).is_err() && market.award(job(2), 5).is_ok());
    market.run(job(1), 1, "right");
}

#[test]
fn a_judge_tells_only_its_verdict_and_a_lone_doubt_rejects_nothing() {
    let mut market = Market::with_lot(&judged(), "0.30000000000000004");
    let check = market.only_check();
    assert_eq!(market.0.job(check).unwrap().spec.claimed().unwrap().file.size, 19);
    market.check_with(&["right 0.30000000000000004"]);
    assert_eq!(market.0.job(check).unwrap().error.as_ref().unwrap().code, NO_VERDICT);
    market.check_with(&["right\n", "wrong", "right"]);
    assert_eq!(market.job(1).check_state(), Some("passed"));
}

#[test]
fn a_lot_that_makes_its_judge_fail_does_not_count() {
    let mut market = Market::with_lot(&judged(), "junk");
    let check = market.only_check();
    market.check_with(&["panic"; 3]);
    assert!(market.job(1).needs_attempt() && market.award(job(1), 4).is_err());
    assert_eq!(market.after(1, Command::Retry { job: check }), Err("job_is_check"));
}

#[test]
fn a_job_that_no_trusted_worker_can_check_is_refused() {
    let mut market = Market::new();
    let judge =
        |kind: &str| Check { judge: Some(Judge::Type(kind.to_owned())), max_wrong_permille: 0, ..small_check() };
    let proof = |check| JobSpec { kind: "prove".to_owned(), ..checked(check) };
    assert_eq!(market.submit(1, &proof(small_check())), Err("cannot_check"));
    assert_eq!(market.submit(1, &proof(judge("sha256"))), Err("cannot_check"), "that type takes no files");
    assert_eq!(market.submit(1, &proof(judge("wordcount"))), Ok(()), "verifying every proof needs no prover");
}

#[test]
fn a_large_output_reaches_its_client_only_when_its_lot_passes() {
    for (verdicts, files) in [(["right", "right"], vec![Kind::Output]), (["wrong", "wrong"], vec![])] {
        let mut market = Market::with_batch(&judged());
        let kinds = |market: &Market| market.0.files().after(None).map(|(_, file)| file.kind).collect::<Vec<_>>();
        for n in [1, 2] {
            market.award(job(n), 3).unwrap();
            market.must(fixture::keep(job(n), 1, worker(3), 1 << 20));
            let copies = Some(Copies::Bucket(Object { cluster_id: 1, uuid: [n; 16] }));
            market.must(FileCommand::AcceptOutput { job: job(n), attempt: 1, copies }.into());
        }
        assert_eq!(kinds(&market), [Kind::Held]);
        market.lead(IDLE_MS);
        market.check_with(&verdicts);
        assert_eq!(kinds(&market), files);
        assert!([1, 2].iter().all(|n| market.0.stored_output(market.job(*n)).is_none() == files.is_empty()));
    }
}

#[test]
fn the_largest_lot_closes_when_too_many_bytes_are_held_but_not_while_it_runs() {
    let mut market = Market::with_batch(&checked(small_check()));
    market.0.limits.ballot_bytes = 20;
    market.run(job(1), 3, "abc");
    market.run(job(2), 4, "abcdefgh");
    market.award(job(3), 4).unwrap();
    assert_eq!([market.lead(0), market.lead(0)], [1, 0]);
    market.must(fixture::complete(job(3), 1, worker(4), b"abcdefghi"));
    assert!(market.award(job(4), 3).is_err(), "20 bytes are held");
    market.lead(0);
    assert_eq!(market.0.job(market.only_check()).unwrap().spec.check_of().unwrap().lot, 2);
}

/// Lots that wait for a judge, have passed, and have failed.
pub(super) fn samples() -> Vec<State> {
    let waiting = Market::with_lot(&judged(), "right");
    let mut passed = Market::with_lot(&checked(small_check()), "right");
    passed.check_with(&["right", "right"]);
    let mut failed = Market::with_lot(&checked(small_check()), "junk");
    failed.check_with(&["right", "right"]);
    vec![waiting.0, passed.0, failed.0]
}
