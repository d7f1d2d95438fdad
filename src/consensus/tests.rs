//! Tests of whole clusters in one process, on [`crate::testing`].

mod archive;
mod compare;
mod conformance;
mod disk;
mod faults;
mod formats;
mod growth;
mod levels;
mod membership;
mod mesh;
mod offline;
mod reads;
mod sim;
mod snapshot_files;
mod snapshots;
mod writes;
