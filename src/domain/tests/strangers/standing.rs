//! Trust, blocks and reputations belong to a key, and no client takes a worker off the market.

use super::*;
use crate::Digest;
use crate::jobs::messages::Fail;
use crate::trust::WorkerChoice;
use crate::workers::reputation::SAFE_FLOOR;

const UNAVAILABLE: Result<u32, &str> = Err("worker_not_available");

impl Market {
    fn leave_and_return(&mut self, n: u8) {
        self.must(Command::UnregisterWorker { worker: worker(n) });
        assert!(self.0.worker(worker(n)).is_none());
        assert_eq!(self.0.payout_address(worker(n)), Some(u128::from(n).into()), "it may still be owed money");
        self.must(registration(n));
    }

    fn fail_new_job(&mut self, n: u8, on: u8, code: &str) {
        self.submit(n, &fixtures::spec()).unwrap();
        let attempt = self.award(job(n), on).unwrap();
        let fail = Fail {
            job: job(n),
            attempt,
            worker: worker(on),
            code: code.into(),
            detail: String::new(),
            retryable: true,
        };
        self.must(Command::Fail(fail.into()));
    }
}

#[test]
fn a_job_goes_only_to_the_workers_that_it_allows() {
    let mut market = Market::new();
    let choice = WorkerChoice { trusted: true, only: vec![], except: vec![worker(1)] };
    market.submit(1, &spec_with(JobExtension::Workers(choice.into()))).unwrap();
    assert_eq!([1, 3, 2].map(|to| market.award(job(1), to)), [UNAVAILABLE, UNAVAILABLE, Ok(1)]);
    let choice = WorkerChoice { only: vec![worker(4)], ..WorkerChoice::default() };
    market.submit(2, &spec_with(JobExtension::Workers(choice.into()))).unwrap();
    assert_eq!([1, 4].map(|to| market.award(job(2), to)), [UNAVAILABLE, Ok(1)]);

    market.submit(3, &fixtures::spec()).unwrap();
    market.award(job(3), 2).unwrap();
    market.must(Command::Access(AccessCommand::DistrustWorker(worker(2))));
    assert_eq!((market.job(1).state, market.job(1).failures), (JobState::Pending, 0));
    assert!(market.job(3).state == JobState::Assigned && !market.job(3).has_trusted_worker());
}

#[test]
fn trust_blocks_drains_and_bad_reputations_survive_leaving() {
    let mut market = Market::new();
    market.submit(1, &fixtures::spec()).unwrap();
    market.award(job(1), 2).unwrap();
    market.must(Command::Access(AccessCommand::BlockWorker(worker(2))));
    market.must(Command::Drain { worker: worker(3) });
    market.fail_new_job(2, 4, "spawn");
    (1..=4).for_each(|n| market.leave_and_return(n));
    assert!(market.worker(1).standing.is_trusted);
    assert_eq!([2, 3].map(|to| market.award(job(1), to)), [UNAVAILABLE; 2]);
    assert_eq!(market.worker(4).reputation, 475);

    market.must(Command::Access(AccessCommand::CloseAdmission));
    assert_eq!([1, 2, 3].map(|n| market.0.access().admits(worker(n))), [true, false, false]);
    market.must(Command::Access(AccessCommand::OpenAdmission));
    [2, 4].into_iter().for_each(|n| market.must(Command::Access(AccessCommand::PardonWorker(worker(n)))));
    assert_eq!((market.award(job(1), 2), market.worker(4).reputation), (Ok(2), 500));
    assert!(!market.worker(2).standing.is_trusted, "an operator's pardon gives no trust");
}

#[test]
fn no_failure_that_a_client_can_cause_takes_a_worker_off_the_market() {
    let mut market = Market::new();
    for (n, code) in (1..=60).zip(["timeout", "no_output", "http_lost"].into_iter().cycle()) {
        market.fail_new_job(n, 3, code);
    }
    assert_eq!(market.worker(3).reputation, SAFE_FLOOR);
}

#[test]
fn an_invitation_gives_trust_once_also_to_an_admitted_worker() {
    let mut market = Market::new();
    let id = Digest::of(b"invitation");
    market.must(Command::Access(AccessCommand::AdmitWorker { worker: worker(3) }));
    market.must(Command::Access(AccessCommand::InviteTrusted { id, ttl_ms: 1_000 }));
    let replies =
        [3, 4].map(|n| market.after(1, Command::Access(AccessCommand::RedeemWorker { id, worker: worker(n) })));
    assert_eq!(replies, [Ok(()), Err("unknown_invitation")]);
    assert_eq!([3, 4].map(|n| market.worker(n).standing.is_trusted), [true, false]);
}

#[test]
fn free_keys_do_not_displace_the_address_of_a_worker_that_has_earned() {
    let mut market = Market::new();
    market.0.limits.workers = 6;
    market.submit(1, &fixtures::spec()).unwrap();
    market.run(job(1), 3, "done");
    for n in [3].into_iter().chain(10..30) {
        market.must(registration(n));
        market.must(Command::UnregisterWorker { worker: worker(n) });
    }
    assert!(market.0.payout_address(worker(3)).is_some() && market.0.trust.departed.len() == 6);
}

pub(super) fn samples() -> Vec<State> {
    let mut market = Market::new();
    market.fail_new_job(1, 3, "exit_code");
    market.must(Command::UnregisterWorker { worker: worker(3) });
    market.must(Command::Access(AccessCommand::BlockWorker(worker(4))));
    market.must(Command::Access(AccessCommand::InviteTrusted { id: Digest::of(b"invitation"), ttl_ms: 60_000 }));
    vec![market.0]
}
