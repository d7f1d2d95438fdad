//! The values that a scrape reads from the node.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{database, topic_rates};

#[derive(Clone, Debug, Default)]
pub struct Gauges {
    pub jobs: BTreeMap<&'static str, u64>,
    pub workers: BTreeMap<&'static str, u64>,
    pub jobs_submitted_total: u64,
    /// The wait of the oldest job that no online worker fits; 0 if there is none.
    pub unmatched_secs: u64,
    /// Ends of jobs by state.
    pub jobs_ended_total: BTreeMap<&'static str, u64>,
    /// Waits and runs of up to 500 jobs that ended since the last sample of the series, shortest first.
    pub recent_waits_ms: Vec<u64>,
    pub recent_runs_ms: Vec<u64>,
    pub leader: bool,
    /// Voters that the leader has not heard for long; 0 on followers.
    pub voters_dead: u64,
    /// The other members, as the leader sees them; empty on followers.
    pub followers: Vec<Follower>,
    /// Whether the voters' states differ and no majority has the same.
    pub states_differ: bool,
    pub term: u64,
    pub applied: u64,
    pub committed: u64,
    pub staleness_ms: Option<u64>,
    pub peers_connected: u64,
    pub journal_seq: u64,
    /// Undelivered callbacks, and the number of their receivers.
    pub callbacks_waiting: u64,
    pub callback_receivers: u64,
    pub pipes: u64,
    pub retained: Retained,
    pub storage_used_bytes: u64,
    pub storage_free_bytes: u64,
    pub syncs: u64,
    pub sync_p50_us: u64,
    pub sync_p99_us: u64,
    pub uptime_secs: u64,
    /// When the certificate of the API expires, in seconds since 1970.
    pub tls_expires_secs: u64,
    /// The same for the next token, apart from short-lived ones. `None`: no such token expires.
    pub token_expires_secs: Option<u64>,
    pub files: super::files::Gauges,
    pub balances: super::balances::Gauges,
    pub checks: super::checks::Gauges,
    pub gpus: super::gpus::Gauges,
    pub kafka: Kafka,
    pub chain: Chain,
    /// `None`: no backups are scheduled.
    pub backup: Option<Backup>,
    /// `None`: there is no database.
    pub history: Option<database::Gauges>,
}

/// A follower: how many log entries it lacks, and for how long it has lagged.
#[derive(Clone, Debug)]
pub struct Follower {
    pub id: String,
    pub lag: u64,
    pub behind: Duration,
}

/// Scheduled backups.
#[derive(Clone, Debug, Default)]
pub struct Backup {
    pub taken: u64,
    pub failed: u64,
    /// `None`: none was ever taken.
    pub last_at_ms: Option<u64>,
    pub last_bytes: Option<u64>,
    pub failing: bool,
}

/// Finished jobs in memory (`hot`), archived (`cold`) and removed; the archive's segments, their bytes, and how many of
/// them wait to be written or are missing.
#[derive(Clone, Copy, Debug, Default)]
pub struct Retained {
    pub hot: u64,
    pub cold: u64,
    pub removed: u64,
    pub segments: u64,
    pub bytes: u64,
    pub waiting: u64,
    pub missing: u64,
}

/// Gauges of Kafka. Unknown values are `None`.
#[derive(Clone, Debug, Default)]
pub struct Kafka {
    /// `None`: disabled on this node.
    pub connected: Option<bool>,
    /// At most as many as the state keeps offsets for.
    pub partitions: Vec<KafkaPartition>,
    /// Unread records of all partitions.
    pub lag: Option<u64>,
    pub letters: u64,
    pub letter_bytes: u64,
    /// Journal events that Kafka does not have yet, and the most that are kept for it.
    pub undelivered: u64,
    pub undelivered_limit: u64,
    pub cursor: Option<u64>,
    pub topics: topic_rates::Topics,
    /// All alarms, and whether each is raised.
    pub alarms: BTreeMap<&'static str, bool>,
}

#[derive(Clone, Debug)]
pub struct KafkaPartition {
    pub topic: String,
    pub number: u32,
    pub next: Option<u64>,
    pub lag: Option<u64>,
}

/// Gauges of the chain. Unknown values are `None`; amounts are in the fee token's smallest unit.
#[derive(Clone, Debug, Default)]
pub struct Chain {
    /// `None`: disabled on this node.
    pub connected: Option<bool>,
    pub block: Option<u64>,
    pub balance: Option<f64>,
    /// Transactions of the whole cluster by outcome.
    pub outcomes: [(&'static str, u64); 3],
    /// Reverted transactions by the contract's reason; a bounded set.
    pub reverts: Vec<(String, u64)>,
    pub calls: u64,
    pub fees: u128,
    /// Jobs that others submitted on chain: accepted, and refused.
    pub arrived: u64,
    pub refused: u64,
    pub waiting: u64,
    pub again: u64,
    pub parked: u64,
    /// Journal events that settlement has not looked at.
    pub unsettled: u64,
    pub vault: Option<ciro_domain::money::vault::Figures>,
    pub epoch: u64,
    pub cursor: Option<u64>,
    /// All alarms, and whether each is raised.
    pub alarms: BTreeMap<&'static str, bool>,
}
