//! Feature level 8: jobs that are not resumable, small checkpoints in parts, and the last save of a run.

use super::*;
use crate::basics::feature_level::RUNS;
use crate::files::{Kind, Place};
use crate::jobs::checkpoints::{Content, PARTS, SaveCommand};
use crate::jobs::project_run::{self, Labels, Unsaved};

pub(super) fn run() -> JobExtension {
    JobExtension::Run(Labels { project: "nets".to_owned(), command: "python train.py".to_owned() }.into())
}

fn command(command: SaveCommand) -> Command {
    FileCommand::Checkpoint(command.into()).into()
}

pub(super) fn copies() -> Copies {
    Copies::Bucket(Object { cluster_id: 1, uuid: [0; 16] })
}

impl Market {
    /// Workers 3 and 4 take runs. File 9 is uploaded.
    fn with_job_of(extensions: &[JobExtension]) -> Self {
        let mut market = Self::new();
        (5..=RUNS).for_each(|to| market.must(Command::RaiseLevel { to }));
        for mut register in [3, 4].map(registration) {
            if let Command::RegisterWorker { capabilities, .. } = &mut register
                && let [_, WorkerExtension::Features(features)] = &mut *capabilities.extensions
            {
                features.extend([PARTS, project_run::FEATURE].map(str::to_owned));
            }
            market.must(register);
        }
        let key = FileKey::of(crate::jobs::job::Source::Api, file(9).sha256);
        market.must(FileCommand::Put { key, size: 1, kind: Kind::Upload, copies: copies() }.into());
        let extensions = [&[JobExtension::Metered, JobExtension::SaveEverySecs(1)], extensions].concat().into();
        market.submit(1, &JobSpec { timeout_secs: 10, extensions, ..fixtures::spec() }).unwrap();
        market
    }

    /// Worker 3 has saved after 2 s.
    fn saved_with(extensions: &[JobExtension]) -> Self {
        let mut market = Self::with_job_of(extensions);
        market.start_on(3).unwrap();
        market.after(2_000, save(1, 3, 1, 11)).unwrap();
        market
    }

    fn save_in_parts(&mut self, number: u32, parts: &[u8], content: fn(Vec<FileRef>) -> Content) -> Option<FileKey> {
        let whole = FileRef { sha256: Digest::of(parts), size: parts.len() as u64 };
        let save = Save { job: job(1), attempt: 1, worker: worker(3), number, file: whole, used_ms: 1 };
        let parts: Vec<FileRef> = parts.iter().copied().map(file).collect();
        for part in self.0.lacking_parts(self.job(1), (1, number), &parts) {
            self.must(command(SaveCommand::Part { save, part, copies: copies() }));
        }
        self.after(1_000, command(SaveCommand::Whole { save, content: content(parts), left_out: String::new() }))
            .ok()?;
        Some(FileKey::of(self.job(1).source, whole.sha256))
    }
}

fn last_failed(on: u8, number: u32) -> Command {
    let unsaved = Unsaved { of: (1, number), worker: worker(on), kept: Some(file(12)) };
    command(SaveCommand::LastFailed { job: job(1), unsaved, why: "the store is full".to_owned() })
}

#[test]
fn every_end_after_a_checkpoint_ends_a_job_that_is_not_resumable_and_is_paid_as_usual() {
    let expire = Command::Expire { job: job(1), attempt: 1 };
    for (commands, code) in [
        (vec![failure(1, 3, "worker_stopping")], "worker_stopping"),
        (vec![failure(1, 3, "worker_restarted")], "worker_restarted"),
        (vec![failure(1, 3, "signal")], "signal"),
        (vec![failure(1, 3, "exit_code")], "exit_code"),
        (vec![failure(1, 3, "disk_limit")], "disk_limit"),
        (vec![Command::Decline { job: job(1), attempt: 1, worker: worker(3) }], "worker_stopping"),
        (vec![Command::NotReady { job: job(1), attempt: 1, worker: worker(3) }], "worker_stopping"),
        (vec![set(3, Liveness::Offline), expire.clone()], "worker_lost"),
        (vec![expire], "lease_expired"),
    ] {
        let [mut resumable, mut market] = [&[][..], &[JobExtension::NotResumable]].map(Market::saved_with);
        for command in commands {
            resumable.after(7_500, command.clone()).unwrap();
            market.after(7_500, command).unwrap();
        }
        assert_eq!((resumable.job(1).state, market.job(1).state), (JobState::Pending, JobState::Failed), "{code}");
        assert_eq!(market.error_code(), code);
        assert!(market.job(1).error.as_ref().unwrap().detail.contains("not resumable"), "{code}");
        assert!(market.stores(11) && market.job(1).saved().unwrap().file == file(11), "{code}");
        resumable.must(cancel());
        assert_eq!(market.job(1).bill().unwrap().shares(), resumable.job(1).bill().unwrap().shares(), "{code}");
        assert!(market.after(1, Command::Retry { job: job(1) }).is_err());
    }
}

