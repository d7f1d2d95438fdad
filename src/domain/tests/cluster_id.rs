//! Tests of the history's name.

use crate::apply::Position;
use crate::command::LogEntry;
use crate::{State, Timestamp};

fn record(at: u64) -> LogEntry {
    LogEntry { at: Timestamp(at), commands: vec![] }
}

#[test]
fn the_first_timed_record_determines_the_id_of_the_history() {
    let mut state = State::default();
    state.skip(Position { index: 1, term: 1 });
    assert_eq!(state.cluster_id(), 0, "a membership entry has no time");
    state.apply(Position { index: 2, term: 1 }, &record(1_000));
    let named = state.cluster_id();
    assert_ne!(named, 0);
    state.apply(Position { index: 3, term: 1 }, &record(2_000));
    assert_eq!(state.cluster_id(), named);

    let mut bytes = Vec::new();
    state.write_to(&mut bytes).unwrap();
    assert_eq!(State::read_from(&mut bytes.as_slice()).unwrap().cluster_id(), named, "it survives a snapshot");

    let mut other = State::default();
    other.skip(Position { index: 1, term: 1 });
    other.apply(Position { index: 2, term: 1 }, &record(1_001));
    assert_ne!(other.cluster_id(), named, "another cluster");
    assert_ne!(other.origin(), state.origin());
}

#[test]
fn a_restored_cluster_has_a_new_history_id_and_the_same_origin() {
    let mut old = State::default();
    old.apply(Position { index: 1, term: 1 }, &record(1_000));
    let (mut restored, mut twice) = (old.clone(), old.clone());
    restored.renew_cluster_id(7);
    twice.renew_cluster_id(8);
    assert_ne!(restored.cluster_id(), old.cluster_id());
    assert_ne!(restored.cluster_id(), twice.cluster_id());
    assert_eq!(restored.hash(), old.hash(), "the state is the same");
    assert_eq!([restored.origin(), twice.origin()], [old.origin(); 2], "the origin is the same");
}
