//! Large files on a disk, for workers, nodes and the command line.

pub mod archive;
pub mod blob_store;
pub mod checkpoint;
pub mod disk;
pub mod faithful;
pub mod outputs;
