//! Sends the charges and payouts that the [vault](ciro_domain::money::vault) lacks.
//!
//! Such a transaction has no items: if it is reverted, abandoned or lost, the difference is still there, and is sent
//! again. One is under way at a time, and the next waits until the vault was read in its block.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ciro_chain::{EstimateError, gas, vault};
use ciro_domain::basics::felt::Felt;
use ciro_domain::money::chain::{Bounds, Call};
use ciro_domain::money::vault::{Payout, VaultId};
use ciro_domain::{Price, State};
use tracing::info;

use super::alarms::AlarmKind;
use super::fee_budget::{Blame, blame};
use super::gas_estimates::at_prices;
use super::stage_calls::SettlementContext;
use super::{Environment, Error, POLL, Pause, Settler};

/// In one transaction, which then needs less than a third of the gas that the network allows.
const CHARGES_MAX: usize = 100;
const PAYOUTS_MAX: usize = 50;

/// The pause before something that was refused is tried again.
const RETRY_PAUSE: Duration = Duration::from_secs(10);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(600);

/// A token may refuse only large transfers, so each retry of a payout tries half as much, this many times in a row.
const HALVINGS: u32 = 8;

/// What this leader has tried in vain.
#[derive(Default)]
pub(super) struct VaultAttempts {
    refused: BTreeMap<Felt, TotalRefusal>,
    /// The last call that was sent, and how often in a row before. It costs gas, also if it changes nothing.
    last: Option<(Call, u32)>,
    not_before: Option<Instant>,
}

struct TotalRefusal {
    code: String,
    times: u32,
    until: Instant,
}

#[derive(Debug, PartialEq)]
struct Totals {
    vault: Felt,
    charges: Vec<(Felt, Price)>,
    payouts: Vec<Payout>,
}

impl Totals {
    fn call(&self) -> Call {
        vault::settle(self.vault, &self.charges, &self.payouts)
    }

    /// Drops payouts before any charge. Returns false if only one total is left.
    fn shrink(&mut self) -> bool {
        if self.charges.len() + self.payouts.len() == 1 {
            return false;
        }
        match self.payouts.len() {
            0 => self.charges.truncate(self.charges.len() / 2),
            payouts => self.payouts.truncate(payouts / 2),
        }
        true
    }
}

fn pause_after(times: u32) -> Duration {
    RETRY_PAUSE.saturating_mul(times).min(RETRY_PAUSE_MAX)
}

impl VaultAttempts {
    /// The next totals to send. Payouts come only with the last charges.
    fn next(&self, state: &State, vault: Felt, now: Instant) -> Option<Totals> {
        state.vault().read().and(state.vault().waiting_since())?;
        if state.has_vault_transaction_under_way() || self.not_before.is_some_and(|at| now < at) {
            return None;
        }
        let mut charges = state.vault().charges();
        let mut payouts = state.vault().payouts(|payee| self.refused.get(&payee).is_some_and(|it| now < it.until));
        payouts.truncate(if charges.len() > CHARGES_MAX { 0 } else { PAYOUTS_MAX });
        charges.truncate(CHARGES_MAX);
        for payout in &mut payouts {
            let halvings = self.refused.get(&payout.payee).map_or(0, |refusal| (refusal.times - 1) % HALVINGS);
            payout.amount = Price((payout.amount.0 >> halvings).max(1));
        }
        (charges.len() + payouts.len() > 0).then_some(Totals { vault, charges, payouts })
    }

    fn note_sent(&mut self, totals: &Totals, now: Instant) {
        let call = totals.call();
        let repeats = self.last.take().filter(|(last, _)| *last == call).map_or(0, |(_, repeats)| repeats + 1);
        (self.last, self.not_before) = (Some((call, repeats)), Some(now + pause_after(repeats)));
        totals.payouts.iter().for_each(|payout| drop(self.refused.remove(&payout.payee)));
    }

    fn note_refused(&mut self, payee: Felt, code: String, now: Instant) {
        let times = self.refused.get(&payee).map_or(0, |refusal| refusal.times) + 1;
        self.refused.insert(payee, TotalRefusal { code, times, until: now + pause_after(times) });
    }

    fn alarm(&self) -> Option<String> {
        let (payee, TotalRefusal { code, .. }) = self.refused.first_key_value()?;
        Some(format!(
            "the token refuses the payout to {payee} ({code}); refused payees in all: {}. They are tried again, and the \
             others are paid",
            self.refused.len()
        ))
    }
}

