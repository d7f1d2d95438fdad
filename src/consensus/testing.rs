//! Clusters in one process for tests, also those of other crates: real stores, real Raft, and a mesh with faults.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a failed expectation is the message of a test")]

pub mod cluster;
pub mod hub;
