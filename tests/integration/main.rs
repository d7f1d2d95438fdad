//! Every route of the REST API, with valid and invalid input, on a single node that runs as a real process on free
//! ports.
//!
//! Every answer is also compared with the node's own `/openapi.json`: an undocumented status or media type fails the
//! test.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a failed test is the message")]
#![allow(clippy::print_stdout, reason = "a failed test shows the log of its node")]

mod access;
mod blockchain;
mod callbacks;
mod certificates;
mod commands;
mod contract;
mod explain;
mod faults;
mod first_minutes;
mod jobs;
mod kafka;
mod members;
mod node;
mod raw;
mod results;
mod runs;
mod sessions;
mod ssh_client;
mod ssh_jobs;
mod ssh_server;
mod stored_data;
mod streams;
mod submissions;
mod token_secrets;
mod tour;
mod views;
mod wasm;
mod workers;

/// The parts of the scenarios' harness that need no cluster.
#[path = "../cluster/harness"]
#[expect(dead_code, reason = "the scenarios use the rest")]
mod harness {
    pub mod ports;
    pub mod process;
    pub mod programs;
    pub mod samples;
    pub mod waiting;
}

use harness::waiting::{secs, until};
