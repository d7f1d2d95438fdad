//! Read requests to the vault.

use std::collections::BTreeMap;
use std::time::Duration;

use ciro_domain::Price;
use ciro_domain::access::ClientId;
use ciro_domain::basics::felt::Felt;
use ciro_domain::money::chain::Block;
use ciro_domain::money::currency::Currency;
use ciro_domain::money::vault::OnChain;
use starknet_core::types::BlockId;

use super::convert::to_starknet;
use super::{NOW, deploy};
use crate::decode::Reader;
use crate::selectors::{self, Name};
use crate::vault::{Summary, client_felt};
use crate::{Error, Handle};

/// Deposits or payees in one request. Nodes limit the gas of a request.
const PAGE: u64 = 100;

/// How often a page is asked for, and the pause after a failure unless the endpoint names one.
const PAGE_TRIES: u32 = 4;
const PAGE_PAUSE_MS: u64 = 500;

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

    /// The pages of one block stay valid, so a failed request is repeated alone.
    async fn pages<T>(
        &self,
        vault: Felt,
        block: Block,
        name: Name,
        count: u64,
        read: fn(&mut Reader<'_>, u64) -> Option<Vec<T>>,
    ) -> Result<Vec<T>, Error> {
        let mut all = vec![];
        let mut failures = 0;
        while (all.len() as u64) < count {
            let first = all.len() as u64;
            let whole =
                |felts: &mut Reader<'_>| read(felts, first).filter(|it| it.len() as u64 == PAGE.min(count - first));
            match self.ask_in(by_hash(block), vault, name, &[first.into(), PAGE.into()], whole).await {
                Ok(page) => {
                    all.extend(page);
                    failures = 0;
                }
                Err(error) if error.is_retryable() && failures + 1 < PAGE_TRIES => {
                    let pause_ms = if let Error::Busy { retry_in_ms } = error { retry_in_ms } else { PAGE_PAUSE_MS };
                    tokio::time::sleep(Duration::from_millis(pause_ms)).await;
                    failures += 1;
                }
                Err(error) => return Err(error),
            }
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
