//! A simulated chain with the settlement contract: nonces, blocks, epochs, and reorganisations of the last block.
//!
//! Unlike the real contract, this one does not ignore repeated calls. So double payments become visible, and the
//! coordinator itself must avoid them.

use std::collections::{BTreeMap, BTreeSet};

use ciro_domain::JobId;
use ciro_domain::basics::felt::Felt;
use ciro_domain::money::chain::{Block, Confirmation, JobStage, Landed, Stage, Transaction};

use super::faults::Defect;
use super::vault::ClientCall;
use super::world::{World, note};
use crate::sim_duties::settle::{ChainSnapshot, Sent, asserted};

/// Most blocks that a reorganisation discards.
const REORG_MAX: u64 = 3;

struct Done {
    transaction: Transaction,
    reverted: Option<&'static str>,
}

#[derive(Default)]
pub(super) struct Contract {
    mempool: BTreeMap<u64, Transaction>,
    open: Vec<Done>,
    blocks: Vec<(Block, Vec<Done>)>,
    /// Calls of the vault by its client: those for the next block, and those of each closed block.
    pub client_calls: Vec<ClientCall>,
    closed_client_calls: Vec<Vec<ClientCall>>,
    /// The highest number of blocks so far.
    highest: u64,
    epoch: u64,
    forks: u64,
    /// Journal entries whose calls were reverted once. They are planned again, and the reverted calls may still succeed
    /// if their block is reorganised. The real contract ignores the second call.
    reverted: BTreeSet<u64>,
    /// Jobs whose calls always revert.
    pub poisoned: BTreeSet<JobId>,
}

impl Contract {
    fn done(&self) -> impl Iterator<Item = &Done> {
        self.blocks.iter().flat_map(|(_, done)| done).chain(&self.open)
    }

    fn nonce(&self) -> u64 {
        self.done().count() as u64
    }

    pub fn send(&mut self, transaction: Transaction) -> Sent {
        let nonce = transaction.nonce;
        let same = |known: &Transaction| known.hash == transaction.hash;
        if self.done().any(|done| same(&done.transaction)) || self.mempool.get(&nonce).is_some_and(same) {
            return Sent::Known;
        }
        if nonce < self.nonce() || self.mempool.contains_key(&nonce) {
            return Sent::NonceUsed;
        }
        self.mempool.insert(nonce, transaction);
        Sent::Accepted
    }

    /// An injected defect: sends the same calls again under the next nonce.
    pub fn send_again(&mut self, transaction: &Transaction) {
        let nonce = transaction.nonce + 1;
        self.send(Transaction { nonce, hash: Felt::from(nonce), ..transaction.clone() });
    }

    /// Executes the transactions that are next by their nonce.
    fn run(&mut self) {
        while let Some(transaction) = self.mempool.remove(&self.nonce()) {
            let epoch = asserted(&transaction.lead).expect("every transaction asserts its epoch");
            let poisoned = transaction.items.iter().any(|item| self.poisoned.contains(&item.job));
            let reverted = match () {
                () if epoch < self.epoch => Some("STALE_EPOCH"),
                () if poisoned => Some("POISONED_CALL"),
                () => None,
            };
            match reverted {
                None => self.epoch = epoch,
                Some(_) => self.reverted.extend(transaction.items.iter().map(|item| item.seq)),
            }
            self.open.push(Done { transaction, reverted });
        }
    }

    fn close(&mut self) {
        let number = self.blocks.len() as u64 + 1;
        let hash = Felt::from(number * 1_000 + self.forks);
        self.blocks.push((Block { number, hash }, std::mem::take(&mut self.open)));
        self.closed_client_calls.push(std::mem::take(&mut self.client_calls));
        self.highest = self.highest.max(number);
    }

    /// Whether the last block may still be reorganised.
    fn may_reorg(&self) -> bool {
        self.highest - (self.blocks.len() as u64) < REORG_MAX
    }

    /// Discards the last block and the open one. With `comes_again`, their transactions return to the mempool.
    fn reorg(&mut self, comes_again: bool) {
        let Some((_, lost)) = self.blocks.pop() else { return };
        self.forks += 1;
        self.client_calls.extend(self.closed_client_calls.pop().filter(|_| comes_again).unwrap_or_default());
        let open = std::mem::take(&mut self.open);
        for done in lost.into_iter().chain(open).filter(|_| comes_again) {
            self.mempool.insert(done.transaction.nonce, done.transaction);
        }
        let succeeded = self.done().filter(|done| done.reverted.is_none());
        self.epoch = succeeded.filter_map(|done| asserted(&done.transaction.lead)).max().unwrap_or(0);
    }

