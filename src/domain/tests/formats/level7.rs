//! Samples of what the seventh feature level has added: bound clients, and repairs of the books.
//!
//! The level is not released. After a change of its formats, remove its files and write them again.

use super::{assert_states, kinds_in, update};
use crate::Command;
use crate::books::payouts::Payee;
use crate::feature_level::PEOPLE;
use crate::fixtures::payee;
use crate::tests::books::people::{binding, correction, end_warning, sample};
use crate::tests::fixture::bytes;

pub(super) fn commands() -> Vec<Command> {
    let corrected = correction(Payee::Address(payee(1)), -5, "key");
    vec![binding("alice", Some(25)), binding("alice", None), corrected, end_warning()]
}

pub(super) fn state() -> Vec<u8> {
    bytes(&sample())
}

#[test]
fn formats_of_the_seventh_level_are_read_and_written_unchanged() {
    update();
    assert_eq!(kinds_in("level7.txt", PEOPLE), 2);
    assert_states("level7.state", PEOPLE, &state());
}
