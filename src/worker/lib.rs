//! The worker agent: bids for jobs, runs them, and delivers signed results.
//!
//! One task (`agent`) owns the running attempts; it reads the mesh, checks leases and sends heartbeats. Each attempt is
//! a task. Its report goes into the durable [`outbox`], and from there to any coordinator until one acknowledges it.
//! The owner sees and steers all this through the [`control`] socket.
//!
//! Invariants
//!
//! * An attempt runs at most once per process. Its result is reported until a coordinator accepts or finally refuses
//!   it, across restarts on either side.
//! * Nothing runs past its lease, its timeout, or an order to stop.
//! * A worker opens no port. It dials coordinators, and takes orders only from those that are configured or that a
//!   verified announcement named.
//!
//! Deliberately absent: isolation of commands beyond a process group, a clean environment, a directory and resource
//! limits. Untrusted code belongs in [`wasm`], or in a container.

mod activity;
mod agent;
pub mod args;
mod attempt;
mod awake;
pub mod bid_hook;
pub mod bidder;
mod cgroup;
mod checkpoints;
pub mod config;
pub mod control;
mod coordinator_client;
mod coordinators;
mod disk;
pub mod disk_room;
mod exec_error;
pub mod executor;
mod failure_pause;
mod gate;
pub mod gpu;
mod heartbeat;
mod heartbeat_sender;
mod held_results;
pub mod hours;
pub mod init;
pub mod inputs;
pub mod job_logs;
mod machine;
mod monitor;
pub mod moving;
pub mod outbox;
mod outbox_log;
mod output_server;
mod own_faults;
pub mod price_list;
pub mod pricing;
mod raised_calls;
mod registrar;
mod reporter;
pub mod resource_pool;
pub mod rlimits;
mod run_times;
mod running_attempts;
pub mod settings;
pub mod share;
mod shared_files;
pub mod simulate;
mod skip;
mod slots;
mod start;
pub mod status;
mod stored_files;
mod stores;
pub mod survey;
#[cfg(test)]
mod tests;
pub mod transfer_settings;
mod trial;
pub mod unpaid;
pub mod wasm;

pub use cgroup::weight::WEIGHT as LOW_CPU_WEIGHT;
pub use running_attempts::{AssignmentAnswer, Cause, RunningAttempts};
pub use settings::Settings;
pub use slots::{Line, Turn};
pub use start::{clear_caches, kill_commands, run};

use std::path::PathBuf;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{}: {action}", path.display())]
    File { path: PathBuf, action: &'static str, source: std::io::Error },
    #[error("another worker uses {}", path.display())]
    InUse { path: PathBuf },
    #[error(
        "another worker that started earlier uses the same key, so this data directory is a copy. Remove worker.key \
         from it to start a separate worker"
    )]
    KeyInUse,
    #[error("start mesh")]
    Mesh(#[from] ciro_mesh::Error),
    #[error("start HTTP client")]
    Http(#[from] reqwest::Error),
    #[error("open outbox")]
    Outbox(#[from] outbox::Error),
}
