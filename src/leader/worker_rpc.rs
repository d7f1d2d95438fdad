//! Requests from the leader to a worker, directly or through other members.
//!
//! A worker may be connected to other coordinators but not to the leader: a link is broken, or the
//! leader is new. Its gossip still arrives, so it bids and wins. Requests go directly if possible,
//! else through the members that are connected to it. A request may arrive twice; all requests to
//! workers are idempotent.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use ciro_domain::WorkerId;
use ciro_mesh::{Error, Lane};
use futures::StreamExt;
use futures::stream::FuturesUnordered;

use super::TermContext;

impl TermContext {
    /// Sends a request to `worker` and returns its answer. `limit` applies to each of the two ways.
    pub(super) async fn ask(&self, worker: WorkerId, body: Bytes, limit: Duration) -> Result<Bytes, Error> {
        let mesh = &self.context.mesh;
        let direct = match mesh.request(worker, Lane::Worker, body.clone(), limit).await {
            Err(error @ (Error::Unreachable(_) | Error::Timeout(_) | Error::Lost(_))) => error,
            answered => return answered,
        };
        let mut relayed = BytesMut::with_capacity(worker.0.len() + body.len());
        relayed.extend_from_slice(&worker.0);
        relayed.extend_from_slice(&body);
        let relayed = relayed.freeze();
        let members = mesh.members();
        let others = members.iter().filter(|member| **member != mesh.id() && mesh.is_connected(**member));
        // All at once: one of the members may have just died, and time is short.
        let mut relays: FuturesUnordered<_> =
            others.map(|member| mesh.request(*member, Lane::Relay, relayed.clone(), limit)).collect();
        while let Some(answer) = relays.next().await {
            if answer.is_ok() {
                return answer;
            }
        }
        Err(direct)
    }
}
