//! Configuration: the operator's settings, validated, as typed values.
//!
//! There are four layers, and later ones win: the defaults of the environment, the file, `CIRO__SECTION__KEY`
//! variables, and flags. One table ([`schema`]) defines every key with its meaning, range and defaults. Parsing,
//! validation, generated files and printed configurations all use this table, so they can not disagree.
//!
//! Invariants
//!
//! * Every setting is used or refused, never ignored. Unknown keys (also in variables), values out of range and
//!   combinations that can not work are reported together, each with its origin and what is expected.
//! * Secrets leave this module only through [`Secret::expose`]. `Debug` and the printed configuration show them without
//!   their credentials.

mod access_keys;
mod backup;
mod blockchain_keys;
mod callbacks;
mod chain;
mod defaults;
mod files;
mod generate;
mod history;
mod jobs;
mod kafka;
mod key;
mod layers;
#[cfg(test)]
#[path = "tests/manual.rs"]
mod manual;
mod membership;
mod metrics;
mod options;
mod reputation;
mod retention;
mod rule;
mod schema;
mod traces;
mod validate;

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::str::FromStr;

use serde::{Deserialize, Deserializer};

pub use backup::Backup;
pub use callbacks::Callbacks;
pub use chain::{Blockchain, Settlement};
pub use ciro_base::layers::Origin;
pub use generate::generate;
pub use history::History;
pub use jobs::Jobs;
pub use kafka::Kafka;
pub use layers::{Layered, Sources};
pub use membership::SECRET_MIN as CLUSTER_SECRET_MIN;
pub use metrics::{Graphite, Metrics};
pub use options::{JoinTargets, PASSWORD_VARIABLE};
pub use traces::Traces;

use ciro_api::PlainHttp;
use ciro_base::secret::Secret;
use ciro_domain::NodeId;
use ciro_domain::workers::reputation::Rules;

/// All problems of a configuration, one per line.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", .0.join("\n"))]
pub struct Error(pub Vec<String>);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Environment {
    #[default]
    Development,
    Staging,
    Production,
    Test,
}

impl Environment {
    pub const ALL: [Self; 4] = [Self::Development, Self::Staging, Self::Production, Self::Test];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Development => "development",
            Self::Staging => "staging",
            Self::Production => "production",
            Self::Test => "test",
        }
    }

    /// Whether this environment is for development on one machine, where any free port is acceptable.
    pub fn is_local(self) -> bool {
        matches!(self, Self::Development | Self::Test)
    }
}

impl fmt::Display for Environment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for Environment {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Self::ALL
            .into_iter()
            .find(|environment| environment.as_str() == text)
            .ok_or_else(|| "expected development, staging, production or test".to_owned())
    }
}