impl<E: Environment> Settler<E> {
    pub(super) fn due_totals_exist(&self) -> bool {
        self.due_totals().is_some()
    }

    fn due_totals(&self) -> Option<Totals> {
        let id = VaultId { address: self.options.vault?.address, chain_id: self.env.target()?.chain_id };
        let now = self.env.now();
        let next = |state: &State| self.vault.next(state, id.address, now);
        self.env.read(|state| (state.vault().id() == Some(id)).then(|| next(state)).flatten())
    }

    /// Logs a transaction for the vault, if one is due. `None` lets the turn go on with the stages of jobs.
    pub(super) async fn prepare_totals(&mut self, context: SettlementContext) -> Result<Option<Pause>, Error> {
        if self.env.read(|state| state.vault().waiting_since().is_none()) {
            self.vault.refused.clear();
            self.alarms.note(AlarmKind::Vault, None);
        }
        let Some(mut totals) = self.due_totals() else { return Ok(None) };
        let pending = self.pending_count();
        if self.is_pipeline_full(pending) || (pending > 0 && !self.send_history.all_accepted()) {
            return Ok(Some(Pause::Fixed(POLL)));
        }
        let Some(nonce) = self.next_nonce(pending).await? else { return Ok(Some(Pause::Fixed(POLL))) };
        let Some(bounds) = self.fit(&mut totals, context, nonce).await? else { return Ok(Some(Pause::None)) };
        // An administrator may have written a debt off during the estimate.
        let due = self.env.read(|state| state.vault().payouts(|_| false));
        if !totals.payouts.iter().all(|payout| due.iter().any(|due| due.payee == payout.payee)) {
            return Ok(Some(Pause::None));
        }
        let hash = self.log(context, nonce, (Some(totals.call()), vec![]), bounds, self.planned()).await?;
        info!(nonce, transaction = %hash, charges = totals.charges.len(), payouts = totals.payouts.len(), "prepared");
        self.reserve(0, &bounds);
        self.vault.note_sent(&totals, self.env.now());
        self.alarms.note(AlarmKind::Vault, self.vault.alarm());
        Ok(Some(Pause::None))
    }

    /// Shrinks the totals until they do not revert, and their fee can be paid. `None` if the first one fails alone.
    async fn fit(
        &mut self,
        totals: &mut Totals,
        context: SettlementContext,
        nonce: u64,
    ) -> Result<Option<Bounds>, Error> {
        let (why, code) = loop {
            let mut calls = self.leading_calls(context, self.read_chain(|chain| chain.epoch()));
            calls.push(totals.call());
            let obstacle = match self.env.estimate(nonce, &calls, &[]).await {
                Ok(estimate) => {
                    let bounds = gas::capped(at_prices(&estimate.bounds, self.env.view().gas_prices));
                    let Err(shortage) = self.fee_budget(None).check(&bounds) else { return Ok(Some(bounds)) };
                    (shortage.alarm().1, None)
                }
                Err(EstimateError::Failed(error)) => return Err(error.into()),
                Err(EstimateError::Reverted { code, .. }) if blame(&code) == Blame::Epoch => {
                    self.superseded();
                    return Ok(None);
                }
                Err(EstimateError::Reverted { code, .. }) => (format!("the call reverts ({code})"), Some(code)),
                Err(refused) => (refused.to_string(), None),
            };
            if !totals.shrink() {
                break obstacle;
            }
        };
        let now = self.env.now();
        if let Some((payout, code)) = totals.payouts.first().zip(code).filter(|(_, code)| blame(code) != Blame::Shut) {
            self.vault.note_refused(payout.payee, code, now);
            self.alarms.note(AlarmKind::Vault, self.vault.alarm());
        } else {
            self.vault.not_before = Some(now + RETRY_PAUSE);
            self.alarms.note(AlarmKind::Vault, Some(format!("the vault cannot be charged or pay out: {why}")));
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_payout_is_sent_without_all_charges() {
        let payout = Payout { payee: Felt::ZERO, paid: Price(0), amount: Price(1) };
        let mut totals =
            Totals { vault: Felt::ZERO, charges: vec![(Felt::ZERO, Price(1)); 3], payouts: vec![payout; 5] };
        let sizes = std::iter::from_fn(|| totals.shrink().then_some((totals.charges.len(), totals.payouts.len())));
        assert_eq!(sizes.collect::<Vec<_>>(), [(3, 2), (3, 1), (3, 0), (1, 0)]);
    }
}
