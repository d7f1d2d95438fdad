//! Reserved resources, nominal sizes, and what the failure of a container costs its worker.

use crate::apply::Position;
use crate::basics::feature_level::{ACCESS, EXTENSIONS};
use crate::command::Reply;
use crate::files::AcceptedInputs;
use crate::jobs::container::{Container, IMAGE_UNAVAILABLE};
use crate::jobs::extension::{JobExtension, WorkerExtension};
use crate::jobs::job::{DAY_SECS, Requirements, Source};
use crate::jobs::messages::{Fail, Submit};
use crate::jobs::resources::{FEATURE, Resources, is_gpu_model};
use crate::testing::{fixtures, invariants};
use crate::workers::matching::{class, misfits};
use crate::workers::worker::{Capabilities, REPUTATION_START};
use crate::{Command, Digest, JobId, JobSpec, LogEntry, PeerId, Price, State, WorkerId};

pub(super) const WORKER: WorkerId = PeerId([1; 32]);

pub(super) fn apply(state: &mut State, command: Command) -> Reply {
    let position = Position { index: state.applied() + 1, term: 1 };
    let reply = state.apply(position, &LogEntry { at: state.now(), commands: vec![command] }).remove(0);
    invariants::check(state);
    reply
}

/// A worker with two cards of this size, which runs `sha256`, and images below `a.io/` as the type `container`.
fn with_cards(gpu_memory_mb: u64) -> State {
    let images = AcceptedInputs { kind: "container".into(), images: vec!["a.io/".into()], ..Default::default() };
    let capabilities = Box::new(Capabilities {
        cpu_cores: 4,
        ram_mb: 8_192,
        gpu_count: 2,
        gpu_model: "NVIDIA A100-SXM4-80GB".into(),
        gpu_memory_mb,
        job_types: vec!["sha256".into(), "container".into()],
        max_parallel_jobs: 4,
        extensions: [WorkerExtension::Features(vec![FEATURE.into()]), WorkerExtension::AcceptedInputs(vec![images])]
            .into(),
        ..Capabilities::default()
    });
    let register =
        Command::RegisterWorker { worker: WORKER, capabilities, location: Default::default(), version: String::new() };
    let raise = |to| Command::RaiseLevel { to };
    fixtures::first_state(WORKER, 1, [], vec![raise(ACCESS), raise(EXTENSIONS), register])
}

fn reserving(gpus: u32, more: Option<JobExtension>) -> JobSpec {
    let resources = JobExtension::Resources(Resources { millicpus: 500, ram_mb: 512, gpus });
    JobSpec { extensions: [resources].into_iter().chain(more).collect(), ..fixtures::spec() }
}

fn container(image: &str) -> JobSpec {
    let container = JobExtension::Container(Container { image: image.into(), ..Container::default() }.into());
    JobSpec { kind: "container".into(), ..reserving(0, Some(container)) }
}

pub(super) fn submit(state: &mut State, job: u8, spec: JobSpec) -> Reply {
    let (id, payload, fingerprint) = (JobId([job; 16]), Some(fixtures::INPUT.to_vec()), Digest::default());
    apply(state, Command::Submit(Box::new(Submit { id, spec, payload, fingerprint, source: Source::Api })))
}

fn assign(state: &mut State, job: u8) -> Reply {
    let job = JobId([job; 16]);
    apply(state, Command::Assign { job, attempt: 1, worker: WORKER, price: Price(0), lease_ms: 9, evidence: None })
}

fn lacks(state: &State, spec: &JobSpec) -> Vec<&'static str> {
    misfits(spec, state.worker(WORKER).unwrap(), None).iter().map(|misfit| misfit.requirement.as_str()).collect()
}

#[test]
fn the_log_refuses_an_award_beyond_what_is_free_until_a_job_ends() {
    let mut state = with_cards(81_920);
    for (job, gpus) in [(1, 1), (2, 2), (3, 0)] {
        submit(&mut state, job, reserving(gpus, None)).unwrap();
    }
    assign(&mut state, 1).unwrap();
    let mut state = State::read_from(&mut &fixtures::bytes(&state)[..]).unwrap();
    let refusal = assign(&mut state, 2).unwrap_err().to_string();
    assert!(refusal.contains("wanted 0.5 CPUs, 512 MiB, 2 GPUs, free 3.5 CPUs, 7680 MiB, 1 GPU"), "{refusal}");
    assign(&mut state, 3).unwrap();
    apply(&mut state, Command::Cancel { job: JobId([1; 16]), reason: String::new() }).unwrap();
    assign(&mut state, 2).unwrap();
}

