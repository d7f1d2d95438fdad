//! State that nodes exchange outside the log: each node collects it itself, and collects it again after a restart.
//!
//! [`heartbeats`] has the last heartbeat of each worker, [`progress`] the progress of running attempts,
//! [`utilization`] what they use, [`unplaced`] and [`refusals`] the reasons why jobs found no worker, [`callback_tries`] the failed tries of waiting callbacks. Decisions that must
//! be certain use the log.

pub mod callback_tries;
pub mod heartbeats;
pub mod process_history;
pub mod progress;
pub mod refusals;
pub mod terms;
pub mod unavailable;
pub mod unplaced;
mod unreachable;
pub mod utilization;

pub use callback_tries::CallbackTries;
pub use heartbeats::{HeartbeatWatch, Heartbeats, LastHeartbeat};
pub use process_history::ProcessHistory;
pub use progress::Progress;
pub use refusals::Refused;
pub use unavailable::UnavailableType;
pub use unplaced::UnplacedRounds;
pub use unreachable::UnreachableMembers;
