//! Every route of the REST API, with valid and invalid input, on a single node that runs as a real process on free
//! ports.
//!
//! Every answer is also compared with the node's own `/openapi.json`: an undocumented status or media type fails the
//! test.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a failed test is the message")]
#![allow(clippy::print_stdout, reason = "a failed test shows the log of its node")]

#[path = "integration/access.rs"]
mod access;
#[path = "integration/blockchain.rs"]
mod blockchain;
#[path = "integration/callbacks.rs"]
mod callbacks;
#[path = "integration/certificates.rs"]
mod certificates;
#[path = "integration/commands.rs"]
mod commands;
#[path = "integration/contract.rs"]
mod contract;
#[path = "integration/explain.rs"]
mod explain;
#[path = "integration/faults.rs"]
mod faults;
#[path = "integration/first_minutes.rs"]
mod first_minutes;
#[path = "integration/jobs.rs"]
mod jobs;
#[path = "integration/kafka.rs"]
mod kafka;
#[path = "integration/members.rs"]
mod members;
#[path = "integration/node.rs"]
mod node;
#[path = "cluster/harness/ports.rs"]
mod ports;
#[path = "integration/raw.rs"]
mod raw;
#[path = "integration/results.rs"]
mod results;
#[path = "integration/runs.rs"]
mod runs;
#[path = "integration/sessions.rs"]
mod sessions;
#[path = "integration/stored_data.rs"]
mod stored_data;
#[path = "integration/streams.rs"]
mod streams;
#[path = "integration/tour.rs"]
mod tour;
#[path = "integration/views.rs"]
mod views;
#[path = "integration/wasm.rs"]
mod wasm;
#[path = "integration/workers.rs"]
mod workers;
