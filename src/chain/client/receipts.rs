//! The outcome of transactions, and the contract's events.

use ciro_domain::JobId;
use ciro_domain::basics::felt::{Felt, U256};
use ciro_domain::money::chain::{Block, Confirmation, Landed, Stage, Transaction};
use starknet_core::types::{
    BlockId, BlockTag, EmittedEvent, EventFilter, ExecutionResult, Felt as Theirs, InvokeTransactionReceipt,
    ReceiptBlock, StarknetError, TransactionFinalityStatus, TransactionReceipt, TransactionReceiptWithBlockInfo,
};
use starknet_providers::{Provider as _, ProviderError};

use super::convert::{all_from_starknet, from_starknet, to_starknet};
use super::errors;
use crate::events::{self, Event, EventKind};
use crate::{Error, Handle};

/// Events per page. Constant for all pages of a request, because nodes count pages and not events.
const PAGE: u64 = 256;

/// The maximum number of events in one call.
const EVENTS_MAX: usize = 20_000;

/// The maximum number of pages in one call: some nodes return empty pages.
const PAGES_MAX: usize = 1_000;

impl Handle {
    /// A transaction's current status; `None` if the chain does not know it, or not its outcome.
    ///
    /// # Errors
    ///
    /// [`Error::Down`] and the like: the status is unknown.
    pub async fn status(&self, transaction: &Transaction) -> Result<Option<Landed>, Error> {
        let Some((block, receipt)) = self.receipt(transaction.hash).await? else { return Ok(None) };
        let mut landed = landed(transaction.hash, block, &receipt)?;
        if landed.reverted.is_none() {
            landed.ids = self.ids(transaction, &receipt);
        }
        Ok(Some(landed))
    }

    pub(super) async fn receipt(&self, hash: Felt) -> Result<Option<(ReceiptBlock, InvokeTransactionReceipt)>, Error> {
        let asked = self.provider().get_transaction_receipt(to_starknet(hash)).await;
        let TransactionReceiptWithBlockInfo { receipt, block } = match asked {
            Ok(found) => found,
            Err(ProviderError::StarknetError(StarknetError::TransactionHashNotFound)) => return Ok(None),
            Err(error) => return Err(errors::asking(error)),
        };
        match receipt {
            TransactionReceipt::Invoke(receipt) if receipt.transaction_hash == to_starknet(hash) => {
                Ok(Some((block, receipt)))
            }
            _ => Err(Error::Down("the Starknet node answered with another transaction".to_owned())),
        }
    }

    /// The ids that the contract assigned to jobs, from its events. They are in the order of the calls. Empty if the
    /// jobs kept the coordinators' ids.
    fn ids(&self, transaction: &Transaction, receipt: &InvokeTransactionReceipt) -> Vec<(JobId, U256)> {
        let contract = to_starknet(self.options().contract);
        let submitted =
            receipt.events.iter().filter(|event| event.from_address == contract).filter_map(
                |event| match events::decode(&all_from_starknet(&event.keys), &all_from_starknet(&event.data)) {
                    Some(EventKind::Submitted { job, .. }) => Some(job),
                    _ => None,
                },
            );
        let registered: Vec<JobId> = {
            let items = transaction.items.iter().filter(|item| item.stage == Stage::Register);
            items.map(|item| item.job).collect()
        };
        let ids: Vec<U256> = submitted.collect();
        // This project's contract keeps the coordinators' ids. It emits no event for a known job, so the numbers may
        // differ.
        let own = ids.iter().any(|id| registered.iter().any(|job| U256::of(*job) == *id));
        if own || ids.len() != registered.len() { vec![] } else { registered.into_iter().zip(ids).collect() }
    }

    /// The newest closed block.
    ///
    /// # Errors
    ///
    /// [`Error::Down`] and the like.
    pub async fn head(&self) -> Result<Block, Error> {
        let head = self.provider().block_hash_and_number().await.map_err(errors::asking)?;
        Ok(Block { number: head.block_number, hash: from_starknet(head.block_hash) })
    }

    /// The hash of a closed block; `None` if there is none with this number.
    ///
    /// # Errors
    ///
    /// [`Error::Down`] and the like.
    pub async fn block_hash(&self, number: u64) -> Result<Option<Felt>, Error> {
        Ok(self.closed_block(BlockId::Number(number)).await?.map(|block| block.hash))
    }

    /// The newest block that is accepted on L1, as all blocks before it are; `None` if there is none.
    ///
    /// # Errors
    ///
    /// [`Error::Down`] and the like.
    pub async fn accepted_on_l1(&self) -> Result<Option<Block>, Error> {
        self.closed_block(BlockId::Tag(BlockTag::L1Accepted)).await
    }

    async fn closed_block(&self, id: BlockId) -> Result<Option<Block>, Error> {
        use starknet_core::types::MaybePreConfirmedBlockWithTxHashes as Found;
        match self.provider().get_block_with_tx_hashes(id).await {
            Ok(Found::Block(block)) => {
                Ok(Some(Block { number: block.block_number, hash: from_starknet(block.block_hash) }))
            }
            Ok(Found::PreConfirmedBlock(_)) => Ok(None),
            Err(ProviderError::StarknetError(StarknetError::BlockNotFound)) => Ok(None),
            Err(error) => Err(errors::asking(error)),
        }
    }

