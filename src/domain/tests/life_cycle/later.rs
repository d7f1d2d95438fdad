//! The generator of today: the [frozen one](super::generator), and what later feature levels add to its entries.

use super::generator::Generator;
use crate::{LogEntry, State};

pub(super) fn entry(generator: &mut Generator, state: &State) -> LogEntry {
    generator.entry(state)
}
