//! Outcomes of transactions, and their effect on the items.

use std::sync::Arc;

use super::not_planned;
use crate::apply::{Applier, cut};
use crate::basics::felt::{Felt, U256};
use crate::basics::ids::JobId;
use crate::command::{Applied, Rejection, Reply};
use crate::jobs::job::Source;
use crate::money::chain::{
    Block, Confirmation, JobStage, Landed, Stage, StageToRetry, StageTransaction, TrackedNonce, Transaction,
};

/// Number of different revert reasons that are counted separately.
const REASONS_MAX: usize = 32;

impl Applier<'_> {
    pub(super) fn landed(&mut self, nonce: u64, landed: &Landed) -> Reply {
        let tracked_nonce = self.tracked_nonce(nonce)?;
        let Some(transaction) = tracked_nonce.tries.iter().find(|known| known.hash == landed.hash).cloned() else {
            return Err(not_planned(format!("{} was not prepared for nonce {nonce}", landed.hash)));
        };
        let known = tracked_nonce.landed.as_ref();
        let first = known.is_none();
        if known.is_some_and(|known| known.hash == landed.hash && known.confirmation >= landed.confirmation) {
            return Ok(Applied::Unchanged);
        }
        if known.is_some_and(|known| known.hash != landed.hash) {
            return Err(not_planned(format!("nonce {nonce} landed otherwise")));
        }
        let mut tracked_nonce = TrackedNonce::clone(&tracked_nonce);
        let mut kept = landed.clone();
        kept.reverted = kept.reverted.as_deref().map(|reason| cut(reason).into());
        tracked_nonce.landed = Some(kept);
        if first && tracked_nonce.landed_at.replace(self.state.now).is_none() {
            self.count_outcome(&transaction, landed);
        }
        let given_back = tracked_nonce.given_back;
        tracked_nonce.given_back |= landed.reverted.is_some();
        self.state.chain.tracked.insert(nonce, Arc::new(tracked_nonce));
        match &landed.reverted {
            Some(reason) if !given_back => self.queue_retries(&transaction.items, reason),
            Some(_) => {}
            None => self.succeeded(&transaction, landed)?,
        }
        Ok(Applied::ChainUpdated)
    }

    fn tracked_nonce(&self, nonce: u64) -> Result<Arc<TrackedNonce>, Rejection> {
        let tracked_nonce = self.state.chain.tracked.get(&nonce).map(Arc::clone);
        tracked_nonce.ok_or_else(|| not_planned(format!("nonce {nonce} is not in flight")))
    }

    /// Counts a landed transaction and its fee.
    fn count_outcome(&mut self, transaction: &Transaction, landed: &Landed) {
        if transaction.is_for_vault() {
            let head = &mut self.state.ledger.vault.head;
            (head.gas, self.touched.vault) = (head.gas.saturating_add(landed.fee), true);
        }
        let hour = self.state.now.0 / 3_600_000;
        let counters = &mut self.state.chain.counters;
        let before = if counters.spent.0 == hour { counters.spent.1 } else { 0 };
        counters.spent = (hour, before.saturating_add(landed.fee));
        let totals = &mut counters.totals;
        totals.fees = totals.fees.saturating_add(landed.fee);
        let Some(reason) = &landed.reverted else {
            totals.succeeded = totals.succeeded.saturating_add(1);
            let calls = u64::try_from(transaction.calls().count()).unwrap_or(u64::MAX);
            totals.calls = totals.calls.saturating_add(calls);
            return;
        };
        totals.reverted = totals.reverted.saturating_add(1);
        let kind = kind(reason);
        let kind = if totals.reasons.len() < REASONS_MAX || totals.reasons.contains_key(kind) { kind } else { "other" };
        *totals.reasons.entry(kind.into()).or_default() += 1;
    }

    fn succeeded(&mut self, transaction: &Transaction, landed: &Landed) -> Result<(), Rejection> {
        for item in &transaction.items {
            for (worker, payee) in &item.payees {
                self.state.chain.payees.insert(*worker, *payee);
            }
            let id = landed.ids.iter().find(|(job, _)| *job == item.job).map(|(_, id)| *id);
            let is_ours = self.state.jobs.get(&item.job).is_some_and(|job| job.source != Source::Chain);
            self.settlement(item.job, |settlement| {
                if item.stage == Stage::Register {
                    let own = is_ours.then(|| U256::of(item.job));
                    settlement.chain_job = id.or(settlement.chain_job).or(own);
                }
                let here = |link: &&mut StageTransaction| link.seq == item.seq && link.nonce == transaction.nonce;
                for link in settlement.links.iter_mut().filter(here) {
                    link.hash = transaction.hash;
                    link.confirmation = Some(landed.confirmation);
                    link.block = landed.block;
                }
            });
            if let Some(id) = id.filter(|id| *id != U256::of(item.job) && self.state.jobs.contains(&item.job)) {
                self.state.chain.arrived.insert(id, item.job);
            }
            if item.stage == Stage::Register {
                self.release_job(item.job, landed.confirmation)?;
            }
            if item.stage == Stage::Settle {
                self.book_payment(item.job, transaction.hash);
            }
        }
        Ok(())
    }

    /// Lets a job run that waited for its registration.
    fn release_job(&mut self, id: JobId, reached: Confirmation) -> Result<(), Rejection> {
        let Some(job) = self.state.jobs.get(&id) else { return Ok(()) };
        let enough = job.spec.settlement.is_none_or(|terms| reached >= terms.confirmation);
        if !job.awaits_chain || !enough || job.state.is_final() {
            return Ok(());
        }
        self.change(id, |job| job.awaits_chain = false).map(drop)
    }

    /// Marks transactions in these blocks as final, long after they were tracked. `for_l1` has no blocks that were lost
    /// in a reorganization.
    pub(super) fn accepted_l1(&mut self, blocks: &[Block]) -> Reply {
        let mut reply = Applied::Unchanged;
        for block in blocks {
            let Some(jobs) = self.state.chain.for_l1.get(block).map(Arc::clone) else { continue };
            for job in jobs.iter() {
                self.mark_accepted_on_l1(*job, *block)?;
            }
            reply = Applied::ChainUpdated;
        }
        Ok(reply)
    }

    fn mark_accepted_on_l1(&mut self, id: JobId, block: Block) -> Result<(), Rejection> {
        let mut registered = false;
        self.settlement(id, |settlement| {
            for link in settlement.links.iter_mut().filter(|link| link.block == Some(block)) {
                link.confirmation = Some(Confirmation::AcceptedL1);
                registered |= link.stage == Stage::Register;
            }
        });
        if registered { self.release_job(id, Confirmation::AcceptedL1) } else { Ok(()) }
    }

    pub(super) fn queue_retries(&mut self, items: &[JobStage], reason: &str) {
        for item in items {
            let tries = self.state.chain.retries.get(&item.seq).map_or(0, |retry| retry.tries).saturating_add(1);
            let retry = StageToRetry { item: item.clone(), tries, reason: cut(reason).into() };
            self.state.chain.retries.insert(item.seq, Arc::new(retry));
        }
    }

    /// A landed transaction is no longer on the chain. It must be sent again unchanged, even if it was reverted,
    /// because later transactions need its nonce to be used. `landed_at` stays, so that it is counted only once.
    pub(super) fn lost(&mut self, nonce: u64) -> Reply {
        let mut tracked_nonce = TrackedNonce::clone(&*self.tracked_nonce(nonce)?);
        if tracked_nonce.landed.take().is_none() {
            return Ok(Applied::Unchanged);
        }
        let items = tracked_nonce.items().to_vec();
        self.state.chain.tracked.insert(nonce, Arc::new(tracked_nonce));
        self.unconfirm(&items, |link| link.nonce == nonce);
        Ok(Applied::ChainUpdated)
    }

    /// Removes the confirmations of these items where their transaction `is_lost`.
    fn unconfirm(&mut self, items: &[JobStage], is_lost: impl Fn(&StageTransaction) -> bool) {
        for item in items {
            self.settlement(item.job, |settlement| {
                for link in settlement.links.iter_mut().filter(|link| link.seq == item.seq && is_lost(link)) {
                    link.confirmation = None;
                    link.block = None;
                }
            });
        }
    }

    /// Plans the items of a finished transaction again, except those that another transaction settled since.
    pub(super) fn replan(&mut self, transaction: Felt, items: &[JobStage]) -> Reply {
        let is_it = |tracked_nonce: &TrackedNonce| tracked_nonce.tries.iter().any(|known| known.hash == transaction);
        if self.state.chain.tracked().any(|(_, tracked_nonce)| is_it(tracked_nonce)) {
            return Ok(Applied::Unchanged);
        }
        let lost: Vec<JobStage> = items.iter().filter(|item| self.was_settled_by(transaction, item)).cloned().collect();
        if lost.is_empty() {
            return Ok(Applied::Unchanged);
        }
        self.unconfirm(&lost, |link| link.hash == transaction);
        self.queue_retries(&lost, "a reorganization removed its transaction");
        Ok(Applied::ChainUpdated)
    }

    fn was_settled_by(&self, transaction: Felt, item: &JobStage) -> bool {
        let Some(settlement) = self.state.chain.settlement(item.job) else { return false };
        let mut links = settlement.links.iter().filter(|link| (link.seq, link.stage) == (item.seq, item.stage));
        let settled = links.any(|link| link.hash == transaction && link.confirmation.is_some());
        settled && !settlement.parked.contains(&item.seq)
    }

    pub(super) fn forget_payees(&mut self) -> Reply {
        self.state.chain.payees = Default::default();
        Ok(Applied::ChainUpdated)
    }

    pub(super) fn close(&mut self, nonce: u64) -> Reply {
        let tracked_nonce = self.tracked_nonce(nonce)?;
        if tracked_nonce.landed.is_none() {
            return Err(not_planned(format!("nonce {nonce} has not landed")));
        }
        self.state.chain.finish(nonce, &tracked_nonce);
        Ok(Applied::ChainUpdated)
    }

    pub(super) fn abandon(&mut self, nonce: u64) -> Reply {
        let tracked_nonce = self.tracked_nonce(nonce)?;
        if tracked_nonce.landed.is_some() {
            return Err(not_planned(format!("nonce {nonce} has landed")));
        }
        if !tracked_nonce.given_back {
            self.queue_retries(tracked_nonce.items(), "its nonce was used by another transaction");
        }
        self.state.chain.finish(nonce, &tracked_nonce);
        let abandoned = &mut self.state.chain.counters.totals.abandoned;
        *abandoned = abandoned.saturating_add(1);
        Ok(Applied::ChainUpdated)
    }
}

/// The last word of a revert reason that looks like `STALE_EPOCH`: the contract's own error comes last.
fn kind(reason: &str) -> &str {
    let word = |c: char| c.is_ascii_uppercase() || c.is_ascii_digit() || c == '_';
    let mut words = reason.rsplit(|c| !word(c)).filter(|found| found.len() > 3 && found.contains('_'));
    words.next().filter(|found| found.len() <= 31).unwrap_or("other")
}