    /// The contract's events in the closed blocks from `from` to `to`, both included, in the order of the chain.
    ///
    /// # Errors
    ///
    /// [`Error::TooMany`]: request fewer blocks. [`Error::Down`] and the like.
    pub async fn events(&self, from: u64, to: u64) -> Result<Vec<Event>, Error> {
        self.events_between(BlockId::Number(from), BlockId::Number(to), vec![], |block| {
            block.is_some_and(|block| (from..=to).contains(&block.number))
        })
        .await
    }

    /// The same up to a block with a known hash. Several nodes may share an address, and one may lag. Asked by number,
    /// it would return no events of a block that it does not have; asked by hash, it returns an error.
    ///
    /// # Errors
    ///
    /// [`Error::Down`] also if the node that answers does not have the block. Otherwise those of [`Self::events`].
    pub async fn events_up_to(&self, from: u64, to: Block) -> Result<Vec<Event>, Error> {
        let (first, last) = (BlockId::Number(from), BlockId::Hash(to_starknet(to.hash)));
        let events = self.events_between(first, last, vec![], |_| true).await?;
        // An event without a block hash is in a block that this node does not consider closed.
        if events.iter().any(|event| event.block.is_none_or(|block| block.number == to.number && block != to)) {
            return Err(lags());
        }
        Ok(events)
    }

    /// All events of one job, including those in the open block.
    ///
    /// # Errors
    ///
    /// Those of [`Self::events`].
    pub async fn events_of(&self, job: U256, from: u64) -> Result<Vec<Event>, Error> {
        let keys = vec![vec![to_starknet(job.low.into())], vec![to_starknet(job.high.into())]];
        self.events_between(BlockId::Number(from), BlockId::Tag(BlockTag::PreConfirmed), keys, |_| true).await
    }

    async fn events_between(
        &self,
        from: BlockId,
        to: BlockId,
        keys: Vec<Vec<Theirs>>,
        wanted: impl Fn(Option<Block>) -> bool,
    ) -> Result<Vec<Event>, Error> {
        let contract = to_starknet(self.options().contract);
        let selectors = events::READ.iter().map(|name| to_starknet(name.felt())).collect();
        let keys = Some([selectors].into_iter().chain(keys).collect());
        let filter = EventFilter { from_block: Some(from), to_block: Some(to), address: Some(contract), keys };
        let (mut found, mut token) = (vec![], None);
        for _ in 0..PAGES_MAX {
            let page = self.provider().get_events(filter.clone(), token, PAGE).await.map_err(|error| match error {
                ProviderError::StarknetError(StarknetError::BlockNotFound) => lags(),
                error => errors::asking(error),
            })?;
            let from_contract = page.events.iter().filter(|event| event.from_address == contract);
            found.extend(from_contract.filter_map(read_event).filter(|event| wanted(event.block)));
            if found.len() > EVENTS_MAX {
                return Err(Error::TooMany { what: "events", limit: EVENTS_MAX });
            }
            token = page.continuation_token;
            if token.is_none() {
                return Ok(found);
            }
        }
        Err(Error::TooMany { what: "pages of events", limit: PAGES_MAX })
    }
}

fn lags() -> Error {
    Error::Down("the Starknet node does not have these blocks yet".to_owned())
}

fn read_event(event: &EmittedEvent) -> Option<Event> {
    let block = event.block_number.zip(event.block_hash);
    Some(Event {
        block: block.map(|(number, hash)| Block { number, hash: from_starknet(hash) }),
        transaction: from_starknet(event.transaction_hash),
        what: events::decode(&all_from_starknet(&event.keys), &all_from_starknet(&event.data))?,
    })
}

fn landed(hash: Felt, block: ReceiptBlock, receipt: &InvokeTransactionReceipt) -> Result<Landed, Error> {
    let fee = from_starknet(receipt.actual_fee.amount);
    let reverted = match &receipt.execution_result {
        ExecutionResult::Succeeded => None,
        ExecutionResult::Reverted { reason } => Some(errors::ending(reason, &errors::revert_code(reason)).into()),
    };
    let block = match block {
        ReceiptBlock::Block { block_hash, block_number } => {
            Some(Block { number: block_number, hash: from_starknet(block_hash) })
        }
        ReceiptBlock::PreConfirmed { .. } => None,
    };
    let confirmation = match receipt.finality_status {
        TransactionFinalityStatus::PreConfirmed => Confirmation::Preconfirmed,
        TransactionFinalityStatus::AcceptedOnL2 => Confirmation::AcceptedL2,
        TransactionFinalityStatus::AcceptedOnL1 => Confirmation::AcceptedL1,
    };
    Ok(Landed {
        hash,
        block,
        confirmation,
        fee: fee.to_u128().ok_or_else(|| Error::Down(format!("the Starknet node reports a fee of {fee}")))?,
        reverted,
        ids: vec![],
    })
}
