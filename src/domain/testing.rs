//! Fixtures and invariants for the tests of all crates.

pub mod fixtures;
pub mod invariants;
