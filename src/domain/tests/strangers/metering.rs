//! Metered jobs pay for their time, however their client ends them. Every bid here is 10, for a timeout of 10 s.

use super::*;
use crate::jobs::messages::{Complete, Fail};
use crate::trust::check::Check;
use crate::workers::worker::Liveness;

fn metered() -> JobSpec {
    JobSpec { timeout_secs: 10, ..spec_with(JobExtension::Metered) }
}

fn result(duration_ms: u64) -> Command {
    let Command::Complete(complete) = fixture::complete(job(1), 1, worker(3), b"out") else { unreachable!() };
    Command::Complete(Complete { duration_ms, ..*complete }.into())
}

fn failure(code: &str, duration_ms: u64) -> Command {
    let Command::Fail(fail) = fixture::fail(job(1), 1, worker(3), true) else { unreachable!() };
    Command::FailAfter { fail: Fail { code: code.to_owned(), ..*fail }.into(), duration_ms }
}

fn cancel() -> Command {
    Command::Cancel { job: job(1), reason: String::new() }
}

impl Market {
    /// Worker 3 has just started job 1.
    fn running(mut self, spec: &JobSpec) -> Self {
        self.submit(1, spec).unwrap();
        self.award(job(1), 3).unwrap();
        self.after(0, Command::Started { job: job(1), attempt: 1, worker: worker(3) }).unwrap();
        self
    }

    fn owed_after(&mut self, ms: u64, end: Command) -> Option<u128> {
        self.after(ms, end).unwrap();
        self.job(1).total_owed().map(|owed| owed.0)
    }
}

#[test]
fn the_smaller_of_the_workers_and_the_logs_time_is_paid() {
    for (logged, reported, owed) in [(5_000, 2_000, 2), (3_000, u64::MAX, 3), (60_000, 60_000, 10)] {
        for end in [result(reported), failure("exit_code", reported), failure("timeout", reported)] {
            let mut market = Market::new().running(&metered());
            assert_eq!(market.owed_after(logged, end), Some(owed));
            assert_eq!(market.job(1).price(), Some(Price(10)));
            assert_eq!(market.after(1, Command::Retry { job: job(1) }), Err("already_finished"));
            assert!(!market.job(1).is_dead());
        }
    }
}

#[test]
fn a_cancel_and_a_deadline_cost_only_a_metered_job_its_time() {
    for (spec, owed) in [(metered(), 4), (fixtures::spec(), 0)] {
        let spec = JobSpec { deadline: Some(crate::Timestamp(4_000)), ..spec };
        for end in [cancel(), Command::PassDeadline { job: job(1) }] {
            assert_eq!(Market::new().running(&spec).owed_after(4_000, end), Some(owed));
        }
    }
}

#[test]
fn a_fault_of_the_worker_is_free_and_retried() {
    let offline = Command::SetLiveness { worker: worker(3), liveness: Liveness::Offline };
    for fault in [failure("workspace", 4_000), fixture::fail(job(1), 1, worker(3), true), offline] {
        let mut market = Market::new().running(&metered());
        assert_eq!(market.owed_after(4_000, fault), None);
        assert_eq!(market.owed_after(1, cancel()), Some(0));
        assert!(market.job(1).is_refundable());
    }
}

#[test]
fn a_stranger_earns_nothing_from_a_checked_job_without_a_result() {
    let mut spec = metered();
    spec.set_extension(JobExtension::Check(Check { budget_permille: 1_000, ..Check::default() }.into()));
    for (end, owed) in [(failure("exit_code", 4_000), None), (cancel(), Some(0))] {
        let mut market = Market::new();
        (2..=3).for_each(|n| market.submit(n, &spec).unwrap());
        market.run(job(2), 1, "out");
        assert_eq!(market.running(&spec).owed_after(4_000, end), owed);
    }
}

#[test]
fn a_streamed_job_has_no_further_attempt_and_owes_its_bid_unless_the_worker_fails() {
    let (id, offline) = (job(1), Command::SetLiveness { worker: worker(3), liveness: Liveness::Offline });
    let returned = Command::NotReady { job: id, attempt: 1, worker: worker(3) };
    for (end, owed) in
        [(cancel(), 10), (failure("timeout", 1), 10), (failure("http_lost", 1), 0), (returned, 0), (offline, 0)]
    {
        let mut market = Market::new().running(&fixtures::spec());
        market.must(Command::Streamed { job: id, attempt: 1 });
        market.must(end);
        assert!(market.award(id, 4).is_err());
        let _ = market.after(1, cancel());
        assert_eq!(market.job(1).total_owed(), Some(Price(owed)));
    }
}

pub(super) fn samples() -> Vec<State> {
    let mut market = Market::new().running(&metered());
    market.must(Command::SetCurrency(Some(crate::money::currency::Currency::strk())));
    market.after(5_000, result(2_000)).unwrap();
    vec![market.0]
}
