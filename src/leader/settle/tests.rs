//! Tests of plans run on prepared states. Tests of the whole duty run on a single-node cluster.

mod bench;
mod elsewhere;
pub(in crate::settle) mod fixture;
mod money;
mod network;
mod plan;
mod refunds;
mod stories;
