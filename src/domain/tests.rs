//! Tests of the domain: golden tests, property tests and unit tests.

mod access;
mod archive;
mod callbacks;
mod chain;
mod clearing;
mod cluster_id;
mod dependencies;
mod extensions;
mod files;
mod fixture;
mod formats;
mod golden;
mod kafka;
mod lost;
mod market;
mod members;
mod money;
mod properties;
mod queue;
mod resources;
mod restore;
mod shares;
mod snapshots;
mod strangers;
mod votes;
mod waiting_slots;
