//! Samples of what the third feature level added: extensions, stored files, and jobs that wait for others.

use super::{DIR, kinds_in, update};
use crate::access::AccessCommand;
use crate::apply::Position;
use crate::basics::feature_level::{ACCESS, EXTENSIONS};
use crate::command::{Command, LogEntry};
use crate::files::{AcceptedInputs, Attachment, Copies, FileCommand, FileKey, FileRef, Kind, Object, Quotas};
use crate::jobs::container::Container;
use crate::jobs::dependencies::{ChildCommand, OutputsOf, ParentOutput};
use crate::jobs::extension::{JobExtension, WorkerExtension};
use crate::jobs::job::{JobSpec, JobState, Source};
use crate::jobs::resources::Resources;
use crate::tests::fixture::{bytes, check, complete, job, keep, register, spec, submit, worker};
use crate::{Digest, Price, State, Timestamp};

const BUCKET: Copies = Copies::Bucket(Object { cluster_id: 7, uuid: [8; 16] });

pub(super) fn file_kind(act: &FileCommand) -> &'static str {
    match act {
        FileCommand::Put { .. } => "file put",
        FileCommand::Renew { .. } => "file renew",
        FileCommand::Downloaded(_) => "file downloaded",
        FileCommand::Delivered(_) => "file delivered",
        FileCommand::Remove(_) => "file remove",
        FileCommand::Expire { .. } => "file expire",
        FileCommand::AcceptOutput { .. } => "file accept_output",
        FileCommand::SetQuotas(_) => "file set_quotas",
        FileCommand::Evict { .. } => "file evict",
        FileCommand::ForgetOutput(_) => "file forget_output",
        FileCommand::Save { .. } => "file save",
        FileCommand::Checkpoint(_) => "file checkpoint",
        FileCommand::LastSave(_) => "file last_save",
        FileCommand::ReleaseRun { .. } => "file release_run",
    }
}

pub(super) fn child_kind(act: &ChildCommand) -> &'static str {
    match act {
        ChildCommand::Release { .. } => "child release",
        ChildCommand::Fail { .. } => "child fail",
        ChildCommand::ReleaseUntrusted { .. } => "child release_untrusted",
    }
}

fn file(n: u8) -> FileRef {
    FileRef { sha256: Digest([n; 32]), size: 300 }
}

fn key(n: u8) -> FileKey {
    FileKey::of(Source::Api, file(n).sha256)
}

fn submit_with<const N: usize>(n: u8, extensions: [JobExtension; N]) -> Command {
    submit(job(n), JobSpec { extensions: extensions.into(), ..spec(b"") }, b"")
}

fn assign(n: u8) -> Command {
    Command::Assign { job: job(n), attempt: 1, worker: worker(1), price: Price(1), lease_ms: 9_000, evidence: None }
}

fn worker_with_every_extension() -> Command {
    let mut command = register(worker(1), 4);
    let Command::RegisterWorker { capabilities, .. } = &mut command else { unreachable!() };
    let (env, secrets) = (vec!["CRF".into()], vec!["TOKEN".into()]);
    let of_command = AcceptedInputs { kind: "sha256".into(), attachments: true, env, secrets, images: vec![] };
    let of_images =
        AcceptedInputs { kind: "wordcount".into(), images: vec!["docker.io/library/".into()], ..of_command.clone() };
    capabilities.extensions = [
        WorkerExtension::Features(vec!["logs".into()]),
        WorkerExtension::AcceptedInputs(vec![of_command, of_images]),
        WorkerExtension::WaitingSlots(2),
    ]
    .into();
    command
}

