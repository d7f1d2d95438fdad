//! The bodies of the API's answers, which nodes write and the command line reads. Nothing here does I/O.
//!
//! Invariants
//!
//! * Answers are [read] leniently, because older nodes lack fields, and newer ones add fields and values.
//! * A missing amount is `None` or empty, and never 0. An unknown [state](StateName) is equal to no known one.
//! * A body that was read is not written again for programs or signatures, since it may have lost fields.

pub mod access;
pub mod attempts;
pub mod award;
pub mod batches;
pub mod bill;
pub mod callback;
pub mod checkpoints;
pub mod checks;
pub mod cluster;
pub mod currency;
pub mod explanation;
pub mod files;
pub mod inputs;
pub mod job;
pub mod job_error;
pub mod job_events;
pub mod job_result;
pub mod job_status;
mod lenient;
pub mod logs;
pub mod membership;
pub mod parallel_attempts;
pub mod receipt;
pub mod requirements;
pub mod run_files;
pub mod settlement;
pub mod shares;
mod state_name;
pub mod summary;
pub mod totals;
pub mod utilization;
pub mod worker;

use ciro_submission::json_format;

pub use lenient::read;
pub use state_name::StateName;
