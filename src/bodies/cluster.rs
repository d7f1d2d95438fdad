//! The status of a node, and the members of its cluster.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::currency::CurrencyBody;

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = Status)]
pub struct StatusBody {
    pub node_id: String,
    pub version: String,
    pub environment: String,
    #[schema(pattern = "^(leader|follower|candidate|learner)$")]
    pub role: String,
    pub term: u64,
    pub leader_id: Option<String>,
    pub applied_index: u64,
    pub committed_index: u64,
    /// Rolling hash of the state at `applied_index`: equal on all nodes at the same index.
    pub state_hash: String,
    pub members: Vec<MemberBody>,
    /// Number of stored jobs by state, in memory and in the archive.
    pub jobs: BTreeMap<String, u64>,
    pub finished_jobs: FinishedBody,
    /// Number of workers by state.
    pub workers: BTreeMap<String, u64>,
    /// Number of jobs that were ever accepted, including removed ones.
    pub jobs_submitted_total: u64,
    /// Number of the newest event.
    pub journal_seq: u64,
    /// The last event that was delivered to `kafka` and to `chain`. A sink that was never used or was given up is
    /// missing.
    pub journal_cursors: BTreeMap<String, u64>,
    /// Milliseconds since this node heard from a leader; null if it never did.
    pub staleness_ms: Option<u64>,
    pub ready: bool,
    #[schema(format = DateTime)]
    pub started_at: String,
    pub uptime_secs: u64,
    /// The token in which jobs are paid. Null without a chain.
    pub currency: Option<CurrencyBody>,
    /// The currency that the operator has named. It labels amounts while `currency` is null.
    pub unit: Option<CurrencyBody>,
}

/// Where finished jobs are stored.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = FinishedJobs)]
pub struct FinishedBody {
    pub in_memory: u64,
    pub archived: u64,
    /// Number of jobs that retention has removed so far.
    pub removed_total: u64,
    pub segments: u64,
    /// Size of the archive's segments.
    pub bytes: u64,
    /// Number of segments that are missing or damaged on this node.
    pub segments_missing: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = Cluster)]
pub struct ClusterBody {
    pub node_id: String,
    pub role: String,
    pub term: u64,
    pub leader_id: Option<String>,
    /// The last leader that this node has seen, also while there is none.
    pub last_leader_id: Option<String>,
    pub members: Vec<MemberBody>,
    /// Ids of the voters.
    pub voters: Vec<String>,
    /// Ids of the learners.
    pub learners: Vec<String>,
    /// Voters that this node has not seen for a long time.
    pub dead_voters: Option<Vec<String>>,
    /// The change of membership that is in progress.
    pub change_in_flight: Option<String>,
    /// Whether the other members report that this node was removed.
    pub removed: bool,
    pub applied_index: u64,
    pub committed_index: u64,
    pub last_log_index: u64,
    /// Index of the newest snapshot; 0 if there is none.
    pub snapshot_index: u64,
    /// Log entries up to this index were removed.
    pub purged_index: u64,
    pub log_entries: u64,
    /// The feature level of the cluster: the set of log formats that its members use.
    pub feature_level: u32,
    pub storage: StorageBody,
    /// The last time that this node handed leadership over, since it started.
    pub handed_over: Option<HandedOverBody>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = HandedOver)]
pub struct HandedOverBody {
    #[schema(format = DateTime)]
    pub at: String,
    pub to: String,
    #[schema(pattern = "^(asked|stopping|slow_disk|snapshot|clock|files|storage_full)$")]
    pub reason: String,
    pub detail: String,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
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
    /// Milliseconds since the member last answered the leader or, in GET /cluster without a report of the leader, this
    /// node. Null if that is not known.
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

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = Storage)]
pub struct StorageBody {
    pub used_bytes: u64,
    pub free_bytes: u64,
    /// With less free space, new jobs are refused. Other writes are still accepted.
    pub min_free_bytes: u64,
    pub sync_p50_us: u64,
    pub sync_p99_us: u64,
}

impl StorageBody {
    pub fn is_full(&self) -> bool {
        self.free_bytes < self.min_free_bytes
    }
}
