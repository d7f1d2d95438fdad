//! Validation across several keys: combinations that can not work, and those that work but are probably not intended.

use std::collections::BTreeSet;

use super::Origin;
use super::layers::Layered;
use super::schema::keys;
use super::{Config, access_keys, backup, callbacks, chain, jobs, kafka, membership, rule};

/// With a lower value, a worker can count as offline after a single late heartbeat, or because it sends heartbeats at
/// the longest permitted interval.
const TWO_HEARTBEATS_MS: u64 = 2_500;

/// Combinations that can not work.
pub(super) fn problems(config: &Config, layered: &Layered) -> Vec<String> {
    let mut problems = vec![];
    let mut refuse = |path: &str, reason: String| {
        problems.push(format!("{}: {path}: {reason}", layered.origin(path)));
    };
    ports(config, &mut refuse);
    timing(config, &mut refuse);
    members(config, &mut refuse);
    membership::problems(config, &mut refuse);
    access_keys::problems(config, &mut refuse);
    discovery(config, layered, &mut refuse);
    chain::problems(config, &mut refuse);
    kafka::problems(config, &mut refuse);
    callbacks::problems(config, &mut refuse);
    backup::problems(config, &mut refuse);
    super::files::problems(config, &mut refuse);
    problems
}

fn ports(config: &Config, refuse: &mut impl FnMut(&str, String)) {
    let (api, p2p) = (config.api.bind.port(), config.network.p2p_port);
    if !config.environment.is_local() {
        let any = "port 0 (any free port) is only for development and test, because others must know the port";
        if api == 0 {
            refuse("api.bind", any.to_owned());
        }
        if p2p == 0 {
            refuse("network.p2p_port", any.to_owned());
        }
    }
    if config.api.max_body_bytes < config.api.max_payload_bytes * 4 / 3 + 1_024 {
        refuse(
            "api.max_body_bytes",
            "is too small for a payload of api.max_payload_bytes in base64; set at least 4/3 of it plus 1024"
                .to_owned(),
        );
    }
}

fn timing(config: &Config, refuse: &mut impl FnMut(&str, String)) {
    let cluster = &config.cluster;
    if cluster.election_min_ms < cluster.heartbeat_ms * 2 {
        refuse(
            "cluster.election_min_ms",
            format!(
                "is {}, but heartbeats are sent every {} ms, so one late heartbeat would cause an election; set at \
                 least twice cluster.heartbeat_ms",
                cluster.election_min_ms, cluster.heartbeat_ms
            ),
        );
    }
    if cluster.election_max_ms <= cluster.election_min_ms {
        refuse(
            "cluster.election_max_ms",
            format!("must be greater than election_min_ms ({})", cluster.election_min_ms),
        );
    }
    if config.scheduler.lease_secs * 1_000 <= config.scheduler.offline_after_ms {
        refuse(
            "scheduler.lease_secs",
            format!("must be longer than scheduler.offline_after_ms ({} ms)", config.scheduler.offline_after_ms),
        );
    }
}

fn members(config: &Config, refuse: &mut impl FnMut(&str, String)) {
    if !config.cluster.join.is_empty() && !config.cluster.initial_members.is_empty() {
        refuse(
            "cluster.join",
            "cannot be combined with cluster.initial_members: a node either joins a running cluster or forms a new \
             one"
            .to_owned(),
        );
    }
    let mut seen = BTreeSet::new();
    for member in &config.cluster.initial_members {
        if let Some(peer) = rule::peer_of(member)
            && !seen.insert(peer)
        {
            refuse("cluster.initial_members", format!("{peer} occurs twice; give one address for each member"));
        }
    }
}

fn discovery(config: &Config, layered: &Layered, refuse: &mut impl FnMut(&str, String)) {
    // mdns_enabled is already off here if discovery is off, so this checks the original setting.
    let wanted = layered.value("network.mdns_enabled") == Some(&true.into());
    if !wanted || layered.origin("network.mdns_enabled") == Origin::Default {
        return;
    }
    if !config.environment.is_local() {
        refuse(
            "network.mdns_enabled",
            format!(
                "is only for development and test; set network.bootstrap_peers instead. If the file was made for \
                 development, replace it: ciro-coordinator generate-config {} PATH",
                config.environment
            ),
        );
    } else if !config.network.discovery_enabled {
        refuse("network.mdns_enabled", "needs network.discovery_enabled = true".to_owned());
    }
}

/// The sections that somebody has filled in, and probably forgot to enable.
pub(super) fn not_enabled(config: &Config, layered: &Layered) -> Vec<&'static str> {
    let is_filled = |section: &str| {
        let is_switched_off = layered.origin(&format!("{section}.enabled")) != Origin::Default;
        let mut set = keys().filter(|key| key.section() == section && layered.origin(key.path) != Origin::Default);
        set.any(|key| !is_switched_off || layered.value(key.path) != Some(&key.default_in(config.environment)))
    };
    let sections = [("kafka", config.kafka.enabled), ("blockchain", config.blockchain.enabled)];
    sections.into_iter().filter(|(name, is_enabled)| !is_enabled && is_filled(name)).map(|(name, _)| name).collect()
}

/// Valid settings that are probably not intended.
pub(super) fn warnings(config: &Config) -> Vec<String> {
    let mut warnings = vec![];
    // Other clusters may be older than their key `cluster.tokens`.
    let began_closed = config.cluster.closed && config.cluster.tokens == super::Tokens::Required;
    if !config.api.bind.ip().is_loopback() && !began_closed {
        warnings.push(format!(
            "the API on {} is reachable from other machines: as long as the cluster requires no tokens, everybody who \
             reaches it can submit and cancel jobs; see docs/guides/access.md",
            config.api.bind
        ));
    }
    if config.shares_port_with_api() {
        warnings.push(format!(
            "network.p2p_port is {0}, like the port of api.bind, so the mesh uses only UDP there. Workers and nodes \
             cannot find this node by its host name: give them /ip4/ADDRESS/udp/{0}/quic-v1/p2p/ID, or choose another port",
            config.network.p2p_port
        ));
    }
    warnings.extend(config.not_enabled.iter().map(|section| ciro_api::not_enabled_warning(section)));
    if config.cluster.secret.as_ref().is_some_and(|secret| secret.expose().trim().contains(['\n', '"', '\''])) {
        let differs = "cluster.secret has quotes or several lines, and all of it counts. Of cluster.secret_file only the \
                       first line does, so other nodes may have another secret";
        warnings.push(differs.to_owned());
    }
    if !config.network.gossip_enabled {
        warnings
            .push("network.gossip_enabled is false: while this node is the leader, no jobs are assigned".to_owned());
    }
    if config.scheduler.offline_after_ms < TWO_HEARTBEATS_MS {
        warnings.push(format!(
            "scheduler.offline_after_ms is {}, but workers can have a heartbeat interval of 2 s, so one late heartbeat \
             can cost a worker its jobs; set at least {TWO_HEARTBEATS_MS}",
            config.scheduler.offline_after_ms
        ));
    }
    if config.history.read_url.is_some() && config.database_url.is_none() {
        warnings.push("history.read_url has no effect without database_url".to_owned());
    }
    warnings.extend(chain::warnings(config));
    warnings.extend(kafka::warnings(config));
    warnings.extend(callbacks::warnings(config));
    warnings.extend(jobs::warnings(config));
    warnings
}
