//! Configuration of the Starknet client.

use std::path::PathBuf;
use std::time::Duration;

use ciro_base::secret::Secret;
use ciro_domain::Price;
use ciro_domain::basics::felt::Felt;
use ciro_domain::money::chain::{Confirmation, Policy};
use ciro_domain::money::currency::Currency;
use serde::Deserialize;

/// The version of the contract, which determines what it can do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ContractVersion {
    /// Determined by asking the contract.
    Auto,
    /// This project's contract, which supports the whole life of a job.
    Full,
    /// The widely deployed class: jobs can be submitted, and nothing else works.
    SubmissionOnly,
}

impl ContractVersion {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Auto => "auto",
            Self::Full => "full",
            Self::SubmissionOnly => "submission_only",
        }
    }
}

/// An endpoint of Starknet's JSON-RPC.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rpc {
    pub url: Secret,
    /// The URL without credentials, to show to users.
    pub shown: String,
}

/// The source of the account's private key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Signer {
    /// No key: the chain can be read, and nothing is signed.
    None,
    Keystore {
        file: PathBuf,
        /// `None` if it was not configured; then the file cannot be opened.
        password: Option<Password>,
    },
    /// The key itself as `0x…`, for development.
    Plain(Secret),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Password {
    Given(Secret),
    /// The first line of this file.
    File(PathBuf),
}

/// Intervals and time limits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Timing {
    /// Interval between checks of the chain while there is something to settle.
    pub probe: Duration,
    /// Interval between reads of the contract's events while there is nothing to settle. Other checks are rarer.
    pub idle: Duration,
    /// Limit for one request to one endpoint.
    pub request: Duration,
    /// A node does not use an endpoint whose newest block is older. `None`: the chain makes blocks only for transactions.
    pub block_age: Option<Duration>,
}

impl Timing {
    /// How long an endpoint must lack a block before that counts as a reorganisation: at least `least`.
    pub fn lag_limit(&self, least: Duration) -> Duration {
        self.block_age.unwrap_or_default().max(least)
    }
}

impl Default for Timing {
    fn default() -> Self {
        let [probe, idle, request] = [2, 30, 10].map(Duration::from_secs);
        Self { probe, idle, request, block_age: None }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VaultOptions {
    pub address: Felt,
    /// `None`: the vault's minimum deposit.
    pub min_payout: Option<Price>,
    pub payout_interval_secs: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// At least one, in the order of preference.
    pub rpc: Vec<Rpc>,
    /// `None`: the id that the first endpoint reports.
    pub chain_id: Option<Felt>,
    pub contract: Felt,
    pub account: Felt,
    pub signer: Signer,
    pub generation: ContractVersion,
    /// How jobs are settled that do not say so themselves; `None`: they are not.
    pub policy: Option<Policy>,
    pub confirmation: Confirmation,
    /// The maximum price of a settled job whose client names none.
    pub default_max_price: Option<Price>,
    /// The maximum escrow for a job that is submitted here, in the payment token's smallest unit.
    pub max_escrow: Option<u128>,
    /// The token with which amounts of the configuration were converted. Settlement pauses if the contract has another.
    pub assumed_currency: Option<Currency>,
    /// Whether jobs may name a client that is charged for them, up to its limit.
    pub charge_clients: bool,
    /// Whether jobs that others submit to the contract are run.
    pub accept_contract_jobs: bool,
    /// The least payment of such a job, in the payment token's smallest unit.
    pub min_contract_job_payment: Option<u128>,
    /// The maximum number of calls in one transaction.
    pub batch_calls: usize,
    /// The longest time that calls wait for others to share a transaction.
    pub batch_wait: Duration,
    /// The maximum cost of a transaction, in the fee token's smallest unit.
    pub max_fee: Option<u128>,
    /// The maximum fees per hour of the clock, in the fee token's smallest unit.
    pub max_spend_per_hour: Option<u128>,
    /// Per unit of L2 gas, in the fee token's smallest unit.
    pub tip: u64,
    /// A transaction that is not on chain after this time is sent again with higher fees.
    pub replace_after: Duration,
    /// For how many blocks an accepted transaction is watched.
    pub watch_blocks: u64,
    /// The first block whose events are read; `None`: the newest one when reading begins.
    pub follow_from: Option<u64>,
    pub vault: Option<VaultOptions>,
    pub timing: Timing,
}
