//! All keys with their names, kinds, meanings and defaults.

use super::defaults::{data_dir, log_level, network_name};
use super::key::{Const, Default, EMPTY, Key, Kind, OFF, ON, always, flag, hidden, integer, list, word};
use super::rule;
use super::{
    Environment, access_keys, blockchain_keys, files, history, membership, metrics, reputation, retention, traces,
};

/// Sections in the order of the generated file.
pub(super) const SECTIONS: &[(&str, &str)] = &[
    ("node", "Files of this node."),
    ("api", "The HTTP API."),
    ("network", "The peer-to-peer network. Raft, gossip and workers share one port."),
    ("cluster", "Raft: members, elections, log and snapshots."),
    ("scheduler", "How the leader assigns jobs to workers."),
    ("blockchain", "Settlement of jobs by the Job Manager contract on Starknet; see docs/guides/settlement.md."),
    ("kafka", "Jobs from Kafka, results to Kafka; see docs/guides/kafka.md."),
    ("callbacks", "HTTP callbacks when jobs end; see docs/guides/callbacks.md."),
    (
        "jobs",
        "How long finished jobs are kept; see docs/operations/disks.md. The leader's values count: set the same \
         on all nodes.",
    ),
    (
        "reputation",
        "Change of a worker's reputation (0 to 1000) by event. The leader's values count: set the same on all nodes.",
    ),
    (
        "files",
        "Uploads and large outputs; see docs/guides/files.md. The leader's limits count: set the same on all nodes.",
    ),
    ("backup", "Scheduled backups; see docs/operations/backup.md."),
    ("logging", "Logs go to standard error. The variable RUST_LOG wins over logging.level."),
    ("metrics", "Metrics on /metrics; see docs/reference/metrics.md."),
    ("graphite", "Sends the metrics to Graphite; see docs/operations/monitoring.md."),
    ("traces", "Sends traces of jobs by OTLP; see docs/operations/monitoring.md."),
    ("history", "The history of jobs in database_url; see docs/guides/history.md. Set the same on all nodes."),
];

pub(super) fn find(path: &str) -> Option<&'static Key> {
    keys().find(|key| key.path == path)
}

/// All keys, in the order of the generated file.
pub(super) fn keys() -> impl Iterator<Item = &'static Key> + Clone {
    KEYS.iter().chain(files::KEYS).chain(traces::KEYS).chain(history::KEYS)
}

