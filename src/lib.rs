//! `ciro-coordinator`: a peer-to-peer first coordinator node for a decentralized
//! compute network.
//!
//! The code map and the invariants are in `docs/internals/architecture.md`. In one line:
//! every change enters the Raft log through [`consensus::Client`]; everything the
//! system does to the outside world is a leader duty ([`leader`]) that reads the
//! replicated state ([`domain::State`]), acts, and writes the outcome to the log.

pub mod api;
pub mod backup;
pub mod bench;
pub mod caller;
pub mod chain;
pub mod cli;
pub mod clock;
pub mod config;
pub mod consensus;
pub mod database;
pub mod egress;
pub mod files;
pub mod kafka;
pub mod leader;
pub mod mesh;
pub mod node;
pub mod operator_files;
pub mod secret;
#[cfg(test)]
#[cfg(feature = "chain")]
#[cfg(feature = "kafka")]
mod sim;
pub mod soft_state;
pub mod storage;
pub mod submission;
pub mod tasks;
pub mod telemetry;
pub mod text_input;
pub mod wire;
pub mod worker;
pub mod worker_reports;

pub use ciro_domain as domain;
