//! Tests of a single store. `kill -9` is tested with clusters; power loss and damaged disks are tested by consensus,
//! which uses the store as Raft does. The tests here verify with a trace of system calls that every barrier is a
//! successful `fdatasync` of sled's log, see [`durability`].

mod cost;
mod durability;
mod model;
mod opening;

use std::path::Path;

use ciro_domain::NodeId;

use super::{OpenOptions, Store};

const OWNER: NodeId = ciro_domain::PeerId([7; 32]);

fn open(dir: &Path) -> Store {
    OpenOptions::new().ballast_bytes(0).open(dir, OWNER).unwrap()
}

/// Bytes that differ by `seed` and position, so that mixed-up chunks are detected.
fn value(seed: u8, length: usize) -> Vec<u8> {
    (0..length).map(|i| seed ^ (i as u8) ^ ((i >> 8) as u8) ^ ((i >> 16) as u8)).collect()
}
