//! The data of [`super`]: tracked transactions, items to retry, parked items, settlements.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{
    Block, Confirmation, FinishedTransaction, ParkedStage, RECENT_MAX, Settlement, SettlementTarget, StageToRetry,
    TRACKED_MAX, TrackedNonce, Transaction,
};
use crate::basics::cow_map::Map;
use crate::basics::felt::{Felt, U256};
use crate::basics::ids::{JobId, WorkerId};
use crate::jobs::job::Job;

/// Counters since the cluster began.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Totals {
    pub succeeded: u64,
    pub reverted: u64,
    pub abandoned: u64,
    /// Calls of transactions that succeeded.
    pub calls: u64,
    /// Fees of all landed transactions, in the fee token's smallest unit.
    pub fees: u128,
    /// Reverted transactions by the last word of the reason. At most 32 different ones; the others count as
    /// `other`.
    pub reasons: BTreeMap<Box<str>, u64>,
    /// Jobs accepted from the contract's events, and jobs that cannot be run here.
    pub arrived: u64,
    pub refused: u64,
}

/// The replicated state of settlement, as described in [`super`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChainState {
    pub(crate) counters: ChainCounters,
    pub(crate) tracked: BTreeMap<u64, Arc<TrackedNonce>>,
    pub(crate) retries: Map<u64, Arc<StageToRetry>>,
    pub(crate) parked: Map<u64, Arc<ParkedStage>>,
    pub(crate) settlements: Map<JobId, Arc<Settlement>>,
    /// Jobs that were submitted through the contract. Computed from `settlements`.
    pub(crate) arrived: Map<U256, JobId>,
    /// Jobs that wait for a block to be accepted on L1. Computed from `settlements` and the jobs' terms.
    pub(crate) for_l1: Map<Block, Arc<BTreeSet<JobId>>>,
    pub(crate) payees: Map<WorkerId, Felt>,
    pub(crate) recent: Map<u64, Arc<FinishedTransaction>>,
}

/// Whether the job's transactions count only when they are accepted on L1.
pub(crate) fn counts_on_l1(job: &Job) -> bool {
    job.spec.settlement.is_some_and(|terms| terms.confirmation == Confirmation::AcceptedL1)
}

/// Counters and positions of settlement.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChainCounters {
    pub target: Option<SettlementTarget>,
    pub epoch: u64,
    /// Position of planning in the journal. Stays known if the sink is forgotten.
    pub planned: u64,
    pub next_nonce: Option<u64>,
    pub totals: Totals,
    /// Number of the last finished transaction.
    pub closed: u64,
    /// The last hour (since 1970) with fees, and their sum in it.
    pub spent: (u64, u128),
    /// The first block whose events were not read; `None` before the first.
    pub next_block: Option<u64>,
    /// The newest blocks whose events were read, oldest first.
    pub tail: Vec<Block>,
}

impl ChainCounters {
    /// Switches to another target: nonces and blocks start anew.
    pub(crate) fn switch_to(&mut self, target: &SettlementTarget) {
        self.target = Some(target.clone());
        self.next_nonce = None;
        self.next_block = None;
        self.tail = Vec::new();
    }
}

impl ChainState {
    /// `None` before the first leader with settlement.
    pub fn target(&self) -> Option<&SettlementTarget> {
        self.counters.target.as_ref()
    }

    /// Whether nothing was ever prepared, parked or read from the chain. Then the target can still be changed
    /// freely.
    pub fn is_blank(&self) -> bool {
        let ChainCounters { next_nonce, totals, closed, .. } = &self.counters;
        let unsent = next_nonce.is_none() && *closed == 0 && *totals == Totals::default() && self.tracked.is_empty();
        unsent && self.retries.len() + self.parked.len() + self.settlements.len() == 0
    }

    pub fn epoch(&self) -> u64 {
        self.counters.epoch
    }

    /// The next nonce to plan; `None` before the first.
    pub fn next_nonce(&self) -> Option<u64> {
        self.counters.next_nonce
    }

    pub fn totals(&self) -> &Totals {
        &self.counters.totals
    }

    /// Fees paid in the hour of `now_ms`.
    pub fn spent_in_hour(&self, now_ms: u64) -> u128 {
        let (hour, spent) = self.counters.spent;
        if hour == now_ms / 3_600_000 { spent } else { 0 }
    }

    pub fn next_block(&self) -> Option<u64> {
        self.counters.next_block
    }

    pub fn tail(&self) -> &[Block] {
        &self.counters.tail
    }

    /// All tracked nonces, pending or landed.
    pub fn tracked(&self) -> impl Iterator<Item = (u64, &Arc<TrackedNonce>)> {
        self.tracked.iter().map(|(nonce, tracked_nonce)| (*nonce, tracked_nonce))
    }

