//! Jobs, and the rules of their lives: the record, the attempts, and a file for each option.
//! Begin with [`job`].
//! It may use `basics`, `access`, `files`, `market`, `money`, `trust` and `workers`.

pub mod attempt;
pub mod attempt_end;
pub(crate) mod attempt_fence;
pub mod batches;
pub mod callback;
pub mod calls;
pub mod checkpoints;
pub mod container;
pub(crate) mod context_length;
pub mod cuda;
pub mod dependencies;
pub mod disconnect_grace;
pub mod extension;
pub mod job;
pub mod keep_warm;
pub mod messages;
pub mod models;
pub mod outage_wait;
pub mod phase;
pub mod project_run;
pub mod replaced;
pub mod resources;
pub mod retry_delay;
pub mod sandbox;
pub mod ssh;
