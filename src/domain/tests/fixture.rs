//! Shared helpers of the tests.

pub(super) use crate::testing::fixtures::bytes;
pub(super) use crate::testing::invariants::check;

use crate::basics::ids::{Digest, JobId, WorkerId};
use crate::command::Command;
use crate::jobs::job::{Input, JobSpec, JobState, Source};
use crate::jobs::messages::{Complete, Fail, Submit};
use crate::state::{LIMITS, Limits, State};
use crate::testing::fixtures;
use crate::workers::worker::{Capabilities, Location};

/// Limits that a short test can reach.
pub(super) const SMALL: Limits = Limits {
    letters: 3,
    letter_bytes: 400,
    partitions: 2,
    backlog: 6,
    backlog_bytes: 1_500,
    classes: 4,
    classes_in_all: 5,
    finished: 4,
    finished_bytes: 3_000,
    ballot_bytes: 900,
    evidence_bytes: 300,
    segment_jobs: 2,
    segment_bytes: 600,
    idempotency_keys: 3,
    workers: 3,
    journal_keep: 10,
    journal_max: 40,
    callbacks: 4,
    callback_bytes: 4_000,
    callbacks_of_one: 2,
};

pub(super) fn job(n: u8) -> JobId {
    JobId([n; 16])
}

pub(super) fn worker(n: u8) -> WorkerId {
    crate::PeerId([n; 32])
}

pub(super) fn spec(payload: &[u8]) -> JobSpec {
    JobSpec {
        input: Input { sha256: Digest::of(payload), size: payload.len() as u64, uri: None },
        timeout_secs: 3_600,
        ..fixtures::spec()
    }
}

pub(super) fn submit(id: JobId, spec: JobSpec, payload: &[u8]) -> Command {
    let fingerprint = Digest::of(format!("{spec:?}{payload:?}").as_bytes());
    Command::Submit(Box::new(Submit { id, spec, payload: Some(payload.to_vec()), fingerprint, source: Source::Api }))
}

pub(super) fn register(worker: WorkerId, max_parallel_jobs: u32) -> Command {
    let capabilities = Capabilities {
        cpu_cores: 4,
        ram_mb: 8_192,
        job_types: vec!["sha256".to_owned(), "wordcount".to_owned()],
        frameworks: vec!["onnx".to_owned()],
        max_parallel_jobs,
        ..Capabilities::default()
    };
    let location = Location { region: "eu-north".to_owned(), ..Location::default() };
    Command::RegisterWorker { worker, capabilities: Box::new(capabilities), location, version: "1.0.0".to_owned() }
}

pub(super) fn complete(job: JobId, attempt: u32, worker: WorkerId, output: &[u8]) -> Command {
    Command::Complete(Box::new(Complete {
        job,
        attempt,
        worker,
        output: output.to_vec(),
        kept_size: 0,
        output_sha256: Digest::of(output),
        exit_code: 0,
        duration_ms: 12,
        signature: vec![7; 64],
    }))
}

/// A result whose output is kept by the worker.
pub(super) fn keep(job: JobId, attempt: u32, worker: WorkerId, kept_size: u64) -> Command {
    let Command::Complete(complete) = complete(job, attempt, worker, b"large") else { unreachable!() };
    Command::Complete(Box::new(Complete { output: vec![], kept_size, ..*complete }))
}

pub(super) fn fail(job: JobId, attempt: u32, worker: WorkerId, retryable: bool) -> Command {
    let (code, detail) = ("exit_code".to_owned(), "exited with 1".to_owned());
    Command::Fail(Box::new(Fail { job, attempt, worker, code, detail, retryable }))
}

/// Writes the state, reads it back, and checks that both are equal.
pub(super) fn reread(state: &State) -> State {
    let written = bytes(state);
    let read = State::read_within(&mut written.as_slice(), state.limits).unwrap();
    assert_eq!(bytes(&read), written, "a snapshot of what was read differs");
    assert_eq!(read.index, state.index, "indexes built from a snapshot differ");
    assert_eq!(read.journal, state.journal);
    assert_eq!(read.kafka, state.kafka);
    assert_eq!(read.chain, state.chain);
    assert_eq!(read.files, state.files);
    assert_eq!(read.accounts, state.accounts);
    assert_eq!((&read.ledger, &read.access), (&state.ledger, &state.access));
    assert_eq!((&read.batches.replaced.0, &read.batches.lists), (&state.batches.replaced.0, &state.batches.lists));
    assert_eq!(read.callbacks, state.callbacks);
    read
}

/// The memory of this process.
pub(super) fn resident_bytes() -> usize {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).unwrap();
    line.trim_end_matches("kB").trim().parse::<usize>().unwrap() * 1_024
}

#[test]
fn the_default_state_is_bounded_and_empty() {
    let state = State::default();
    assert_eq!(state.limits, LIMITS);
    assert_eq!((state.journal().first_seq(), state.journal().last_seq()), (1, 0));
    assert_eq!(state.job_counts().len(), JobState::ALL.len());
    check(&reread(&state));
}
