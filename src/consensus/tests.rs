//! Clusters in one process: real stores, real Raft, and a mesh with fault injection.

mod archive;
pub(crate) mod cluster;
mod compare;
mod conformance;
mod disk;
mod faults;
mod formats;
mod growth;
mod hub;
mod levels;
mod membership;
mod mesh;
mod offline;
mod reads;
mod sim;
mod snapshot_files;
mod snapshots;
mod writes;
