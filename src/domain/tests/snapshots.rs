//! Tests of damaged snapshots.

use proptest::prelude::{ProptestConfig, any, prop, proptest};

use super::fixture::{bytes, check, complete, job, register, reread, spec, submit, worker};
use crate::apply::Position;
use crate::basics::ids::Price;
use crate::basics::time::Timestamp;
use crate::command::{Command, LogEntry};
use crate::jobs::job::JobSpec;
use crate::journal::Sink;
use crate::state::State;
use crate::state::snapshot::Error;

/// A state with data in the main sections, and a full frame.
fn populated() -> State {
    let mut state = State::default();
    let (first, second) = (job(1), job(2));
    let assign =
        |job| Command::Assign { job, attempt: 1, worker: worker(1), price: Price(5), lease_ms: 30_000, evidence: None };
    let commands = vec![
        register(worker(1), 2),
        register(worker(2), 1),
        submit(first, spec(b"one"), b"one"),
        submit(second, spec(&[2; 100_000]), &[2; 100_000]),
        submit(job(3), spec(b"three"), b"three"),
        assign(first),
        assign(second),
        submit(job(4), JobSpec { redundancy: 2, ..spec(b"four") }, b"four"),
        Command::Assign {
            job: job(4),
            attempt: 1,
            worker: worker(2),
            price: Price(5),
            lease_ms: 30_000,
            evidence: None,
        },
        complete(job(4), 1, worker(2), b"vote"),
        complete(first, 1, worker(1), b"done"),
        submit(job(5), JobSpec { callback_url: Some("https://a/x".into()), ..spec(b"five") }, b"five"),
        Command::Cancel { job: job(5), reason: "no longer wanted".to_owned() },
        Command::Delivered { sink: Sink::Kafka, through: 3 },
    ];
    let replies = state.apply(Position { index: 1, term: 1 }, &LogEntry { at: Timestamp(1_000), commands });
    assert!(replies.iter().all(Result::is_ok), "{replies:?}");
    check(&state);
    state
}

fn read(bytes: &[u8]) -> Result<State, Error> {
    State::read_from(&mut &*bytes)
}

/// Corrects the checksum after a change.
fn seal(bytes: &mut [u8]) {
    let end = bytes.len() - 32;
    let digest = blake3::hash(&bytes[..end - 5]);
    bytes[end..].copy_from_slice(digest.as_bytes());
}

#[test]
fn a_snapshot_restores_the_whole_state() {
    let state = populated();
    let read = reread(&state);
    check(&read);
    assert_eq!(read.hash(), state.hash());
    assert_eq!(read.output(job(1)).map(|output| &output[..]), Some(&b"done"[..]));
    assert_eq!(read.payload(job(2)).map(|payload| payload.len()), Some(100_000));
    assert_eq!(read.journal().cursor(Sink::Kafka), Some(3));
}

#[test]
fn data_after_the_end_of_a_snapshot_is_not_read() {
    let mut written = bytes(&populated());
    written.extend_from_slice(b"next");
    let mut input = written.as_slice();
    State::read_from(&mut input).unwrap();
    assert_eq!(input, b"next");
}

#[test]
fn a_snapshot_of_another_version_is_refused_with_its_number() {
    let mut written = bytes(&populated());
    written[11] = 99;
    let error = read(&written).unwrap_err();
    assert_eq!(error.to_string(), "snapshot has format 99, this build reads 19");
}

#[test]
fn every_truncation_is_detected() {
    let written = bytes(&populated());
    let ends = (0..2_000.min(written.len())).chain((written.len() - 2_000)..written.len());
    for end in ends {
        assert!(matches!(read(&written[..end]), Err(Error::Damaged(_))), "cut at {end}");
    }
}

#[test]
fn an_excessive_frame_length_is_refused_without_allocating() {
    let mut written = bytes(&State::default());
    written[13..17].copy_from_slice(&u32::MAX.to_be_bytes());
    assert!(matches!(read(&written), Err(Error::Damaged(what)) if what == "a frame of 4294967295 bytes"));
}

/// An I/O error is not reported as damage.
#[test]
fn a_failing_reader_is_an_io_error() {
    struct Failing;
    impl std::io::Read for Failing {
        fn read(&mut self, _: &mut [u8]) -> std::io::Result<usize> {
            Err(std::io::Error::other("disk on fire"))
        }
    }
    assert!(matches!(State::read_from(&mut Failing), Err(Error::Io(_))));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_changed_byte_is_detected(at in any::<prop::sample::Index>(), flip in 1u8..) {
        let mut written = bytes(&populated());
        let at = at.index(written.len());
        written[at] ^= flip;
        assert!(matches!(read(&written), Err(Error::Damaged(_) | Error::Version { .. })));
    }

    /// With a valid checksum, changed contents are either refused or give a valid state.
    #[test]
    fn forged_contents_are_refused_or_give_a_valid_state(
        changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..4),
    ) {
        let mut state = populated();
        state.payloads.remove(&job(2));
        state.jobs.remove(&job(2));
        let mut written = bytes(&state);
        for (at, byte) in changes {
            // After magic and version, before the end frame.
            let at = 12 + at.index(written.len() - 12 - 37);
            written[at] = byte;
        }
        seal(&mut written);
        if let Ok(read) = read(&written) {
            reread(&read);
        }
    }

    #[test]
    fn random_bytes_are_refused_as_damaged(noise in prop::collection::vec(any::<u8>(), 0..400)) {
        assert!(matches!(read(&noise), Err(Error::Damaged(_))));
    }
}
