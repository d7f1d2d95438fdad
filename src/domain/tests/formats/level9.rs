//! Samples of what the ninth feature level added: last saves, sweeps, sandboxes, metering by default, and owners' GPUs.

use super::{assert_states, kinds_in, update};
use crate::access::ClientId;
use crate::apply::Position;
use crate::basics::feature_level::{ACCESS, LEVEL_9};
use crate::files::{Copies, FileCommand, FileRef};
use crate::jobs::checkpoints::Content;
use crate::jobs::extension::JobExtension;
use crate::jobs::job::Source;
use crate::jobs::project_run::Labels;
use crate::jobs::project_run::last_save::{LastSave, Offer, Place, Step};
use crate::jobs::project_run::sweep::{Sweep, Tally};
use crate::jobs::project_run::unfetched::Release;
use crate::jobs::sandbox::Needs;
use crate::tests::fixture::{bytes, job, register, spec, submit, worker};
use crate::tests::life_cycle;
use crate::workers::gpus::OwnersGpus;
use crate::{Command, Digest, JobSpec, LogEntry, State, Timestamp};

const FILE: FileRef = FileRef { sha256: Digest([1; 32]), size: 7 };
const AT: Timestamp = Timestamp(1_700_000_000_000);

pub(super) fn commands() -> Vec<Command> {
    let releases = [Release::Fetched([FILE.sha256].into()), Release::Removed];
    let mut commands = vec![submission(), registration()];
    commands.extend(steps().map(|step| FileCommand::LastSave(Box::new((offer(), step))).into()));
    commands.extend(releases.map(|release| FileCommand::ReleaseRun { job: job(1), release }.into()));
    commands
}

fn offer() -> Offer {
    Offer {
        job: job(1),
        attempt: 2,
        worker: worker(1),
        file: FILE,
        is_whole: true,
        is_final: false,
        used_ms: 9,
        left_out: "log".to_owned(),
    }
}

fn steps() -> [Step; 5] {
    [
        Step::Offered,
        Step::Part { part: FILE, copies: Copies::Members([worker(9)].into()) },
        Step::Stored(Content::VerifiedParts(vec![FILE])),
        Step::Kept("the store is full".to_owned()),
        Step::Gone("its owner has removed it".to_owned()),
    ]
}

fn sweep(name: &str) -> JobExtension {
    let values = vec![vec!["seed=1".to_owned(), "lr=0.1".to_owned()]];
    JobExtension::Sweep(Sweep { name: name.to_owned(), values }.into())
}

/// The job also has the extensions that only `apply` adds, because stored jobs have them.
fn submission() -> Command {
    let places = [
        Place::Arriving(vec![FILE]),
        Place::Kept("the store is full".to_owned()),
        Place::Stored,
        Place::Checkpoint,
        Place::Gone("its owner has removed it".to_owned()),
    ];
    let needs = Needs { directories: ["/nas/set".to_owned()].into(), fresh_cache: true };
    let extensions = [
        JobExtension::ConfirmsFetch,
        JobExtension::LastSaves(places.map(|place| LastSave { offer: offer(), at: AT, place }).into()),
        JobExtension::FilesReleased(Release::Removed),
        JobExtension::Sandbox(needs.into()),
        JobExtension::MayBeMetered,
        JobExtension::MeteredByAward,
        JobExtension::IdleTimeoutSecs(1_800),
        sweep("rates"),
        JobExtension::SweepTally(Tally { completed: 1, failed: 2, cancelled: 3 }),
        JobExtension::StartsFrom(job(2)),
    ];
    submit(job(1), JobSpec { extensions: extensions.into(), ..spec(b"") }, b"")
}

fn registration() -> Command {
    let mut command = register(worker(1), 2);
    let Command::RegisterWorker { capabilities, .. } = &mut command else { unreachable!() };
    capabilities.set_owners_gpus(Some(OwnersGpus { count: 1, since: AT }));
    command
}

fn with_callback(number: u8, extensions: &[JobExtension]) -> Command {
    let spec = JobSpec { callback_url: Some("https://a/".into()), extensions: extensions.into(), ..spec(b"") };
    let mut command = submit(job(number), spec, b"");
    let Command::Submit(submit) = &mut command else { unreachable!() };
    submit.source = Source::Client(ClientId::of("ann"));
    command
}

/// The callbacks of a job, a run and a sweep wait. Another sweep has a run left, which holds its tally.
fn state_with_subjects() -> State {
    let labels = Labels { project: "nets".to_owned(), command: "python train.py".to_owned() };
    let run = [JobExtension::Metered, JobExtension::SaveEverySecs(600), JobExtension::Run(labels.into())];
    let in_sweep = |name| [&run[..], &[sweep(name)]].concat();
    let mut commands = Vec::from_iter((ACCESS..=LEVEL_9).map(|to| Command::RaiseLevel { to }));
    commands.extend([registration(), with_callback(1, &[]), with_callback(2, &run)]);
    commands.push(with_callback(3, &in_sweep("ended")));
    commands.extend([4, 5].map(|number| with_callback(number, &in_sweep("running"))));
    commands.extend((1..=4).map(|number| Command::Cancel { job: job(number), reason: String::new() }));
    let mut state = State::default();
    let replies = state.apply(Position { index: 1, term: 1 }, &LogEntry { at: AT, commands });
    assert!(replies.iter().all(Result::is_ok), "{replies:?}");
    assert_eq!(state.callbacks().subjects().count(), 3);
    state
}

/// Several states, one after the other.
pub(super) fn states() -> Vec<u8> {
    life_cycle::samples(LEVEL_9).iter().chain([&state_with_subjects()]).flat_map(bytes).collect()
}

#[test]
fn formats_of_the_ninth_level_are_read_and_written_unchanged() {
    update();
    assert_eq!(kinds_in("level9.txt", LEVEL_9), 4);
    assert_states("level9.state", LEVEL_9, &states());
}
