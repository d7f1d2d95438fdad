//! Fixtures for tests: a job specification, tokens and states.

#![allow(clippy::unwrap_used, reason = "a failed test is the message")]

use crate::Price;
use crate::access::{AccessCommand, Accounts, NewToken, Right, Rights, TokenId};
use crate::apply::Position;
use crate::basics::felt::Felt;
use crate::basics::ids::{Digest, JobId, PeerId, WorkerId};
use crate::basics::time::Timestamp;
use crate::command::{Command, LogEntry};
use crate::jobs::job::{Input, JobSpec, Source};
use crate::jobs::messages::Submit;
use crate::market::score::Policy;
use crate::money::vault::{Contents, Terms, VaultId};
use crate::state::{Limits, State};
use crate::workers::worker::{Capabilities, Location};

/// The input of [`spec`].
pub const INPUT: &[u8] = b"in";

/// Peers by number, in numerical order, as the test suite of openraft requires.
impl From<u64> for PeerId {
    fn from(number: u64) -> Self {
        let mut id = [0; 32];
        id[24..].copy_from_slice(&number.to_be_bytes());
        Self(id)
    }
}

/// A job with an input of two bytes, a timeout of one minute, and defaults otherwise.
pub fn spec() -> JobSpec {
    JobSpec {
        kind: "sha256".to_owned(),
        input: Input { sha256: Digest::of(INPUT), size: INPUT.len() as u64, uri: None },
        priority: 5,
        max_price: None,
        price_escalation: None,
        deadline: None,
        timeout_secs: 60,
        requirements: Default::default(),
        policy: Policy::default(),
        weights: None,
        retry: Default::default(),
        redundancy: 1,
        tags: vec![],
        client_address: None,
        callback_url: None,
        settlement: None,
        extensions: Default::default(),
    }
}

/// An empty vault with a fee of 10 %, whose payees are paid from 100 on, every second.
pub fn vault() -> Contents {
    let terms = Terms {
        token: Felt::from(7u64),
        notice_secs: 1_000,
        min_deposit: Price(1),
        fee_bps: 1_000,
        fee_recipient: payee(0),
        min_payout: Price(100),
        payout_interval_secs: 1,
    };
    Contents::empty(VaultId { chain_id: Felt::from(1u64), address: Felt::from(0xfau64) }, terms)
}

/// An address that can be paid.
pub fn payee(number: u8) -> Felt {
    Felt::short(format!("the account of owner {number}").as_bytes()).unwrap()
}

/// Creates a token with this right, for the client `alice`. No secret fits it.
pub fn create_token(id: TokenId, right: Right) -> AccessCommand {
    AccessCommand::Create(Box::new(NewToken {
        id,
        digest: Digest::default(),
        name: right.as_str().into(),
        rights: Rights::of([right]),
        client: "alice".into(),
        accounts: Accounts::None,
        rate: None,
        ttl_ms: None,
    }))
}

/// An empty state at the lowest level that is served.
pub fn empty() -> State {
    at_floor(State::default())
}

fn at_floor(mut state: State) -> State {
    state.raise_to_floor().unwrap();
    state
}

/// [`empty`] with a worker that has this many slots and can run [`spec`], with `jobs` of that kind, and `after` applied.
pub fn state(worker: WorkerId, places: u32, jobs: impl IntoIterator<Item = JobId>, after: Vec<Command>) -> State {
    fill(empty(), worker, places, jobs, after)
}

/// Like [`state`], at the first level.
#[cfg(test)]
pub(crate) fn first_state(
    worker: WorkerId,
    places: u32,
    jobs: impl IntoIterator<Item = JobId>,
    after: Vec<Command>,
) -> State {
    fill(State::default(), worker, places, jobs, after)
}

fn fill(
    mut state: State,
    worker: WorkerId,
    places: u32,
    jobs: impl IntoIterator<Item = JobId>,
    after: Vec<Command>,
) -> State {
    let job_types = vec![spec().kind];
    let capabilities = Capabilities { cpu_cores: 1, job_types, max_parallel_jobs: places, ..Capabilities::default() };
    let (capabilities, location, version) = (Box::new(capabilities), Location::default(), String::new());
    let submit = |id| {
        let (payload, fingerprint) = (Some(INPUT.to_vec()), Digest::default());
        Command::Submit(Box::new(Submit { id, spec: spec(), payload, fingerprint, source: Source::Api }))
    };
    let mut commands = vec![Command::RegisterWorker { worker, capabilities, location, version }];
    commands.extend(jobs.into_iter().map(submit));
    commands.extend(after);
    let replies = state.apply(Position { index: 1, term: 1 }, &LogEntry { at: Timestamp(1), commands });
    assert!(replies.iter().all(Result::is_ok), "{replies:?}");
    state
}

/// Like [`state`], and the worker has `waiting` waiting slots.
pub fn state_with_waiting_slots(worker: WorkerId, places: u32, waiting: u32) -> State {
    state(worker, places, [], vec![register_with_waiting_slots(worker, places, waiting)])
}

pub(crate) fn register_with_waiting_slots(worker: WorkerId, places: u32, waiting: u32) -> Command {
    let known = state(worker, places, [], vec![]).worker(worker).map(|known| known.capabilities.clone());
    let extensions = [crate::jobs::extension::WorkerExtension::WaitingSlots(waiting)].into();
    let capabilities = Box::new(Capabilities { extensions, ..known.unwrap_or_default() });
    Command::RegisterWorker { worker, capabilities, location: Location::default(), version: String::new() }
}

/// Limits that a simulation reaches now and then.
const SMALL: Limits = Limits {
    letters: 8,
    letter_bytes: 4_000,
    partitions: 2,
    backlog: 16,
    backlog_bytes: 100_000,
    classes: 8,
    classes_in_all: 12,
    finished: 8,
    finished_bytes: 50_000,
    segment_jobs: 2,
    segment_bytes: 8_000,
    ballot_bytes: 4_000,
    evidence_bytes: 1_500,
    idempotency_keys: 200,
    workers: 8,
    journal_keep: 40,
    journal_max: 400,
    callbacks: 4,
    callback_bytes: 4_000,
    callbacks_of_one: 2,
};

/// A state with small limits and room for this many workers: that of the snapshot, or else an empty one at the floor.
pub fn small(workers: usize, snapshot: Option<&[u8]>) -> State {
    let limits = Limits { workers, ..SMALL };
    snapshot
        .map_or_else(|| at_floor(State::within(limits)), |mut bytes| State::read_within(&mut bytes, limits).unwrap())
}

pub fn bytes(state: &State) -> Vec<u8> {
    let mut bytes = Vec::new();
    state.write_to(&mut bytes).unwrap();
    bytes
}
