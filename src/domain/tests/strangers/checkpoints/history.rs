//! Checkpoints at feature level 5: parts, the short history, and the evidence for going back. A file has one byte, which is
//! also the limit for one file.

use super::*;
use crate::files::Quotas;
use crate::jobs::checkpoints::{Content, PARTS, SaveCommand};

/// An attempt, its worker, and the number of its save.
type Turn = (u32, u8, u32);

fn command(command: SaveCommand) -> Command {
    FileCommand::Checkpoint(command.into()).into()
}

fn whole(parts: &[u8]) -> FileRef {
    FileRef { sha256: Digest::of(parts), size: parts.len() as u64 }
}

fn split((attempt, on, number): Turn, parts: &[u8]) -> Save {
    Save { job: job(1), attempt, worker: worker(on), number, file: whole(parts), used_ms: u64::MAX }
}

fn finish(save: Save, parts: &[u8], left_out: &str) -> Command {
    let content = Content::Parts(parts.iter().copied().map(file).collect());
    command(SaveCommand::Whole { save, content, left_out: left_out.to_owned() })
}

impl Market {
    /// Worker 9 stays an older one.
    pub(super) fn raise(&mut self) {
        self.must(Command::RaiseLevel { to: 5 });
        self.set_store(1_000);
        for n in 1..=8 {
            let mut register = registration(n);
            if let Command::RegisterWorker { capabilities, .. } = &mut register
                && let [_, WorkerExtension::Features(features)] = &mut *capabilities.extensions
            {
                features.push(PARTS.to_owned());
            }
            let _ = self.after(1, register);
        }
    }

    fn with_history() -> Self {
        let mut market = Self::saving(1_000, 1);
        market.raise();
        market
    }

    fn set_store(&mut self, total_bytes: u64) {
        self.must(FileCommand::SetQuotas(Quotas { file_bytes: 1, total_bytes, ..Quotas::default() }).into());
    }

    /// Sends the parts that the job lacks, and returns the command for the whole.
    pub(super) fn send_parts(&mut self, turn: Turn, parts: &[u8]) -> Command {
        let (save, files) = (split(turn, parts), parts.iter().copied().map(file).collect::<Vec<_>>());
        for part in self.0.lacking_parts(self.job(1), (save.attempt, save.number), &files) {
            let copies = Copies::Bucket(Object { cluster_id: 1, uuid: [part.sha256.0[0]; 16] });
            let _ = self.after(1, command(SaveCommand::Part { save, part, copies }));
        }
        finish(save, parts, "")
    }

    /// Worker 3 saves these contents one after the other, and stops.
    fn with_saves(contents: &[u8]) -> Self {
        let mut market = Self::with_history();
        market.start_on(3).unwrap();
        (1..).zip(contents).for_each(|(number, content)| market.after(1_000, save(1, 3, number, *content)).unwrap());
        market.must(failure(1, 3, "worker_stopping"));
        market
    }

    /// Returns the checkpoint that the attempt has started from.
    fn fail_start(&mut self, on: u8) -> Option<FileRef> {
        let (attempt, start) = (self.start_on(on).unwrap(), self.job(1).spec.start_checkpoint());
        self.must(failure(attempt, on, "exit_code"));
        start
    }

    fn leave_only(&mut self, on: u8) {
        (1..=9).for_each(|n| self.must(set(n, if n == on { Liveness::Online } else { Liveness::Offline })));
    }
}

#[test]
fn a_checkpoint_is_given_up_after_two_workers_and_the_one_before_it_is_of_the_same_attempt() {
    let mut market = Market::with_saves(&[11, 12, 13, 14]);
    assert_eq!([11, 12, 13, 14].map(|content| market.stores(content)), [false, true, true, true]);
    assert_eq!([4, 4, 5].map(|on| market.fail_start(on)), [14, 14, 14].map(|it| Some(file(it))));
    assert_eq!([6, 4, 5].map(|on| market.fail_start(on)), [13, 13, 12].map(|it| Some(file(it))));
    assert!(market.job(1).checkpoint_warnings()[0].starts_with("checkpoint 4 of attempt 1 was given up"));
    market.fail_start(6);
    assert_eq!(market.job(1).state, JobState::Failed, "a start from nothing would repeat all the work");
    assert!(market.stores(14) && market.job(1).saved().unwrap().file == file(14));
}

#[test]
fn what_only_a_broken_worker_has_doubted_is_tried_again_by_the_next_one() {
    let mut market = Market::with_saves(&[11, 12]);
    market.leave_only(4);
    assert_eq!([4; 4].map(|on| market.fail_start(on)), [12, 12, 11, 11].map(|it| Some(file(it))));
    assert_eq!(market.job(1).spec.start_checkpoint(), None);
    market.leave_only(5);
    market.start_on(5).unwrap();
    assert_eq!(market.job(1).spec.start_checkpoint(), Some(file(12)));
    assert_eq!(market.job(1).notes_on_start(6), Vec::<String>::new());
}

