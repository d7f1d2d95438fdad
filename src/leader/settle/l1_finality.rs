//! Logs which blocks are accepted on L1, for jobs that wait for it.
//!
//! This takes hours, longer than transactions are tracked. The replicated state knows the blocks that jobs wait for,
//! and the chain tells the newest accepted block. So one question is enough until that block is reached.
//!
//! If a block was reorganised after its transactions were tracked, its hash differs. Then it is skipped, and its
//! transactions never count as accepted on L1.

use std::iter::successors;
use std::time::{Duration, Instant};

use ciro_chain as chain;
use ciro_domain::money::chain::{Block, ChainCommand};
use futures::future::try_join_all;
use tracing::info;

use super::confirmations::elapsed;
use super::{Environment, Error, Settler};

/// How often the chain is asked for the newest accepted block.
const POLL_INTERVAL: Duration = Duration::from_secs(60);

/// Most blocks that are checked in one turn.
const BLOCKS: usize = 16;

/// The newest accepted block, and the last block that was checked.
#[derive(Debug, Default)]
pub(super) struct L1Finality {
    asked: Option<Instant>,
    accepted: Option<Block>,
    passed: Option<Block>,
}

impl<E: Environment> Settler<E> {
    pub(super) async fn check_l1(&mut self) -> Result<(), Error> {
        if self.read_chain(|chain| chain.next_for_l1(None)).is_none() {
            return Ok(());
        }
        if elapsed(&mut self.l1.asked, POLL_INTERVAL, self.env.now()) {
            self.l1.accepted = self.env.accepted_on_l1().await?;
            self.l1.passed = None;
        }
        let due = self.due_on_l1();
        let Some(last) = due.last().copied() else { return Ok(()) };
        let mut questions = Vec::with_capacity(due.len());
        for block in due {
            questions.push(if_on_chain(&*self.env, block));
        }
        let blocks: Vec<Block> = try_join_all(questions).await?.into_iter().flatten().collect();
        if !blocks.is_empty() {
            info!(blocks = blocks.len(), through = last.number, "accepted on L1");
            self.env.record(vec![ChainCommand::AcceptedL1 { blocks }]).await?;
        }
        self.l1.passed = Some(last);
        Ok(())
    }

    /// The next blocks that jobs wait for and that may be accepted.
    fn due_on_l1(&self) -> Vec<Block> {
        let L1Finality { accepted: Some(accepted), passed, .. } = &self.l1 else { return vec![] };
        self.read_chain(|chain| {
            let awaited = successors(chain.next_for_l1(*passed), |block| chain.next_for_l1(Some(*block)));
            awaited.take_while(|block| block.number <= accepted.number).take(BLOCKS).collect()
        })
    }
}

/// The block, if the chain still has it.
async fn if_on_chain(env: &impl Environment, block: Block) -> Result<Option<Block>, chain::Error> {
    Ok((env.block_hash(block.number).await? == Some(block.hash)).then_some(block))
}