#[test]
fn an_offline_worker_keeps_a_job_that_is_not_resumable() {
    let mut market = Market::saved_with(&[JobExtension::NotResumable]);
    market.must(set(3, Liveness::Offline));
    assert!(market.award(job(1), 4).is_err());
    market.must(set(3, Liveness::Online));
    market.must(fixture::complete(job(1), 1, worker(3), b"done"));
    assert_eq!(market.job(1).state, JobState::Completed);
}

#[test]
fn until_its_own_checkpoint_a_run_is_retried_but_not_after_a_final_exit() {
    let from_upload = [run(), JobExtension::ResumeFrom(file(9)), JobExtension::ExitIsFinal];
    for resumable in [&[][..], &[JobExtension::NotResumable]] {
        let mut market = Market::with_job_of(&[&from_upload, resumable].concat());
        assert!(market.start_on(5).is_err(), "an older worker gets no run");
        market.start_on(3).unwrap();
        market.must(failure(1, 3, "worker_stopping"));
        market.start_on(4).unwrap();
        market.must(failure(2, 4, "exit_code"));
        assert_eq!((market.job(1).state, market.error_code()), (JobState::Failed, "exit_code"));
    }
}

#[test]
fn only_verified_parts_make_a_small_checkpoint_and_they_replace_no_stored_bytes() {
    let mut market = Market::with_job_of(&[]);
    market.start_on(3).unwrap();
    assert_eq!(market.save_in_parts(1, &[1, 2], Content::Parts), None);
    let split = market.save_in_parts(1, &[1, 2], Content::VerifiedParts).unwrap();
    assert_eq!(market.0.files().parts_of(&split), [file(1), file(2)]);
    assert_eq!(market.0.lacking_parts(market.job(1), (1, 2), &[file(1), file(3)]), [file(3)]);
    let uploaded = market.save_in_parts(2, &[9], Content::VerifiedParts).unwrap();
    let entry = market.0.files().get(&uploaded).unwrap();
    assert!(entry.kind == Kind::Upload && entry.place != Place::Parts);
}

#[test]
fn a_final_checkpoint_counts_after_a_cancel() {
    let mut market = Market::saved_with(&[run()]);
    market.must(cancel());
    market.must(save(1, 3, 2, 12));
    assert!(market.after(1, command(SaveCommand::Final { job: job(1), attempt: 1, worker: worker(4) })).is_err());
    market.must(command(SaveCommand::Final { job: job(1), attempt: 1, worker: worker(3) }));
    assert!(market.job(1).is_final_checkpoint(market.job(1).saved().unwrap()));
    assert!(market.0.files_of_run(market.job(1)).is_some_and(|file| !file.is_spare));
}

#[test]
fn a_run_whose_last_save_has_failed_names_the_kept_one_and_keeps_the_one_before() {
    assert!(Market::saved_with(&[]).after(1, last_failed(3, 2)).is_err(), "only for runs");
    let mut market = Market::saved_with(&[run()]);
    assert!(market.after(1, last_failed(4, 2)).is_err(), "only from the job's worker");
    market.must(last_failed(3, 1));
    assert_eq!(market.job(1).spec.unsaved(), None, "that save is stored");
    market.must(last_failed(3, 2));
    market.must(last_failed(3, 2));
    market.must(fixture::complete(job(1), 1, worker(3), b"a part"));
    assert_eq!(market.job(1).spec.unsaved().unwrap().kept, Some(file(12)));
    assert!(market.0.files_of_run(market.job(1)).is_some_and(|file| file.kind == Kind::Output && !file.is_spare));
}
