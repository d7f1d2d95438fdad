//! The section `[blockchain]`: its values and which combinations are invalid.

use std::path::PathBuf;

use ciro_chain::ContractVersion;
use ciro_domain::Price;
use ciro_domain::basics::felt::Felt;
use ciro_domain::money::chain::{Confirmation, Policy};
use ciro_domain::money::currency::{Amount, Currency};
use serde::{Deserialize, Deserializer, de};

use super::{Config, Environment, Secret, unless_empty};

/// Maximum number of endpoints, including the first one.
const RPC_MAX: usize = 8;

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Blockchain {
    pub enabled: bool,
    #[serde(deserialize_with = "unless_empty")]
    pub rpc_url: Option<Secret>,
    pub rpc_urls: Vec<Secret>,
    #[serde(deserialize_with = "chain_id")]
    pub chain_id: Option<Felt>,
    #[serde(deserialize_with = "optional")]
    pub job_manager_address: Option<Felt>,
    pub generation: ContractVersion,
    #[serde(deserialize_with = "optional")]
    pub account_address: Option<Felt>,
    /// Empty if there is none, like `keystore_password_file`.
    pub keystore: PathBuf,
    pub keystore_password_file: PathBuf,
    #[serde(deserialize_with = "unless_empty")]
    pub insecure_dev_key: Option<Secret>,
    pub settlement: Settlement,
    pub confirmation: Confirmation,
    #[serde(deserialize_with = "optional")]
    pub default_max_price: Option<Amount>,
    #[serde(deserialize_with = "optional")]
    pub max_escrow: Option<Amount>,
    pub token_decimals: u32,
    pub charge_clients: bool,
    pub accept_contract_jobs: bool,
    #[serde(deserialize_with = "optional")]
    pub min_contract_job_payment: Option<Amount>,
    #[serde(deserialize_with = "optional")]
    pub vault_address: Option<Felt>,
    #[serde(deserialize_with = "optional")]
    pub min_payout: Option<Amount>,
    pub payout_interval_secs: u64,
    pub batch_calls: usize,
    pub batch_wait_ms: u64,
    #[serde(deserialize_with = "optional")]
    pub max_fee: Option<Amount>,
    #[serde(deserialize_with = "optional")]
    pub max_spend_per_hour: Option<Amount>,
    pub tip: u64,
    pub replace_after_secs: u64,
    pub watch_blocks: u64,
    #[serde(deserialize_with = "optional")]
    pub follow_from_block: Option<u64>,
    pub idle_poll_secs: u64,
    pub max_block_age_secs: u64,
    pub request_timeout_ms: u64,
}

/// How jobs are settled that do not choose it themselves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Settlement {
    None,
    SettleLater,
    RegisterBeforeDistribution,
}

impl Settlement {
    pub fn policy(self) -> Option<Policy> {
        match self {
            Self::None => None,
            Self::SettleLater => Some(Policy::SettleLater),
            Self::RegisterBeforeDistribution => Some(Policy::RegisterBeforeDistribution),
        }
    }
}

impl Blockchain {
    /// All endpoints without duplicates, the preferred one first.
    pub fn endpoints(&self) -> Vec<&Secret> {
        let mut endpoints: Vec<&Secret> = vec![];
        for url in self.rpc_url.iter().chain(&self.rpc_urls) {
            if !endpoints.contains(&url) {
                endpoints.push(url);
            }
        }
        endpoints
    }

    /// The payment token, if an amount of this section names it.
    pub fn assumed_currency(&self) -> Option<Currency> {
        let symbol = self.payments().into_iter().find_map(|(_, amount)| amount?.symbol())?;
        Currency::new(symbol, self.token_decimals)
    }

    /// An amount of this section in the payment token's smallest unit. Validation has refused those that have none.
    pub fn payment(&self, amount: Option<&Amount>) -> Option<u128> {
        Some(amount?.resolve(self.assumed_currency().as_ref()).ok()?.0)
    }

    /// As [`Self::payment`], for the fee token.
    pub fn fee(&self, amount: Option<&Amount>) -> Option<u128> {
        Some(amount?.resolve(Some(&Currency::strk())).ok()?.0)
    }

    pub fn default_max_price(&self) -> Option<Price> {
        self.payment(self.default_max_price.as_ref()).map(Price)
    }

