//! Intake and results with a real Kafka broker: the scenarios, and the fixtures and checks that they share.

mod broker;
mod checks;
mod crash;
pub mod dev_broker;
mod fenced;
pub mod fixture;
mod intake;
mod leader_kills;
mod outage;
pub mod records;
mod restore;
mod sasl;
