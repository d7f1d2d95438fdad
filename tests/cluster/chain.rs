//! Settlement on a real Starknet node: the scenarios, and the fixtures and checks that they share.

mod account;
mod charges;
mod checks;
mod cli;
mod crash;
mod devnet;
mod fees;
mod fixture;
mod funds;
mod harness_tests;
mod hosted;
mod idle;
mod leader_kills;
mod metered;
mod misconfigured;
mod outage;
mod outputs;
mod proxy;
mod registration;
mod reorg;
mod restore;
mod reverted_calls;
mod strangers;
mod submission_only;
mod vault;