#[test]
fn a_card_of_the_nominal_size_matches() {
    let wanting = |gb: u64| JobSpec {
        requirements: Requirements { min_gpu_memory_mb: gb * 1_024, ..Requirements::default() }.into(),
        ..fixtures::spec()
    };
    // An RTX 4090, an A10 and an H100.
    for (reported, gb) in [(24_564, 24), (23_028, 24), (81_559, 80)] {
        assert!(lacks(&with_cards(reported), &wanting(gb)).is_empty());
        assert_eq!(lacks(&with_cards(reported), &wanting(gb + 6)), ["min_gpu_memory_gb"]);
    }
}

#[test]
fn a_worker_gets_only_the_resources_models_and_images_that_it_has() {
    let (state, model) = (with_cards(81_920), |name: &str| reserving(1, Some(JobExtension::GpuModel(name.into()))));
    let cases = [
        (model("a100 80gb"), None),
        (model("A10"), Some("gpu_model")),
        (reserving(3, None), Some("resources")),
        (container("a.io/b:1"), None),
        (container("b.io/b:1"), Some("image")),
        (JobSpec { kind: "sha256".into(), ..container("a.io/b:1") }, Some("image")),
        (JobSpec { kind: "container".into(), ..fixtures::spec() }, Some("image")),
    ];
    for (spec, lack) in &cases {
        assert_eq!(lacks(&state, spec), Vec::from_iter(*lack), "{spec:?}");
        assert_eq!(cases.iter().filter(|(other, _)| class(other) == class(spec)).count(), 1);
    }
    assert!(is_gpu_model("NVIDIA GeForce RTX 4090", "rtx-4090"));
    assert_eq!(
        lacks(&fixtures::first_state(WORKER, 1, [], vec![]), &reserving(0, None)),
        ["resources"],
        "an older worker"
    );
}

#[test]
fn a_limit_on_the_load_needs_the_slots_that_keep_the_load_below_it() {
    for (slots, load) in (1..=9).flat_map(|slots| [1, 200, 333, 500, 999, 1_000].map(|load| (slots, load))) {
        let requirements = Requirements { max_worker_load_permille: load, ..Requirements::default() }.into();
        let worker = Capabilities { max_parallel_jobs: slots, ..Capabilities::default() };
        let needed = JobSpec { requirements, ..fixtures::spec() }.room_needed(&worker, 0).slots;
        assert!((0..slots).all(|busy| (busy * 1_000 / slots <= load) == (slots - busy >= needed)), "{slots} {load}");
    }
}

#[test]
fn a_client_cannot_lower_a_reputation_with_its_own_image() {
    for (code, failed) in [(IMAGE_UNAVAILABLE, 0), ("out_of_memory", 1), ("timeout", 1), ("disk_limit", 1)] {
        let mut state = with_cards(0);
        submit(&mut state, 1, container("a.io/b:1")).unwrap();
        assign(&mut state, 1).unwrap();
        let (job, code, detail) = (JobId([1; 16]), code.to_owned(), String::new());
        let fail = Fail { job, attempt: 1, worker: WORKER, code, detail, retryable: true };
        apply(&mut state, Command::Fail(fail.into())).unwrap();
        let worker = state.worker(WORKER).unwrap();
        assert_eq!((worker.reputation, worker.failed), (REPUTATION_START, failed));
    }
}

#[test]
fn a_timeout_of_more_than_a_day_needs_level_3() {
    let week = JobSpec { timeout_secs: 7 * DAY_SECS, ..fixtures::spec() };
    assert!(submit(&mut fixtures::first_state(WORKER, 1, [], vec![]), 1, week.clone()).is_err());
    submit(&mut with_cards(0), 1, week).unwrap();
}

#[test]
fn a_worker_that_declares_too_little_cuda_is_left_out_and_one_that_declares_none_may_be_accepted() {
    let lack = |driver: &str, capability: &str, accepts_undeclared| {
        let needs = crate::jobs::cuda::CudaNeeds {
            cuda: "12.9".parse().ok(),
            compute_capability: "7.5".parse().ok(),
            accepts_undeclared,
        };
        let extensions = driver.parse().map(WorkerExtension::CudaVersion).into_iter().collect();
        let has = crate::workers::worker::Capabilities {
            cuda_compute_capability: capability.to_owned(),
            extensions,
            ..Default::default()
        };
        has.lacking_cuda(&reserving(1, Some(JobExtension::Cuda(needs)))).map(|(requirement, ..)| requirement.as_str())
    };
    assert_eq!([lack("12.10", "10.0", false), lack("", "", true)], [None; 2]);
    assert_eq!([lack("12.2", "8.9", true), lack("", "8.9", false)], [Some("min_cuda"); 2]);
    assert_eq!([lack("", "6.1", true), lack("13", "", false)], [Some("min_compute_capability"); 2]);
}
