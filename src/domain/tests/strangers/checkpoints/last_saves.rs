//! Feature level 9: the last saves of runs, unfetched runs, and files that do not age during a stop.

mod sweeps;

use super::runs::{copies, run};
use super::*;
use crate::access::ClientId;
use crate::basics::feature_level::LEVEL_9;
use crate::files::{Kind, Owner, Quotas};
use crate::jobs::checkpoints::{Content, PARTS};
use crate::jobs::job::Source;
use crate::jobs::project_run;
use crate::jobs::project_run::last_save::{Need, Offer, Place, Step};
use crate::jobs::project_run::unfetched::Release;
use crate::state::archive::Retain;

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;
const WHOLE: u8 = 11;
const LAST: u8 = 12;

fn ann() -> Source {
    Source::Client(ClientId::of("ann"))
}

fn offer(attempt: u32, on: u8, is_whole: bool) -> Offer {
    let (file, left_out) = (file(LAST), String::new());
    Offer { job: job(1), attempt, worker: worker(on), file, is_whole, is_final: false, used_ms: 2_500, left_out }
}

fn step(offer: &Offer, step: Step) -> Command {
    FileCommand::LastSave(Box::new((offer.clone(), step))).into()
}

fn fetched(contents: &[u8]) -> Command {
    let release = Release::Fetched(contents.iter().map(|content| file(*content).sha256).collect());
    FileCommand::ReleaseRun { job: job(1), release }.into()
}

impl Market {
    /// The store has room for 20 bytes. Worker 3 runs job 1, and has saved once.
    fn with_run_of(source: Source, extensions: &[JobExtension]) -> Self {
        let mut market = Self::new();
        (5..=LEVEL_9).for_each(|to| market.must(Command::RaiseLevel { to }));
        market.must(FileCommand::SetQuotas(Quotas { total_bytes: 20, ..Quotas::default() }).into());
        for mut register in [3, 4].map(registration) {
            if let Command::RegisterWorker { capabilities, .. } = &mut register
                && let [_, WorkerExtension::Features(features)] = &mut *capabilities.extensions
            {
                features.extend([PARTS, project_run::FEATURE].map(str::to_owned));
            }
            market.must(register);
        }
        market.submit_run(1, source, extensions).unwrap();
        market.start_on(3).unwrap();
        market.after(2_000, save(1, 3, 1, WHOLE)).unwrap();
        market
    }

    fn with_confirmed_run() -> Self {
        Self::with_run_of(ann(), &[JobExtension::ConfirmsFetch])
    }

    fn submit_run(&mut self, n: u8, source: Source, extensions: &[JobExtension]) -> Result<(), &'static str> {
        let extensions = [&[JobExtension::Metered, JobExtension::SaveEverySecs(1), run()], extensions].concat().into();
        let retry = crate::jobs::job::Retry { max_attempts: 9, ..Default::default() }.into();
        let spec = JobSpec { timeout_secs: 100, retry, extensions, ..fixtures::spec() };
        let Command::Submit(mut submit) = fixture::submit(job(n), spec, fixtures::INPUT) else { panic!() };
        submit.source = source;
        self.after(1, Command::Submit(submit))
    }

    fn deliver_last(&mut self, offer: &Offer) {
        self.must(step(offer, Step::Offered));
        self.must(step(offer, Step::Stored(Content::One(copies()))));
    }

    /// Each hour, another client stores a file, and the leader removes what has expired.
    fn pass_days(&mut self, days: u64) {
        for hour in 0..days * 24 {
            let key = FileKey { owner: Owner([7; 8]), sha256: Digest::of(&(self.0.applied() + hour).to_be_bytes()) };
            let put = FileCommand::Put { key, size: 3, kind: Kind::Upload, copies: copies() };
            let before = crate::Timestamp(self.0.now().0.saturating_sub(DAY_MS));
            let expire = [FileCommand::Expire { most: 100 }.into(), Command::Retain(Retain::Expire { before })];
            let commands = [&[put.into(), FileCommand::Downloaded(key).into()], &expire[..]].concat();
            let entry = LogEntry { at: self.0.now().after_ms(HOUR_MS), commands };
            let replies = self.0.apply(Position { index: self.0.applied() + 1, term: 1 }, &entry);
            assert!(replies.iter().all(Result::is_ok), "{replies:?}");
        }
        invariants::check(&self.0);
    }

    fn has(&self, source: Source, content: u8) -> bool {
        self.0.files().get(&FileKey::of(source, file(content).sha256)).is_some()
    }
}

