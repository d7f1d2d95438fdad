//! The commands that set up and run a node on this machine.

pub(crate) mod node_config;
pub(crate) mod offline;
pub(crate) mod runtime;
pub(crate) mod server_setup;
pub(crate) mod service_manager;
pub(crate) mod start;
