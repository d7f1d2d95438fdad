//! The last leadership that this node gave away, and the reason.

use ciro_domain::{NodeId, Timestamp};

/// Why a leader gives leadership away.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reason {
    /// On an operator's request.
    Asked,
    Stopping,
    /// Its disk is slow; with the measured times.
    SlowDisk(String),
    /// The node can not write or serve a snapshot; with the cause.
    Snapshot(String),
    /// Its clock differs from that of most members; with the difference.
    Clock(String),
    /// The node cannot store files; with the cause.
    Files(String),
    /// Its disk has no room for new jobs, so the whole cluster refuses them.
    StorageFull,
}

impl Reason {
    /// A stable identifier for API and metrics.
    pub fn as_str(&self) -> &'static str {
        match self {
            Self::Asked => "asked",
            Self::Stopping => "stopping",
            Self::SlowDisk(_) => "slow_disk",
            Self::Snapshot(_) => "snapshot",
            Self::Clock(_) => "clock",
            Self::Files(_) => "files",
            Self::StorageFull => "storage_full",
        }
    }

    pub fn detail(&self) -> &str {
        match self {
            Self::Asked => "requested by an operator",
            Self::Stopping => "the node is stopping",
            Self::StorageFull => "the disk has too little free space for new jobs",
            Self::SlowDisk(why) | Self::Snapshot(why) | Self::Clock(why) | Self::Files(why) => why,
        }
    }
}

/// A leadership that this node gave away.
#[derive(Clone, Debug)]
pub struct HandedOver {
    pub at: Timestamp,
    pub to: NodeId,
    pub reason: Reason,
}
