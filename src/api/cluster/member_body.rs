//! Members as clients see them.

use std::time::Duration;

use ciro_bodies::cluster::{MemberBody, StorageBody};
use ciro_consensus as consensus;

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

pub fn storage(
    consensus::StorageView { used_bytes, free_bytes, min_free_bytes, sync }: consensus::StorageView,
) -> StorageBody {
    StorageBody { used_bytes, free_bytes, min_free_bytes, sync_p50_us: sync.p50_us, sync_p99_us: sync.p99_us }
}
