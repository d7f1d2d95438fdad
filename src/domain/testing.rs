//! Fixtures and invariants for the tests of all crates.
//! It may use `basics`, `access`, `files`, `jobs`, `journal`, `market`, `money`, `trust`, `workers`, `command`, `state`
//! and `apply`.

pub mod fixtures;
pub mod invariants;
