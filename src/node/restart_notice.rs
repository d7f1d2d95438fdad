//! Tells workers that this node's process was restarted.
//!
//! A killed process does not close its connections, and with QUIC a worker notices only after some seconds of silence
//! that a connection is dead. Until then its messages are lost. If nodes are killed one after the other, as in a fast
//! upgrade, all nodes could lose a worker, and the leader would take it for offline. So a restarted node sends a
//! notice. Other nodes forward it to the workers, which close connections that are older than this process, and dial
//! again.
//!
//! Only members send it. Announcements of other nodes are ignored.
//!
//! Gossip may be lost. So the notice is repeated a few times, also because at first no peer may be connected, and a
//! worker may have lost the other nodes too.

use std::time::Duration;

use ciro_base::tasks::Tasks;
use ciro_base::wire::proto::mesh::v1::Announcement;
use ciro_base::{clock, wire};
use ciro_mesh::{Handle, Topic};
use tracing::debug;

/// Pauses before the notices, in milliseconds.
const PAUSES_MS: [u64; 6] = [100, 200, 400, 800, 1_500, 3_000];

/// Sends notices for as long as connections to the previous process could seem alive. Called before any peer can
/// connect.
pub(super) fn start(mesh: &Handle, tasks: &Tasks) {
    let (mesh, born) = (mesh.clone(), clock::instant());
    tasks.spawn_until_stopped("restart_notice", async move {
        for pause in PAUSES_MS {
            tokio::time::sleep(Duration::from_millis(pause)).await;
            if !mesh.members().contains(&mesh.id()) {
                continue;
            }
            let uptime_ms = u32::try_from(born.elapsed().as_millis()).unwrap_or(u32::MAX).max(1);
            let greeting = Announcement { uptime_ms, ..Announcement::default() };
            if let Err(error) = mesh.publish(Topic::Announcements, wire::encode(&greeting)) {
                debug!(%error, "notice of the restart not sent");
            }
        }
    });
}
