//! What this node knows about the chain. Other nodes may see something else.

use ciro_base::telemetry::alarms::DutyAlarm;
use ciro_domain::Timestamp;
use ciro_domain::basics::felt::{Felt, U256};
use ciro_domain::money::chain::Block;
use ciro_domain::money::currency::Currency;

use super::options::ContractVersion;

/// The connection as seen by this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// Not checked yet.
    Connecting,
    Connected,
    /// The chain answers, but nothing can be settled. [`View::last_error`] says why.
    Paused,
    /// The last check failed, or found another chain.
    Down,
    Disabled,
}

impl State {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Connecting => "connecting",
            Self::Connected => "connected",
            Self::Paused => "paused",
            Self::Down => "down",
            Self::Disabled => "disabled",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contract {
    pub address: Felt,
    pub class_hash: Felt,
    pub generation: ContractVersion,
    /// The names of the functions that work.
    pub capabilities: &'static [&'static str],
    /// This and the following are known for this project's contract only, and `None` otherwise.
    pub paused: Option<bool>,
    pub token: Option<Felt>,
    pub currency: Option<Currency>,
    pub fee_recipient: Option<Felt>,
    /// The fee, in hundredths of a percent of each payment.
    pub fee_bps: Option<u16>,
    pub min_payment: Option<U256>,
    /// The total amount in escrow.
    pub escrow: Option<U256>,
    /// The highest epoch that this account has used.
    pub epoch: Option<u64>,
    /// Whether this account is a coordinator of the contract.
    pub coordinator: Option<bool>,
    /// Whether a job above its client's charge limit is refused, and not charged to this account.
    pub enforces_charge_limit: Option<bool>,
}

/// This account's balance of the payment token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Token {
    pub balance: U256,
    /// The amount that the contract may take.
    pub allowance: U256,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Account {
    pub address: Felt,
    /// The next nonce; `None` if the account is not deployed.
    pub nonce: Option<u64>,
    /// In the fee token (STRK).
    pub balance: U256,
    pub payment: Option<Token>,
    /// Whether the account accepts signatures of the configured key; `None` without a key.
    pub key_fits: Option<bool>,
}

/// Prices of the newest block, in the fee token's smallest unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GasPrices {
    pub l1: u128,
    pub l2: u128,
    pub l1_data: u128,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct View {
    pub state: State,
    /// The endpoint that answered last, without credentials. Like the other fields, it is kept while the chain is down.
    pub rpc_url: Option<String>,
    pub chain_id: Option<Felt>,
    /// The newest closed block.
    pub block: Option<Block>,
    pub contract: Option<Contract>,
    pub account: Option<Account>,
    pub gas_prices: Option<GasPrices>,
    /// Why the chain is down or paused.
    pub last_error: Option<String>,
    /// Names an endpoint that is not used because its newest block is too old.
    pub lag: Option<String>,
    /// The alarms of this node's duties; only a leader has any.
    pub alarms: Vec<DutyAlarm>,
    /// When the view was updated.
    pub as_of: Option<Timestamp>,
}

impl View {
    pub(super) fn new(state: State) -> Self {
        Self {
            state,
            rpc_url: None,
            chain_id: None,
            block: None,
            contract: None,
            account: None,
            gas_prices: None,
            last_error: None,
            lag: None,
            alarms: vec![],
            as_of: None,
        }
    }

    /// The view of a node without settlement.
    pub fn disabled() -> Self {
        Self::new(State::Disabled)
    }

    /// The contract's version, if known.
    pub fn generation(&self) -> Option<ContractVersion> {
        self.contract.as_ref().map(|contract| contract.generation)
    }
}
