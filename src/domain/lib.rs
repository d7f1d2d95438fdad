//! The replicated state machine: jobs, workers, members, and the commands that change them.
//!
//! Everything here is pure: the same commands in the same order give the same state, byte for byte, on
//! every node. No clock, no randomness, no I/O, no hash maps, no knowledge of the leader. Input from
//! outside, such as the time, arrives in the [`command::LogEntry`].
//!
//! The folders, from the lowest: [`basics`]; [`membership`]; the records and their rules, in [`access`], [`jobs`],
//! [`workers`], [`market`], [`money`], [`trust`], [`files`] and [`journal`]; [`command`] and [`state`], which contain
//! them; [`apply`]. Each header says what its folder may use. Any folder may also add queries to [`State`].

#[macro_use]
pub mod basics;

pub mod access;
pub mod apply;
pub mod command;
pub mod files;
pub mod jobs;
pub mod journal;
pub mod market;
pub mod membership;
pub mod money;
pub mod state;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod trust;
pub mod workers;

pub use basics::ids::{Digest, JobId, NodeId, PeerId, Price, WorkerId};
pub use basics::time::Timestamp;
pub use command::{Applied, Command, LogEntry, Rejection};
pub use jobs::job::{Job, JobSpec, JobState};
pub use state::State;
pub use workers::worker::Worker;
pub use workers::worker_view::WorkerView;

#[cfg(test)]
mod tests;
