//! Conversion of the configuration to the options of each module.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ciro_api as api;
use ciro_backup as backup;
use ciro_base::secret::Secret;
use ciro_base::telemetry::{graphite, traces};
use ciro_chain as chain;
use ciro_consensus as consensus;
use ciro_database as database;
use ciro_domain::NodeId;
use ciro_domain::basics::feature_level;
use ciro_kafka as kafka;
use ciro_leader as leader;
use ciro_mesh as mesh;
use ciro_submission::settlement::Defaults;
use ciro_submission::{self as submission, SubmissionLimits};

use crate::{Config, Tokens};

/// Largest message between members: a log entry, with room to spare.
const FRAME_MAX: usize = 8 << 20;

/// Environment variable with the keystore's password, if no file is configured.
pub const PASSWORD_VARIABLE: &str = "CIRO_KEYSTORE_PASSWORD";

const MIB: u64 = 1 << 20;

/// Nodes to ask for admission, and their addresses.
#[derive(Debug)]
pub struct JoinTargets {
    pub addresses: Vec<String>,
    pub joining: consensus::Joining,
}

/// In debug builds, tests can limit the feature level, so that this build acts as an older one.
#[cfg(debug_assertions)]
fn newest_level() -> u32 {
    let told = std::env::var("CIRO_TEST_NEWEST_LEVEL").ok().and_then(|level| level.parse().ok());
    told.unwrap_or(feature_level::NEWEST).min(feature_level::NEWEST)
}

#[cfg(not(debug_assertions))]
fn newest_level() -> u32 {
    feature_level::NEWEST
}

impl Config {
    pub fn key_file(&self) -> PathBuf {
        self.node.key_file.clone()
    }

    pub fn mesh_options(&self, join: Option<&JoinTargets>) -> mesh::Options {
        let network = &self.network;
        let members = &self.cluster.initial_members;
        let kept: BTreeSet<&String> =
            members.iter().chain(&network.persistent_peers).chain(&network.bootstrap_peers).collect();
        let asked = join.into_iter().flat_map(|plan| plan.addresses.iter());
        let kept: BTreeSet<&String> = kept.into_iter().chain(asked).collect();
        mesh::Options {
            network: network.name.clone(),
            role: mesh::Role::Coordinator,
            listen: network
                .listen()
                .into_iter()
                .filter(|it| !(self.shares_port_with_api() && it.contains("/tcp/")))
                .collect(),
            external: network.external_addresses.clone(),
            persistent: kept.into_iter().cloned().collect(),
            members: self.cluster.member_ids(),
            gossip: network.gossip_enabled,
            discovery: network.discovery_enabled,
            mdns: network.mdns_enabled,
            max_connections: network.max_connections,
            max_frame: FRAME_MAX,
        }
    }

    /// `own`: the listen addresses of this node. If no members are configured, it is the only one.
    pub fn consensus_options(
        &self,
        own: &[String],
        join: Option<JoinTargets>,
        formation: Option<consensus::Formation>,
    ) -> consensus::Options {
        let cluster = &self.cluster;
        // A node with the secret learns during the formation whom to ask.
        let join = join.map(|plan| plan.joining).or_else(|| formation.as_ref().map(|_| Default::default()));
        let external = !self.network.external_addresses.is_empty();
        consensus::Options {
            initial_members: match cluster.initial_members.as_slice() {
                [] if join.is_some() => vec![],
                [] => self.advertised_addresses(own).into_iter().take(1).collect(),
                members => members.to_vec(),
            },
            join,
            formation,
            external: if external { self.advertised_addresses(own) } else { vec![] },
            autopilot: cluster.autopilot.then(|| Duration::from_secs(cluster.autopilot_after_secs)),
            heartbeat: Duration::from_millis(cluster.heartbeat_ms),
            election_min: Duration::from_millis(cluster.election_min_ms),
            election_max: Duration::from_millis(cluster.election_max_ms),
            snapshot_every: cluster.snapshot_every_entries,
            snapshot_every_bytes: cluster.snapshot_every_mb * MIB,
            snapshot_bytes_per_sec: cluster.snapshot_max_mb_per_sec * MIB,
            keep_entries: cluster.keep_entries,
            inflight: cluster.max_inflight,
            min_free_bytes: cluster.min_free_disk_mb * MIB,
            newest_level: newest_level(),
            lease_reads: self.api.lease_reads,
            new_cluster_requires_tokens: cluster.tokens == Tokens::Required,
            new_cluster_is_closed: cluster.closed,
            slow_disk: Duration::from_millis(cluster.slow_disk_ms),
            slow_disk_for: Duration::from_secs(cluster.slow_disk_for_secs),
            clock_settle: Duration::from_secs(cluster.clock_settle_secs),
        }
    }

