//! The exchange with the coordinators: registration, heartbeats, reports and outputs.

pub(crate) mod coordinator_client;
pub(crate) mod coordinators;
pub(crate) mod heartbeat;
pub(crate) mod heartbeat_sender;
pub mod moving;
pub mod outbox;
pub(crate) mod outbox_log;
pub(crate) mod output_server;
pub(crate) mod registrar;
pub(crate) mod reporter;
