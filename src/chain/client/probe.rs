//! Checks the chain on every node: every few seconds while there is work, else [rarely](crate::activity).
//!
//! Only the probe determines whether the chain is reachable, which contract is there, and what the account owns.
//! Settlement does not wait for the probe, and the probe decides nothing.

use std::time::{Duration, Instant};

use ciro_base::clock;
use ciro_domain::basics::felt::Felt;
use ciro_domain::money::chain::Block;
use starknet_core::types::{BlockId, StarknetError};
use starknet_providers::{Provider as _, ProviderError};
use tracing::{info, warn};

use super::convert::{from_starknet, to_starknet};
use super::errors;
use crate::{Account, Contract, ContractVersion, Error, GasPrices, Handle, State, View};

/// The minimum interval between checks of contract and account by a busy node. They are skipped without a new block.
const DETAILS_EVERY: Duration = Duration::from_secs(2);

/// After this time they are checked even without a new block.
const DETAILS_WITHIN: Duration = Duration::from_secs(15);

/// Intervals of an idle node, in units of [`crate::Timing::idle`]: for the newest block, and for contract and account.
const IDLE_HEAD: u32 = 2;
const IDLE_DETAILS: u32 = 10;

/// The functions of this project's contract that coordinators use.
const ALL: &[&str] = &[
    "submit_ai_job",
    "submit_prove_job",
    "assign_job_to_worker",
    "submit_job_result",
    "distribute_rewards",
    "register_worker",
    "settle_job",
    "cancel_job",
    "perform",
    "expire_job",
    "assert_epoch",
    "get_job_details",
    "get_job_state",
];

/// Those that work in the widely deployed class.
const SUBMISSION: &[&str] = &["submit_ai_job", "submit_prove_job"];

struct Probe {
    handle: Handle,
    /// When contract and account were last checked, and at which block.
    looked: Option<(Instant, Block)>,
    /// Determined again when the class changes.
    class: Option<Class>,
    key_fits: Option<bool>,
}

/// What a class of the contract can do.
#[derive(Clone, Copy)]
struct Class {
    hash: Felt,
    version: ContractVersion,
    enforces_charge_limit: Option<bool>,
}

/// The result of checking contract and account.
struct Details {
    contract: Contract,
    account: Account,
}

pub(super) async fn run(handle: Handle) {
    let timing = handle.options().timing.clone();
    let shortest = timing.probe.min(timing.idle);
    let mut probe = Probe { handle: handle.clone(), looked: None, class: None, key_fits: None };
    let mut idle = Duration::ZERO;
    loop {
        let looked = probe.looked;
        let seen = probe.query().await;
        probe.tell(seen);
        let lag = handle.0.client.transport.lag().await;
        handle.0.view.write().lag = lag;
        if probe.looked != looked {
            handle.0.activity.checked_at.send_replace(probe.looked.map(|(at, _)| at));
        }
        idle = match handle.view().state {
            State::Connected => timing.idle * IDLE_HEAD,
            // Most trouble is over soon, so the pauses begin short.
            _ if idle > timing.idle => shortest,
            _ => (idle + idle / 4).max(shortest).min(timing.idle),
        };
        let jitter = rand::random_range(0.8..1.2);
        tokio::select! {
            () = handle.pause(shortest.mul_f64(jitter), idle.mul_f64(jitter)) => {}
            () = handle.0.activity.refresh.notified() => probe.looked = None,
        }
    }
}

impl Probe {
    async fn query(&mut self) -> Result<View, Error> {
        let head = self.handle.head().await?;
        let before = self.handle.view();
        let mut view = View {
            chain_id: self.handle.chain_id(),
            rpc_url: self.handle.0.client.transport.shown(),
            block: Some(head),
            as_of: Some(clock::now()),
            ..before
        };
        let is_due = self.is_due(head);
        if view.gas_prices.is_none() || is_due || self.handle.is_busy() && before.block != Some(head) {
            view.gas_prices = self.handle.gas_prices(head).await?.or(view.gas_prices);
        }
        if is_due {
            let found = self.details().await;
            self.looked = Some((clock::instant(), head));
            let trouble = match found {
                Ok(details) => {
                    let trouble = trouble(&details, self.handle.options().generation)
                        .or_else(|| self.other_token(&details.contract));
                    view.contract = Some(details.contract);
                    view.account = Some(details.account);
                    trouble
                }
                Err(error) if error.is_retryable() => return Err(error),
                Err(error) => Some(error.to_string()),
            };
            view.state = if trouble.is_none() { State::Connected } else { State::Paused };
            view.last_error = trouble;
        }
        Ok(view)
    }

