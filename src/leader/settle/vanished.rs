//! Settles stages again that a deep reorganisation removed after their transaction was closed.
//!
//! The newest transactions are tracked, and sent again if the chain loses them. Of a closed one the log keeps only its
//! nonce, hash and jobs. If the chain loses it too, the account's next nonce is below those of all tracked
//! transactions, and none of them can land. Then the stages of the closed ones are built anew from their jobs, before
//! the tracked ones are given up. So they keep the order of the journal.
//!
//! Registrations of payout addresses may be lost as well. So each payment that is built anew registers its workers, and
//! the log forgets all addresses that the contract had.
//!
//! Deliberately absent: jobs that have left memory. Nothing is known of their price and result, so an alarm counts
//! them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use ciro_domain::money::chain::{ChainCommand, ChainState, FinishedTransaction, JobStage};
use ciro_domain::{JobId, State};
use tracing::{error, warn};

use super::alarms::AlarmKind;
use super::stage_calls::{SettlementContext, StageRequest};
use super::{Environment, Error, Settler};

impl<E: Environment> Settler<E> {
    /// Plans the stages of closed transactions with these nonces again, which the chain has lost.
    pub(super) async fn replan_vanished(&mut self, nonces: Range<u64>) -> Result<(), Error> {
        let vanished = self.read_chain(|chain| vanished(chain, &nonces));
        if vanished.is_empty() {
            return Ok(());
        }
        let context = self.context();
        let mut gone = BTreeSet::new();
        for known in &vanished {
            let (items, unknown) = self.env.read(|state| rebuild(state, context, known));
            gone.extend(unknown);
            if !items.is_empty() {
                let (nonce, stages) = (known.nonce, items.len());
                warn!(nonce, stages, "a reorganisation removed a closed transaction: its stages are planned again");
                self.env.record(vec![ChainCommand::Replan { transaction: known.hash, items }]).await?;
            }
        }
        self.env.record(vec![ChainCommand::ForgetPayees]).await?;
        if !gone.is_empty() {
            self.alarm_unsettled(gone.len(), nonces.start);
        }
        Ok(())
    }

    /// Raises an alarm for jobs whose stages vanished and can not be settled again.
    fn alarm_unsettled(&mut self, jobs: usize, nonce: u64) {
        error!(jobs, nonce, "a reorganisation removed transactions that are not sent again");
        let text = format!(
            "a reorganisation of the chain removed transactions from nonce {nonce} on. {jobs} of their jobs are not \
             settled again, because they are no longer in memory: find them with `ciro-coordinator blockchain \
             transactions`, and pay their workers yourself"
        );
        self.alarms.note(AlarmKind::EventsLost, Some(text));
    }
}

/// Successful transactions that were closed with one of these nonces, newest first. Older ones with the same nonces are
/// left out: they vanished earlier, or belong to another account.
fn vanished(chain: &ChainState, nonces: &Range<u64>) -> Vec<Arc<FinishedTransaction>> {
    let landed: Vec<&Arc<FinishedTransaction>> =
        chain.recent_after(None).filter(|known| known.landed.is_some()).collect();
    let (mut below, mut found) = (nonces.end, vec![]);
    for known in landed.into_iter().rev() {
        if (nonces.start..below).contains(&known.nonce) {
            below = known.nonce;
            found.push(Arc::clone(known));
        }
    }
    found.retain(|known| known.landed.as_ref().is_some_and(|landed| landed.reverted.is_none()));
    found
}

/// The items of a closed transaction in the order of the journal, and its jobs that have left memory.
fn rebuild(state: &State, context: SettlementContext, known: &FinishedTransaction) -> (Vec<JobStage>, Vec<JobId>) {
    let (mut items, mut gone) = (BTreeMap::new(), vec![]);
    for id in &known.jobs {
        let Some(job) = state.job(*id) else {
            gone.push(*id);
            continue;
        };
        let worker = job.attempts.last().map(|it| it.award.worker);
        let links = state.chain().settlement(*id).map(|settlement| settlement.links.as_slice()).unwrap_or_default();
        for link in links.iter().filter(|link| link.hash == known.hash && link.confirmation.is_some()) {
            let request = StageRequest { seq: link.seq, stage: link.stage, job, worker };
            items.extend(context.item_again(state, request).map(|item| (item.seq, item)));
        }
    }
    (items.into_values().collect(), gone)
}

#[cfg(test)]
#[path = "tests/vanished.rs"]
mod tests;