#[test]
fn a_whole_last_save_is_a_checkpoint_and_another_one_stays_beside_it() {
    for is_whole in [true, false] {
        let mut market = Market::with_confirmed_run();
        market.deliver_last(&offer(1, 3, is_whole));
        market.must(failure(1, 3, "worker_restarted"));
        assert_eq!(market.job(1).spec.start_checkpoint(), Some(file(if is_whole { LAST } else { WHOLE })));
        assert!(market.stores(WHOLE) && market.stores(LAST));
        market.deliver_last(&Offer { file: file(13), ..offer(1, 3, true) });
        assert!(!market.stores(13), "a stored last save is never replaced");
    }
}

#[test]
fn only_the_worker_of_an_attempt_offers_its_last_save() {
    let mut market = Market::with_confirmed_run();
    for offer in [offer(1, 4, true), offer(2, 3, true)] {
        assert!(market.after(1, step(&offer, Step::Offered)).is_err());
    }
    assert!(market.after(1, step(&offer(1, 3, true), Step::Stored(Content::One(copies())))).is_err(), "not offered");
    market.must(step(&offer(1, 3, true), Step::Offered));
    let of_other_files = Step::Stored(Content::VerifiedParts(vec![file(WHOLE)]));
    assert!(market.after(1, step(&offer(1, 3, true), of_other_files)).is_err(), "a digest gives no file");
}

#[test]
fn a_last_save_is_wanted_until_a_later_attempt_has_completed() {
    let (mut market, offer) = (Market::with_confirmed_run(), offer(1, 3, false));
    market.must(failure(1, 3, "worker_restarted"));
    market.start_on(4).unwrap();
    assert_eq!(market.job(1).need_of(&offer), Ok(Need::Wanted));
    market.deliver_last(&offer);
    market.must(fixture::complete(job(1), 2, worker(4), b"done"));
    assert!(matches!(market.job(1).need_of(&offer), Ok(Need::Needless(_))));
    market.pass_days(1);
    assert!(!market.stores(LAST));
}

#[test]
fn a_resumed_run_that_crashes_after_its_start_keeps_its_checkpoint() {
    for (ms, state) in [(1_000, JobState::Pending), (40_000, JobState::Failed)] {
        let mut market = Market::with_confirmed_run();
        market.must(failure(1, 3, "worker_restarted"));
        market.start_on(4).unwrap();
        market.deliver_last(&offer(2, 4, false));
        market.after(ms, failure(2, 4, "exit_code")).unwrap();
        assert_eq!(market.job(1).state, state);
    }
}

#[test]
fn an_old_last_save_goes_only_when_a_later_attempt_has_saved_and_that_of_the_longest_attempt_stays() {
    let mut market = Market::with_confirmed_run();
    for attempt in 1..=5 {
        assert!(attempt == 1 || market.stores(21));
        if attempt == 5 {
            market.after(1, save(attempt, 3, 1, 30)).unwrap();
        }
        let used_ms = if attempt == 1 { 60_000 } else { 2_500 };
        market.deliver_last(&Offer { file: file(20 + attempt as u8), used_ms, ..offer(attempt, 3, false) });
        market.must(failure(attempt, 3, "worker_stopping"));
        market.after(2_000, FileCommand::Expire { most: 1 }.into()).unwrap();
        market.start_on(3).unwrap();
    }
    assert_eq!(Vec::from_iter(market.job(1).spec.stored_last_saves().map(|it| it.attempt)), [1, 3, 4, 5]);
}

