//! Tests of a worker with scripted coordinators, over a real mesh.

mod admission;
mod coordinator;
mod freight;
mod last_save;
mod preemption;
mod stopping;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use ciro_base::tasks::Tasks;
use ciro_base::wire;
use ciro_base::wire::proto::mesh::v1::Bids;
use ciro_domain::workers::worker::{Capabilities, Location};
use ciro_domain::{Digest, PeerId, Price};
use ciro_mesh as mesh;
use tempfile::TempDir;
use tokio_util::sync::CancellationToken;

use self::coordinator::{Coordinator, Heard, Temper, attempt, failure_code, output_of};
use super::config::LogFormat;
use super::executor::{Action, JobTypeConfig, Program};
use super::simulate::{self, Dishonest, SimulationConfig};
use super::{Error, Settings, run};
use crate::bids::bidder::JobTypeTerms;
use crate::files::inputs::Policy;
use crate::settings::transfer_settings::TransferSettings;

/// A job type that runs its payload as a shell script.
const SCRIPT: &str = "script";

struct Worker {
    id: PeerId,
    stop: CancellationToken,
    life: tokio::task::JoinHandle<Result<(), Error>>,
}

impl Worker {
    fn start(directory: &TempDir, coordinators: &[&Coordinator], tasks: &Tasks) -> Self {
        Self::start_with(settings(directory, coordinators), tasks)
    }

    fn start_with(settings: Settings, tasks: &Tasks) -> Self {
        let key = mesh::Identity::load_or_create(&settings.data_dir.join("worker.key")).unwrap();
        let stop = CancellationToken::new();
        let life = tasks.spawn("worker", run(settings, stop.clone()));
        Self { id: key.id(), stop, life }
    }

    async fn stop(self) {
        self.stop.cancel();
        self.life.await.unwrap().unwrap();
    }
}

fn settings(directory: &TempDir, coordinators: &[&Coordinator]) -> Settings {
    let program = Program {
        has_checkpoints: false,
        keeps_warm: false,
        sandbox: None,
        path: PathBuf::from("/bin/sh"),
        arguments: vec![],
        environment: BTreeMap::from([("PATH".to_owned(), "/usr/bin:/bin".to_owned())]),
        permanent_exit_codes: vec![],
        stop_grace: Program::STOP_GRACE,
        client: Default::default(),
    };
    let job_type_config = JobTypeConfig {
        action: Action::Command(program),
        max_input_bytes: 100_000,
        max_output_bytes: 100_000,
        max_stored_output_bytes: 0,
    };
    let terms = JobTypeTerms { price: Price(7), max_input_bytes: 100_000, max_run_secs: 100, ..Default::default() };
    Settings {
        data_dir: directory.path().to_owned(),
        network: "worker-test".to_owned(),
        warnings: vec![],
        shortfalls: vec![],
        file: Default::default(),
        args: None,
        token_prices: Default::default(),
        hosts: vec![],
        coordinators: coordinators.iter().map(|coordinator| (coordinator.id(), coordinator.address())).collect(),
        capabilities: Capabilities {
            cpu_cores: 1,
            job_types: vec![SCRIPT.to_owned()],
            max_parallel_jobs: 2,
            ..Capabilities::default()
        },
        gpus: Default::default(),
        location: Location::default(),
        terms: BTreeMap::from([(SCRIPT.to_owned(), terms)]),
        job_type_configs: BTreeMap::from([(SCRIPT.to_owned(), job_type_config)]),
        transfers: freight::transfers(),
        heartbeat: Duration::from_millis(200),
        price_list: Default::default(),
        owner: Default::default(),
        offered_directories: vec![],
        own_files: vec![],
        bid_rule: None,
        tick: Duration::from_millis(50),
        shutdown_grace: Duration::ZERO,
        leave: false,
        invitation: None,
        log_format: LogFormat::Text,
    }
}

struct Story {
    directory: TempDir,
    tasks: Tasks,
}

impl Story {
    fn new() -> Self {
        Self { directory: tempfile::tempdir().unwrap(), tasks: Tasks::new() }
    }

