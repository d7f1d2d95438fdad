//! Members as clients see them.

use std::collections::BTreeMap;
use std::time::Duration;

use ciro_consensus as consensus;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[schema(as = Member)]
pub struct MemberBody {
    pub id: String,
    /// Multiaddr with the peer id.
    pub address: String,
    pub voter: bool,
    /// Index of the newest log entry that the member is known to have; null if the leader has not reported it.
    pub matched_index: Option<u64>,
    /// Number of log entries that the member lacks; null if the leader has not reported it.
    pub lag: Option<u64>,
    /// The highest feature level that the member's build supports; null if this node has not asked it yet.
    pub newest_level: Option<u32>,
    /// Milliseconds since the leader last saw the member; null if the leader has not reported it.
    pub silent_ms: Option<u64>,
    /// Whether the member counts as dead because of its silence. Unless the leader tells, by this node's connections.
    pub dead: Option<bool>,
    /// Milliseconds for which the member has lagged behind the leader; null if the leader has not reported it.
    pub behind_ms: Option<u64>,
    /// The URL at which browsers reach the member; null if this node does not know it.
    pub api_url: Option<String>,
    /// In GET /cluster, if the member answers.
    pub storage: Option<StorageBody>,
    /// In GET /cluster, if the member answers: its round trips to the others in microseconds, by their ids.
    pub round_trips_us: Option<BTreeMap<String, u32>>,
}

/// Voters that this node has not heard for too long.
pub fn dead_voters(status: &consensus::Status) -> Vec<String> {
    status.members.iter().filter(|member| member.voter && member.dead).map(|member| member.id.to_string()).collect()
}

pub fn members(status: &consensus::Status) -> Vec<MemberBody> {
    let leads = status.role == consensus::Role::Leader;
    let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    let one = |member: &consensus::Member| {
        let own = (leads && member.id == status.node).then_some(status.last_log);
        let matched = member.matched.filter(|_| leads).or(own);
        MemberBody {
            id: member.id.to_string(),
            address: member.address.clone(),
            voter: member.voter,
            matched_index: matched,
            lag: matched.map(|matched| status.last_log.saturating_sub(matched)),
            newest_level: member.newest_level,
            silent_ms: member.silence.map(ms),
            dead: Some(member.dead),
            behind_ms: member.behind.map(ms),
            api_url: None,
            storage: None,
            round_trips_us: None,
        }
    };
    status.members.iter().map(one).collect()
}

#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[schema(as = Storage)]
pub struct StorageBody {
    used_bytes: u64,
    free_bytes: u64,
    /// With less free space, new jobs are refused. Other writes are still accepted.
    min_free_bytes: u64,
    sync_p50_us: u64,
    sync_p99_us: u64,
}

impl StorageBody {
    pub fn is_full(&self) -> bool {
        self.free_bytes < self.min_free_bytes
    }
}

impl From<consensus::StorageView> for StorageBody {
    fn from(consensus::StorageView { used_bytes, free_bytes, min_free_bytes, sync }: consensus::StorageView) -> Self {
        Self { used_bytes, free_bytes, min_free_bytes, sync_p50_us: sync.p50_us, sync_p99_us: sync.p99_us }
    }
}