    fn payments(&self) -> [(&'static str, Option<&Amount>); 4] {
        [
            ("blockchain.default_max_price", self.default_max_price.as_ref()),
            ("blockchain.max_escrow", self.max_escrow.as_ref()),
            ("blockchain.min_contract_job_payment", self.min_contract_job_payment.as_ref()),
            ("blockchain.min_payout", self.min_payout.as_ref()),
        ]
    }

    pub fn has_keystore(&self) -> bool {
        !self.keystore.as_os_str().is_empty()
    }
}

/// An empty text means that there is no value.
fn optional<'de, D, T>(deserializer: D) -> Result<Option<T>, D::Error>
where
    D: Deserializer<'de>,
    T: std::str::FromStr<Err: std::fmt::Display>,
{
    let text = String::deserialize(deserializer)?;
    (!text.is_empty()).then(|| text.parse().map_err(de::Error::custom)).transpose()
}

fn chain_id<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Felt>, D::Error> {
    let text = String::deserialize(deserializer)?;
    Ok(read_chain_id(&text))
}

/// Parses `SN_SEPOLIA` or `0x534e5f5345504f4c4941`.
pub(super) fn read_chain_id(text: &str) -> Option<Felt> {
    match text {
        "" => None,
        hex if hex.starts_with("0x") => hex.parse().ok(),
        name => Felt::short(name.as_bytes()),
    }
}

/// Combinations that can not work.
pub(super) fn problems(config: &Config, refuse: &mut impl FnMut(&str, String)) {
    let chain = &config.blockchain;
    if chain.endpoints().len() > RPC_MAX {
        refuse(
            "blockchain.rpc_urls",
            format!("has too many endpoints: at most {RPC_MAX} together with blockchain.rpc_url"),
        );
    }
    if chain.insecure_dev_key.is_some() && config.environment == Environment::Production {
        let reason = "is only for development; in production use an encrypted file, see blockchain.keystore";
        refuse("blockchain.insecure_dev_key", reason.to_owned());
    }
    if chain.insecure_dev_key.is_some() && chain.has_keystore() {
        refuse(
            "blockchain.insecure_dev_key",
            "cannot be combined with blockchain.keystore; set one of them".to_owned(),
        );
    }
    let fees = [
        ("blockchain.max_fee", chain.max_fee.as_ref()),
        ("blockchain.max_spend_per_hour", chain.max_spend_per_hour.as_ref()),
    ];
    check_amounts(&fees, Some(&Currency::strk()), refuse);
    check_amounts(&chain.payments(), chain.assumed_currency().as_ref(), refuse);
    if let (Some(price), Some(most)) = (chain.default_max_price(), chain.payment(chain.max_escrow.as_ref()))
        && price.0 > most
    {
        let reason =
            format!("is {price}, more than blockchain.max_escrow ({most}), so jobs with this price would be refused");
        refuse("blockchain.default_max_price", reason);
    }
    if chain.enabled {
        needed(config, refuse);
    }
}

fn check_amounts(
    amounts: &[(&str, Option<&Amount>)],
    currency: Option<&Currency>,
    refuse: &mut impl FnMut(&str, String),
) {
    for (key, amount) in amounts {
        if let Some(Err(problem)) = amount.map(|amount| amount.resolve(currency)) {
            refuse(key, problem);
        }
    }
}

/// Keys that are required if settlement is enabled.
fn needed(config: &Config, refuse: &mut impl FnMut(&str, String)) {
    let chain = &config.blockchain;
    if !cfg!(feature = "chain") {
        refuse("blockchain.enabled", "this build has no blockchain support; build with --features chain".to_owned());
    }
    let enabled = "but blockchain.enabled is true";
    if chain.endpoints().is_empty() {
        refuse("blockchain.rpc_url", format!("is empty, {enabled}; set it to a Starknet JSON-RPC endpoint"));
    }
    if chain.job_manager_address.is_none_or(|address| address == Felt::ZERO) {
        let deploy = "`ciro-coordinator blockchain deploy` creates one";
        refuse(
            "blockchain.job_manager_address",
            format!("is empty, {enabled}; set it to the contract's address ({deploy})"),
        );
    }
    if chain.account_address.is_none_or(|address| address == Felt::ZERO) {
        let new = "`ciro-coordinator blockchain account new` creates one";
        refuse("blockchain.account_address", format!("is empty, {enabled}; set it to the account that pays ({new})"));
    }
    if !chain.has_keystore() && chain.insecure_dev_key.is_none() {
        let hint = "set it to the file with the account's encrypted key; `ciro-coordinator blockchain account new` \
                    creates one";
        refuse("blockchain.keystore", format!("is empty, {enabled}; {hint}"));
    }
    if chain.chain_id.is_none() && !config.environment.is_local() {
        let hint = "set it to the expected chain, e.g. SN_MAIN or SN_SEPOLIA";
        refuse("blockchain.chain_id", format!("is empty, {enabled}; {hint}"));
    }
}

/// Valid settings that are probably not intended.
pub(super) fn warnings(config: &Config) -> Vec<String> {
    let chain = &config.blockchain;
    let mut warnings = vec![];
    if !chain.enabled {
        return warnings;
    }
    if chain.insecure_dev_key.is_some() && !config.environment.is_local() {
        warnings.push("blockchain.insecure_dev_key is an unencrypted key; use blockchain.keystore instead".to_owned());
    }
    if chain.max_fee.is_none() && !config.environment.is_local() {
        warnings.push("blockchain.max_fee is empty: the fee of a transaction is not limited".to_owned());
    }
    if chain.max_spend_per_hour.is_none() && !config.environment.is_local() {
        let who = if chain.accept_contract_jobs { "anybody who submits to the contract" } else { "every client" };
        warnings.push(format!("blockchain.max_spend_per_hour is empty: {who} can spend the account's STRK on gas"));
    }
    let plain = |url: &&&Secret| url.expose().starts_with("http://") && url.expose().contains('@');
    if chain.endpoints().iter().any(|url| plain(&url)) {
        warnings.push("blockchain.rpc_url has credentials but no TLS: they are sent unencrypted".to_owned());
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Sources;

    fn load(pairs: &[(&str, &str)]) -> Result<Config, String> {
        let flags = pairs.iter().map(|(key, value)| (format!("blockchain.{key}"), (*value).to_owned()));
        let flags = flags.map(|(key, value)| (key.replace("blockchain.environment", "environment"), value)).collect();
        match Config::load(&Sources { flags, ..Sources::default() }) {
            Ok((config, _)) => Ok(config),
            Err(error) => Err(error.to_string()),
        }
    }

    const WHOLE: [(&str, &str); 5] = [
        ("enabled", "true"),
        ("rpc_url", "http://127.0.0.1:5050"),
        ("job_manager_address", "0x1"),
        ("account_address", "0x2"),
        ("keystore", "key.json"),
    ];

    /// A complete section with one key changed.
    fn with(key: &'static str, value: &'static str) -> Vec<(&'static str, &'static str)> {
        let others = WHOLE.into_iter().filter(|(known, _)| *known != key);
        others.chain([(key, value)]).collect()
    }

    #[test]
    fn missing_keys_of_an_enabled_chain_are_refused_with_advice() {
        if !cfg!(feature = "chain") {
            assert!(load(&WHOLE).unwrap_err().contains("build with --features chain"));
            return;
        }
        assert!(load(&WHOLE).is_ok());
        for environment in ["development", "staging", "production"] {
            let forgotten = WHOLE.into_iter().filter(|(key, _)| *key != "rpc_url");
            let refused = load(&forgotten.chain([("environment", environment)]).collect::<Vec<_>>()).unwrap_err();
            assert!(refused.contains("blockchain.rpc_url: is empty"), "{environment}: {refused}");
        }
        let cases = [
            (with("rpc_url", ""), "blockchain.rpc_url: is empty, but blockchain.enabled is true; set it to a Starknet"),
            (with("job_manager_address", ""), "blockchain.job_manager_address: is empty"),
            (with("job_manager_address", "0x0"), "`ciro-coordinator blockchain deploy` creates one"),
            (with("account_address", ""), "`ciro-coordinator blockchain account new` creates one"),
            (with("keystore", ""), "blockchain.keystore: is empty"),
            (with("environment", "staging"), "blockchain.chain_id: is empty, but blockchain.enabled is true"),
            (with("insecure_dev_key", "0x5ec2e7"), "blockchain.keystore; set one of them"),
            (with("generation", "v2"), "expected auto, full or submission_only"),
            (with("confirmation", "soon"), "expected preconfirmed, accepted_l2 or accepted_l1"),
            (with("settlement", "now"), "expected none, settle_later or register_before_distribution"),
            (with("max_fee", "1e18"), "expected a whole number"),
            (with("batch_calls", "0"), "expected a whole number from 1 to"),
            (with("max_escrow", "-1"), "expected a whole number"),
            (with("charge_clients", "0x1"), "expected true or false"),
            (with("chain_id", "a name that is far longer than 31 bytes"), "expected a name like SN_SEPOLIA"),
        ];
        for (pairs, expected) in cases {
            let problems = load(&pairs).unwrap_err();
            assert!(problems.contains(expected), "{pairs:?} gave {problems:?}");
            assert!(!problems.contains("5ec2e7"), "{problems}");
        }
    }

    #[test]
    fn an_unencrypted_key_is_only_for_development() {
        let plain = [("insecure_dev_key", "0x5ec2e7"), ("keystore", "")];
        let config = load(&plain).unwrap();
        assert!(!format!("{config:?}").contains("5ec2e7"));
        let refused = load(&[("environment", "production"), plain[0]]).unwrap_err();
        assert!(
            refused.contains("blockchain.insecure_dev_key: is only for development") && !refused.contains("5ec2e7")
        );
    }

    #[test]
    fn values_are_parsed_and_duplicate_endpoints_removed() {
        let config = load(&[
            ("chain_id", "SN_SEPOLIA"),
            ("rpc_url", "http://a"),
            ("rpc_urls", "http://b,http://a"),
            ("max_fee", "340282366920938463463374607431768211455"),
            ("follow_from_block", "17"),
            ("default_max_price", "5"),
        ]);
        let chain = config.unwrap().blockchain;
        assert_eq!(chain.chain_id.unwrap().to_string(), "0x534e5f5345504f4c4941");
        assert_eq!(chain.endpoints().iter().map(|url| url.expose()).collect::<Vec<_>>(), ["http://a", "http://b"]);
        assert_eq!((chain.fee(chain.max_fee.as_ref()), chain.follow_from_block), (Some(u128::MAX), Some(17)));
        assert_eq!(chain.default_max_price(), Some(Price(5)));
        let hex = load(&[("chain_id", "0x534e5f5345504f4c4941")]).unwrap().blockchain;
        assert_eq!(hex.chain_id, chain.chain_id);
        let many = (0..9).map(|n| format!("http://{n}")).collect::<Vec<_>>().join(",");
        assert!(load(&[("rpc_urls", &many)]).unwrap_err().contains("at most 8"));
    }

    #[test]
    fn the_default_price_may_not_exceed_the_maximal_escrow() {
        assert!(load(&[("default_max_price", "5"), ("max_escrow", "5")]).is_ok());
        let in_tokens =
            |most| load(&[("default_max_price", "0.5 USDC"), ("token_decimals", "6"), ("max_escrow", most)]);
        assert_eq!(
            ["500000", "1 usdc", "499999", "1 STRK"].map(|most| in_tokens(most).is_ok()),
            [true, true, false, false]
        );
        assert!(load(&[("max_fee", "1 USDC")]).unwrap_err().contains("expected STRK"));
        let refused = load(&[("default_max_price", "6"), ("max_escrow", "5")]).unwrap_err();
        assert!(
            refused.contains("blockchain.default_max_price: is 6, more than blockchain.max_escrow (5)"),
            "{refused}"
        );
    }

    #[test]
    fn production_warns_without_a_limit_on_spending() {
        let mut config = Config::defaults(Environment::Production);
        config.blockchain.enabled = true;
        assert!(warnings(&config).concat().contains("max_spend_per_hour is empty: every client"));
        config.blockchain.accept_contract_jobs = true;
        assert!(warnings(&config).concat().contains("max_spend_per_hour is empty: anybody who submits"));
        config.blockchain.max_spend_per_hour = "1".parse().ok();
        assert_eq!(warnings(&config), [""; 0]);
    }

    #[test]
    fn small_addresses_are_valid_in_files_and_variables() {
        let small = [("job_manager_address", "0x1f"), ("account_address", "0x0000002"), ("chain_id", "0x1")];
        let variables =
            small.map(|(key, value)| (format!("CIRO__BLOCKCHAIN__{}", key.to_uppercase()), value.to_owned()));
        let said = Sources { variables: variables.to_vec(), ..Sources::default() };
        for chain in [load(&small).unwrap(), Config::load(&said).unwrap().0].map(|config| config.blockchain) {
            assert_eq!(chain.job_manager_address, Some(Felt::from(0x1fu64)));
            assert_eq!((chain.account_address, chain.chain_id), (Some(Felt::from(2u64)), Some(Felt::from(1u64))));
        }
    }

    #[test]
    fn jobs_are_registered_before_distribution_only_in_production() {
        assert_eq!(
            Config::defaults(Environment::Production).blockchain.settlement.policy(),
            Some(Policy::RegisterBeforeDistribution)
        );
        assert_eq!(Config::defaults(Environment::Test).blockchain.settlement.policy(), Some(Policy::SettleLater));
    }
}