    /// A worker that is registered with `first`, which also is its leader.
    async fn worker(&self, first: &mut Coordinator, others: &[&Coordinator]) -> Worker {
        let all: Vec<&Coordinator> = std::iter::once(&*first).chain(others.iter().copied()).collect();
        let worker = Worker::start(&self.directory, &all, &self.tasks);
        first.await_connection(worker.id).await;
        for other in others {
            other.await_connection(worker.id).await;
        }
        worker
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_goes_from_announcement_to_signed_result() {
    let story = Story::new();
    let mut leader = Coordinator::start(1).await;
    let worker = story.worker(&mut leader, &[]).await;
    let register = leader.hear(|heard| matches!(heard, Heard::Registered(_))).await;
    assert!(matches!(register, Heard::Registered(r) if r.capabilities.as_ref().unwrap().job_types == [SCRIPT]));

    let bids = leader.announce_until_answered(SCRIPT, attempt(1, 1)).await;
    assert_eq!((bids.room, bids.bids.len()), (2, 1));
    assert_eq!(wire::price_from_bytes(&bids.bids[0].price), Some(Price(7)));

    // The job runs until a heartbeat has reported it.
    let gate = story.directory.path().join("gate");
    let script = format!("echo result; until [ -e {} ]; do sleep 0.1; done", gate.display());
    let items = leader.assign(worker.id, SCRIPT, attempt(1, 1), &script, 60_000).await;
    assert!(items[0].accepted);
    leader.hear(|heard| matches!(heard, Heard::Beat(beat) if beat.running.len() == 1 && beat.room == 1)).await;
    std::fs::write(gate, "").unwrap();
    let report = leader.hear_report(attempt(1, 1)).await;
    let output = output_of(&report);
    assert_eq!(output.inline.as_ref(), b"result\n");
    let sha256 = Digest::of(&output.inline);
    assert_eq!(output.sha256.as_ref(), sha256.0);
    let (job, attempt) = attempt(1, 1);
    assert!(mesh::verify(worker.id, &wire::signed_result(job, attempt, &sha256), &output.signature));
    leader.hear(|heard| matches!(heard, Heard::Beat(beat) if beat.running.is_empty() && beat.room == 2)).await;

    let path = story.directory.path().join("worker.json");
    let written = async {
        while !path.exists() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(20), written).await.expect("worker.json exists after the registration");
    let card: serde_json::Value = serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
    assert_eq!(card, serde_json::json!({ "worker_id": worker.id.to_string(), "pid": std::process::id() }));
    worker.stop().await;
    leader.hear(|heard| matches!(heard, Heard::Beat(beat) if beat.stopping)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn when_the_coordinator_dies_the_result_goes_to_another() {
    let story = Story::new();
    let mut first = Coordinator::start(1).await;
    let mut second = Coordinator::start(2).await;
    // The worker asks the second coordinator if the first is slow, so this one must not accept anything yet.
    second.set_temper(Temper::Undecided);
    let worker = story.worker(&mut first, &[&second]).await;
    first.announce_until_answered(SCRIPT, attempt(1, 1)).await;
    // The first coordinator accepts the result, but dies before it answers.
    first.set_temper(Temper::Silent);
    let items = first.assign(worker.id, SCRIPT, attempt(1, 1), "sleep 0.5; echo late", 60_000).await;
    assert!(items[0].accepted);
    first.hear_report(attempt(1, 1)).await;
    second.set_temper(Temper::Accepting);
    first.die().await;
    let report = second.hear_report(attempt(1, 1)).await;
    assert_eq!(output_of(&report).inline.as_ref(), b"late\n");
    second.await_accepted(attempt(1, 1)).await;
    worker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hanging_coordinator_does_not_delay_a_result() {
    let story = Story::new();
    let mut hangs = Coordinator::start(1).await;
    let mut other = Coordinator::start(2).await;
    other.set_temper(Temper::Undecided);
    let worker = story.worker(&mut hangs, &[&other]).await;
    hangs.announce_until_answered(SCRIPT, attempt(1, 1)).await;
    // Set before the assignment, because the job may finish before its answer arrives.
    hangs.set_temper(Temper::Silent);
    assert!(hangs.assign(worker.id, SCRIPT, attempt(1, 1), "echo soon", 60_000).await[0].accepted);
    hangs.hear_report(attempt(1, 1)).await;
    other.set_temper(Temper::Accepting);
    let asked = ciro_base::clock::instant();
    other.hear_report(attempt(1, 1)).await;
    assert!(
        asked.elapsed() < crate::cluster::coordinator_client::ANSWER_LIMIT,
        "the worker waited for the hanging coordinator"
    );
    other.await_accepted(attempt(1, 1)).await;
    worker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_undelivered_result_is_delivered_after_a_restart_and_not_run_again() {
    let story = Story::new();
    let mut leader = Coordinator::start(1).await;
    leader.set_temper(Temper::Undecided);
    let worker = story.worker(&mut leader, &[]).await;
    let witness = story.directory.path().join("runs");
    let script = format!("echo run >> {}; echo kept", witness.display());
    leader.assign(worker.id, SCRIPT, attempt(1, 1), &script, 60_000).await;
    leader.hear_report(attempt(1, 1)).await;
    let id = worker.id;
    worker.stop().await;

    leader.await_disconnection(id).await;
    leader.set_temper(Temper::Accepting);
    leader.forget();
    let worker = story.worker(&mut leader, &[]).await;
    assert_eq!(worker.id, id, "the key is the identity");
    assert_eq!(output_of(&leader.hear_report(attempt(1, 1)).await).inline.as_ref(), b"kept\n");
    let again = leader.assign(worker.id, SCRIPT, attempt(1, 1), &script, 60_000).await;
    assert!(again[0].accepted, "the attempt is known and not run again");
    leader.hear(|heard| matches!(heard, Heard::Beat(beat) if beat.running.is_empty())).await;
    assert_eq!(std::fs::read_to_string(witness).unwrap(), "run\n");
    worker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn results_signed_with_another_key_are_not_delivered() {
    let story = Story::new();
    let mut leader = Coordinator::start(1).await;
    leader.set_temper(Temper::Undecided);
    let worker = story.worker(&mut leader, &[]).await;
    leader.assign(worker.id, SCRIPT, attempt(1, 1), "echo old", 60_000).await;
    leader.hear_report(attempt(1, 1)).await;
    let id = worker.id;
    worker.stop().await;
    leader.await_disconnection(id).await;

    std::fs::remove_file(story.directory.path().join("worker.key")).unwrap();
    leader.set_temper(Temper::Accepting);
    leader.forget();
    let worker = story.worker(&mut leader, &[]).await;
    assert_ne!(worker.id, id);
    leader.assign(worker.id, SCRIPT, attempt(2, 1), "echo new", 60_000).await;
    let first = leader.hear(|heard| matches!(heard, Heard::Report(..))).await;
    assert!(matches!(first, Heard::Report(key, _) if key == attempt(2, 1)), "{first:?}");
    worker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_attempt_runs_on_after_its_lease() {
    let story = Story::new();
    let mut leader = Coordinator::start(1).await;
    let worker = story.worker(&mut leader, &[]).await;
    leader.assign(worker.id, SCRIPT, attempt(1, 1), "sleep 2; echo late", 100).await;
    let renewed = leader.renew(worker.id, &[attempt(1, 1), attempt(3, 1)], 100).await;
    assert_eq!((renewed[0].accepted, renewed[1].code.as_str()), (true, "unknown_attempt"));
    assert_eq!(output_of(&leader.hear_report(attempt(1, 1)).await).inline.as_ref(), b"late\n");
    worker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_of_coordinators_are_answered_item_by_item() {
    let story = Story::new();
    let mut leader = Coordinator::start(1).await;
    let stranger = Coordinator::start(2).await;
    let worker = story.worker(&mut leader, &[]).await;
    let sleep = "exec sleep 60";
    assert_eq!(leader.assign(worker.id, "video", attempt(1, 1), sleep, 60_000).await[0].code, "unknown_type");
    assert!(leader.assign(worker.id, SCRIPT, attempt(1, 1), sleep, 60_000).await[0].accepted);
    assert!(leader.assign(worker.id, SCRIPT, attempt(1, 1), sleep, 60_000).await[0].accepted);
    assert!(leader.assign(worker.id, SCRIPT, attempt(2, 1), sleep, 60_000).await[0].accepted);
    assert_eq!(leader.assign(worker.id, SCRIPT, attempt(3, 1), sleep, 60_000).await[0].code, "no_room");
    assert!(
        leader.assign(worker.id, SCRIPT, attempt(2, 2), sleep, 60_000).await[0].accepted,
        "the newer attempt replaces the first"
    );

    assert!(leader.stop(worker.id, &[attempt(1, 1)], "cancelled").await[0].accepted);
    assert_eq!(failure_code(&leader.hear_report(attempt(1, 1)).await), ("cancelled", true));
    leader.hear(|heard| matches!(heard, Heard::Beat(beat) if beat.running.len() == 1 && beat.room == 1)).await;
    assert!(leader.refuses_garbage(worker.id).await);
    assert!(!stranger.reaches(worker.id).await, "a worker opens no port");
    worker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_worker_that_cannot_run_any_job_pauses() {
    let story = Story::new();
    let mut leader = Coordinator::start(1).await;
    let mut settings = settings(&story.directory, &[&leader]);
    if let Some(JobTypeConfig { action: Action::Command(program), .. }) = settings.job_type_configs.get_mut(SCRIPT) {
        program.path = PathBuf::from("/nonexistent/program");
    }
    let worker = Worker::start_with(settings, &story.tasks);
    leader.await_connection(worker.id).await;
    assert!(leader.assign(worker.id, SCRIPT, attempt(1, 1), "", 60_000).await[0].accepted);
    assert_eq!(failure_code(&leader.hear_report(attempt(1, 1)).await), ("spawn", true));
    leader.hear(|heard| matches!(heard, Heard::Beat(beat) if beat.cannot_run && beat.room == 0)).await;
    assert_eq!(leader.assign(worker.id, SCRIPT, attempt(2, 1), "", 60_000).await[0].code, "no_room");
    assert_eq!(leader.announce_until_answered(SCRIPT, attempt(2, 1)).await.bids.len(), 0);
    worker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broken_command_does_not_stop_jobs_of_other_types() {
    let story = Story::new();
    let mut leader = Coordinator::start(1).await;
    let mut settings = settings(&story.directory, &[&leader]);
    // A script with line ends of Windows.
    let script = story.directory.path().join("job.sh");
    std::fs::write(&script, "#!/bin/sh\r\necho hi\r\n").unwrap();
    std::fs::set_permissions(&script, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
    let mut broken = settings.job_type_configs[SCRIPT].clone();
    if let Action::Command(program) = &mut broken.action {
        program.path = script;
    }
    settings.job_type_configs.insert("broken".to_owned(), broken);
    settings.terms.insert("broken".to_owned(), settings.terms[SCRIPT].clone());
    let worker = Worker::start_with(settings, &story.tasks);
    leader.await_connection(worker.id).await;
    assert!(leader.assign(worker.id, "broken", attempt(1, 1), "", 60_000).await[0].accepted);
    let report = leader.hear_report(attempt(1, 1)).await;
    assert_eq!(failure_code(&report), ("spawn", true));
    assert!(format!("{report:?}").contains("Windows line endings"), "{report:?}");
    assert_eq!(leader.assign(worker.id, "broken", attempt(2, 1), "", 60_000).await[0].code, "no_room");
    assert!(leader.assign(worker.id, SCRIPT, attempt(3, 1), "echo x", 60_000).await[0].accepted);
    worker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_worker_without_a_network_name_uses_that_of_its_coordinator() {
    let story = Story::new();
    let mut leader = Coordinator::start(1).await;
    let settings = Settings { network: String::new(), ..settings(&story.directory, &[&leader]) };
    let worker = Worker::start_with(settings, &story.tasks);
    leader.hear(|heard| matches!(heard, Heard::Registered(_))).await;
    worker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unknown_worker_registers_again_and_then_delivers() {
    let story = Story::new();
    let mut leader = Coordinator::start(1).await;
    let worker = story.worker(&mut leader, &[]).await;
    leader.hear(|heard| matches!(heard, Heard::Registered(_))).await;
    leader.set_temper(Temper::UnknownUntilRegistered);
    leader.assign(worker.id, SCRIPT, attempt(1, 1), "echo x", 60_000).await;
    leader.hear(|heard| matches!(heard, Heard::Registered(_))).await;
    leader.await_accepted(attempt(1, 1)).await;

    leader.disown_until(worker.id, |heard| matches!(heard, Heard::Registered(_))).await;
    worker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_of_coordinators_learned_from_the_leader_are_accepted() {
    let story = Story::new();
    let mut first = Coordinator::start(1).await;
    let mut second = Coordinator::start(2).await;
    first.introduce(&second);
    let worker = story.worker(&mut first, &[]).await;
    first.announce_until_answered(SCRIPT, attempt(1, 1)).await;
    second.await_connection(worker.id).await;
    first.die().await;
    assert!(second.assign(worker.id, SCRIPT, attempt(1, 1), "echo ok", 60_000).await[0].accepted);
    assert_eq!(output_of(&second.hear_report(attempt(1, 1)).await).inline.as_ref(), b"ok\n");
    worker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_data_directory_is_used_by_one_worker() {
    let story = Story::new();
    let mut leader = Coordinator::start(1).await;
    let worker = story.worker(&mut leader, &[]).await;
    let second = run(settings(&story.directory, &[&leader]), CancellationToken::new()).await;
    assert!(matches!(second, Err(Error::InUse { .. })));
    worker.stop().await;
}

#[tokio::test]
async fn the_files_of_a_worker_are_private_to_its_user() {
    use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
    let directory = tempfile::tempdir().unwrap();
    let data_dir = directory.path().join("data");
    let _held = super::start::lock(&data_dir).await.unwrap();
    let outbox = data_dir.join("outbox");
    // Directory modes of earlier versions.
    std::fs::DirBuilder::new().mode(0o755).create(&outbox).unwrap();
    crate::cluster::outbox::Outbox::open(&outbox).unwrap();
    for path in [data_dir, outbox] {
        let mode = path.metadata().unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o700, "{}", path.display());
    }
}

/// Runs simulated workers against `leader`, until the token is cancelled.
fn crowd(story: &Story, leader: &Coordinator, plan: SimulationConfig) -> Worker {
    let job_type_config =
        JobTypeConfig { action: Action::Noop, max_input_bytes: 100, max_output_bytes: 100, max_stored_output_bytes: 0 };
    let mut settings = settings(&story.directory, &[leader]);
    settings.terms.insert("noop".to_owned(), settings.terms[SCRIPT].clone());
    settings.job_type_configs.insert("noop".to_owned(), job_type_config);
    settings.capabilities.job_types.push("noop".to_owned());
    let stop = CancellationToken::new();
    let life = story.tasks.spawn("crowd", simulate::run(settings, plan, stop.clone()));
    Worker { id: leader.id(), stop, life }
}

/// On one thread, so that several announcements are queued when the worker reads them.
#[tokio::test]
async fn a_worker_that_lags_answers_only_the_newest_round() {
    const ROUNDS: usize = 60;
    let story = Story::new();
    let mut leader = Coordinator::start(1).await;
    let worker = Worker::start(&story.directory, &[&leader], &story.tasks);
    leader.announce_until_answered(SCRIPT, attempt(1, 1)).await;
    let last = (0..ROUNDS).map(|_| leader.announce(SCRIPT, attempt(1, 1))).last().unwrap();
    let mut answers = 0;
    loop {
        let heard = leader.hear(|heard| matches!(heard, Heard::Bids(_))).await;
        answers += 1;
        if matches!(heard, Heard::Bids(bids) if bids.seq == last) {
            break;
        }
    }
    assert!(answers < ROUNDS, "{answers} answers to {ROUNDS} rounds");
    worker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn simulated_workers_register_and_bid_separately() {
    let story = Story::new();
    let mut leader = Coordinator::start(1).await;
    let plan = SimulationConfig { workers: 3, seed: Some(1), price_spread: 1_000, dishonest: None };
    let crowd = crowd(&story, &leader, plan);
    for _ in 0..plan.workers {
        let register = leader.hear(|heard| matches!(heard, Heard::Registered(_))).await;
        assert!(matches!(register, Heard::Registered(r) if r.capabilities.as_ref().unwrap().job_types == ["noop"]));
    }
    let mut prices = BTreeSet::new();
    let all_have_bid = |bids: &Bids| {
        assert_eq!(bids.signature.len(), 64);
        assert_ne!(bids.reach, 0);
        prices.extend(bids.bids.iter().map(|bid| wire::price_from_bytes(&bid.price).unwrap()));
        prices.len() == 3
    };
    leader.announce_until("noop", attempt(1, 1), all_have_bid).await;
    crowd.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dishonest_workers_are_registered_like_others() {
    for dishonest in [Dishonest::Vanish, Dishonest::WrongResult, Dishonest::Forge] {
        let story = Story::new();
        let mut leader = Coordinator::start(1).await;
        let plan = SimulationConfig { workers: 1, seed: Some(1), price_spread: 0, dishonest: Some(dishonest) };
        let crowd = crowd(&story, &leader, plan);
        leader.hear(|heard| matches!(heard, Heard::Registered(_))).await;
        leader.hear(|heard| matches!(heard, Heard::Beat(beat) if beat.room > 0)).await;
        let bids = leader.announce_until_answered("noop", attempt(1, 1)).await;
        assert_eq!(bids.bids[0].price.len(), 0, "{dishonest:?} bids a price of zero");
        crowd.stop().await;
    }
}