const KEYS: &[Key] = &[
    word(
        "environment",
        rule::environment,
        Default::By(|environment| Const::Text(environment.as_str())),
        "development, staging, production or test. Chooses the defaults of all other keys.",
    ),
    history::DATABASE_URL,
    // node
    word(
        "node.data_dir",
        rule::needed_path,
        Default::By(data_dir),
        "Directory for the key, the log, snapshots and finished jobs. Each node needs its own.",
    ),
    word(
        "node.key_file",
        rule::path,
        EMPTY,
        "The node's identity, an ed25519 key. Created at the first start. Empty: node.key in data_dir.",
    ),
    access_keys::ADMIN_SOCKET,
    // api
    word(
        "api.bind",
        rule::socket_address,
        Default::By(|environment| {
            Const::Text(if environment == Environment::Test { "127.0.0.1:0" } else { "127.0.0.1:8080" })
        }),
        "Address and port. As long as the cluster requires no tokens, everybody who can connect may use the API: keep \
         it on loopback. Port 0 (development and test only): any free port.",
    ),
    integer("api.max_connections", 1, 100_000, 2_048, "Maximum number of client connections. Others get status 429."),
    integer(
        "api.idle_timeout_secs",
        5,
        7_200,
        75,
        "Time after which an idle connection is closed. It must be longer than that of a load balancer in front.",
    ),
    integer(
        "api.max_payload_bytes",
        1,
        // The payload is sent to a worker in a message of at most 1 MiB, which also has other fields.
        1_000 << 10,
        256 << 10,
        "Largest payload of a job, in bytes after base64 decoding. Larger inputs are given by reference.",
    ),
    integer(
        "api.max_body_bytes",
        1_024,
        64 << 20,
        1 << 20,
        "Largest request body, except for POST /jobs/batch, bytes.",
    ),
    integer("api.max_batch_body_bytes", 1_024, 1 << 30, 64 << 20, "Largest body of POST /jobs/batch in bytes."),
    integer("api.max_batch_items", 1, 10_000, 10_000, "Maximum number of jobs in one POST /jobs/batch."),
    flag(
        "api.lease_reads",
        OFF,
        "Serve ?consistency=lease reads, which rely on clocks; see docs/internals/consistency.md. On all nodes or \
         none. With it a crashed leader is replaced only after 1.5 s.",
    ),
    access_keys::RATE_WITHOUT_TOKEN,
    access_keys::CUT_OFF_SECS,
    access_keys::TLS_CERTIFICATE_FILE,
    access_keys::TLS_KEY_FILE,
    access_keys::TLS_CLIENT_CA_FILE,
    access_keys::PLAIN_HTTP,
    access_keys::TRUSTED_PROXIES,
    access_keys::TRUST_LOCAL,
    access_keys::PUBLIC_URL,
    access_keys::MODEL_ORIGINS,
    access_keys::MODEL_DRAIN_SECS,
    // network
    word("network.name", rule::network_name, Default::By(network_name), "Peers with another network name are refused."),
    Key {
        path: "network.p2p_port",
        kind: Kind::Integer { min: 0, max: 65_535 },
        default: Default::By(|environment| Const::Integer(if environment == Environment::Test { 0 } else { 4_001 })),
        secret: false,
        doc: "TCP and UDP (QUIC) port. If api.bind has the same port, the mesh uses only UDP. \
              0 (development and test only): any free port.",
    },
    word(
        "network.listen_address",
        rule::ip_address,
        Default::By(|environment| Const::Text(if environment.is_local() { "127.0.0.1" } else { "0.0.0.0" })),
        "IP address of the interface to listen on. 0.0.0.0 and :: both stand for all of IPv4 and IPv6.",
    ),
    flag("network.discovery_enabled", ON, "Find further peers through known ones (Kademlia)."),
    flag("network.gossip_enabled", ON, "Exchange announcements and bids. A leader without gossip awards no jobs."),
    flag(
        "network.mdns_enabled",
        Default::By(|environment| Const::Bool(environment == Environment::Development)),
        "Find peers on the local network. Development and test only. Needs network.discovery_enabled.",
    ),
    list(
        "network.bootstrap_peers",
        rule::peer_multiaddr,
        &[],
        "Peers to connect to first: multiaddrs with /p2p/, such as \"/ip4/10.0.0.2/tcp/4001/p2p/12D3KooW…\".",
    ),
    list(
        "network.persistent_peers",
        rule::peer_multiaddr,
        &[],
        "Peers to stay connected to: dialled at the start and after every disconnect.",
    ),
    list(
        "network.external_addresses",
        rule::multiaddr,
        &[],
        "Addresses that others should use for this node, for instance behind a port forward: multiaddrs without \
         /p2p/. Empty: those that it listens on, and the public IP address that other members see.",
    ),
    integer("network.max_connections", 8, 100_000, 12_000, "Maximum number of connected peers, including workers."),
    // cluster
    access_keys::TOKENS,
    access_keys::CLOSED,
    access_keys::WORKER_SECRET_FILE,
    membership::PEERS,
    membership::EXPECT,
    membership::SECRET,
    membership::SECRET_FILE,
    membership::INITIAL_MEMBERS,
    membership::JOIN,
    membership::INVITATION,
    membership::INVITATION_FILE,
    membership::AUTOPILOT,
    membership::AUTOPILOT_AFTER_SECS,
    integer("cluster.heartbeat_ms", 10, 10_000, 100, "Interval of the leader's heartbeats."),
    membership::ELECTION_MIN_MS,
    membership::ELECTION_MAX_MS,
    integer("cluster.snapshot_every_entries", 100, 10_000_000, 20_000, "Log entries between two snapshots."),
    integer("cluster.snapshot_every_mb", 1, 4_096, 64, "Log size between two snapshots, MiB."),
    integer(
        "cluster.snapshot_max_mb_per_sec",
        1,
        10_000,
        64,
        "Bandwidth for sending and fetching snapshots, MiB per second. Members catch up faster with more, but \
         other traffic slows down.",
    ),
    integer(
        "cluster.keep_entries",
        0,
        10_000_000,
        2_000,
        "Log entries kept behind a snapshot, so that slow followers need no snapshot.",
    ),
    integer(
        "cluster.max_inflight",
        16,
        1_000_000,
        20_000,
        "Maximum number of writes in progress. More get status 429.",
    ),
    integer(
        "cluster.min_free_disk_mb",
        1,
        1 << 20,
        256,
        "With less free disk space than this, in MiB, new jobs are refused. Other writes are accepted.",
    ),
    integer(
        "cluster.slow_disk_ms",
        0,
        600_000,
        1_000,
        "A leader whose disk syncs take longer than this (p99) hands leadership over. 0: never.",
    ),
    integer("cluster.slow_disk_for_secs", 1, 3_600, 10, "How long syncs must be slow before the hand-over."),
    integer(
        "cluster.clock_settle_secs",
        0,
        3_600,
        60,
        "How long a clock that has jumped ahead is doubted. After a stop of more than a day, writes wait this long.",
    ),
    // scheduler
    integer("scheduler.tick_ms", 5, 5_000, 50, "Interval at which the leader looks for open jobs."),
    integer("scheduler.window_ms", 10, 60_000, 200, "How long the leader collects the bids of near workers."),
    integer("scheduler.lease_secs", 2, 86_400, 60, "A worker that does not renew its lease in time loses the job."),
    integer(
        "scheduler.offline_after_ms",
        500,
        600_000,
        4_000,
        "A worker without heartbeats for this long is offline. Its jobs go to others after their grace.",
    ),
    integer(
        "scheduler.preempt_after_secs",
        0,
        86_400,
        600,
        "A preemptible job runs at least this long in each attempt.",
    ),
    integer("scheduler.max_open_per_announcement", 1, 512, 512, "Maximum number of jobs in one announcement."),
    // blockchain
    blockchain_keys::ENABLED,
    blockchain_keys::RPC_URL,
    blockchain_keys::RPC_URLS,
    blockchain_keys::CHAIN_ID,
    blockchain_keys::JOB_MANAGER_ADDRESS,
    blockchain_keys::GENERATION,
    blockchain_keys::ACCOUNT_ADDRESS,
    blockchain_keys::KEYSTORE,
    blockchain_keys::KEYSTORE_PASSWORD_FILE,
    blockchain_keys::INSECURE_DEV_KEY,
    blockchain_keys::SETTLEMENT,
    blockchain_keys::CONFIRMATION,
    blockchain_keys::DEFAULT_MAX_PRICE,
    blockchain_keys::MAX_ESCROW,
    blockchain_keys::TOKEN_DECIMALS,
    blockchain_keys::CHARGE_CLIENTS,
    blockchain_keys::ACCEPT_CONTRACT_JOBS,
    blockchain_keys::MIN_CONTRACT_JOB_PAYMENT,
    blockchain_keys::VAULT_ADDRESS,
    blockchain_keys::MIN_PAYOUT,
    blockchain_keys::PAYOUT_INTERVAL_SECS,
    blockchain_keys::BATCH_CALLS,
    blockchain_keys::BATCH_WAIT_MS,
    blockchain_keys::MAX_FEE,
    blockchain_keys::MAX_SPEND_PER_HOUR,
    blockchain_keys::TIP,
    blockchain_keys::REPLACE_AFTER_SECS,
    blockchain_keys::WATCH_BLOCKS,
    blockchain_keys::FOLLOW_FROM_BLOCK,
    blockchain_keys::IDLE_POLL_SECS,
    blockchain_keys::MAX_BLOCK_AGE_SECS,
    blockchain_keys::REQUEST_TIMEOUT_MS,
    // kafka
    flag("kafka.enabled", OFF, "The leader reads jobs from Kafka and publishes results there. On all nodes or none."),
    list("kafka.bootstrap_servers", rule::host_port, &["localhost:9092"], "One or more brokers, as \"host:port\"."),
    word(
        "kafka.mode",
        rule::kafka_mode,
        always(Const::Text("external")),
        "embedded: the broker is `ciro-coordinator dev-broker`, which stores nothing. external: Apache Kafka.",
    ),
    word(
        "kafka.delivery",
        rule::kafka_delivery,
        always(Const::Text("at_least_once")),
        "at_least_once: consumers may see an event again after a change of leader, with the same ce_id. \
         exactly_once: consumers with isolation.level=read_committed see it once; needs brokers with \
         transactions.",
    ),
    word(
        "kafka.job_topic",
        rule::topic,
        always(Const::Text("ciro.jobs")),
        "Topic that jobs are read from. Records that are not valid jobs go to the topic with this name and .dlq.",
    ),
    word("kafka.worker_topic", rule::topic, always(Const::Text("ciro.workers")), "Topic for events of workers."),
    word("kafka.result_topic", rule::topic, always(Const::Text("ciro.results")), "Topic for results of jobs."),
    flag(
        "kafka.create_topics",
        Default::By(|environment| Const::Bool(environment.is_local())),
        "Create missing topics, with 4 partitions (dead letters: 1) and the broker's default replication.",
    ),
    word(
        "kafka.intake_from",
        rule::kafka_start,
        always(Const::Text("earliest")),
        "Where to start in a partition that was never read: earliest or latest.",
    ),
    integer(
        "kafka.max_in_flight_jobs",
        1,
        1_000_000,
        10_000,
        "Reading pauses when this many jobs from Kafka are unfinished, and resumes at half of it.",
    ),
    integer(
        "kafka.batch_records",
        1,
        10_000,
        500,
        "Most Kafka records in one log entry; higher values than 8192 count as 8192.",
    ),
    integer(
        "kafka.batch_bytes",
        1_024,
        4 << 20,
        1 << 20,
        "Most bytes of these records together; higher values than 1 MiB count as 1 MiB. A single record may be larger.",
    ),
    word(
        "kafka.security_protocol",
        rule::kafka_protocol,
        always(Const::Text("plaintext")),
        "plaintext, ssl, sasl_plaintext or sasl_ssl. ssl and sasl_ssl need a build with the feature kafka-tls.",
    ),
    word(
        "kafka.sasl_mechanism",
        rule::sasl_mechanism,
        EMPTY,
        "PLAIN, SCRAM-SHA-256 or SCRAM-SHA-512. SCRAM needs a build with the feature kafka-tls. Empty: no SASL.",
    ),
    hidden(word("kafka.sasl_username", rule::any, EMPTY, "User name for SASL.")),
    hidden(word(
        "kafka.sasl_password",
        rule::any,
        EMPTY,
        "Password for SASL. Do not write it into the file: set CIRO__KAFKA__SASL_PASSWORD.",
    )),
    word(
        "kafka.ssl_ca_file",
        rule::path,
        EMPTY,
        "PEM file of the brokers' certificate authorities. Empty: the system's.",
    ),
    word(
        "kafka.ssl_certificate_file",
        rule::path,
        EMPTY,
        "PEM file with this node's certificate, if brokers ask for it.",
    ),
    word("kafka.ssl_key_file", rule::path, EMPTY, "PEM file with the key of that certificate."),
    // callbacks
    flag(
        "callbacks.enabled",
        ON,
        "The leader sends callbacks. If false, jobs with a callback_url are refused, and waiting callbacks are kept. \
         On all nodes or none.",
    ),
    flag(
        "callbacks.allow_private",
        Default::By(|environment| Const::Bool(environment.is_local())),
        "Also post to loopback, link-local and private addresses. Clients choose the URL, so this lets them reach \
         services in your network.",
    ),
    integer("callbacks.max_age_secs", 1, 604_800, 3_600, "Undelivered callbacks are given up after this time."),
    integer(
        "callbacks.timeout_secs",
        1,
        30,
        10,
        "Time limit for one request to a receiver. The first request of a new leader to each receiver gets at most 2 s.",
    ),
    hidden(word(
        "callbacks.secret",
        rule::callback_secret,
        EMPTY,
        "Key of the HMAC signature by which receivers recognise this cluster, at least 16 characters. The same on \
         all nodes. Empty: no signature. Do not write it into the file: set CIRO__CALLBACKS__SECRET, or use \
         secret_file.",
    )),
    word(
        "callbacks.secret_file",
        rule::path,
        EMPTY,
        "File with the secret in its first line. Only the node's user and group should be able to read it.",
    ),
    word(
        "callbacks.ca_file",
        rule::path,
        EMPTY,
        "PEM file of further certificate authorities for receivers, in addition to those that Mozilla trusts.",
    ),
    // jobs, reputation, backup
    retention::HOT,
    retention::RETENTION_SECS,
    retention::RETENTION_COUNT,
    retention::RETENTION_MB,
    reputation::COMPLETED,
    reputation::LATE,
    reputation::FAILED_BY_WORKER,
    reputation::FAILED_BY_JOB,
    reputation::LOST,
    reputation::TIMED_OUT,
    reputation::DECLINED,
    reputation::WRONG_RESULT,
    retention::BACKUP_DIRECTORY,
    retention::BACKUP_EVERY_SECS,
    retention::BACKUP_KEEP,
    retention::BACKUP_MAX_MB_PER_SEC,
    // logging
    word(
        "logging.level",
        rule::log_level,
        Default::By(log_level),
        "error, warn, info, debug or trace, or directives such as \"info,ciro::mesh=debug\".",
    ),
    word(
        "logging.format",
        rule::log_format,
        Default::By(|environment| Const::Text(if environment.is_local() { "text" } else { "json" })),
        "text or json.",
    ),
    // metrics, graphite
    metrics::ENABLED,
    metrics::GRAPHITE_ADDRESS,
    metrics::GRAPHITE_PREFIX,
    metrics::GRAPHITE_EVERY_SECS,
    metrics::GRAPHITE_TAGS,
];
