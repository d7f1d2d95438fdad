//! Extensions of jobs and workers, and commands of a later feature level than the cluster's.

use proptest::prelude::*;

use super::fixture;
use crate::apply::Position;
use crate::basics::feature_level::{ACCESS, EXTENSIONS};
use crate::basics::felt::Felt;
use crate::command::{Command, LogEntry, Rejection, Reply};
use crate::jobs::extension::{JobExtension, WorkerExtension};
use crate::jobs::job::{JobSpec, JobState, Source};
use crate::jobs::messages::Submit;
use crate::money::chain::{Confirmation, Policy, SettlementTerms};
use crate::testing::fixtures;
use crate::workers::reputation::{BAN_BELOW, FLOOR};
use crate::workers::worker::{Capabilities, REPUTATION_START};
use crate::{Digest, JobId, PeerId, Price, State, Timestamp, WorkerId};

const JOB: JobId = JobId([1; 16]);
const WORKER: WorkerId = PeerId([1; 32]);

fn named(names: &[&str]) -> Command {
    let extensions = names.iter().map(|name| JobExtension::Name((*name).into())).collect();
    let (spec, payload) = (JobSpec { extensions, ..fixtures::spec() }, Some(fixtures::INPUT.to_vec()));
    Command::Submit(Box::new(Submit { id: JOB, spec, payload, fingerprint: Digest::default(), source: Source::Api }))
}

fn at_level(level: u32) -> State {
    fixtures::first_state(WORKER, 1, [], (ACCESS..=level).map(|to| Command::RaiseLevel { to }).collect())
}

fn apply(state: &mut State, command: Command) -> Reply {
    let position = Position { index: state.applied() + 1, term: 1 };
    state.apply(position, &LogEntry { at: Timestamp(2), commands: vec![command] }).remove(0)
}

fn round_trip<T: serde::Serialize + serde::de::DeserializeOwned>(value: &T) -> T {
    let bytes = bincode::serde::encode_to_vec(value, bincode::config::standard()).unwrap();
    let (decoded, used) = bincode::serde::decode_from_slice(&bytes, bincode::config::standard()).unwrap();
    assert_eq!(used, bytes.len());
    decoded
}

proptest! {
    #[test]
    fn records_keep_their_last_field_and_their_extensions(has_last: bool, text: Option<String>) {
        let terms = SettlementTerms { policy: Policy::SettleLater, confirmation: Confirmation::AcceptedL1 };
        let extensions = text.iter().map(|name| JobExtension::Name(name.as_str().into())).collect();
        let spec = JobSpec { settlement: has_last.then_some(terms), extensions, ..fixtures::spec() };
        prop_assert_eq!(round_trip(&spec), spec);

        let extensions = text.into_iter().map(|feature| WorkerExtension::Features(vec![feature])).collect();
        let payout_address = has_last.then(|| Felt::from(7_u64));
        let capabilities = Capabilities { payout_address, extensions, ..Capabilities::default() };
        prop_assert_eq!(round_trip(&capabilities), capabilities);
    }
}

#[test]
fn an_extension_is_accepted_from_its_level_on_and_survives_a_snapshot() {
    let refused = apply(&mut at_level(ACCESS), named(&["a.txt"]));
    assert!(matches!(refused, Err(Rejection::Invalid(why)) if why.contains("needs feature level 3")));

    let mut state = at_level(EXTENSIONS);
    assert!(apply(&mut state, named(&["a.txt", "b.txt"])).is_err(), "an extension occurs once");
    apply(&mut state, named(&["a.txt"])).unwrap();
    let read = State::read_from(&mut &fixtures::bytes(&state)[..]).unwrap();
    assert_eq!((read.format(), read.job(JOB).unwrap().spec.name()), (13, Some("a.txt")));
}

#[test]
fn a_worker_that_is_not_ready_costs_no_attempt_and_from_level_3_on_no_reputation() {
    for (level, reputation) in [(ACCESS, REPUTATION_START - 1), (EXTENSIONS, REPUTATION_START)] {
        let mut state = at_level(level);
        apply(&mut state, named(&[])).unwrap();
        let award =
            Command::Assign { job: JOB, attempt: 1, worker: WORKER, price: Price(1), lease_ms: 9, evidence: None };
        apply(&mut state, award).unwrap();
        let not_ready = match level {
            ACCESS => Command::Decline { job: JOB, attempt: 1, worker: WORKER },
            _ => Command::NotReady { job: JOB, attempt: 1, worker: WORKER },
        };
        apply(&mut state, not_ready.clone()).unwrap();
        assert!(apply(&mut state, not_ready).is_err(), "the run has ended");
        let job = state.job(JOB).unwrap();
        assert_eq!((job.state, job.failures), (JobState::Pending, 0));
        assert_eq!(state.worker(WORKER).unwrap().reputation, reputation);
    }
}

#[test]
fn from_level_3_on_a_worker_is_not_banned_for_failing_a_queue_that_another_completes() {
    for (level, reputation) in [(ACCESS, 0..BAN_BELOW), (EXTENSIONS, BAN_BELOW..FLOOR)] {
        let (mut state, broken, good) = (at_level(level), fixture::worker(2), fixture::worker(3));
        let mut run = |command| apply(&mut state, command).unwrap();
        let assign = |job, attempt, worker| Command::Assign {
            job,
            attempt,
            worker,
            price: Price(1),
            lease_ms: 9,
            evidence: None,
        };
        let mut spec = fixture::spec(b"x");
        spec.retry.initial_delay_ms = 0;
        run(fixture::register(broken, 1));
        run(fixture::register(good, 1));
        for job in (10..40).map(fixture::job) {
            run(fixture::submit(job, spec.clone(), b"x"));
            run(assign(job, 1, broken));
            run(fixture::fail(job, 1, broken, true));
        }
        for job in (10..40).map(fixture::job) {
            run(assign(job, 2, good));
            run(fixture::complete(job, 2, good, b"y"));
        }
        assert!(reputation.contains(&state.worker(broken).unwrap().reputation), "level {level}");
    }
}
