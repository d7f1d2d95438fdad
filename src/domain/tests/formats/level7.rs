//! Samples of what the seventh feature level added: bound clients, repairs of the books, batches and maps.

use super::{assert_states, kinds_in, update};
use crate::Command;
use crate::basics::feature_level::LEVEL_7;
use crate::money::books::payouts::Payee;
use crate::testing::fixtures::payee;
use crate::tests::batches;
use crate::tests::books::people::{binding, correction, end_warning, sample};
use crate::tests::fixture::bytes;

pub(super) fn commands() -> Vec<Command> {
    let corrected = correction(Payee::Address(payee(1)), -5, "key");
    [vec![binding("alice", Some(25)), binding("alice", None), corrected, end_warning()], batches::samples()].concat()
}

pub(super) fn state() -> Vec<u8> {
    let mut state = sample();
    batches::add_samples(&mut state);
    bytes(&state)
}

#[test]
fn formats_of_the_seventh_level_are_read_and_written_unchanged() {
    update();
    assert_eq!(kinds_in("level7.txt", LEVEL_7), 5);
    assert_states("level7.state", LEVEL_7, &state());
}
