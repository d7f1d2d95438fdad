//! Commands on settlement. [`crate::money::chain`] describes the state.

mod dead_letters;
mod events;
mod outcomes;

use std::sync::Arc;

use super::Applier;
use crate::basics::felt::Felt;
use crate::basics::ids::JobId;
use crate::command::{Applied, Rejection, Reply};
use crate::jobs::job::Job;
use crate::journal::Sink;
use crate::money::chain::{
    ChainCommand, JobStage, LINKS_MAX, PENDING_MAX, Settlement, SettlementTarget, Stage, StageTransaction, TRACKED_MAX,
    TRIES_MAX, TrackedNonce, Transaction, counts_on_l1,
};

impl Applier<'_> {
    pub(super) fn chain(&mut self, act: &ChainCommand) -> Reply {
        self.touched.chain = true;
        match act {
            ChainCommand::RaiseEpoch { target, least } => self.raise_epoch(target, *least),
            ChainCommand::Prepare { transaction, through } => self.prepare(transaction, *through),
            ChainCommand::Skip { through } => self.plan_through(*through),
            ChainCommand::Landed { nonce, landed } => self.landed(*nonce, landed),
            ChainCommand::Lost { nonce } => self.lost(*nonce),
            ChainCommand::Close { nonce } => self.close(*nonce),
            ChainCommand::Abandon { nonce } => self.abandon(*nonce),
            ChainCommand::Park { parked, through } => self.park(parked, *through),
            ChainCommand::Retry { seq } => self.retry_parked(*seq),
            ChainCommand::Drop { seq } => self.drop_parked(*seq),
            ChainCommand::Reset { target } => self.reset_chain(target),
            ChainCommand::EventsRead { from, to, jobs, payments } => self.events_read(*from, *to, jobs, payments),
            ChainCommand::Rewind { to } => self.rewind(*to),
            ChainCommand::AcceptedL1 { blocks } => self.accepted_l1(blocks),
            ChainCommand::Replan { transaction, items } => self.replan(*transaction, items),
            ChainCommand::ForgetPayees => self.forget_payees(),
        }
    }

    fn raise_epoch(&mut self, target: &SettlementTarget, least: u64) -> Reply {
        match self.state.chain.target() {
            Some(known) if known == target => {}
            // Nothing was read from the earlier target.
            Some(_) if self.state.chain.is_blank() => self.state.chain.counters.switch_to(target),
            Some(known) => return Err(other_chain(known, target)),
            None => self.state.chain.counters.target = Some(target.clone()),
        }
        if self.state.journal.cursor(Sink::Chain).is_none() {
            let begin = self.state.journal.first_seq().saturating_sub(1).max(self.state.chain.counters.planned);
            self.state.journal.deliver(Sink::Chain, begin);
        }
        let counters = &mut self.state.chain.counters;
        counters.epoch = counters.epoch.saturating_add(1).max(least);
        Ok(Applied::Epoch(counters.epoch))
    }

    fn prepare(&mut self, transaction: &Transaction, through: u64) -> Reply {
        let current = self.state.chain.epoch();
        if transaction.epoch != current {
            return Err(Rejection::StaleEpoch { sent: transaction.epoch, current });
        }
        match self.state.chain.tracked.get(&transaction.nonce) {
            Some(tracked_nonce) => self.add_version(Arc::clone(tracked_nonce), transaction),
            None => self.track_nonce(transaction, through),
        }
    }

    /// Adds another transaction to a pending nonce. The items must be the same.
    fn add_version(&mut self, tracked_nonce: Arc<TrackedNonce>, transaction: &Transaction) -> Reply {
        let nonce = transaction.nonce;
        if tracked_nonce.landed.is_some() {
            return Err(not_planned(format!("nonce {nonce} is used")));
        }
        if tracked_nonce.tries.iter().any(|known| known.hash == transaction.hash) {
            return Ok(Applied::Unchanged);
        }
        if tracked_nonce.tries.len() >= TRIES_MAX {
            return Err(not_planned(format!("nonce {nonce} was tried {TRIES_MAX} times")));
        }
        if tracked_nonce.items() != transaction.items {
            return Err(not_planned(format!("nonce {nonce} is planned for other items")));
        }
        let mut tracked_nonce = TrackedNonce::clone(&tracked_nonce);
        tracked_nonce.tries.push(transaction.clone());
        self.state.chain.tracked.insert(nonce, Arc::new(tracked_nonce));
        self.link(transaction);
        Ok(Applied::ChainUpdated)
    }

    fn track_nonce(&mut self, transaction: &Transaction, through: u64) -> Reply {
        let chain = &self.state.chain;
        let waiting = chain.pending().count();
        if waiting >= PENDING_MAX {
            return Err(not_planned(format!("{waiting} transactions are in flight")));
        }
        if waiting > 0 && chain.next_nonce() != Some(transaction.nonce) {
            let nonce = transaction.nonce;
            return Err(not_planned(format!("nonce {nonce} is out of turn, {:?} is next", chain.next_nonce())));
        }
        if self.state.chain.is_tracking_full() {
            return Err(not_planned("too many transactions are in no closed block".to_owned()));
        }
        self.check_items_due(&transaction.items, through)?;
        self.check_refunds(&transaction.items)?;
        self.make_room_for_nonce();
        for item in &transaction.items {
            self.state.chain.retries.remove(&item.seq);
        }
        let tracked_nonce = TrackedNonce {
            tries: vec![transaction.clone()],
            prepared_at: self.state.now,
            prepared_index: self.position.index,
            landed: None,
            landed_at: None,
            given_back: false,
        };
        self.state.chain.tracked.insert(transaction.nonce, Arc::new(tracked_nonce));
        self.state.chain.counters.next_nonce = Some(transaction.nonce.saturating_add(1));
        self.link(transaction);
        self.plan_through(through)
    }

    /// Whether every item may be planned now: it is in the retries, or about an entry after the position of planning.
    fn check_items_due(&self, items: &[JobStage], through: u64) -> Result<(), Rejection> {
        let cursor = self.planned_through(through)?;
        let mut last = None;
        for item in items {
            let due = match self.state.chain.retries.get(&item.seq) {
                Some(retry) => retry.item.job == item.job && retry.item.stage == item.stage,
                None => item.seq > cursor && item.seq <= through,
            };
            // Items must be in journal order.
            if !due || last >= Some(item.seq) {
                return Err(not_planned(format!("entry {} is not to be planned", item.seq)));
            }
            last = Some(item.seq);
        }
        Ok(())
    }

    /// Refuses to refund jobs that were reopened or billed since.
    fn check_refunds(&self, items: &[JobStage]) -> Result<(), Rejection> {
        let goes_on = |item: &&JobStage| self.state.jobs.get(&item.job).is_some_and(|job| !job.is_refundable());
        match items.iter().filter(|item| item.stage == Stage::Refund).find(goes_on) {
            Some(item) => Err(not_planned(format!("job {} was reopened", item.job))),
            None => Ok(()),
        }
    }

    /// The position of planning, if `through` is between it and the end of the journal.
    fn planned_through(&self, through: u64) -> Result<u64, Rejection> {
        let Some(cursor) = self.state.journal.cursor(Sink::Chain) else {
            return Err(not_planned("no leader has begun".to_owned()));
        };
        let cursor = cursor.max(self.state.chain.counters.planned);
        if through < cursor || through > self.state.journal.last_seq() {
            return Err(not_planned(format!("planning is at entry {cursor}, not at {through}")));
        }
        Ok(cursor)
    }

    fn plan_through(&mut self, through: u64) -> Reply {
        self.planned_through(through)?;
        self.state.journal.deliver(Sink::Chain, through);
        self.state.chain.counters.planned = through;
        Ok(Applied::Delivered { through })
    }

    fn make_room_for_nonce(&mut self) {
        while self.state.chain.tracked.len() >= TRACKED_MAX {
            let Some(nonce) = self.state.chain.closable() else { return };
            if self.close(nonce).is_err() {
                return;
            }
        }
    }

    /// Records the transaction of each stage in the jobs' settlements.
    fn link(&mut self, transaction: &Transaction) {
        let index = self.position.index;
        for item in &transaction.items {
            let (nonce, hash) = (transaction.nonce, transaction.hash);
            let link = StageTransaction {
                stage: item.stage,
                seq: item.seq,
                index,
                nonce,
                hash,
                confirmation: None,
                block: None,
            };
            self.settlement(item.job, |settlement| {
                settlement.links.retain(|known| known.seq != item.seq);
                let place = settlement.links.partition_point(|known| known.seq < item.seq);
                settlement.links.insert(place, link);
                if settlement.links.len() > LINKS_MAX {
                    let oldest = settlement.links.iter().position(|link| link.stage == Stage::Assign).unwrap_or(0);
                    settlement.links.remove(oldest);
                }
            });
        }
    }

    /// Changes the settlement of a job. Does nothing for a job that has left memory.
    fn settlement(&mut self, job: JobId, change: impl FnOnce(&mut Settlement)) {
        let Some(for_l1) = self.state.jobs.get(&job).map(|job| counts_on_l1(job)) else { return };
        let known = self.state.chain.settlements.get(&job);
        let mut settlement = known.map(|known| Settlement::clone(known)).unwrap_or_default();
        let was_paid = settlement.paid_by().is_some();
        change(&mut settlement);
        if was_paid && settlement.paid_by().is_none() {
            self.unbook_payment(job);
        }
        self.state.chain.set_settlement(job, settlement, for_l1);
        self.touched.settlements.insert(job);
    }

    /// Whether a failed job would have to wait for its registration after a retry; `None` if there will be none.
    pub(super) fn awaits_registration(&self, job: &Job) -> Option<bool> {
        let (chain, id) = (&self.state.chain, job.id);
        let links = chain.settlement(id).map(|settlement| settlement.links.as_slice()).unwrap_or_default();
        let reached =
            links.iter().filter(|link| link.stage == Stage::Register).filter_map(|link| link.confirmation).max();
        let wanted = job.spec.settlement.map(|terms| terms.confirmation);
        if !job.awaits_chain || (reached.is_some() && reached >= wanted) {
            return Some(false);
        }
        let of_it = |item: &JobStage| item.job == id && item.stage == Stage::Register;
        let open = chain.retries().any(|retry| of_it(&retry.item))
            || chain.parked_after(None).any(|parked| of_it(&parked.item))
            || chain
                .tracked()
                .any(|(_, tracked_nonce)| !tracked_nonce.given_back && tracked_nonce.items().iter().any(of_it));
        // A job that failed for another reason will still be registered.
        let dropped = job.error.as_ref().is_some_and(|error| error.code == dead_letters::UNREGISTERED);
        (open || !dropped).then_some(true)
    }

    /// Whether the escrow of a job was returned, or will be.
    pub(super) fn is_refunded(&self, job: JobId) -> bool {
        let refund = |item: &JobStage| item.job == job && item.stage == Stage::Refund;
        let linked = |settlement: &Arc<Settlement>| settlement.links.iter().any(|link| link.stage == Stage::Refund);
        self.state.chain.settlement(job).is_some_and(linked)
            || self.state.chain.retries().any(|retry| refund(&retry.item))
    }
}

fn other_chain(known: &SettlementTarget, found: &SettlementTarget) -> Rejection {
    let show = |target: &SettlementTarget| {
        format!("contract {} by account {} on {}", target.contract, target.account, name(target.chain_id))
    };
    Rejection::OtherChain { known: show(known), found: show(found) }
}

fn name(chain: Felt) -> String {
    String::from_utf8(chain.text().to_vec()).unwrap_or_else(|_| chain.to_string())
}

fn not_planned(why: String) -> Rejection {
    Rejection::NotPlanned(why)
}
