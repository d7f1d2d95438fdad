//! Jobs with checkpoints. Every bid here is 10, for a timeout of 10 s.

mod history;
mod last_saves;
mod runs;

use proptest::prelude::*;

use super::*;
use crate::Digest;
use crate::files::{Copies, FileCommand, FileKey, FileRef, Object};
use crate::jobs::checkpoints::Save;
use crate::jobs::messages::Fail;
use crate::workers::worker::Liveness;

fn file(content: u8) -> FileRef {
    FileRef { sha256: Digest::of(&[content]), size: 1 }
}

fn save(attempt: u32, on: u8, number: u32, content: u8) -> Command {
    let save = Save { job: job(1), attempt, worker: worker(on), number, file: file(content), used_ms: u64::MAX };
    FileCommand::Save { save: save.into(), copies: Copies::Bucket(Object { cluster_id: 1, uuid: [content; 16] }) }
        .into()
}

fn failure(attempt: u32, on: u8, code: &str) -> Command {
    let fail = Fail {
        job: job(1),
        attempt,
        worker: worker(on),
        code: code.to_owned(),
        detail: String::new(),
        retryable: true,
    };
    Command::FailAfter { fail: fail.into(), duration_ms: u64::MAX }
}

fn set(on: u8, liveness: Liveness) -> Command {
    Command::SetLiveness { worker: worker(on), liveness }
}

fn cancel() -> Command {
    Command::Cancel { job: job(1), reason: String::new() }
}

impl Market {
    fn saving(max_price: u128, max_attempts: u32) -> Self {
        let extensions = [JobExtension::Metered, JobExtension::SaveEverySecs(1)].into();
        let retry = crate::jobs::job::Retry { max_attempts, ..Default::default() }.into();
        let spec =
            JobSpec { timeout_secs: 10, max_price: Some(Price(max_price)), retry, extensions, ..fixtures::spec() };
        let mut market = Self::new();
        (7..=9).for_each(|n| market.must(registration(n)));
        market.submit(1, &spec).unwrap();
        market
    }

    fn start_on(&mut self, on: u8) -> Result<u32, &'static str> {
        let attempt = self.award(job(1), on)?;
        self.after(0, Command::Started { job: job(1), attempt, worker: worker(on) }).map(|()| attempt)
    }

    /// The worker saves its own number after `ms`, and stops.
    fn save_and_leave(&mut self, on: u8, ms: u64) {
        let attempt = self.start_on(on).unwrap();
        self.after(ms, save(attempt, on, 1, on)).unwrap();
        self.after(900, failure(attempt, on, "worker_stopping")).unwrap();
    }

    fn stores(&self, content: u8) -> bool {
        self.0.files().get(&FileKey::of(self.job(1).source, file(content).sha256)).is_some()
    }

    fn error_code(&self) -> &str {
        &self.job(1).error.as_ref().unwrap().code
    }
}

#[test]
fn lost_workers_use_no_retry_and_are_paid_up_to_their_checkpoints_also_after_a_cancel() {
    let mut market = Market::saving(10, 1);
    market.save_and_leave(3, 2_000);
    market.start_on(4).unwrap();
    market.after(3_000, save(2, 4, 1, 4)).unwrap();
    market.after(2_000, set(4, Liveness::Offline)).unwrap();
    market.award(job(1), 5).unwrap();
    assert!(market.after(1, save(2, 4, 2, 40)).is_err());
    assert_eq!((market.job(1).failures, market.job(1).spec.start_checkpoint()), (0, Some(file(4))));
    market.must(cancel());
    assert_eq!(market.job(1).bill().unwrap().shares(), [(worker(3), Price(2)), (worker(4), Price(3))]);
    assert_eq!(market.job(1).bill().unwrap().main_attempt.unwrap().number, 2);
}

