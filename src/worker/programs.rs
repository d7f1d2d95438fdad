//! The parts with which [`crate::executor`] starts a job's program, and understands its end.

pub(crate) mod enter;
pub(crate) mod exec_error;
pub mod init;
pub(crate) mod raised_calls;
pub mod rlimits;
pub mod wasm;
