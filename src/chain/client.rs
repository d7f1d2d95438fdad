//! The Starknet client. Only this folder may use the client crate `starknet`.

mod account;
mod block_age;
mod convert;
pub mod deploy;
pub(super) mod errors;
pub mod keys;
mod probe;
mod read;
mod receipts;
mod send;
mod transport;
mod vault;

#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use starknet_core::types::{BlockId, BlockTag};
use starknet_providers::jsonrpc::JsonRpcClient;

use super::{Error, Handle, Options, Shared, State, View};
use account::Key;
use ciro_base::tasks::Tasks;
use ciro_base::telemetry::alarms::Alarms;
use ciro_domain::basics::felt::Felt;
use ciro_domain::money::chain::SettlementTarget;
use transport::Transport;

/// Reads use the preconfirmed state.
const NOW: BlockId = BlockId::Tag(BlockTag::PreConfirmed);

type Provider = JsonRpcClient<Transport>;

/// The connection and the key.
pub(super) struct Client {
    transport: Transport,
    provider: Provider,
    key: Option<Arc<Key>>,
    /// The hash of the newest transaction that was created here. Hashing hundreds of calls takes some 30 ms.
    made: Mutex<Felt>,
}

impl Client {
    pub(crate) fn made(&self) -> Felt {
        *self.made.lock()
    }

    fn note_made(&self, hash: Felt) {
        *self.made.lock() = hash;
    }
}

impl Handle {
    /// Opens the keystore, which takes a moment, and starts probing the chain, reachable or not.
    ///
    /// # Errors
    ///
    /// [`Error::Key`]: the key is not available. [`Error::Refused`]: a setting is invalid.
    pub fn start(options: Options, tasks: &Tasks) -> Result<Self, Error> {
        let block_age = options.timing.block_age;
        let handle = Self::new(options, block_age, tasks)?;
        tasks.spawn_until_stopped("chain-probe", probe::run(handle.clone()));
        Ok(handle)
    }

    /// For short-lived use: without a probe, and so without a [view](Self::view) of the chain. It takes blocks of any age.
    ///
    /// # Errors
    ///
    /// Like [`Self::start`].
    pub fn for_one_use(options: Options, tasks: &Tasks) -> Result<Self, Error> {
        Self::new(options, None, tasks)
    }

    fn new(options: Options, block_age: Option<Duration>, tasks: &Tasks) -> Result<Self, Error> {
        let key = keys::load(&options.signer)?.map(Arc::new);
        let transport = Transport::new(&options, block_age, tasks.token().clone())?;
        let client = Client { provider: Provider::new(transport.clone()), transport, key, made: Mutex::default() };
        let (view, alarms) = (RwLock::new(View::new(State::Connecting)), Alarms::new("chain"));
        Ok(Self(Arc::new(Shared { options, view, alarms, activity: Default::default(), client })))
    }

    /// The chain, contract and account that settlement uses; `None` before an endpoint has reported its chain id.
    pub fn target(&self) -> Option<SettlementTarget> {
        let Options { contract, account, .. } = self.0.options;
        Some(SettlementTarget { chain_id: self.chain_id()?, contract, account })
    }

    /// The chain id: as configured, or else as the first endpoint reported it.
    pub fn chain_id(&self) -> Option<Felt> {
        self.0.client.transport.chain_id()
    }

    fn provider(&self) -> &Provider {
        &self.0.client.provider
    }

    fn provider_for_classes(&self) -> Provider {
        Provider::new(self.0.client.transport.for_classes())
    }
}