    pub fn leader_options(&self) -> leader::Options {
        let scheduler = &self.scheduler;
        leader::Options {
            window: Duration::from_millis(scheduler.window_ms),
            tick: Duration::from_millis(scheduler.tick_ms),
            lease: Duration::from_secs(scheduler.lease_secs),
            offline_after: Duration::from_millis(scheduler.offline_after_ms),
            preempt_after: Duration::from_secs(scheduler.preempt_after_secs),
            announced_max: scheduler.max_open_per_announcement,
            submission_limits: self.submission_limits(),
            retention: self.retention(),
            reputation: self.reputation,
        }
    }

    /// How long finished jobs are kept.
    fn retention(&self) -> leader::Retention {
        let told = &self.jobs;
        leader::Retention {
            hot: told.hot,
            max_age: Duration::from_secs(told.retention_secs),
            count: told.retention_count,
            bytes: told.retention_mb * MIB,
        }
    }

    /// The limits for submissions by HTTP and Kafka.
    fn submission_limits(&self) -> SubmissionLimits {
        let told = &self.blockchain;
        let defaults = || Defaults {
            policy: told.settlement.policy(),
            confirmation: told.confirmation,
            max_price: told.default_max_price(),
            max_escrow: told.payment(told.max_escrow.as_ref()),
            payer: (!told.charge_clients).then(|| told.account_address.unwrap_or_default()),
        };
        let callbacks = &self.callbacks;
        let rules = submission::Callbacks { allow_private: callbacks.allow_private };
        SubmissionLimits {
            inline_bytes: self.api.max_payload_bytes,
            settlement: told.enabled.then(defaults),
            callbacks: callbacks.enabled.then_some(rules),
        }
    }

    /// `None`: nothing is sent to Graphite.
    pub fn graphite_options(&self, id: NodeId) -> Option<graphite::Options> {
        let told = &self.graphite;
        (!told.address.is_empty()).then(|| graphite::Options {
            address: told.address.clone(),
            prefix: told.prefix.clone(),
            network: self.network.name.clone(),
            node: id.to_string(),
            every_secs: told.every_secs,
            tags: told.tags,
        })
    }

    /// `None`: there are no traces.
    pub fn trace_options(&self, id: NodeId) -> Option<traces::Options> {
        Some(traces::Options {
            endpoint: self.traces.url()?,
            headers: self.traces.headers(),
            percent: self.traces.percent,
            network: self.network.name.clone(),
            node: id.to_string(),
        })
    }

    /// `None`: there is no history of jobs.
    pub fn database_options(&self) -> Option<database::Options> {
        let told = &self.history;
        let includes = |name: &str| told.include.iter().any(|included| included == name);
        Some(database::Options {
            url: self.database_url.clone()?,
            read_url: told.read_url.clone(),
            schema: told.schema.clone(),
            ca_file: (!told.ca_file.as_os_str().is_empty()).then(|| told.ca_file.clone()),
            network: self.network.name.clone(),
            keep_days: told.keep_days,
            keep_bytes: told.keep_gb << 30,
            keep_counts_days: told.keep_counts_days,
            backlog_bytes: told.backlog_mb * MIB,
            overlap: Duration::from_secs(told.overlap_secs),
            include: database::Include {
                error_text: includes("error_text"),
                input_uri: includes("input_uri"),
                input: includes("input"),
                output: includes("output"),
                bytes_max: told.include_max_bytes,
            },
            readers: told.readers.clone(),
        })
    }

    pub fn backup_options(&self) -> backup::Options {
        let told = &self.backup;
        let schedule = || backup::Schedule {
            directory: told.directory.clone(),
            every: Duration::from_secs(told.every_secs),
            keep: told.keep,
            // Twice the limit at which a node refuses new jobs, so that backups on the same disk do not cause that.
            leave_free: self.cluster.min_free_disk_mb.saturating_mul(2 * MIB),
        };
        backup::Options {
            bytes_per_sec: told.max_mb_per_sec * MIB,
            schedule: (!told.directory.as_os_str().is_empty()).then(schedule),
        }
    }

    /// `None`: disabled. `secret`: the key for signing request bodies.
    pub fn callback_settings(
        &self,
        secret: Option<&str>,
        authorities: Vec<leader::CallbackAuthority>,
    ) -> Option<leader::CallbackSettings> {
        let told = &self.callbacks;
        let settings = || leader::CallbackSettings {
            network: self.network.name.clone(),
            allow_private: told.allow_private,
            max_age: Duration::from_secs(told.max_age_secs),
            key: secret.and_then(leader::CallbackKey::new),
            authorities,
        };
        told.enabled.then(settings)
    }

