//! The sections `[metrics]` and `[graphite]`: their keys and values.

use serde::Deserialize;

use super::key::{self, Const, EMPTY, Key, OFF, always, flag, integer, word};
use super::{Environment, rule};

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Metrics {
    pub enabled: bool,
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Graphite {
    /// Empty if nothing is sent.
    pub address: String,
    pub prefix: String,
    pub every_secs: u64,
    pub tags: bool,
}

pub(super) const ENABLED: Key = flag(
    "metrics.enabled",
    key::Default::By(|environment| Const::Bool(environment != Environment::Development)),
    "If false, /metrics has only the node's state, but no counters and histograms of what the node did.",
);

pub(super) const GRAPHITE_ADDRESS: Key = word(
    "graphite.address",
    rule::graphite_address,
    EMPTY,
    "Graphite, or a relay in front of it, as \"host:port\": the port for plaintext over TCP, usually 2003. Empty: \
     nothing is sent.",
);

pub(super) const GRAPHITE_PREFIX: Key = word(
    "graphite.prefix",
    rule::graphite_prefix,
    always(Const::Text("ciro")),
    "Start of all names. May have several parts, with dots between them.",
);

pub(super) const GRAPHITE_EVERY_SECS: Key = integer(
    "graphite.every_secs",
    1,
    3_600,
    10,
    "Interval between two values. Set the shortest interval that Graphite stores.",
);

pub(super) const GRAPHITE_TAGS: Key =
    flag("graphite.tags", OFF, "Send labels as tags, for Graphite 1.1 or newer, instead of as parts of the name.");

#[cfg(test)]
mod tests {
    use crate::{Config, Environment, Sources};

    fn load(key: &str, value: &str) -> Result<Config, String> {
        let flags = vec![(key.to_owned(), value.to_owned())];
        let loaded = Config::load(&Sources { flags, ..Sources::default() });
        loaded.map(|(config, _)| config).map_err(|error| error.to_string())
    }

    #[test]
    fn nothing_is_sent_to_graphite_by_default() {
        for environment in Environment::ALL {
            let graphite = Config::defaults(environment).graphite;
            assert_eq!((graphite.address.as_str(), graphite.prefix.as_str()), ("", "ciro"), "{environment}");
            assert_eq!((graphite.every_secs, graphite.tags), (10, false), "{environment}");
        }
    }

    #[test]
    fn graphite_needs_a_port_and_a_prefix_that_it_takes() {
        assert!(load("graphite.address", "relay.example:2003").is_ok());
        for address in ["relay.example", "relay.example:0", "tcp://relay.example:2003"] {
            let refused = load("graphite.address", address).unwrap_err();
            assert!(refused.contains("expected host:port"), "{refused}");
        }
        assert_eq!(load("graphite.prefix", "company.ciro").unwrap().graphite.prefix, "company.ciro");
        for prefix in ["", "ciro.", "a b", "a;b"] {
            assert!(load("graphite.prefix", prefix).unwrap_err().contains("expected letters"), "{prefix:?}");
        }
    }
}
