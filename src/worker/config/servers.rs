//! The keys of a server with OpenAI's API.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::prices::Amount;

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ModelServer {
    pub url: String,
    /// The number of requests that the server can batch.
    #[serde(default = "one")]
    pub parallel: u32,
    /// Empty: all that the server lists.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub models: Vec<String>,
    /// Sent with every request. The values may be secret.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub headers: BTreeMap<String, String>,
    /// Public names, each with the server's name of its model.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub names: BTreeMap<String, String>,
    /// By any name of a model, or `*` for all others. If there are any, a model without one is not offered.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub prices: BTreeMap<String, ModelPrices>,
    /// Whether a request may make the server download from private addresses.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_private_urls: bool,
    /// Fields of requests that pass, although the worker would remove or refuse them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub allow_fields: Vec<String>,
    /// Whether the server's `/health` is left alone, because it costs time or money.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub skip_health: bool,
}

/// The prices of a million tokens.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ModelPrices {
    pub input: Amount,
    pub output: Amount,
}

fn one() -> u32 {
    1
}
