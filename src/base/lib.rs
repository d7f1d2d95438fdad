//! Modules that all other crates share: time, tasks, files, logs and metrics, outgoing connections, and the messages
//! between nodes and workers.
//!
//! A change here compiles every crate but `ciro-domain` again, so code with one user belongs to that user.

pub mod caller;
pub mod clock;
pub mod egress;
pub mod files;
pub mod hash;
pub mod layers;
pub mod model;
pub mod operator_files;
pub mod pace;
pub mod secret;
pub mod soft_state;
pub mod tasks;
pub mod telemetry;
#[cfg(any(test, feature = "testing"))]
pub mod test_http;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod text_input;
pub mod wire;