    /// Tracked nonces whose transaction is not known to have landed.
    pub fn pending(&self) -> impl Iterator<Item = (u64, &Arc<TrackedNonce>)> {
        self.tracked().filter(|(_, tracked_nonce)| tracked_nonce.landed.is_none())
    }

    fn tracked_for_vault(&self) -> impl Iterator<Item = &Arc<TrackedNonce>> {
        self.tracked.values().filter(|tracked_nonce| tracked_nonce.newest().is_some_and(Transaction::is_for_vault))
    }

    /// For each tracked transaction of the vault, the number of its block; `None` if it is in no closed block.
    pub fn vault_blocks(&self) -> impl Iterator<Item = Option<u64>> {
        self.tracked_for_vault().map(|tracked_nonce| Some(tracked_nonce.landed.as_ref()?.block?.number))
    }

    pub(crate) fn last_vault_transaction(&self) -> Option<Felt> {
        let last = self.tracked_for_vault().last()?;
        last.landed.as_ref().map(|landed| landed.hash).or(last.newest().map(|sent| sent.hash))
    }

    pub fn tracked_nonce(&self, nonce: u64) -> Option<&Arc<TrackedNonce>> {
        self.tracked.get(&nonce)
    }

    /// Items to be planned again, in journal order.
    pub fn retries(&self) -> impl Iterator<Item = &Arc<StageToRetry>> {
        self.retries.iter().map(|(_, retry)| retry)
    }

    pub fn retries_len(&self) -> usize {
        self.retries.len()
    }

    pub fn parked(&self, seq: u64) -> Option<&Arc<ParkedStage>> {
        self.parked.get(&seq)
    }

    pub fn parked_after(&self, cursor: Option<u64>) -> impl Iterator<Item = &Arc<ParkedStage>> {
        self.parked.after(cursor).map(|(_, parked)| parked)
    }

    pub fn parked_len(&self) -> usize {
        self.parked.len()
    }

    /// Whether an item of the job is parked: then its later stages must wait.
    pub fn is_parked(&self, job: JobId) -> bool {
        self.settlements.get(&job).is_some_and(|settlement| !settlement.parked.is_empty())
    }

    pub fn settlement(&self, job: JobId) -> Option<&Arc<Settlement>> {
        self.settlements.get(&job)
    }

    /// The job that was submitted through the contract under this id.
    pub fn arrived(&self, job: U256) -> Option<JobId> {
        self.arrived.get(&job).copied()
    }

    /// The jobs in memory whose id the contract assigned.
    pub fn arrivals(&self) -> impl Iterator<Item = JobId> {
        self.arrived.iter().map(|(_, job)| *job)
    }

    /// The payout address that the contract has for a worker, as far as this cluster set it.
    pub fn payee(&self, worker: WorkerId) -> Option<Felt> {
        self.payees.get(&worker).copied()
    }

    /// The lowest block after this one whose acceptance on L1 a job waits for.
    pub fn next_for_l1(&self, after: Option<Block>) -> Option<Block> {
        self.for_l1.after(after).map(|(block, _)| *block).next()
    }

    /// The oldest nonce whose transaction is in a closed block. Transactions outside a closed block may still
    /// vanish.
    pub(crate) fn closable(&self) -> Option<u64> {
        let in_block = |tracked_nonce: &TrackedNonce| {
            tracked_nonce.landed.as_ref().is_some_and(|landed| landed.confirmation > Confirmation::Preconfirmed)
        };
        self.tracked().find(|(_, tracked_nonce)| in_block(tracked_nonce)).map(|(nonce, _)| nonce)
    }

    /// Whether a new nonce must wait until a block is closed.
    pub fn is_tracking_full(&self) -> bool {
        self.tracked.len() >= TRACKED_MAX && self.closable().is_none()
    }

    /// Replaces the settlement of a job. `for_l1`: its transactions count only when they are accepted on L1.
    pub(crate) fn set_settlement(&mut self, job: JobId, settlement: Settlement, for_l1: bool) {
        let settlement = Arc::new(settlement);
        let known = self.settlements.insert(job, Arc::clone(&settlement));
        if for_l1 {
            known.iter().flat_map(|known| known.blocks_on_l2()).for_each(|block| self.stop_awaiting_l1(job, block));
            settlement.blocks_on_l2().for_each(|block| self.start_awaiting_l1(job, block));
        }
    }

    fn start_awaiting_l1(&mut self, job: JobId, block: Block) {
        if let Some(jobs) = self.for_l1.get_mut(&block) {
            Arc::make_mut(jobs).insert(job);
        } else {
            self.for_l1.insert(block, Arc::new(BTreeSet::from([job])));
        }
    }

