//! What [`crate::executor`] needs to start a job's program, and to understand its end.

pub(crate) mod exec_error;
pub mod init;
pub(crate) mod raised_calls;
pub mod rlimits;
pub mod wasm;
