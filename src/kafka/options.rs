//! Configuration of the Kafka client.

use std::path::PathBuf;
use std::time::Duration;

use ciro_base::secret::Secret;
use serde::Deserialize;

/// The kind of brokers. Shown to users; [`Mode::Embedded`] brokers also have no transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Mode {
    /// `ciro-coordinator dev-broker`, which stores nothing durably.
    Embedded,
    External,
}

impl Mode {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Embedded => "embedded",
            Self::External => "external",
        }
    }
}

/// The delivery guarantee for published records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Delivery {
    /// A change of leader may cause duplicates, which carry the same `ce_id`.
    AtLeastOnce,
    /// `read_committed` consumers see each record once. Needs brokers with transactions.
    ExactlyOnce,
}

impl Delivery {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::AtLeastOnce => "at_least_once",
            Self::ExactlyOnce => "exactly_once",
        }
    }
}

/// Where reading begins in a partition that was never read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Start {
    Earliest,
    Latest,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topics {
    pub jobs: String,
    pub workers: String,
    pub results: String,
}

impl Topics {
    /// The topic for records that could not become jobs. It has one partition.
    pub fn dead_letters(&self) -> String {
        format!("{}.dlq", self.jobs)
    }

    /// The topic for whose only partition the published sequence number of [`Delivery::ExactlyOnce`] is committed. It
    /// stays empty.
    pub fn progress(&self) -> String {
        format!("{}.progress", self.results)
    }

    /// All topics in use, each with the number of partitions that it gets if this node creates it.
    pub fn all(&self, delivery: Delivery) -> Vec<(String, u32)> {
        let ours = [&self.jobs, &self.workers, &self.results].map(|topic| (topic.clone(), PARTITIONS));
        let progress = (delivery == Delivery::ExactlyOnce).then(|| (self.progress(), 1));
        ours.into_iter().chain([(self.dead_letters(), 1)]).chain(progress).collect()
    }
}

/// The number of partitions of a topic that this node creates.
const PARTITIONS: u32 = 4;

/// Limits of intake.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Intake {
    pub from: Start,
    /// Reading pauses while this many jobs from Kafka are unfinished.
    pub max_in_flight_jobs: usize,
    /// The maximum number of records in one command.
    pub batch_records: usize,
    /// The maximum size of the records in one command.
    pub batch_bytes: usize,
}

/// The protocol of the brokers' listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Protocol {
    Plaintext,
    Ssl,
    SaslPlaintext,
    SaslSsl,
}

impl Protocol {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Plaintext => "plaintext",
            Self::Ssl => "ssl",
            Self::SaslPlaintext => "sasl_plaintext",
            Self::SaslSsl => "sasl_ssl",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Security {
    pub protocol: Protocol,
    /// PLAIN, SCRAM-SHA-256 or SCRAM-SHA-512, with a SASL protocol.
    pub mechanism: Option<String>,
    pub username: Option<Secret>,
    pub password: Option<Secret>,
    /// The certificate authority of the brokers. `None`: the system's authorities.
    pub ca_file: Option<PathBuf>,
    pub certificate_file: Option<PathBuf>,
    pub key_file: Option<PathBuf>,
}

impl Security {
    /// Neither encryption nor authentication.
    pub fn plaintext() -> Self {
        Self {
            protocol: Protocol::Plaintext,
            mechanism: None,
            username: None,
            password: None,
            ca_file: None,
            certificate_file: None,
            key_file: None,
        }
    }
}

/// Intervals and time limits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Timing {
    /// Interval between checks of the brokers.
    pub probe: Duration,
    /// Limit for a request.
    pub request: Duration,
    /// Limit for the acknowledgement of sent records.
    pub send: Duration,
    /// Limit for a transaction, and for fencing a predecessor.
    pub transaction: Duration,
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            probe: Duration::from_secs(2),
            request: Duration::from_secs(5),
            send: Duration::from_secs(30),
            transaction: Duration::from_secs(60),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// `host:port`.
    pub bootstrap_servers: Vec<String>,
    pub mode: Mode,
    pub delivery: Delivery,
    pub topics: Topics,
    /// The name of this cluster, from which the names of groups and transactions are derived.
    pub cluster_name: String,
    /// The name of this node in the brokers' logs.
    pub client_id: String,
    /// Create topics that are missing.
    pub create_topics: bool,
    pub intake: Intake,
    pub security: Security,
    pub timing: Timing,
}

impl Options {
    /// The group whose offsets show the progress of intake on dashboards.
    pub fn intake_group(&self) -> String {
        format!("{}.intake", self.cluster_name)
    }

    /// The group that the published sequence number is committed for.
    pub fn journal_group(&self) -> String {
        format!("{}.journal", self.cluster_name)
    }

    /// The same for all leaders, so that the newest one fences its predecessors.
    pub fn transactional_id(&self) -> String {
        format!("{}.publish", self.cluster_name)
    }
}