    fn stop_awaiting_l1(&mut self, job: JobId, block: Block) {
        // Most jobs do not wait, so avoid copying the set.
        if !self.for_l1.get(&block).is_some_and(|jobs| jobs.contains(&job)) {
            return;
        }
        let Some(jobs) = self.for_l1.get_mut(&block) else { return };
        Arc::make_mut(jobs).remove(&job);
        if jobs.is_empty() {
            self.for_l1.remove(&block);
        }
    }

    /// Computes `for_l1`.
    pub(crate) fn with_l1_waits(mut self, jobs: &Map<JobId, Arc<Job>>) -> Self {
        let wait = |job: &JobId| jobs.get(job).is_some_and(|job| counts_on_l1(job));
        let settlements = self.settlements.clone();
        for (job, settlement) in settlements.iter().filter(|(job, _)| wait(job)) {
            settlement.blocks_on_l2().for_each(|block| self.start_awaiting_l1(*job, block));
        }
        self
    }

    /// Computes `arrived`.
    pub(crate) fn with_arrivals(mut self) -> Self {
        let named = |(job, of): (&JobId, &Arc<Settlement>)| of.chain_job.map(|id| (id, *job));
        let theirs = self.settlements.iter().filter_map(named).filter(|(id, job)| *id != U256::of(*job));
        self.arrived = theirs.fold(Map::default(), |mut map, (id, job)| {
            map.insert(id, job);
            map
        });
        self
    }

    /// Removes the settlement of a job.
    pub(crate) fn forget(&mut self, job: JobId) {
        let Some(settlement) = self.settlements.remove(&job) else { return };
        settlement.blocks_on_l2().for_each(|block| self.stop_awaiting_l1(job, block));
        if let Some(id) = settlement.chain_job {
            self.arrived.remove(&id);
        }
    }

    /// Stops tracking a nonce, and keeps its transaction in `recent`.
    pub(crate) fn finish(&mut self, nonce: u64, tracked_nonce: &TrackedNonce) {
        self.tracked.remove(&nonce);
        let hash = tracked_nonce.landed.as_ref().map(|landed| landed.hash);
        let sent = tracked_nonce.tries.iter().find(|known| Some(known.hash) == hash).or(tracked_nonce.newest());
        let Some(sent) = sent else { return };
        self.counters.closed = self.counters.closed.saturating_add(1);
        let mut jobs: Vec<JobId> = sent.items.iter().map(|item| item.job).collect();
        jobs.dedup();
        let closed = FinishedTransaction {
            number: self.counters.closed,
            nonce,
            hash: sent.hash,
            epoch: sent.epoch,
            calls: u32::try_from(sent.calls().count()).unwrap_or(u32::MAX),
            jobs,
            prepared_at: tracked_nonce.prepared_at,
            landed_at: tracked_nonce.landed_at,
            landed: tracked_nonce.landed.clone(),
        };
        self.recent.insert(closed.number, Arc::new(closed));
        while self.recent.len() > RECENT_MAX {
            let Some(oldest) = self.recent.first().map(|(number, _)| *number) else { break };
            self.recent.remove(&oldest);
        }
    }

    /// Drops everything that is planned, because an operator says that it is settled elsewhere. Pending transactions
    /// are not sent again; landed ones are still tracked.
    pub(crate) fn settled_elsewhere(&mut self) {
        let tracked: Vec<(u64, Arc<TrackedNonce>)> =
            self.tracked().map(|(nonce, tracked_nonce)| (nonce, Arc::clone(tracked_nonce))).collect();
        for (nonce, tracked_nonce) in tracked {
            if tracked_nonce.landed.is_some() {
                self.tracked
                    .insert(nonce, Arc::new(TrackedNonce { given_back: true, ..TrackedNonce::clone(&tracked_nonce) }));
            } else {
                self.finish(nonce, &tracked_nonce);
                self.counters.totals.abandoned = self.counters.totals.abandoned.saturating_add(1);
            }
        }
        self.retries = Map::default();
        let parked: BTreeSet<JobId> = self.parked.iter().map(|(_, parked)| parked.item.job).collect();
        self.parked = Map::default();
        for job in parked {
            if let Some(settlement) = self.settlements.get_mut(&job) {
                Arc::make_mut(settlement).parked.clear();
            }
        }
    }

    /// Finished transactions after this number, oldest first. Only the last [`super::RECENT_MAX`] are kept.
    pub fn recent_after(&self, cursor: Option<u64>) -> impl Iterator<Item = &Arc<FinishedTransaction>> {
        self.recent.after(cursor).map(|(_, closed)| closed)
    }
}