    /// What a leader can see now.
    pub fn snapshot(&self, down: bool) -> ChainSnapshot {
        let landed = |done: &Done, block: Option<Block>| {
            let hash = done.transaction.hash;
            let confirmation = if block.is_some() { Confirmation::AcceptedL2 } else { Confirmation::Preconfirmed };
            let reverted = done.reverted.map(Into::into);
            (hash, Landed { hash, block, confirmation, fee: 1, reverted, ids: vec![] })
        };
        let closed = self.blocks.iter().flat_map(|(block, done)| done.iter().map(|done| landed(done, Some(*block))));
        ChainSnapshot {
            down,
            nonce: self.nonce(),
            epoch: self.epoch,
            landed: closed.chain(self.open.iter().map(|done| landed(done, None))).collect(),
            blocks: self.blocks.iter().map(|(block, _)| *block).collect(),
            poisoned: self.poisoned.clone(),
        }
    }

    pub fn succeeded(&self) -> impl Iterator<Item = &JobStage> {
        self.done().filter(|done| done.reverted.is_none()).flat_map(|done| &done.transaction.items)
    }

    /// For each closed block, the calls of the vault's client, and the transactions that succeeded.
    pub fn closed_blocks(&self) -> impl Iterator<Item = (&Vec<ClientCall>, Vec<&Transaction>)> {
        let succeeded = self.blocks.iter().map(|(_, done)| done.iter().filter(|it| it.reverted.is_none()));
        self.closed_client_calls.iter().zip(succeeded.map(|done| done.map(|it| &it.transaction).collect()))
    }

    /// Settled stages by job and journal entry, and how often each succeeded.
    pub fn settled(&self) -> BTreeMap<(JobId, Stage, u64), u32> {
        let mut settled = BTreeMap::new();
        for item in self.succeeded() {
            *settled.entry((item.job, item.stage, item.seq)).or_default() += 1;
        }
        settled
    }

    /// Checks that nothing is settled twice, and that no job is paid twice, or both paid and refunded.
    pub fn check(&self) {
        let mut ends: BTreeMap<JobId, Vec<(Stage, u64)>> = BTreeMap::new();
        for ((job, stage, seq), times) in self.settled() {
            assert!(
                times == 1 || self.reverted.contains(&seq),
                "job {job}: {} of entry {seq} came about {times} times",
                stage.as_str()
            );
            if matches!(stage, Stage::Settle | Stage::Refund) {
                ends.entry(job).or_default().push((stage, seq));
            }
        }
        for (job, ends) in ends {
            assert_eq!(ends.len(), 1, "job {job} was paid for or refunded more than once: {ends:?}");
        }
    }
}

/// The injected defects that change the amounts in a transaction.
pub(super) fn with_doubled_amounts(mut transaction: Transaction, defect: Option<Defect>) -> Transaction {
    let double = |amount: &mut Felt| *amount = Felt::from(amount.to_u128().unwrap() * 2);
    if defect == Some(Defect::TotalsDoubled) && transaction.is_for_vault() {
        // The call has two lists, each with its length, and then pairs of an owner and a total.
        let calldata = &mut transaction.lead[1].calldata;
        let charges = usize::try_from(calldata[0].to_u128().unwrap()).unwrap();
        let (charges, payouts) = calldata.split_at_mut(1 + 2 * charges);
        charges.iter_mut().skip(2).step_by(2).for_each(double);
        payouts.iter_mut().skip(2).step_by(2).for_each(double);
    }
    if defect == Some(Defect::BillDoubled) {
        for payment in transaction.items.iter_mut().filter(|item| item.stage == Stage::Settle) {
            // The call ends with the two halves of the last worker's amount.
            double(payment.calls.last_mut().unwrap().calldata.iter_mut().nth_back(1).unwrap());
        }
    }
    transaction
}

impl World {
    pub(super) fn begin_contract(&mut self) {
        self.after(300, "run", Self::run_contract);
        self.after(1_000, "block", Self::close_block);
    }

    fn run_contract(&mut self) {
        self.contract.run();
        self.contract.check();
        let next = self.between(150, 600);
        self.after(next, "run", Self::run_contract);
    }

    fn close_block(&mut self) {
        if self.chance(self.faults.reorg) && self.contract.may_reorg() {
            let comes_again = self.chance(500);
            note!(self, "the chain gives up its last block; its transactions come again: {comes_again}");
            self.contract.reorg(comes_again);
        } else {
            self.contract.close();
        }
        let next = self.between(600, 1_500);
        self.after(next, "block", Self::close_block);
    }
}
