//! The replicated state machine: jobs, workers, members, and the commands that change them.
//!
//! Everything here is pure: the same commands in the same order give the same state, byte for byte, on
//! every node. No clock, no randomness, no I/O, no hash maps, no knowledge of the leader. Input from
//! outside, such as the time, arrives in the [`command::LogEntry`].

#[macro_use]
mod named_enum;

pub mod access;
pub mod accounts;
pub mod apply;
pub mod archive;
pub mod attempt_end;
mod attempt_fence;
pub mod auction;
pub mod batches;
pub mod bid_proof;
pub mod bill;
pub mod books;
pub mod boxed_default;
pub mod callback;
pub mod calls;
pub mod chain;
pub mod check;
pub mod checkpoints;
pub mod clearing;
pub mod command;
pub mod container;
mod context_length;
mod cow_map;
pub mod cuda;
pub mod currency;
pub mod declaration;
pub mod dependencies;
pub mod disconnect_grace;
mod encoding;
pub mod ends;
pub mod extension;
pub mod fair_queueing;
pub mod feature_level;
pub mod files;
#[cfg(any(test, feature = "testing"))]
pub mod fixtures;
pub mod hourly;
mod idempotency_keys;
pub mod ids;
mod index;
#[cfg(any(test, feature = "testing"))]
pub mod invariants;
pub mod job;
pub mod journal;
pub mod kafka;
pub mod keep_warm;
pub mod known_time;
pub mod ledger;
pub mod lots;
pub mod matching;
pub mod membership;
pub mod metering;
pub mod models;
pub mod outage_wait;
pub mod phase;
pub mod plural;
pub mod price_limit;
pub mod project_run;
pub mod queue;
mod queue_key;
pub mod queue_position;
pub mod ranking;
pub mod refusal;
pub mod replaced;
pub mod reputation;
pub mod resources;
pub mod restore;
pub mod retry_delay;
pub mod run;
pub mod score;
pub mod shares;
pub mod sink_backlog;
pub mod snapshot;
pub mod ssh;
pub mod state;
pub mod time;
pub mod tokens;
pub mod trust;
pub mod unplaced;
pub mod validate;
pub mod vault;
pub mod waiting_slots;
mod winning_price;
pub mod worker;
pub mod worker_health;
mod worker_view;

pub use command::{Applied, Command, LogEntry, Rejection};
pub use ids::{Digest, JobId, NodeId, PeerId, Price, WorkerId};
pub use job::{Job, JobSpec, JobState};
pub use state::State;
pub use time::Timestamp;
pub use worker::Worker;
pub use worker_view::WorkerView;

#[cfg(test)]
mod tests;