#[test]
fn what_a_failed_start_saves_at_its_exit_hides_no_bad_checkpoint() {
    let mut market = Market::with_saves(&[11, 12]);
    for on in [4, 5] {
        let attempt = market.start_on(on).unwrap();
        market.after(100, save(attempt, on, 1, 20 + on)).unwrap();
        market.must(failure(attempt, on, "exit_code"));
    }
    assert_eq!((market.job(1).spec.start_checkpoint(), market.stores(24)), (Some(file(11)), false));
}

#[test]
fn a_job_whose_checkpoints_are_gone_starts_again_but_no_other_missing_file_costs_one() {
    let mut market = Market::with_saves(&[11, 12, 13, 14]);
    market.leave_only(4);
    let lack = |market: &mut Market, file: FileRef| {
        let (attempt, detail) = (market.start_on(4).unwrap(), format!("no file {}", file.sha256));
        let code = "input_not_found".to_owned();
        market.must(Command::Fail(
            Fail { job: job(1), attempt, worker: worker(4), code, detail, retryable: false }.into(),
        ));
    };
    let mut other = Market(market.0.clone());
    [14, 14, 13, 13, 12, 12].into_iter().for_each(|content| lack(&mut market, file(content)));
    assert_eq!((market.job(1).state, market.job(1).spec.start_checkpoint()), (JobState::Pending, None));
    lack(&mut other, file(99));
    assert_eq!((other.job(1).state, other.job(1).checkpoint_warnings().len()), (JobState::Failed, 0));
}

#[test]
fn a_store_for_four_checkpoints_takes_those_of_any_number_of_attempts() {
    let mut market = Market::with_history();
    market.set_store(8);
    for n in 0..30 {
        let attempt = market.start_on(3).unwrap();
        let command = market.send_parts((attempt, 3, 1), &[2 * n, 2 * n + 1]);
        market.must(command);
        market.must(failure(attempt, 3, "worker_restarted"));
        assert!(market.0.files().usage().bytes <= 6 && market.job(1).spec.checkpoints().len() <= 3);
    }
}

#[test]
fn parts_are_shared_go_with_their_last_checkpoint_and_need_a_new_worker() {
    let mut market = Market::with_history();
    market.start_on(3).unwrap();
    for number in 1..=4 {
        let command = market.send_parts((1, 3, number.into()), &[100, number]);
        market.after(1_000, command).unwrap();
    }
    assert_eq!(([100, 1, 2].map(|it| market.stores(it)), market.0.files().usage().bytes), ([true, false, true], 4));
    let part = FileKey::of(market.job(1).source, file(100).sha256);
    assert_eq!(market.after(1, FileCommand::Remove(part).into()), Err("file_in_use"));
    assert!(fixture::reread(&market.0).files == market.0.files);
    market.must(failure(1, 3, "worker_stopping"));
    assert!(market.start_on(9).is_err());

    market.must(cancel());
    market.after(8 * 86_400_000, FileCommand::Expire { most: 10 }.into()).unwrap();
    assert_eq!(market.0.files().usage(), Default::default());
}

#[test]
fn a_digest_gives_a_worker_no_other_file_of_the_client_and_replaces_none() {
    let mut market = Market::with_history();
    let key = FileKey::of(market.job(1).source, file(7).sha256);
    let copies = Copies::Bucket(Object { cluster_id: 1, uuid: [7; 16] });
    market.must(FileCommand::Put { key, size: 1, kind: crate::files::Kind::Upload, copies }.into());
    market.start_on(3).unwrap();
    market.send_parts((1, 3, 1), &[1, 2]);
    assert_eq!(market.after(1, finish(split((1, 3, 1), &[1, 7]), &[1, 7], "")), Err("unknown_file"));
    for file in [FileRef { size: 2, ..file(7) }, FileRef { size: 3, ..whole(&[1, 2]) }] {
        assert!(market.after(1, finish(Save { file, ..split((1, 3, 1), &[]) }, &[1, 2], "")).is_err());
    }
}

#[test]
fn a_job_names_its_last_failed_save_and_what_a_used_checkpoint_lacked() {
    let mut market = Market::with_history();
    let failed = |on, number| {
        command(SaveCommand::Failed { job: job(1), attempt: 1, worker: worker(on), number, why: "full".to_owned() })
    };
    market.start_on(3).unwrap();
    market.send_parts((1, 3, 1), &[1, 2]);
    assert!(market.after(1, failed(4, 1)).is_err() && market.after(1, failed(3, 99)).is_err());
    market.must(failed(3, 1));
    assert_eq!(market.job(1).checkpoint_warnings(), ["the last save of attempt 1 has failed: full"]);
    assert!(!market.stores(1));

    market.send_parts((1, 3, 2), &[1, 2]);
    market.must(finish(split((1, 3, 2), &[1, 2]), &[1, 2], "rows.csv"));
    market.must(failed(3, 1));
    assert!(market.job(1).checkpoint_warnings().is_empty());
    market.must(failure(1, 3, "worker_stopping"));
    market.start_on(4).unwrap();
    assert!(market.job(1).notes_on_start(2)[0].ends_with("of rows.csv"));
    (1..=3).for_each(|number| market.after(1_000, save(2, 4, number.into(), 10 + number)).unwrap());
    assert_eq!(market.job(1).used_gaps().count(), 1);
}
