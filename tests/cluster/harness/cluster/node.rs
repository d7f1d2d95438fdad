//! The directory, identity and ports of a node, before it is started.

use std::fs;
use std::path::Path;
use std::process::Command;

use super::Node;
use crate::harness::machine::Machine;
use crate::harness::ports;
use crate::harness::programs::{clean, coordinator, run};

impl Node {
    pub(super) fn prepare(root: &Path, index: usize) -> Self {
        let dir = root.join(format!("node-{index}"));
        fs::create_dir_all(dir.join("data")).unwrap();
        let (p2p, api) = (ports::free(), ports::free());
        Self {
            id: identity(&dir.join("data")),
            machine: Machine::new(&dir),
            dir,
            p2p,
            relay: None,
            invitation: None,
            absent: false,
            api,
            process: None,
        }
    }

    /// Gives the node a new identity and an empty data directory.
    pub(super) fn wipe(&mut self) {
        let data = self.dir.join("data");
        fs::remove_dir_all(&data).unwrap();
        fs::create_dir_all(&data).unwrap();
        self.id = identity(&data);
    }

    /// Replaces identity and data by those of a node that does not run.
    pub(super) fn become_copy_of(&mut self, original: &Self) {
        let (data, copied) = (self.dir.join("data"), original.dir.join("data"));
        fs::remove_dir_all(&data).unwrap();
        run(Command::new("cp").arg("-a").args([&copied, &data]));
        self.id = original.id.clone();
    }

    pub fn address(&self) -> String {
        match self.relay {
            Some(port) => format!("/ip4/127.0.0.1/tcp/{port}/p2p/{}", self.id),
            None => format!("/ip4/127.0.0.1/udp/{}/quic-v1/p2p/{}", self.p2p, self.id),
        }
    }
}

/// The node id for a data directory. Creates the key if there is none.
pub(super) fn identity(data: &Path) -> String {
    run(clean(coordinator()).args(["identity", "--data-dir"]).arg(data)).trim().to_owned()
}