    /// `None`: disabled.
    pub fn kafka_options(&self, id: NodeId) -> Option<kafka::Options> {
        self.kafka.enabled.then(|| self.kafka_client(format!("ciro-{id}")))
    }

    /// Options for a Kafka client named `client_id`, whether or not Kafka is enabled for the node.
    pub fn kafka_client(&self, client_id: String) -> kafka::Options {
        let told = &self.kafka;
        kafka::Options {
            bootstrap_servers: told.bootstrap_servers.clone(),
            mode: told.mode,
            delivery: told.delivery,
            topics: told.topics(),
            cluster_name: self.network.name.clone(),
            client_id,
            create_topics: told.create_topics,
            intake: kafka::Intake {
                from: told.intake_from,
                max_in_flight_jobs: told.max_in_flight_jobs,
                batch_records: told.batch_records,
                batch_bytes: told.batch_bytes,
            },
            security: self.kafka_security(),
            timing: kafka::Timing::default(),
        }
    }

    fn kafka_security(&self) -> kafka::Security {
        let told = &self.kafka;
        let file = |path: &Path| (!path.as_os_str().is_empty()).then(|| path.to_owned());
        kafka::Security {
            protocol: told.security_protocol,
            mechanism: (!told.sasl_mechanism.is_empty()).then(|| told.sasl_mechanism.clone()),
            username: told.sasl_username.clone(),
            password: told.sasl_password.clone(),
            ca_file: file(&told.ssl_ca_file),
            certificate_file: file(&told.ssl_certificate_file),
            key_file: file(&told.ssl_key_file),
        }
    }

    /// `None`: disabled. `typed`: the password of the keystore, if it was typed in.
    pub fn chain_options(&self, typed: Option<String>) -> Option<chain::Options> {
        self.blockchain.enabled.then(|| self.chain_client(typed.or_else(|| std::env::var(PASSWORD_VARIABLE).ok())))
    }

    /// Options for the chain client, whether or not it is enabled. `password`: for the keystore, if no file is
    /// configured.
    pub fn chain_client(&self, password: Option<String>) -> chain::Options {
        let told = &self.blockchain;
        let rpc = |url: &&Secret| chain::Rpc { url: Secret::clone(url), shown: url.to_string() };
        chain::Options {
            rpc: told.endpoints().iter().map(rpc).collect(),
            chain_id: told.chain_id,
            contract: told.job_manager_address.unwrap_or_default(),
            account: told.account_address.unwrap_or_default(),
            signer: self.chain_signer(password),
            generation: told.generation,
            policy: told.settlement.policy(),
            confirmation: told.confirmation,
            default_max_price: told.default_max_price(),
            max_escrow: told.payment(told.max_escrow.as_ref()),
            charge_clients: told.charge_clients,
            accept_contract_jobs: told.accept_contract_jobs,
            min_contract_job_payment: told.payment(told.min_contract_job_payment.as_ref()),
            assumed_currency: told.assumed_currency(),
            batch_calls: told.batch_calls,
            batch_wait: Duration::from_millis(told.batch_wait_ms),
            max_fee: told.fee(told.max_fee.as_ref()),
            max_spend_per_hour: told.fee(told.max_spend_per_hour.as_ref()),
            tip: told.tip,
            replace_after: Duration::from_secs(told.replace_after_secs),
            watch_blocks: told.watch_blocks,
            follow_from: told.follow_from_block,
            vault: told.vault_address.map(|address| chain::VaultOptions {
                address,
                min_payout: told.payment(told.min_payout.as_ref()).map(ciro_domain::Price),
                payout_interval_secs: told.payout_interval_secs,
            }),
            timing: chain::Timing {
                idle: Duration::from_secs(told.idle_poll_secs),
                request: Duration::from_millis(told.request_timeout_ms),
                block_age: Some(Duration::from_secs(told.max_block_age_secs)).filter(|age| !age.is_zero()),
                ..chain::Timing::default()
            },
        }
    }

    fn chain_signer(&self, password: Option<String>) -> chain::Signer {
        let told = &self.blockchain;
        if let Some(key) = &told.insecure_dev_key {
            return chain::Signer::Plain(key.clone());
        }
        if !told.has_keystore() {
            return chain::Signer::None;
        }
        let file = &told.keystore_password_file;
        let password = match password {
            _ if !file.as_os_str().is_empty() => Some(chain::Password::File(file.clone())),
            given => given.map(|text| chain::Password::Given(Secret::new(text))),
        };
        chain::Signer::Keystore { file: told.keystore.clone(), password }
    }

    /// Multiaddrs of coordinators that workers are given.
    pub fn coordinator_addresses(&self, own: &[String]) -> Vec<String> {
        let members = &self.cluster.initial_members;
        if members.is_empty() { self.advertised_addresses(own) } else { members.clone() }
    }