#[test]
fn a_kept_save_is_named_and_is_stored_long_after_the_end_without_another_bill() {
    let (mut market, offer) = (Market::with_confirmed_run(), Offer { is_final: true, ..offer(1, 3, true) });
    market.must(step(&offer, Step::Offered));
    market.must(step(&offer, Step::Kept("the store is full".to_owned())));
    market.must(fixture::complete(job(1), 1, worker(3), b"a part"));
    let bill = market.job(1).bill().unwrap().shares();
    market.pass_days(10);
    assert_eq!(market.0.names_of_kept_saves().len(), 1);
    market.deliver_last(&offer);
    assert!(market.0.names_of_kept_saves().is_empty() && market.job(1).has_final_checkpoint());
    assert_eq!((market.job(1).saved().unwrap().file, market.job(1).bill().unwrap().shares()), (file(LAST), bill));
}

#[test]
fn an_unfetched_run_is_there_after_60_days_in_a_store_that_others_fill() {
    let mut market = Market::with_confirmed_run();
    market.deliver_last(&offer(1, 3, false));
    market.must(cancel());
    market.must(FileCommand::Downloaded(FileKey::of(ann(), file(LAST).sha256)).into());
    market.pass_days(60);
    assert!(market.job(1).is_unfetched() && market.stores(WHOLE) && market.stores(LAST));
    market.must(fetched(&[WHOLE]));
    assert!(market.job(1).is_unfetched(), "the client has not seen the last save");
    market.must(fetched(&[WHOLE, LAST]));
    market.pass_days(2);
    assert!(market.0.job(job(1)).is_none() && !market.has(ann(), WHOLE) && !market.has(ann(), LAST));
}

#[test]
fn a_run_without_a_token_or_a_promise_expires() {
    for (source, extensions) in [(ann(), &[][..]), (Source::Api, &[JobExtension::ConfirmsFetch])] {
        let mut market = Market::with_run_of(source, extensions);
        market.must(cancel());
        market.pass_days(6);
        assert!(market.has(source, WHOLE));
        market.pass_days(2);
        assert!(!market.has(source, WHOLE));
    }
}

#[test]
fn a_save_that_arrives_after_the_fetch_makes_the_run_unfetched_again() {
    let mut market = Market::with_confirmed_run();
    market.must(cancel());
    market.must(fetched(&[WHOLE]));
    assert!(!market.job(1).is_unfetched());
    market.deliver_last(&offer(1, 3, true));
    assert!(market.job(1).is_unfetched());
}

#[test]
fn more_than_a_quarter_of_the_store_refuses_the_next_run_until_the_files_are_given_up() {
    let mut market = Market::with_confirmed_run();
    let large = Offer { file: FileRef { size: 5, ..file(LAST) }, ..offer(1, 3, false) };
    market.deliver_last(&large);
    let remove = || FileCommand::ReleaseRun { job: job(1), release: Release::Removed }.into();
    assert!(market.after(1, remove()).is_err(), "the run has not ended");
    market.must(cancel());
    assert_eq!(market.submit_run(2, ann(), &[JobExtension::ConfirmsFetch]), Err("unfetched_runs"));
    let refusal = market.0.room_for_run(Owner::of(ann())).unwrap_err().to_string();
    assert!(refusal.contains(&job(1).to_string()), "{refusal}");
    market.submit_run(3, Source::Client(ClientId::of("ben")), &[JobExtension::ConfirmsFetch]).unwrap();
    assert_eq!(market.after(1, FileCommand::Remove(FileKey::of(ann(), large.file.sha256)).into()), Err("file_in_use"));
    market.must(remove());
    assert!(!market.stores(WHOLE) && !market.stores(LAST));
    assert!(matches!(market.job(1).spec.last_saves()[0].place, Place::Gone(_)));
    market.submit_run(2, ann(), &[JobExtension::ConfirmsFetch]).unwrap();
}

#[test]
fn a_file_does_not_age_while_the_cluster_is_stopped() {
    let mut market = Market::with_run_of(Source::Api, &[]);
    market.must(cancel());
    market.pass_days(3);
    market.after(400 * DAY_MS, FileCommand::Expire { most: 100 }.into()).unwrap();
    market.pass_days(3);
    assert!(market.has(Source::Api, WHOLE));
    market.pass_days(2);
    assert!(!market.has(Source::Api, WHOLE));
}