    /// Says so if the limits in the configuration are written in another token than the contract's.
    fn other_token(&self, contract: &Contract) -> Option<String> {
        let assumed = self.handle.options().assumed_currency.as_ref()?;
        let is_same = contract.currency.as_ref().is_some_and(|actual| actual.matches(assumed));
        (!is_same).then(|| {
            format!(
                "the contract's token is not {} with {} decimals: correct the amounts in [blockchain], or \
                 blockchain.token_decimals",
                assumed.symbol(),
                assumed.decimals()
            )
        })
    }

    fn is_due(&self, head: Block) -> bool {
        if self.handle.view().state != State::Connected {
            return true;
        }
        self.looked.is_none_or(|(at, block)| {
            let since = at.elapsed();
            if !self.handle.is_busy() {
                return since >= self.handle.options().timing.idle * IDLE_DETAILS;
            }
            since >= DETAILS_WITHIN || block != head && since >= DETAILS_EVERY
        })
    }

    async fn details(&mut self) -> Result<Details, Error> {
        let contract = self.contract().await?;
        if self.key_fits != Some(true) {
            self.key_fits = self.key_fits().await?;
        }
        let account = self.handle.account(contract.token, self.key_fits).await?;
        Ok(Details { contract, account })
    }

    /// `None` without a key, or without an account to ask.
    async fn key_fits(&self) -> Result<Option<bool>, Error> {
        match self.handle.key_fits().await {
            // The account does not exist yet, which its missing nonce shows.
            Err(Error::Unfit(_)) => Ok(None),
            answer => answer,
        }
    }

    async fn class(&mut self) -> Result<Class, Error> {
        let hash = self.handle.class_hash(self.handle.options().contract).await?;
        if let Some(class) = self.class.filter(|class| class.hash == hash) {
            return Ok(class);
        }
        let version = self.handle.find_generation().await?;
        let enforces_charge_limit = match version {
            ContractVersion::Full => Some(self.handle.enforces_charge_limit().await?),
            _ => None,
        };
        if enforces_charge_limit == Some(false) && self.handle.options().charge_clients {
            warn!(
                "this contract charges the cluster's account if a client lowers its charge limit while its job is \
                 being registered: move to a new contract (docs/reference/settlement.md)"
            );
        }
        Ok(*self.class.insert(Class { hash, version, enforces_charge_limit }))
    }

    async fn contract(&mut self) -> Result<Contract, Error> {
        let Class { hash: class_hash, version: found, enforces_charge_limit } = self.class().await?;
        let handle = &self.handle;
        let generation = match handle.options().generation {
            ContractVersion::SubmissionOnly => ContractVersion::SubmissionOnly,
            ContractVersion::Auto | ContractVersion::Full => found,
        };
        let mut contract = Contract {
            address: handle.options().contract,
            class_hash,
            generation,
            capabilities: if generation == ContractVersion::Full { ALL } else { SUBMISSION },
            paused: None,
            token: None,
            currency: None,
            fee_recipient: None,
            fee_bps: None,
            min_payment: None,
            escrow: None,
            epoch: None,
            coordinator: None,
            enforces_charge_limit,
        };
        if found == ContractVersion::Full {
            let settings = handle.settings().await?;
            contract.paused = Some(settings.paused);
            contract.token = Some(settings.token);
            let known =
                handle.view().contract.filter(|known| known.token == contract.token).and_then(|known| known.currency);
            contract.currency = if known.is_some() { known } else { handle.currency(settings.token).await? };
            contract.fee_recipient = Some(settings.fee_recipient);
            contract.fee_bps = Some(settings.fee_bps);
            contract.min_payment = Some(settings.min_payment);
            contract.escrow = Some(handle.escrow().await?);
            contract.epoch = Some(handle.epoch().await?);
            contract.coordinator = Some(handle.is_coordinator().await?);
        }
        Ok(contract)
    }