#[test]
fn a_checkpoint_replaces_only_an_older_one_of_its_attempt_that_nobody_downloads() {
    let mut market = Market::saving(10, 1);
    market.save_and_leave(3, 1_000);
    market.start_on(4).unwrap();
    market.after(1_000, save(2, 4, 1, 41)).unwrap();
    market.must(FileCommand::Downloaded(FileKey::of(market.job(1).source, file(41).sha256)).into());
    for number in [2, 4, 3] {
        market.must(save(2, 4, number.into(), 40 + number));
    }
    assert_eq!([3, 41, 42, 43, 44].map(|content| market.stores(content)), [true, true, false, false, true]);
    assert!(market.after(1, save(2, 5, 5, 50)).is_err(), "another worker");
    market.must(cancel());
    market.after(60_000, save(2, 4, 5, 45)).unwrap();
    assert!(market.after(60_000, save(2, 4, 6, 46)).is_err(), "a cancelled attempt does not save for ever");
    assert_eq!((market.job(1).spec.start_checkpoint(), market.job(1).total_owed()), (Some(file(45)), Some(Price(3))));
}

#[test]
fn a_failure_without_a_new_checkpoint_goes_back_once() {
    let mut market = Market::saving(10, 1);
    (3..=4).for_each(|on| market.save_and_leave(on, 1_000));
    market.start_on(5).unwrap();
    market.must(failure(3, 5, "exit_code"));
    assert_eq!(market.job(1).spec.start_checkpoint(), Some(file(3)));
    market.start_on(6).unwrap();
    market.must(failure(4, 6, "exit_code"));
    assert!(market.job(1).is_billed() && market.error_code() == "exit_code" && market.stores(4));
}

#[test]
fn the_budget_ends_with_the_money_or_with_the_eighth_worker() {
    let mut market = Market::saving(10, 1);
    market.save_and_leave(3, 7_000);
    market.start_on(4).unwrap();
    assert_eq!(market.job(1).time_limit_ms(&market.job(1).attempts[0]), 3_000);
    market.after(5_000, failure(2, 4, "timeout")).unwrap();
    assert_eq!((market.error_code(), market.job(1).total_owed()), ("budget_used", Some(Price(10))));

    let mut market = Market::saving(1_000, 1);
    (1..=8).for_each(|on| market.save_and_leave(on, 1_000));
    assert!(
        market.error_code() == "budget_used" && market.job(1).bill().unwrap().shares().len() == 8 && market.stores(8)
    );
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// [`Market::after`] checks after each step that no checkpoint is lost or goes back, and that the bill is bounded.
    #[test]
    fn any_order_of_saves_and_faults_keeps_checkpoints_and_budget(
        max_price in 10..60_u128,
        raised_at in 0..40_usize,
        steps in prop::collection::vec((0..24_u8, 1..10_u8, 0..3_000_u64), 1..80),
    ) {
        let (mut market, mut sent) = (Market::saving(max_price, 4), Vec::new());
        let (mut attempt, mut on, mut number) = (0, 0, 0);
        for (at, (step, any, ms)) in steps.into_iter().enumerate() {
            if at == raised_at {
                market.raise();
            }
            if let Ok(next) = market.start_on(any) {
                (attempt, on, number) = (next, any, 0);
            }
            number += u32::from(step < 8);
            let command = match step {
                0..3 if at >= raised_at => market.send_parts((attempt, on, number), &[any, any + 1, step]),
                0..8 => save(attempt, on, number, any),
                8..11 if !sent.is_empty() => Command::clone(&sent[ms as usize % sent.len()]),
                11..13 => set(on, Liveness::Offline),
                13 => set(any, Liveness::Online),
                14 => Command::Expire { job: job(1), attempt },
                15 => Command::Access(AccessCommand::BlockWorker(worker(on))),
                16 => FileCommand::Remove(FileKey::of(market.job(1).source, file(any).sha256)).into(),
                17 => Command::Retry { job: job(1) },
                18 if any == 1 => cancel(),
                18 if any == 2 => fixture::complete(job(1), attempt, worker(on), b"done"),
                19..22 => failure(attempt, on, ["exit_code", "timeout", "input_refused", "workspace"][usize::from(any % 4)]),
                _ => failure(attempt, on, "worker_stopping"),
            };
            sent.push(command.clone());
            let _ = market.after(ms, command);
            prop_assert!(market.job(1).total_owed() <= Some(Price(max_price)));
        }
    }
}

pub(super) fn samples() -> Vec<State> {
    let mut market = Market::saving(10, 1);
    market.save_and_leave(3, 2_000);
    market.save_and_leave(4, 3_000);
    vec![market.0]
}
