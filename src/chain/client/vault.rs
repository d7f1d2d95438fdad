//! Read requests to the vault.

use std::collections::BTreeMap;

use ciro_domain::Price;
use ciro_domain::access::ClientId;
use ciro_domain::chain::{Block, Felt};
use ciro_domain::currency::Currency;
use ciro_domain::vault::OnChain;
use starknet_core::types::BlockId;

use super::convert::to_starknet;
use super::{NOW, deploy};
use crate::decode::Reader;
use crate::selectors::{self, Name};
use crate::vault::{Summary, client_felt};
use crate::{Error, Handle};

/// Deposits or payees in one request. Nodes limit the gas of a request.
const PAGE: u64 = 100;

/// By hash, so that a node which lags or is on another fork returns an error.
fn by_hash(block: Block) -> BlockId {
    BlockId::Hash(to_starknet(block.hash))
}

impl Handle {
    /// Checks that the contract is this project's vault, which lets depositors withdraw. Returns its newest summary,
    /// and the currency of its token.
    ///
    /// # Errors
    ///
    /// [`Error::Unfit`]: it is another contract, or there is none. [`Error::Down`] and the like.
    pub async fn check_vault(&self, vault: Felt) -> Result<(Summary, Option<Currency>), Error> {
        let class = self.class_hash(vault).await?;
        if class != deploy::vault_class()? {
            return Err(Error::Unfit(format!("the contract at {vault} is not a vault: its class is {class}")));
        }
        let summary = self.ask_in(NOW, vault, selectors::GET_SUMMARY, &[], |felts| felts.summary()).await?;
        Ok((summary, self.currency(summary.token).await?))
    }

    /// # Errors
    ///
    /// [`Error::Down`] and the like.
    pub async fn vault_summary(&self, vault: Felt, block: Block) -> Result<Summary, Error> {
        self.ask_in(by_hash(block), vault, selectors::GET_SUMMARY, &[], |felts| felts.summary()).await
    }

    /// All deposits, and the total that each payee was paid. `summary` is that of the same block.
    ///
    /// # Errors
    ///
    /// [`Error::Down`] and the like.
    pub async fn vault_contents(
        &self,
        vault: Felt,
        block: Block,
        summary: &Summary,
    ) -> Result<(Vec<OnChain>, BTreeMap<Felt, Price>), Error> {
        let deposits =
            self.pages(vault, block, selectors::GET_DEPOSITS, summary.deposits, |felts, first| felts.deposits(first));
        let deposits = deposits.await?.into_iter().flatten().collect();
        let payees = self.pages(vault, block, selectors::GET_PAYEES, summary.payees, |felts, _| felts.totals());
        Ok((deposits, payees.await?.into_iter().collect()))
    }

    async fn pages<T>(
        &self,
        vault: Felt,
        block: Block,
        name: Name,
        count: u64,
        read: fn(&mut Reader<'_>, u64) -> Option<Vec<T>>,
    ) -> Result<Vec<T>, Error> {
        let mut all = vec![];
        for first in (0..count.div_ceil(PAGE)).map(|page| page * PAGE) {
            let whole =
                |felts: &mut Reader<'_>| read(felts, first).filter(|it| it.len() as u64 == PAGE.min(count - first));
            all.extend(self.ask_in(by_hash(block), vault, name, &[first.into(), PAGE.into()], whole).await?);
        }
        Ok(all)
    }

    /// This account's deposits for a client that are open or still hold something, the oldest first.
    ///
    /// # Errors
    ///
    /// [`Error::Down`] and the like.
    pub async fn own_deposits(&self, vault: Felt, client: ClientId) -> Result<Vec<OnChain>, Error> {
        let calldata = [self.options().account, client_felt(client)];
        let found = self.ask_in(NOW, vault, selectors::GET_DEPOSITS_OF, &calldata, |felts| felts.deposits(0)).await?;
        Ok(found.into_iter().flatten().collect())
    }
}