    /// Publishes the result of a check. Only changes are logged.
    fn tell(&mut self, seen: Result<View, Error>) {
        let before = self.handle.view();
        let after = match seen {
            Ok(view) => view,
            Err(Error::Stopping) => return,
            Err(error) => {
                // After an outage, another chain's state may be there.
                self.looked = None;
                View { state: State::Down, last_error: Some(error.to_string()), ..before.clone() }
            }
        };
        if (before.state, &before.last_error) != (after.state, &after.last_error) {
            let error = after.last_error.as_deref();
            match after.state {
                State::Connected => {
                    let generation = after.generation().map(ContractVersion::as_str);
                    info!(
                        rpc = after.rpc_url,
                        block = after.block.map(|block| block.number),
                        generation,
                        "chain connected"
                    );
                }
                State::Paused => warn!(error, "settlement on chain is paused"),
                _ if before.state == State::Down => {}
                _ => warn!(error, "chain is down"),
            }
        }
        *self.handle.0.view.write() = after;
    }
}

/// Why nothing can be settled although the chain answers.
fn trouble(details: &Details, wanted: ContractVersion) -> Option<String> {
    let Details { contract, account } = details;
    if wanted == ContractVersion::Full && contract.generation != ContractVersion::Full {
        return Some(format!(
            "the contract at {} supports only submissions, but blockchain.generation is full",
            contract.address
        ));
    }
    if contract.paused == Some(true) {
        return Some("the contract is paused".to_owned());
    }
    if account.nonce.is_none() {
        return Some(format!("account {} is not deployed", account.address));
    }
    if account.key_fits == Some(false) {
        return Some(format!("this node's key does not belong to account {}", account.address));
    }
    if contract.coordinator == Some(false) {
        return Some(format!("account {} is not a coordinator of the contract", account.address));
    }
    None
}

impl Handle {
    /// # Errors
    ///
    /// [`Error::Unfit`]: the contract does not exist.
    pub(super) async fn class_hash(&self, contract: Felt) -> Result<Felt, Error> {
        let asked = self.provider().get_class_hash_at(super::NOW, to_starknet(contract)).await;
        let missing = || Error::Unfit(format!("there is no contract at {contract}"));
        asked.map(from_starknet).map_err(|error| super::read::unless_missing(error, missing))
    }

    pub(super) async fn account(&self, token: Option<Felt>, key_fits: Option<bool>) -> Result<Account, Error> {
        let address = self.options().account;
        let nonce = match self.nonce().await {
            Ok(nonce) => Some(nonce),
            Err(Error::Unfit(_)) => None,
            Err(error) => return Err(error),
        };
        let balance = self.balance(super::keys::fee_token(), address).await?;
        let payment = match token {
            Some(token) => Some(self.payment_token(token).await?),
            None => None,
        };
        Ok(Account { address, nonce, balance, payment, key_fits })
    }

    /// The gas prices of a block; `None` if the chain does not have it any more.
    ///
    /// # Errors
    ///
    /// [`Error::Down`] and the like.
    pub async fn gas_prices(&self, head: Block) -> Result<Option<GasPrices>, Error> {
        use starknet_core::types::MaybePreConfirmedBlockWithTxHashes as Found;
        match self.provider().get_block_with_tx_hashes(BlockId::Number(head.number)).await {
            Ok(Found::Block(block)) => Ok(Some(GasPrices {
                l1: from_starknet(block.l1_gas_price.price_in_fri).to_u128().unwrap_or(u128::MAX),
                l2: from_starknet(block.l2_gas_price.price_in_fri).to_u128().unwrap_or(u128::MAX),
                l1_data: from_starknet(block.l1_data_gas_price.price_in_fri).to_u128().unwrap_or(u128::MAX),
            })),
            // The block no longer exists.
            Ok(Found::PreConfirmedBlock(_)) | Err(ProviderError::StarknetError(StarknetError::BlockNotFound)) => {
                Ok(None)
            }
            Err(error) => Err(errors::asking(error)),
        }
    }
}
