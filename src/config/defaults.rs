//! Defaults that depend on the environment.

use super::Environment;
use super::key::Const;

pub(super) fn data_dir(environment: Environment) -> Const {
    Const::Text(match environment {
        Environment::Development => "data/development",
        Environment::Test => "data/test",
        Environment::Staging | Environment::Production => "/var/lib/ciro-coordinator",
    })
}

pub(super) fn network_name(environment: Environment) -> Const {
    Const::Text(match environment {
        Environment::Development => "ciro-development",
        Environment::Staging => "ciro-staging",
        Environment::Production => "ciro",
        Environment::Test => "ciro-test",
    })
}

/// Public endpoints come and go, so operators must name one. Only a local devnet has a fixed address.
pub(super) fn rpc_url(environment: Environment) -> Const {
    Const::Text(if environment == Environment::Test { "http://127.0.0.1:5050" } else { "" })
}

pub(super) fn log_level(environment: Environment) -> Const {
    Const::Text(match environment {
        Environment::Development => "debug",
        Environment::Staging | Environment::Test => "info",
        Environment::Production => "warn",
    })
}
