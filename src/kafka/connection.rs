//! What this node knows about Kafka. Other nodes may see something else.

use ciro_base::telemetry::alarms::DutyAlarm;
use ciro_domain::Timestamp;
use ciro_domain::journal::kafka::Partition;

/// The connection as seen by this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// Not checked yet.
    Connecting,
    Connected,
    /// The last check failed.
    Down,
    Disabled,
}

impl State {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Connecting => "connecting",
            Self::Connected => "connected",
            Self::Down => "down",
            Self::Disabled => "disabled",
        }
    }
}

/// The offsets that a partition holds: from `low` up to, but not including, `high`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OffsetRange {
    pub partition: Partition,
    pub low: u64,
    /// The offset after the last committed record.
    pub high: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct View {
    pub state: State,
    /// The last known id. Like the other fields, it is kept while Kafka is down.
    pub cluster_id: Option<String>,
    /// `host:port` of each broker.
    pub brokers: Vec<String>,
    /// The partitions of the configured topics that exist, by topic and number.
    pub watermarks: Vec<OffsetRange>,
    /// The configured topics that do not exist.
    pub missing: Vec<String>,
    /// Why Kafka is down, or a problem while it is up.
    pub last_error: Option<String>,
    /// The alarms of this node's duties; only a leader has any.
    pub alarms: Vec<DutyAlarm>,
    /// When `watermarks` was updated.
    pub as_of: Option<Timestamp>,
}

impl View {
    pub(super) fn new(state: State) -> Self {
        Self {
            state,
            cluster_id: None,
            brokers: vec![],
            watermarks: vec![],
            missing: vec![],
            last_error: None,
            alarms: vec![],
            as_of: None,
        }
    }

    /// The view of a node without Kafka.
    pub fn disabled() -> Self {
        Self::new(State::Disabled)
    }

    /// The offset after a partition's last record.
    pub fn high(&self, partition: &Partition) -> Option<u64> {
        self.watermarks.iter().find(|watermarks| watermarks.partition == *partition).map(|watermarks| watermarks.high)
    }
}
