//! Tells other programs that this node is up: the service manager, and readers of `<data_dir>/node.json`.
//!
//! The file contains the addresses that were actually bound (configured ports may be 0). It is written when the node is
//! ready, and deleted when it stops. After a `kill -9` it remains, so readers should check the pid.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ciro_api as api;
use ciro_base::{clock, telemetry};
use ciro_consensus::{self as consensus, Status};
use ciro_domain::NodeId;
use serde::Serialize;
use tracing::{info, warn};

const FILE: &str = "node.json";

/// Interval of checks whether the node is ready.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How long a service manager waits for a node that knows no leader. The other nodes may be started only after this
/// one.
const LEADER_WAIT: Duration = Duration::from_secs(5);

#[derive(Serialize)]
pub(super) struct NodeFile {
    node_id: NodeId,
    api: String,
    p2p: Vec<String>,
    pid: u32,
}

impl NodeFile {
    pub(super) fn new(node_id: NodeId, api: SocketAddr, p2p: Vec<String>) -> Self {
        Self { node_id, api: format!("http://{api}"), p2p, pid: std::process::id() }
    }
}

/// Waits until the node is ready, then writes the file. Deletes an old one first.
pub(super) async fn announce(file: NodeFile, dir: PathBuf, client: consensus::Handle, node: api::NodeInfo) {
    withdraw(&dir);
    let begun = clock::instant();
    let catch_up = async {
        let is_leaderless = |status: &consensus::Status| status.leader.is_none() && begun.elapsed() > LEADER_WAIT;
        until(&client, |status| status.ready || status.waits_for_raise || is_leaderless(&status)).await;
        telemetry::notify_ready();
        let status = client.status();
        if status.waits_for_raise {
            warn!("{}", consensus::Error::BelowFloor(status.level));
        }
        until(&client, |status| status.ready).await;
    };
    telemetry::start_phase("leader", catch_up).await;
    info!(node = %file.node_id, api = file.api, p2p = ?file.p2p, "ready");
    if client.status().is_alone() {
        match node.ignored_join.first() {
            Some(member) => warn!("{}", api::ignored_join_warning(*member)),
            None if node.expected_nodes > 1 => warn!("{}", api::IGNORED_EXPECT_WARNING),
            None => {}
        }
    }
    if client.read(|state| state.requires_tokens() && state.access().tokens().next().is_none()) {
        let local = format!("ciro-coordinator --local={}", dir.display());
        warn!("the API requires tokens, and there is none yet: {local} token create --name ops --can admin");
    }
    if let Err(error) = write(&file, &dir) {
        warn!(%error, "write node.json");
    }
}

async fn until(client: &consensus::Handle, holds: impl Fn(Status) -> bool) {
    while !holds(client.status()) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn write(file: &NodeFile, dir: &Path) -> std::io::Result<()> {
    let new = dir.join("node.json.new");
    std::fs::write(&new, serde_json::to_vec_pretty(file)?)?;
    std::fs::rename(new, dir.join(FILE))
}

pub(super) fn withdraw(dir: &Path) {
    std::fs::remove_file(dir.join(FILE)).ok();
}