fn job_with_every_input() -> Command {
    let container = Container {
        image: "docker.io/library/alpine:3".into(),
        args: vec!["true".into()],
        workdir: "/work".into(),
        outputs: true,
    };
    submit_with(
        1,
        [
            JobExtension::Name("clip.mov".into()),
            JobExtension::DisconnectGraceSecs(30),
            JobExtension::Attachments([Attachment { name: "scene".into(), file: file(1), unpack: true }].into()),
            JobExtension::Env([("CRF".into(), "23".into())].into()),
            JobExtension::SecretNames(["TOKEN".into()].into()),
            JobExtension::SecretsFile(file(2)),
            JobExtension::Resources(Resources { millicpus: 1_500, ram_mb: 512, gpus: 1 }),
            JobExtension::GpuModel("h100".into()),
            JobExtension::Container(Box::new(container)),
        ],
    )
}

/// Commands that succeed in this order.
fn accepted() -> Vec<Command> {
    let put = |n, kind| FileCommand::Put { key: key(n), size: 300, kind, copies: BUCKET }.into();
    let named = |n| submit_with(n, [JobExtension::Name("part".into())]);
    let outputs = OutputsOf { name: "parts".into(), jobs: [job(2)].into(), is_directory: true };
    let output = ParentOutput { file: FileRef { sha256: Digest::of(b"large"), size: 300 }, is_stored: true };
    vec![
        FileCommand::SetQuotas(Quotas { file_bytes: 500, total_bytes: 9_000, files: 100, keep_ms: 100_000 }).into(),
        worker_with_every_extension(),
        put(1, Kind::Upload),
        put(2, Kind::Secrets),
        put(3, Kind::Upload),
        FileCommand::Renew { key: key(1), kind: Kind::Upload }.into(),
        FileCommand::Remove(key(3)).into(),
        FileCommand::Expire { most: 10 }.into(),
        job_with_every_input(),
        named(2),
        submit_with(3, [JobExtension::After([job(2)].into()), JobExtension::OutputsOf([outputs].into())]),
        assign(2),
        keep(job(2), 1, worker(1), 300),
        FileCommand::AcceptOutput { job: job(2), attempt: 1, copies: Some(BUCKET) }.into(),
        Command::Child(ChildCommand::Release { job: job(3), outputs: [output].into() }),
        FileCommand::Downloaded(FileKey::of(Source::Api, Digest::of(b"large"))).into(),
        named(4),
        assign(4),
        Command::NotReady { job: job(4), attempt: 1, worker: worker(1) },
        named(5),
        assign(5),
        complete(job(5), 1, worker(1), b"small"),
        // Its output waits for its copies.
        named(6),
        assign(6),
        keep(job(6), 1, worker(1), 400),
    ]
}

pub(super) fn commands() -> Vec<Command> {
    let copies = Copies::Members([worker(7), worker(8)].into());
    let put = FileCommand::Put { key: key(4), size: 300, kind: Kind::Output, copies };
    let fail = ChildCommand::Fail { job: job(3), parent: job(2), state: Some(JobState::Cancelled) };
    [accepted(), vec![put.into(), Command::Child(fail)]].concat()
}

pub(super) fn state() -> State {
    let mut commands = [ACCESS, EXTENSIONS].map(|to| Command::RaiseLevel { to }).to_vec();
    commands
        .extend([AccessCommand::CloseAdmission, AccessCommand::AdmitWorker { worker: worker(1) }].map(Command::Access));
    commands.extend(accepted());
    let mut state = State::default();
    let replies = state.apply(Position { index: 1, term: 1 }, &LogEntry { at: Timestamp(1_700_000_000_000), commands });
    assert!(replies.iter().all(Result::is_ok), "{replies:#?}");
    state
}

#[test]
fn formats_of_the_third_level_are_read_and_written_unchanged() {
    update();
    // Ten new kinds, two with extensions, and two that the others need.
    assert_eq!(kinds_in("level3.txt", EXTENSIONS), 14);
    let stored = std::fs::read(format!("{DIR}/level3.state")).unwrap();
    let read = State::read_from(&mut &*stored).unwrap();
    check(&read);
    assert_eq!(read.level(), EXTENSIONS);
    assert!(bytes(&read) == stored, "a state is encoded differently now");
    assert!(bytes(&state()) == stored, "the same commands give another state or hash now");
}
