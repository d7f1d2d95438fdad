//! Gossip messages of coordinators. On the wire each is an `Announcement`, which released workers know.

use std::time::Duration;

use bytes::Bytes;
use ciro_base::wire;
use ciro_base::wire::proto::mesh::v1::{Announcement, SharedKey};

pub(super) enum CoordinatorGossip {
    /// The leader asks for bids.
    Round(Announcement),
    /// A coordinator has just started, so older connections to it are dead.
    Restarted { uptime: Duration },
    /// Two processes use the key of one worker.
    SharedKey(SharedKey),
}

impl CoordinatorGossip {
    /// `None` if the message is malformed, or has too many jobs.
    pub fn decode(body: Bytes) -> Option<Self> {
        let mut message = wire::decode::<Announcement>(body).filter(|it| it.jobs.len() <= wire::ANNOUNCED_MAX)?;
        if message.uptime_ms > 0 {
            return Some(Self::Restarted { uptime: Duration::from_millis(message.uptime_ms.into()) });
        }
        Some(message.shared_key.take().map_or(Self::Round(message), Self::SharedKey))
    }
}
