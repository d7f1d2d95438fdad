//! Events of the contract: submitted jobs and payments.

use super::not_planned;
use crate::apply::Applier;
use crate::basics::felt::U256;
use crate::basics::ids::JobId;
use crate::command::validate;
use crate::command::{Applied, Rejection, Reply};
use crate::jobs::job::Source;
use crate::money::chain::{Block, PAYMENTS_MAX, Payment, Settlement, SubmittedJob, TAIL_MAX};
use crate::state::index::text_bytes;

impl Applier<'_> {
    pub(super) fn events_read(&mut self, from: u64, to: Block, jobs: &[SubmittedJob], payments: &[Payment]) -> Reply {
        let next = self.state.chain.next_block();
        if next.is_some_and(|next| next != from) || to.number < from {
            return Err(not_planned(format!("events are read up to block {next:?}, not {from}")));
        }
        self.room_for_jobs(jobs)?;
        for submitted in jobs {
            self.accept_arrival(submitted);
        }
        payments.iter().for_each(|payment| self.paid(payment));
        let counters = &mut self.state.chain.counters;
        counters.next_block = Some(to.number.saturating_add(1));
        counters.tail.push(to);
        let surplus = counters.tail.len().saturating_sub(TAIL_MAX);
        counters.tail.drain(..surplus);
        Ok(Applied::ChainUpdated)
    }

    /// Whether there is room for all new jobs: none may be skipped.
    fn room_for_jobs(&self, jobs: &[SubmittedJob]) -> Result<(), Rejection> {
        let new = jobs.iter().filter_map(|submitted| submitted.submit.as_deref());
        let new: Vec<_> = new.filter(|submit| !self.state.remembers(submit.id)).collect();
        let limit = self.state.limits.backlog;
        if !new.is_empty() && self.state.index.active.len() + new.len() > limit {
            return Err(Rejection::BacklogFull { limit: u64::try_from(limit).unwrap_or(u64::MAX) });
        }
        let bytes = new.iter().map(|submit| text_bytes(&submit.spec)).sum();
        new.iter().try_for_each(|submit| self.room_for(submit.source, &submit.spec, bytes))
    }

    /// Records a payment. A job of this cluster is found by its id even if its registration is not confirmed yet,
    /// which happens when a leader dies before it reports it.
    fn paid(&mut self, payment: &Payment) {
        let ours = JobId(payment.job.low.to_be_bytes());
        let job = self.state.chain.arrived(payment.job).unwrap_or(ours);
        let noted = self.state.chain.settlement(job).is_some_and(|known| {
            known.chain_job.unwrap_or(U256::of(job)) == payment.job && known.payments.len() < PAYMENTS_MAX
        });
        if noted {
            self.settlement(job, |settlement| settlement.payments.push(payment.clone()));
        }
    }

    /// Accepts a job from the contract. If its id belonged to another job, that one was lost in a reorganization.
    fn accept_arrival(&mut self, submitted: &SubmittedJob) {
        let id = submitted.submit.as_ref().map(|submit| submit.id);
        if let Some(ghost) = self.state.chain.arrived(submitted.job).filter(|known| Some(*known) != id) {
            self.disown(vec![ghost], "the chain took another turn: the contract has another job under its id");
        }
        let taken = submitted.submit.as_ref().is_some_and(|submit| {
            let known = self.state.remembers(submit.id);
            let accepted = validate::submit(submit).is_ok()
                && submit.source == Source::Chain
                && (known || matches!(self.submit(submit), Ok(Applied::Submitted { .. })));
            if accepted && !known {
                self.state.chain.arrived.insert(submitted.job, submit.id);
                self.settlement(submit.id, |settlement| settlement.chain_job = Some(submitted.job));
            }
            accepted
        });
        let totals = &mut self.state.chain.counters.totals;
        let count = if taken { &mut totals.arrived } else { &mut totals.refused };
        *count = count.saturating_add(1);
    }

    /// Removes payments in the blocks from `to` on, since their events are read again.
    pub(super) fn rewind(&mut self, to: u64) -> Reply {
        let counters = &mut self.state.chain.counters;
        if counters.next_block.is_none_or(|next| to >= next) {
            return Ok(Applied::Unchanged);
        }
        counters.next_block = Some(to);
        counters.tail.retain(|block| block.number < to);
        let gone = |settlement: &Settlement| settlement.payments.iter().any(|payment| payment.block >= to);
        let settlements = self.state.chain.settlements.iter();
        let hit: Vec<JobId> = settlements.filter(|(_, settlement)| gone(settlement)).map(|(job, _)| *job).collect();
        for job in hit {
            self.settlement(job, |settlement| settlement.payments.retain(|payment| payment.block < to));
        }
        Ok(Applied::ChainUpdated)
    }
}
