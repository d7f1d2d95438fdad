//! The routes that describe this node: its health, its status and its metrics.

pub mod health;
pub mod metrics;
pub mod status;