/// Format of log lines: text for people, or one JSON object per line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    Text,
    Json,
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    pub environment: Environment,
    #[serde(deserialize_with = "unless_empty")]
    pub database_url: Option<Secret>,
    pub node: Node,
    pub api: Api,
    pub network: Network,
    pub cluster: Cluster,
    pub scheduler: Scheduler,
    pub blockchain: Blockchain,
    pub kafka: Kafka,
    pub callbacks: Callbacks,
    pub jobs: Jobs,
    pub reputation: Rules,
    pub files: files::Files,
    pub backup: Backup,
    pub logging: Logging,
    pub metrics: Metrics,
    pub graphite: Graphite,
    pub history: History,
    pub traces: Traces,
    /// Sections that are filled in, but not enabled.
    #[serde(skip)]
    pub not_enabled: Vec<&'static str>,
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Node {
    pub data_dir: PathBuf,
    /// Never empty after loading: the default is `<data_dir>/node.key`.
    pub key_file: PathBuf,
    /// Empty: in the data directory. `none`: there is none.
    pub admin_socket: String,
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Api {
    pub bind: SocketAddr,
    pub max_connections: usize,
    pub idle_timeout_secs: u64,
    /// Maximum size of a job's inline payload, after decoding.
    pub max_payload_bytes: usize,
    pub max_body_bytes: usize,
    pub max_batch_body_bytes: usize,
    pub max_batch_items: usize,
    /// Whether `?consistency=lease` is supported.
    pub lease_reads: bool,
    /// Requests per second. 0: no limit.
    pub rate_without_token: u32,
    /// 0: the node serves whatever the age of its state.
    pub cut_off_secs: u64,
    /// Both files are empty if the node uses its own certificate.
    pub tls_certificate_file: PathBuf,
    pub tls_key_file: PathBuf,
    /// Empty: clients need no certificate.
    pub tls_client_ca_file: PathBuf,
    pub plain_http: PlainHttp,
    pub trusted_proxies: Vec<String>,
    pub trust_local: bool,
    pub public_url: String,
    pub model_origins: Vec<String>,
    pub model_drain_secs: u64,
}

/// Whether calls to a new cluster need a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Tokens {
    Required,
    Optional,
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Network {
    pub name: String,
    /// For TCP and UDP (QUIC). 0 means any free port.
    pub p2p_port: u16,
    pub listen_address: IpAddr,
    pub discovery_enabled: bool,
    pub gossip_enabled: bool,
    /// Always off if `discovery_enabled` is off.
    pub mdns_enabled: bool,
    pub bootstrap_peers: Vec<String>,
    pub persistent_peers: Vec<String>,
    pub external_addresses: Vec<String>,
    pub max_connections: u32,
}

impl Network {
    /// The multiaddrs to listen on: QUIC and TCP on the same port.
    pub fn listen(&self) -> Vec<String> {
        let family = if self.listen_address.is_ipv4() { "ip4" } else { "ip6" };
        let (address, port) = (self.listen_address, self.p2p_port);
        vec![format!("/{family}/{address}/udp/{port}/quic-v1"), format!("/{family}/{address}/tcp/{port}")]
    }
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Cluster {
    pub tokens: Tokens,
    /// Whether a new cluster takes only admitted workers.
    pub closed: bool,
    /// Empty if there is none.
    pub worker_secret_file: PathBuf,
    /// Hosts of the other nodes.
    pub peers: Vec<String>,
    /// 0 if this node starts no cluster with the secret.
    pub expect: u32,
    #[serde(deserialize_with = "unless_empty")]
    pub secret: Option<Secret>,
    /// Empty if there is none.
    pub secret_file: PathBuf,
    /// Voters of a new cluster. Empty if this node forms one alone.
    pub initial_members: Vec<String>,
    /// Members of an existing cluster, which this node asks for admission.
    pub join: Vec<String>,
    #[serde(deserialize_with = "unless_empty")]
    pub invitation: Option<Secret>,
    /// Empty if there is none.
    pub invitation_file: PathBuf,
    pub autopilot: bool,
    pub autopilot_after_secs: u64,
    pub heartbeat_ms: u64,
    pub election_min_ms: u64,
    pub election_max_ms: u64,
    pub snapshot_every_entries: u64,
    pub snapshot_every_mb: u64,
    pub snapshot_max_mb_per_sec: u64,
    pub keep_entries: u64,
    pub max_inflight: usize,
    pub min_free_disk_mb: u64,
    /// 0 if a leader with a slow disk keeps its leadership.
    pub slow_disk_ms: u64,
    pub slow_disk_for_secs: u64,
    pub clock_settle_secs: u64,
}

impl Cluster {
    /// The peer ids of the initial members.
    pub fn member_ids(&self) -> BTreeSet<NodeId> {
        self.initial_members.iter().filter_map(|member| rule::peer_of(member)).collect()
    }
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Scheduler {
    pub tick_ms: u64,
    pub window_ms: u64,
    pub lease_secs: u64,
    pub offline_after_ms: u64,
    pub preempt_after_secs: u64,
    pub max_open_per_announcement: usize,
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Logging {
    pub level: String,
    pub format: LogFormat,
}

impl Config {
    pub fn defaults(environment: Environment) -> Self {
        let sources = Sources { environment: Some(environment), ..Sources::default() };
        match Self::load(&sources) {
            Ok((config, _)) => config,
            // A test loads the defaults of every environment.
            Err(error) => unreachable!("defaults are valid: {error}"),
        }
    }

    /// Merges the sources and validates the result.
    ///
    /// # Errors
    ///
    /// All problems together.
    pub fn load(sources: &Sources) -> Result<(Self, Layered), Error> {
        let layered = Layered::read(sources)?;
        let mut config: Self = layered.table().clone().try_into().map_err(|error: toml::de::Error| {
            Error(vec![format!("configuration cannot be understood: {}", error.message())])
        })?;
        if config.node.key_file.as_os_str().is_empty() {
            config.node.key_file = config.node.data_dir.join("node.key");
        }
        config.network.mdns_enabled &= config.network.discovery_enabled;
        config.not_enabled = validate::not_enabled(&config, &layered);
        let problems = validate::problems(&config, &layered);
        if problems.is_empty() { Ok((config, layered)) } else { Err(Error(problems)) }
    }

    /// Whether the API has the TCP port that the mesh would take.
    pub fn shares_port_with_api(&self) -> bool {
        self.network.p2p_port == self.api.bind.port() && self.network.p2p_port != 0
    }

    /// Warnings for the operator at every start: settings that are valid, but probably not intended.
    pub fn warnings(&self) -> Vec<String> {
        validate::warnings(self)
    }
}

fn unless_empty<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Secret>, D::Error> {
    let text = String::deserialize(deserializer)?;
    Ok((!text.is_empty()).then(|| Secret::new(text)))
}
