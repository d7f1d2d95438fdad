//! Jobs of one class have the same obstacles, whatever their extensions.

use proptest::prelude::*;

use super::fixture::{job, register, worker};
use crate::apply::Position;
use crate::files::{AcceptedInputs, Attachment, FileRef};
use crate::jobs::container::{Container, ImageOptions};
use crate::jobs::dependencies::OutputsOf;
use crate::jobs::extension::{JobExtension, WorkerExtension};
use crate::jobs::models::{ModelPath, ModelRequest};
use crate::jobs::project_run::sweep::Sweep;
use crate::jobs::resources::Resources;
use crate::testing::fixtures;
use crate::trust::WorkerChoice;
use crate::trust::check::{CheckOf, Checking};
use crate::workers::matching::{class, count_obstacles, may_win, obstacles};
use crate::{Digest, JobSpec, LogEntry, State, Timestamp, Worker};

const FILE: FileRef = FileRef { sha256: Digest([1; 32]), size: 1 };

/// Each choice is the extensions of one option, in one of two forms.
fn options(is_other: bool) -> Vec<Vec<JobExtension>> {
    use JobExtension as E;
    let name = if is_other { "b" } else { "a" }.to_owned();
    let file = Attachment { name: if is_other { ".".to_owned() } else { name.clone() }, file: FILE, unpack: true };
    let resources = E::Resources(Resources { millicpus: 1_000, ram_mb: 1, gpus: is_other.into() });
    let outputs = OutputsOf { name: name.clone(), jobs: [job(1)].into(), is_directory: is_other };
    let check_of = CheckOf { job: job(1), lot: 1, claimed: is_other.then_some(FILE), repeats: None };
    let labels = crate::jobs::project_run::Labels { project: name.clone(), command: name.clone() };
    vec![
        vec![E::Name(name.as_str().into()), E::Map(name.as_str().into()), E::Stages([].into())],
        vec![E::DisconnectGraceSecs(1), E::ExitIsFinal, E::KeepWarmSecs(1)],
        vec![E::Attachments([file.clone()].into())],
        vec![E::Shared([file].into())],
        vec![E::Env([(name.clone(), String::new())].into())],
        vec![E::SecretNames([name.clone()].into()), E::SecretsFile(FILE)],
        vec![resources.clone()],
        vec![resources.clone(), E::IdleTimeoutSecs(1)],
        vec![resources.clone(), E::GpuModel(name.as_str().into())],
        vec![
            resources.clone(),
            E::Cuda(crate::jobs::cuda::CudaNeeds {
                cuda: "12".parse().ok(),
                accepts_undeclared: is_other,
                ..Default::default()
            }),
        ],
        vec![resources, E::Container(Container { image: name.clone(), ..Container::default() }.into())],
        vec![E::ImageOptions(ImageOptions::default().into())],
        vec![E::After([job(1)].into()), E::OutputsOf([outputs].into())],
        vec![E::AllowsFailedParents],
        vec![E::StartsFrom(job(1)), E::Sweep(Sweep { name: name.clone(), values: vec![] }.into())],
        vec![E::SweepTally(Default::default())],
        vec![E::Workers(WorkerChoice { trusted: is_other, only: vec![], except: vec![worker(2)] }.into())],
        vec![E::Check(Box::default()), E::Checking(Checking { needs_trusted: is_other, ..Checking::default() }.into())],
        vec![E::CheckOf(check_of.into())],
        vec![E::Metered],
        vec![E::SharedUris([("a".to_owned(), if is_other { "http://a" } else { "https://a" }.to_owned())].into())],
        vec![E::SaveEverySecs(1), E::ResumeFrom(FILE)],
        vec![E::SaveEverySecs(1), if is_other { E::SaveGraceSecs(1) } else { E::SplitCheckpoint }],
        vec![E::SaveEverySecs(1), if is_other { E::NotResumable } else { E::Run(labels.into()) }],
        vec![E::SaveEverySecs(1), E::Preemptible],
        vec![E::Sandbox(Box::new(crate::jobs::sandbox::Needs {
            directories: is_other.then(|| "/nas".to_owned()).into_iter().collect(),
            fresh_cache: false,
        }))],
        vec![E::Metered, E::Ssh(crate::jobs::ssh::Ssh::ALL[usize::from(is_other)])],
        vec![E::Model(ModelRequest { name, path: ModelPath::Chat }.into())],
    ]
}

fn with(mut spec: JobSpec, extensions: &[JobExtension]) -> JobSpec {
    extensions.iter().for_each(|extension| spec.set_extension(extension.clone()));
    spec
}

/// A worker without any feature, and one that has most.
fn workers() -> [Worker; 2] {
    let mut state = State::default();
    let entry = LogEntry { at: Timestamp(1), commands: vec![register(worker(1), 1)] };
    state.apply(Position { index: 1, term: 1 }, &entry);
    let plain = Worker::clone(state.worker(worker(1)).unwrap());
    let mut able = plain.clone();
    let features = ["resources", "trees", "image_options", "shared", "checkpoints", "metered"].map(str::to_owned);
    let accepted = AcceptedInputs { kind: "sha256".to_owned(), env: vec!["a".to_owned()], ..AcceptedInputs::default() };
    able.capabilities.extensions =
        [WorkerExtension::Features(features.into()), WorkerExtension::AcceptedInputs(vec![accepted])].into();
    able.standing.is_outsider = true;
    [plain, able]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn an_option_that_changes_the_obstacles_changes_the_class(chosen in prop::collection::vec(0..2 * options(false).len(), 0..4)) {
        let all = [options(false), options(true)].concat();
        let spec = chosen.iter().fold(fixtures::spec(), |spec, choice| with(spec, &all[*choice]));
        for worker in &workers() {
            let found = obstacles(&spec, worker, None);
            prop_assert_eq!(count_obstacles(&spec, worker, None), found.len());
            prop_assert_eq!(may_win(&spec, worker, None), found.is_empty());
            for other in all.iter().map(|option| with(spec.clone(), option)).filter(|it| class(it) == class(&spec)) {
                prop_assert_eq!(&obstacles(&other, worker, None), &found, "{:?}", other);
            }
        }
    }
}
