//! Creates, estimates and sends transactions.

use ciro_domain::money::chain::{Bounds, Call, JobStage, Transaction};
use starknet_core::types::{BroadcastedInvokeTransactionV3, BroadcastedTransaction, FeeEstimate};
use starknet_providers::Provider as _;

use super::account::prepared;
use super::convert::{from_starknet, to_starknet};
use super::{NOW, errors};
use crate::{Error, Estimate, EstimateError, Handle, RejectionKind, SendError, fees};

impl Handle {
    /// Creates a transaction. Its hash is computed here from what is signed, without a request.
    ///
    /// # Errors
    ///
    /// [`Error::Key`] without a key; [`Error::Down`] before an endpoint has reported its chain id.
    pub fn transaction(
        &self,
        nonce: u64,
        epoch: u64,
        lead: Vec<Call>,
        items: Vec<JobStage>,
        bounds: Bounds,
    ) -> Result<Transaction, Error> {
        let mut transaction = Transaction { nonce, hash: Default::default(), epoch, lead, items, bounds };
        let owner = self.owner()?;
        let hash = from_starknet(prepared(&owner, nonce, transaction.calls(), &bounds)?.transaction_hash(false));
        transaction.hash = hash;
        self.0.client.note_made(hash);
        Ok(transaction)
    }

    /// Signs a transaction and sends it once. It must be in the log before.
    ///
    /// # Errors
    ///
    /// See [`SendError`] for what is known of the transaction then.
    pub async fn send(&self, transaction: &Transaction) -> Result<(), SendError> {
        let owner = self.owner().map_err(SendError::NotSent)?;
        let prepared = prepared(&owner, transaction.nonce, transaction.calls(), &transaction.bounds);
        let prepared = prepared.map_err(SendError::NotSent)?;
        let made_here = self.0.client.made() == transaction.hash;
        let hash = if made_here { transaction.hash } else { from_starknet(prepared.transaction_hash(false)) };
        if hash != transaction.hash {
            // Key, chain, contract or account have changed since it was logged. It would never be found by the logged
            // hash.
            let text = format!("its hash is {hash}, but the log has {}", transaction.hash);
            return Err(SendError::NotSent(Error::Unfit(text)));
        }
        let signature = self.sign(hash).map_err(SendError::NotSent)?;
        // Without this, the `starknet` crate would hash all calls once more.
        let unsigned = prepared.get_invoke_request(false, true).await;
        let unsigned = unsigned.map_err(|error| SendError::NotSent(Error::Key(format!("sign: {error}"))))?;
        let request = BroadcastedInvokeTransactionV3 { signature, ..unsigned };
        let sent = self.provider().add_invoke_transaction(request).await.map_err(errors::sending)?;
        if from_starknet(sent.transaction_hash) != hash {
            // The node computed a wrong hash. The local one remains valid.
            return Err(SendError::Unknown(format!(
                "the Starknet node reports the hash {} for {hash}",
                from_starknet(sent.transaction_hash)
            )));
        }
        Ok(())
    }

    /// Estimates the current cost of the calls, and the bounds to send them with. Free of charge. The node validates
    /// the real signature. `nonce` need not be the next one: only the calls matter.
    ///
    /// # Errors
    ///
    /// [`EstimateError`]
    pub async fn estimate(&self, nonce: u64, lead: &[Call], items: &[JobStage]) -> Result<Estimate, EstimateError> {
        match self.estimate_at(nonce, lead, items).await {
            Err(EstimateError::Refused(refused)) if refused.kind == RejectionKind::NonceUsed => {
                let next = self.nonce().await?;
                self.estimate_at(next, lead, items).await
            }
            answer => answer,
        }
    }

    async fn estimate_at(&self, nonce: u64, lead: &[Call], items: &[JobStage]) -> Result<Estimate, EstimateError> {
        let owner = self.owner()?;
        let calls = lead.iter().chain(items.iter().flat_map(|item| &item.calls));
        let prepared = prepared(&owner, nonce, calls, &Bounds::default())?;
        let request = prepared.get_invoke_request(true, false).await;
        let request = request.map_err(|error| Error::Key(format!("sign: {error}")))?;
        let asked = self.provider().estimate_fee_single(BroadcastedTransaction::Invoke(request), vec![], NOW).await;
        Ok(estimate(&asked.map_err(errors::estimating)?, self.options().tip))
    }

    /// The account's next nonce, including preconfirmed transactions.
    ///
    /// # Errors
    ///
    /// [`Error::Unfit`]: the account does not exist.
    pub async fn nonce(&self) -> Result<u64, Error> {
        let account = self.options().account;
        let asked = self.provider().get_nonce(NOW, to_starknet(account)).await;
        let missing = || Error::Unfit(format!("account {account} is not deployed"));
        let nonce = asked.map_err(|error| super::read::unless_missing(error, missing))?;
        from_starknet(nonce).to_u64().ok_or_else(|| Error::Refused(format!("a nonce of {}", from_starknet(nonce))))
    }
}

pub(super) fn estimate(said: &FeeEstimate, tip: u64) -> Estimate {
    let used = Bounds {
        l1_gas: said.l1_gas_consumed,
        l1_gas_price: said.l1_gas_price,
        l2_gas: said.l2_gas_consumed,
        l2_gas_price: said.l2_gas_price,
        l1_data_gas: said.l1_data_gas_consumed,
        l1_data_gas_price: said.l1_data_gas_price,
        tip,
    };
    Estimate { fee: said.overall_fee, bounds: fees::bounds(&used, tip) }
}
