//! Parked items, changes of the settlement target, and jobs whose id in the contract is no longer valid.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::apply::{Applier, cut};
use crate::basics::felt::{Felt, U256};
use crate::basics::ids::JobId;
use crate::command::{Applied, Rejection, Reply};
use crate::jobs::job::{Cause, JobError, JobState, Source};
use crate::money::chain::{
    ESCROW_LOW, JobStage, ParkedStage, SettlementTarget, Stage, StageToPark, StageToRetry, TrackedNonce,
};

/// Error code of a job whose registration failed for good.
pub(super) const UNREGISTERED: &str = "registration_failed";

impl Applier<'_> {
    pub(super) fn park(&mut self, parked: &[StageToPark], through: u64) -> Reply {
        let items: Vec<JobStage> = parked.iter().map(|StageToPark { item, .. }| item.clone()).collect();
        self.check_items_due(&items, through)?;
        let (room, limit) = (self.state.chain.parked_len() + items.len(), self.state.limits.letters);
        if room > limit {
            return Err(Rejection::LettersFull { limit: u64::try_from(limit).unwrap_or(u64::MAX) });
        }
        for StageToPark { item, code, reason } in parked {
            self.state.chain.retries.remove(&item.seq);
            let parked =
                ParkedStage { item: item.clone(), at: self.state.now, code: code.clone(), reason: cut(reason).into() };
            self.state.chain.parked.insert(item.seq, Arc::new(parked));
            self.settlement(item.job, |settlement| settlement.parked.push(item.seq));
            if item.stage == Stage::Register && &**code != ESCROW_LOW {
                self.not_registered(item.job, reason)?;
            }
        }
        self.plan_through(through)
    }

    /// Fails a job that waits for a registration which failed for good. It never ran, so nothing is owed.
    fn not_registered(&mut self, id: JobId, reason: &str) -> Result<(), Rejection> {
        if !self.state.jobs.get(&id).is_some_and(|job| job.awaits_chain && !job.state.is_final()) {
            return Ok(());
        }
        let error = JobError { code: UNREGISTERED.to_owned(), detail: cut(reason) };
        self.finish(id, None, JobState::Failed, Cause::Failed, |job| job.error = Some(error.into())).map(drop)
    }

    pub(super) fn retry_parked(&mut self, seq: u64) -> Reply {
        let job = self.state.chain.parked(seq).ok_or(Rejection::UnknownLetter(seq))?.item.job;
        let behind = |parked: &&Arc<ParkedStage>| parked.item.job == job && parked.item.seq >= seq;
        let due: Vec<Arc<ParkedStage>> = self.state.chain.parked_after(None).filter(behind).map(Arc::clone).collect();
        for parked in due {
            self.state.chain.parked.remove(&parked.item.seq);
            let retry = StageToRetry { item: parked.item.clone(), tries: 0, reason: parked.reason.clone() };
            self.state.chain.retries.insert(retry.item.seq, Arc::new(retry));
        }
        self.settlement(job, |settlement| settlement.parked.retain(|parked| *parked < seq));
        Ok(Applied::Letter { letter: seq })
    }

    pub(super) fn drop_parked(&mut self, seq: u64) -> Reply {
        let parked = self.state.chain.parked.remove(&seq).ok_or(Rejection::UnknownLetter(seq))?;
        self.settlement(parked.item.job, |settlement| settlement.parked.retain(|known| *known != seq));
        if parked.item.stage == Stage::Register {
            self.not_registered(parked.item.job, "its registration was dropped")?;
        }
        Ok(Applied::Letter { letter: seq })
    }

    pub(super) fn reset_chain(&mut self, target: &SettlementTarget) -> Reply {
        if self.state.chain.target() == Some(target) {
            return Ok(Applied::Unchanged);
        }
        let open = self.state.chain.pending().filter(|(_, tracked_nonce)| !tracked_nonce.given_back);
        let open: Vec<Arc<TrackedNonce>> = open.map(|(_, tracked_nonce)| Arc::clone(tracked_nonce)).collect();
        for tracked_nonce in &open {
            self.queue_retries(tracked_nonce.items(), "another site was accepted");
        }
        let is_there =
            |known: &SettlementTarget| (known.chain_id, known.contract) == (target.chain_id, target.contract);
        if !self.state.chain.target().is_some_and(is_there) {
            self.leave_contract();
        }
        self.redirect(target.contract);
        let chain = &mut self.state.chain;
        chain.tracked.clear();
        chain.payees = Default::default();
        chain.counters.switch_to(target);
        Ok(Applied::ChainUpdated)
    }

    /// Drops ids that the earlier contract assigned, since they mean other jobs in the next one. Ids that this
    /// cluster assigned stay valid.
    fn leave_contract(&mut self) {
        // Includes items of jobs that have left memory.
        self.forget_items(|item| item.chain_job().is_some_and(|id| id != U256::of(item.job)));
        let counted = self.state.chain.arrived.iter().map(|(_, job)| *job).collect();
        self.disown(counted, "the cluster settles with another contract now, and its payment is in the one before");
    }

    /// Drops the contract's ids of these jobs. Jobs that were submitted through the contract will not be paid for
    /// any more, so they are cancelled and not settled.
    pub(super) fn disown(&mut self, jobs: Vec<JobId>, why: &str) {
        for job in &jobs {
            let id = self.state.chain.settlement(*job).and_then(|settlement| settlement.chain_job);
            if let Some(id) = id {
                self.state.chain.arrived.remove(&id);
            }
            self.settlement(*job, |settlement| settlement.chain_job = None);
        }
        let is_theirs = |job: &JobId| self.state.jobs.get(job).is_some_and(|job| job.source == Source::Chain);
        let theirs: BTreeSet<JobId> = jobs.into_iter().filter(is_theirs).collect();
        self.forget_items(|item| theirs.contains(&item.job));
        for job in theirs {
            self.settlement(job, |settlement| settlement.parked.clear());
            // Fails if the job has ended: then it stays as it is.
            drop(self.cancel(job, why));
        }
    }

    /// Removes parked items and those to retry, but none of a tracked transaction.
    fn forget_items(&mut self, is_gone: impl Fn(&JobStage) -> bool) {
        let chain = &mut self.state.chain;
        let retry = chain.retries().map(|retry| &retry.item).filter(|item| is_gone(item)).map(|item| item.seq);
        let retry: Vec<u64> = retry.collect();
        let parked = chain.parked_after(None).map(|parked| &parked.item).filter(|item| is_gone(item));
        let parked: Vec<u64> = parked.map(|item| item.seq).collect();
        retry.iter().for_each(|seq| drop(chain.retries.remove(seq)));
        parked.iter().for_each(|seq| drop(chain.parked.remove(seq)));
    }

    /// Changes the contract in the calls of parked items and those to retry.
    fn redirect(&mut self, to: Felt) {
        let Some(from) = self.state.chain.target().map(|target| target.contract) else { return };
        let turn = |item: &JobStage| {
            let mut item = item.clone();
            item.calls.iter_mut().filter(|call| call.to == from).for_each(|call| call.to = to);
            item
        };
        let retry: Vec<StageToRetry> = self
            .state
            .chain
            .retries()
            .map(|retry| StageToRetry { item: turn(&retry.item), ..StageToRetry::clone(retry) })
            .collect();
        for retry in retry {
            self.state.chain.retries.insert(retry.item.seq, Arc::new(retry));
        }
        let parked = self.state.chain.parked_after(None);
        let parked: Vec<ParkedStage> =
            parked.map(|parked| ParkedStage { item: turn(&parked.item), ..ParkedStage::clone(parked) }).collect();
        for parked in parked {
            self.state.chain.parked.insert(parked.item.seq, Arc::new(parked));
        }
    }
}
