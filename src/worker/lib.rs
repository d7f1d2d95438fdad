//! The worker agent: bids for jobs, runs them, and delivers signed results.
//!
//! One task (`agent`) owns the running attempts; it reads the mesh, checks leases and sends heartbeats. Each attempt is
//! a task. Its report goes into the durable [`cluster::outbox`], and from there to any coordinator until one acknowledges it.
//! The owner sees and steers all this through the [`owner::control`] socket.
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
//! limits. Untrusted code belongs in [`programs::wasm`], or in a container.

mod agent;
mod attempts;
pub mod bids;
pub mod cluster;
pub mod config;
pub mod executor;
pub mod files;
pub mod machine;
pub mod owner;
pub mod programs;
pub mod settings;
pub mod simulate;
mod start;
#[cfg(test)]
mod tests;

pub use attempts::running_attempts::{AssignmentAnswer, Cause, RunningAttempts};
pub use attempts::slots::{Line, Turn};
pub use machine::cgroup::weight::WEIGHT as LOW_CPU_WEIGHT;
pub use settings::Settings;
pub use start::{clear_caches, kill_commands, run};

use std::path::PathBuf;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{}: {action}", path.display())]
    File { path: PathBuf, action: &'static str, source: std::io::Error },
    #[error("another worker uses {}", path.display())]
    InUse { path: PathBuf },
    #[error("{} has files that no worker has made, and a worker would delete them: choose another data directory", path.display())]
    Foreign { path: PathBuf },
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
    Outbox(#[from] cluster::outbox::Error),
}
