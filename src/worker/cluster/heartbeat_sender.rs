//! The way of heartbeats: gossip to all nodes, or in a crowd a request to one node, which tells the others.
//!
//! Invariant: a heartbeat that no node has acknowledged goes out by gossip.

use std::time::Duration;

use bytes::Bytes;
use ciro_base::soft_state::heartbeats::DIRECT_BYTES_MAX;
use ciro_base::wire;
use ciro_base::wire::proto::mesh::v1::Heartbeat;
use ciro_mesh::{Handle, Topic};
use tokio::sync::watch;
use tracing::debug;

use super::coordinator_client::CoordinatorClient;

/// An idle worker's next heartbeat is far away, so it repeats one that was not acknowledged.
const REPEAT_AFTER: Duration = Duration::from_secs(2);

pub(crate) struct HeartbeatSender {
    client: CoordinatorClient,
    /// The heartbeat, and whether the worker is idle.
    latest: watch::Sender<(Bytes, bool)>,
    /// The last heartbeat, whichever way it took. A registration carries it.
    sent: watch::Sender<Bytes>,
}

impl HeartbeatSender {
    pub fn start(client: CoordinatorClient) -> Self {
        let (latest, changes) = watch::channel((Bytes::new(), false));
        client.tasks.spawn_until_stopped("heartbeats", send_directly(client.clone(), changes));
        Self { client, latest, sent: watch::Sender::default() }
    }

    pub fn sent(&self) -> watch::Receiver<Bytes> {
        self.sent.subscribe()
    }

    pub fn send(&self, heartbeat: &Heartbeat) {
        let body = wire::encode(heartbeat);
        self.sent.send_replace(body.clone());
        // The leader must know at once that a worker stops.
        if self.client.coordinators.is_crowd() && !heartbeat.stopping && body.len() <= DIRECT_BYTES_MAX {
            self.latest.send_replace((body, heartbeat.rests));
        } else {
            publish(&self.client.mesh, body);
        }
    }
}

async fn send_directly(client: CoordinatorClient, mut latest: watch::Receiver<(Bytes, bool)>) {
    while latest.changed().await.is_ok() {
        let (body, rests) = latest.borrow_and_update().clone();
        if client.send_heartbeat(body.clone()).await {
            if rests {
                client.mesh.leave_quic();
            }
            continue;
        }
        publish(&client.mesh, body.clone());
        let mut newer = latest.clone();
        tokio::select! {
            _ = newer.changed() => {}
            () = repeat(&client, body) => {}
        }
    }
}

async fn repeat(client: &CoordinatorClient, body: Bytes) {
    while client.coordinators.is_crowd() {
        tokio::time::sleep(REPEAT_AFTER).await;
        if client.send_heartbeat(body.clone()).await {
            return;
        }
    }
}

fn publish(mesh: &Handle, body: Bytes) {
    if let Err(error) = mesh.publish(Topic::Heartbeats, body) {
        debug!(%error, "heartbeat not sent");
    }
}
