//! The parts of the state that an answer uses. `bench market` measures how long it takes to collect them.

use ciro_domain::apply::Position;
use ciro_domain::command::{Command, LogEntry};
use ciro_domain::jobs::job::{JobError, JobSpec, Requirements, Source};
use ciro_domain::jobs::messages::Submit;
use ciro_domain::money::chain::{Confirmation, Policy, SettlementTerms};
use ciro_domain::testing::fixtures;
use ciro_domain::workers::matching::CurrentLoad;
use ciro_domain::workers::worker::{Capabilities, Location};
use ciro_domain::{Digest, PeerId, State};

use super::*;
use crate::fair_shares::machines::Machines;
use crate::fair_shares::turns;

fn job(n: u64) -> JobId {
    JobId::from_key("test", &n.to_string())
}

/// Submits a job with a requirement that no worker meets, so that each of them has something to report.
fn submit(n: u64) -> Command {
    let requirements = Requirements { min_cpu_cores: 64, ..Requirements::default() };
    let spec =
        JobSpec { priority: u8::try_from(n % 10).unwrap() + 1, requirements: requirements.into(), ..fixtures::spec() };
    let fingerprint = Digest::of(&n.to_be_bytes());
    Command::Submit(Box::new(Submit {
        id: job(n),
        spec,
        payload: Some(fixtures::INPUT.to_vec()),
        fingerprint,
        source: Source::Api,
    }))
}

fn register(n: u16) -> Command {
    register_with(n, 8)
}

fn register_with(n: u16, cpu_cores: u32) -> Command {
    let mut worker = [7; 32];
    worker[..2].copy_from_slice(&n.to_be_bytes());
    let capabilities = Capabilities {
        cpu_cores,
        max_parallel_jobs: 4,
        job_types: vec!["sha256".to_owned()],
        ..Capabilities::default()
    };
    let (location, version) = (Location::default(), "1.0.0".to_owned());
    Command::RegisterWorker { worker: PeerId(worker), capabilities: Box::new(capabilities), location, version }
}

fn apply(state: &mut State, commands: Vec<Command>) {
    let position = Position { index: state.applied() + 1, term: 1 };
    let replies = state.apply(position, &LogEntry { at: Timestamp(1_000 + position.index), commands });
    assert!(replies.iter().all(Result::is_ok));
}

fn crowded(jobs: u64, workers: u16) -> State {
    let mut state = fixtures::empty();
    apply(&mut state, (0..workers).map(register).collect());
    apply(&mut state, (0..jobs).map(submit).collect());
    assert_eq!(state.open_count() as u64, jobs);
    state
}

fn heard(_: ciro_domain::WorkerId) -> (CurrentLoad, Option<u32>) {
    (CurrentLoad { load_permille: 100, rtt_us: Some(900) }, Some(3))
}

#[test]
fn a_glance_has_the_queue_position_and_the_workers_of_a_pending_job() {
    let state = crowded(30, 3);
    let glance = |n| JobView::of(&state, None, job(n), Timestamp(0));
    assert!(glance(30).is_none());
    // All jobs were submitted in the same minute and log entry, so they are ordered by priority from 10 to 1, then by
    // id.
    let mut turns: Vec<u64> = (0..30).collect();
    turns.sort_by_key(|n| (9 - n % 10, job(*n)));
    for (ahead, n) in turns.into_iter().enumerate() {
        assert_eq!(glance(n).unwrap().place, Some(QueuePosition { ahead, exact: true }), "job {n}");
    }
    let crowd = Candidates::of(
        &glance(0).unwrap().job,
        &glance(0).unwrap().workers,
        &Default::default(),
        &Default::default(),
        heard,
    );
    assert_eq!((crowd.known, crowd.fitting, crowd.eligible, crowd.told.len()), (3, 0, 0, 3));
    let told = serde_json::to_value(&crowd.told).unwrap();
    assert_eq!(told[0]["misfits"][0]["requirement"], "min_cpu_cores");
    assert_eq!((&told[0]["room"], &told[0]["eligible"]), (&3.into(), &false.into()));
}

#[test]
fn a_large_cluster_is_shown_in_part_and_a_late_turn_is_a_lower_bound() {
    let mut state = crowded(0, 150);
    let with_gpu = |n| {
        let Command::Submit(mut submit) = submit(n) else { unreachable!() };
        submit.spec = fixtures::spec();
        submit.spec.requirements = Requirements { min_gpu_memory_mb: 1, ..Requirements::default() }.into();
        Command::Submit(submit)
    };
    apply(&mut state, (0..1_100).map(with_gpu).collect());
    let machines = Machines::of(&state, &Default::default());
    assert_eq!((machines.listed.len(), machines.omitted), (100, 50));
    assert_eq!(turns::all(&state, state.now()).count(), 0, "no worker has a GPU");

    let Command::RegisterWorker { worker, mut capabilities, location, version } = register(150) else { unreachable!() };
    (capabilities.gpu_count, capabilities.gpu_memory_mb) = (1, 1_000);
    apply(&mut state, vec![Command::RegisterWorker { worker, capabilities, location, version }]);
    let last = state.open_jobs(state.now()).last().unwrap();
    assert_eq!(turns::of(&state, last, state.now()), QueuePosition { ahead: 1_024, exact: false });
}

#[test]
fn an_error_without_a_detail_is_explained_by_its_code() {
    let state = crowded(1, 1);
    let mut failed = Job::clone(&JobView::of(&state, None, job(0), Timestamp(0)).unwrap().job);
    (failed.state, failed.attempt) = (JobState::Failed, 1);
    for (detail, expected) in [
        ("", "the job failed after 1 attempt: worker_stopping"),
        ("it was updated", "the job failed after 1 attempt: it was updated (worker_stopping)"),
    ] {
        failed.error = Some(Box::new(JobError { code: "worker_stopping".to_owned(), detail: detail.to_owned() }));
        assert_eq!(why(&failed), ("failed", expected.to_owned()));
    }
}

#[test]
fn the_workers_that_miss_the_fewest_requirements_are_shown() {
    let mut state = crowded(1, 150);
    apply(&mut state, vec![register_with(u16::MAX, 64)]);
    let glance = JobView::of(&state, None, job(0), Timestamp(0)).unwrap();
    let crowd = Candidates::of(&glance.job, &glance.workers, &Default::default(), &Default::default(), heard);
    assert_eq!((crowd.known, crowd.fitting, crowd.told.len()), (151, 1, candidates::WORKERS_MAX));
    let told = serde_json::to_value(&crowd.told).unwrap();
    assert_eq!(told[0]["misfits"], serde_json::json!([]));
    assert_eq!(told[1]["misfits"][0]["requirement"], "min_cpu_cores");
}

#[test]
fn a_worker_without_payout_address_is_unsuitable_for_a_settled_job() {
    let mut state = fixtures::empty();
    let settled = SettlementTerms { policy: Policy::SettleLater, confirmation: Confirmation::AcceptedL2 };
    let Command::Submit(mut submit) = submit(1) else { unreachable!() };
    (submit.spec.requirements, submit.spec.settlement) = (Requirements::default().into(), Some(settled));
    apply(&mut state, vec![register(1), Command::Submit(submit)]);
    let glance = JobView::of(&state, None, job(1), Timestamp(0)).unwrap();
    let crowd = Candidates::of(&glance.job, &glance.workers, &Default::default(), &Default::default(), heard);
    assert_eq!((crowd.known, crowd.fitting), (1, 0));
    let told = serde_json::to_value(&crowd.told).unwrap();
    assert_eq!(told[0]["misfits"][0]["requirement"], "payout_address");
}
