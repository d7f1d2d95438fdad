//! The section `[price]`.

use std::collections::BTreeMap;

use ciro_base::text_input;
use ciro_domain::Price;
use ciro_domain::money::currency;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Prices {
    pub default: Amount,
    pub per_gpu_hour: Amount,
    pub per_cpu_hour: Amount,
    pub per_memory_gb_hour: Amount,
    pub charge_time_used: bool,
    pub per_second: Amount,
    pub per_gb: Amount,
    pub least: Amount,
    pub busy_percent: u32,
    pub assumed_secs: u32,
    pub only_settled: bool,
    pub accept_credit: bool,
    pub by_type: BTreeMap<String, Amount>,
}

impl Default for Prices {
    fn default() -> Self {
        Self {
            default: Amount::default(),
            per_gpu_hour: Amount::default(),
            per_cpu_hour: Amount::default(),
            per_memory_gb_hour: Amount::default(),
            charge_time_used: true,
            per_second: Amount::default(),
            per_gb: Amount::default(),
            least: Amount::default(),
            busy_percent: 0,
            assumed_secs: 10,
            only_settled: false,
            accept_credit: false,
            by_type: BTreeMap::new(),
        }
    }
}

/// An amount, written as a string or, if it is a small integer, as a number.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Amount(pub currency::Amount);

impl Serialize for Amount {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for Amount {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        #[serde(untagged, expecting = "expected an amount: digits in quotes, like \"1000\", or \"0.5 STRK\"")]
        enum Written {
            Number(u64),
            Text(String),
        }
        match Written::deserialize(deserializer)? {
            Written::Number(amount) => Ok(Self(currency::Amount::Units(Price(amount.into())))),
            Written::Text(text) => text_input::bare(&text).parse().map(Self).map_err(serde::de::Error::custom),
        }
    }
}
