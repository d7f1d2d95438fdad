//! Helpers for tests, also those of other crates: a real node, endpoints that misbehave, and a sample job.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a failed expectation is the message of a test")]

#[cfg(feature = "chain")]
pub mod devnet;
#[cfg(feature = "chain")]
pub mod endpoint;
mod fixtures;
#[cfg(feature = "chain")]
pub mod gateway;

pub use fixtures::job as sample_job;

#[cfg(feature = "chain")]
pub use crate::client::errors::revert_code;
