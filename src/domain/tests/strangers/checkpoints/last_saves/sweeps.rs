//! Feature level 9: runs that start from an earlier one, and the one callback of a sweep.

use proptest::prelude::*;

use super::*;
use crate::files::Attachment;
use crate::jobs::callback::Subject;
use crate::jobs::dependencies::ChildCommand;
use crate::jobs::project_run::sweep::{Sweep, Tally};
use crate::trust::WorkerChoice;

impl Market {
    /// Job 2 starts from job 1.
    fn with_next_step(extensions: &[JobExtension]) -> Self {
        let mut market = Self::with_confirmed_run();
        let mut spec = fixtures::spec();
        let own = [JobExtension::After([job(1)].into()), JobExtension::StartsFrom(job(1))];
        own.iter().chain(extensions).for_each(|extension| spec.set_extension(extension.clone()));
        market.submit_as_run(2, spec);
        market
    }

    fn submit_as_run(&mut self, n: u8, mut spec: JobSpec) {
        for extension in [JobExtension::Metered, JobExtension::SaveEverySecs(1), run(), JobExtension::ConfirmsFetch] {
            spec.set_extension(extension);
        }
        let Command::Submit(mut submit) = fixture::submit(job(n), spec, fixtures::INPUT) else { panic!() };
        submit.source = ann();
        self.must(Command::Submit(submit));
    }

    fn release(&mut self) -> Result<(), &'static str> {
        self.after(1, Command::Child(ChildCommand::Release { job: job(2), outputs: [].into() }))
    }

    fn complete_first(&mut self) {
        self.must(fixture::complete(job(1), 1, worker(3), b"small"));
    }
}

#[test]
fn the_next_step_waits_for_the_last_save_and_never_takes_an_older_one() {
    for is_whole in [true, false] {
        let (mut market, offer) = (Market::with_next_step(&[]), Offer { is_final: true, ..offer(1, 3, is_whole) });
        assert!(market.release().is_err());
        market.must(step(&offer, Step::Offered));
        market.must(step(&offer, Step::Kept("the store is full".to_owned())));
        market.complete_first();
        assert!(market.0.awaits_last_save(market.job(2)) && market.release().is_err());
        market.deliver_last(&offer);
        market.release().unwrap();
        market.must(
            FileCommand::ReleaseRun { job: job(1), release: Release::Fetched([file(LAST).sha256].into()) }.into(),
        );
        market.pass_days(9);
        assert!(market.job(2).spec.start_checkpoint() == Some(file(LAST)) && market.has(ann(), LAST));
    }
}

#[test]
fn the_next_step_takes_a_small_result_from_the_job() {
    let mut market = Market::with_next_step(&[]);
    market.complete_first();
    market.release().unwrap();
    let spec = &market.job(2).spec;
    assert_eq!(spec.start_checkpoint().map(|file| file.sha256), Some(Digest::of(b"small")));
    assert!(spec.input_files().next().is_none() && market.job(2).rests_on_strangers());
}

#[test]
fn the_next_step_fails_without_the_last_files_and_with_those_of_a_stranger() {
    let code_of = |mut market: Market| {
        market.release().unwrap();
        market.job(2).error.as_ref().map(|error| error.code.clone())
    };
    let (mut lost, offer) = (Market::with_next_step(&[]), offer(1, 3, true));
    lost.must(step(&offer, Step::Offered));
    lost.must(step(&offer, Step::Gone("its disk has failed".to_owned())));
    lost.complete_first();
    assert_eq!(code_of(lost).as_deref(), Some("parent_lost"));

    let only_trusted = WorkerChoice { trusted: true, only: vec![], except: vec![] };
    let mut of_stranger = Market::with_next_step(&[JobExtension::Workers(only_trusted.into())]);
    of_stranger.complete_first();
    assert_eq!(code_of(of_stranger).as_deref(), Some("untrusted_files"));
}

#[test]
fn an_unfetched_run_holds_its_code_but_not_its_data() {
    let market = Market::with_confirmed_run();
    let item = |name: &str, content| Attachment { name: name.to_owned(), file: file(content), unpack: true };
    let mut ended = Job { state: JobState::Failed, ..Job::clone(market.job(1)) };
    ended.spec.set_extension(JobExtension::Shared([item(".ciro-code", 1), item(".ciro-data-layer-0", 2)].into()));
    let holds = |content| ended.files_held_after_end().contains(&FileKey::of(ann(), file(content).sha256));
    assert!(holds(1) && !holds(2));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_sweep_calls_back_once_with_all_its_runs_in_any_order(
        members in (3..6_u8).prop_flat_map(|end| Just(Vec::from_iter(2..end)).prop_shuffle()),
    ) {
        let mut market = Market::with_confirmed_run();
        for (n, name) in members.iter().map(|n| (*n, "ours")).chain([(9, "other")]) {
            let mut spec = JobSpec { callback_url: Some("https://a/".into()), ..fixtures::spec() };
            let sweep = Sweep { name: name.to_owned(), values: vec![vec![format!("seed={n}")]] };
            spec.set_extension(JobExtension::Sweep(sweep.into()));
            market.submit_as_run(n, spec);
        }
        for n in &members {
            assert!(market.0.callbacks().is_empty());
            market.must(Command::Cancel { job: job(*n), reason: String::new() });
            market.0 = fixture::reread(&market.0);
        }
        let tally = Tally { cancelled: members.len() as u32, ..Tally::default() };
        let subjects = Vec::from_iter(market.0.callbacks().subjects().map(|(_, subject)| subject.clone()));
        assert_eq!(subjects, [Subject::Sweep("ours".to_owned(), tally)]);
    }
}
