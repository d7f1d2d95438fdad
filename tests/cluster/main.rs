//! Tests of whole clusters, with real processes and real faults.
//!
//! Each test starts its own nodes and workers on free ports in a temporary directory, causes a fault, and ends with
//! [`harness::cluster::Cluster::finish`]. That ends all faults, and the [`harness::checks`] then verify that no
//! acknowledged job was lost or done twice. An [`harness::observer`] watches all nodes during the test.
//!
//! Several tests run at a time, except those that need the machine for themselves. Random choices come from a seed that
//! is printed; `CIRO_TEST_SEED` repeats one.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a failed expectation is the message of a test"
)]

mod harness;

mod access;
mod archive;
mod backup;
mod balances;
mod books;
mod callbacks;
#[cfg(feature = "chain")]
mod chain;
mod chaos;
mod clocks;
mod containers;
mod crowd;
mod disk_faults;
mod distances;
mod events;
mod executors;
mod explain;
mod failover;
mod fair_shares;
mod files;
mod files_bucket;
mod files_copies;
mod files_directory;
mod files_faults;
mod files_majority;
mod files_outputs;
mod formation;
mod full_disk;
mod gpus;
mod handover;
mod hostile;
mod images;
mod invitations;
mod job_history;
mod job_history_faults;
#[cfg(feature = "kafka")]
mod kafka;
mod known_bugs;
mod lagging;
mod members;
mod minority;
mod node_kills;
mod normal_operation;
mod operations;
mod outage;
mod outputs;
mod owners;
mod parents;
mod partitions;
mod paused;
mod people;
#[cfg(feature = "kafka")]
mod preemption;
mod private_fields;
mod reads;
mod redundancy;
mod runs;
mod script_ports;
#[cfg(all(feature = "kafka", feature = "chain"))]
mod secrets;
mod shares;
mod slow_disks;
mod ssh;
mod stored_data;
mod strangers;
mod traces;
mod upgrade;
mod waiting_slots;
mod warm;
mod workers;

use harness::waiting::{secs, until};