    /// Addresses at which other nodes reach this one: the configured external addresses, else the listen addresses.
    fn advertised_addresses(&self, own: &[String]) -> Vec<String> {
        let external = &self.network.external_addresses;
        let id = own.first().and_then(|address| address.rsplit_once("/p2p/")).map(|(_, id)| id);
        match id {
            Some(id) if !external.is_empty() => external.iter().map(|address| format!("{address}/p2p/{id}")).collect(),
            _ => own.to_vec(),
        }
    }

    /// The URL of this node for browsers. `bound`: the API's address, with the port that it has got.
    pub fn api_url(&self, bound: std::net::SocketAddr) -> Option<String> {
        let is_plain = self.api.plain_http == api::PlainHttp::All || bound.ip().is_loopback();
        match self.api.public_url.trim_end_matches('/') {
            "" if bound.ip().is_unspecified() => None,
            "" => Some(format!("{}://{bound}", if is_plain { "http" } else { "https" })),
            url => Some(url.to_owned()),
        }
    }

    pub fn api_limits(&self) -> api::Limits {
        api::Limits {
            connections: self.api.max_connections,
            header_timeout: Duration::from_secs(self.api.idle_timeout_secs),
            // The leader takes the submissions of all nodes, and writes of its own.
            submissions: self.cluster.max_inflight / 4,
            body_bytes: self.api.max_body_bytes,
            batch_bytes: self.api.max_batch_body_bytes,
            batch_items: self.api.max_batch_items,
            submission_limits: self.submission_limits(),
            access: api::AccessOptions {
                rate_without_token: self.api.rate_without_token,
                cut_off: (self.api.cut_off_secs > 0).then(|| Duration::from_secs(self.api.cut_off_secs)),
                trust_local: self.api.trust_local,
                model_origins: self.api.model_origins.clone(),
                plain_http: self.api.plain_http,
                client_certificates: !self.api.tls_client_ca_file.as_os_str().is_empty(),
                trusted_proxies: self.api.trusted_proxies.iter().filter_map(|text| api::parse_network(text)).collect(),
            },
            ..api::Limits::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Environment, Sources};

    #[test]
    fn the_configured_external_address_is_announced() {
        let own = ["/ip4/10.0.0.1/tcp/4001/p2p/12D3KooWx".to_owned()];
        let config = |external: &str| {
            let flags = vec![("network.external_addresses".to_owned(), external.to_owned())];
            Config::load(&Sources { flags, ..Sources::default() }).unwrap().0
        };
        let forwarded = config("/ip4/203.0.113.7/tcp/9,/dns4/node.example/tcp/9");
        let told = ["/ip4/203.0.113.7/tcp/9/p2p/12D3KooWx", "/dns4/node.example/tcp/9/p2p/12D3KooWx"];
        assert_eq!(forwarded.coordinator_addresses(&own), told);
        assert_eq!(forwarded.consensus_options(&own, None, None).initial_members, told[..1]);
        assert_eq!(config("").coordinator_addresses(&own), own);
    }

    #[test]
    fn kafka_options_follow_the_configuration_and_hide_secrets() {
        let id = ciro_domain::PeerId([7; 32]);
        assert_eq!(Config::defaults(Environment::Production).kafka_options(id), None);
        let set = [
            ("kafka.enabled", "true"),
            ("kafka.bootstrap_servers", "a:1,b:2"),
            ("kafka.security_protocol", "sasl_plaintext"),
            ("kafka.sasl_mechanism", "PLAIN"),
            ("kafka.sasl_username", "hunter5"),
            ("kafka.sasl_password", "hunter6"),
        ];
        let flags = set.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        let mut config = Config::defaults(Environment::Development);
        if cfg!(feature = "kafka") {
            config = Config::load(&Sources { flags, ..Sources::default() }).unwrap().0;
            let options = config.kafka_options(id).unwrap();
            assert_eq!(options.bootstrap_servers, ["a:1", "b:2"]);
            assert_eq!(options.transactional_id(), "ciro-development.publish");
            assert_eq!(options.security.password, Some(kafka::Secret::new("hunter6")));
            assert!(!format!("{options:?}").contains("hunter"), "{options:?}");
        }
        assert_eq!(config.kafka.topics().dead_letters(), "ciro.jobs.dlq");
    }

    #[test]
    fn tests_use_the_limits_of_a_default_node() {
        let configured = Config::defaults(Environment::Production).api_limits();
        let usual = api::Limits { access: configured.access.clone(), ..api::Limits::default() };
        assert_eq!(format!("{configured:?}"), format!("{usual:?}"));
    }
}
