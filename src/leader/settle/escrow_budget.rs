//! The money for escrow, and what happens to jobs that need more.
//!
//! If a job needs more escrow than the account has or lets the contract take, its registration is parked (`escrow_low`)
//! until there is enough. Otherwise anybody could stop settlement by submitting an expensive job. If jobs are
//! affordable one by one but not together, they are registered in order as far as the money goes, and the rest waits
//! for the pending transactions.
//!
//! The balance that the chain told is reduced by everything prepared since. So transactions without an estimate do not
//! revert for lack of money either.
//!
//! If jobs are paid in the token of the fees, the fees of the pending transactions and of one more are reserved.
//! Without them no job could be paid or refunded.
//!
//! Deliberately absent: jobs that are charged to a client, see [`super::charge_check`].

use std::time::{Duration, Instant};

use ciro_chain::{State as Connection, Token, calls, fees, gas, keys};
use ciro_domain::basics::felt::{Felt, U256};
use ciro_domain::money::chain::{Bounds, JobStage, TrackedNonce};

use super::gas_estimates::at_prices;
use super::stage_calls::SettlementContext;
use super::{Environment, Error, Settler};

/// How long the chain's answer is used.
const BALANCE_MAX_AGE: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug)]
pub(super) struct EscrowBudget {
    have: Token,
    /// Reserved for fees. `None`: fees are paid in another token.
    fees: Option<u128>,
    /// Escrow of the transactions that were pending, or were prepared since.
    reserved: u128,
    at: Instant,
}

impl EscrowBudget {
    /// The most that one job may cost if nothing else is pending.
    pub fn escrow_limit(&self) -> u128 {
        let balance = number(self.have.balance).saturating_sub(self.fees.unwrap_or(0));
        balance.min(number(self.have.allowance))
    }

    /// The money that is not reserved.
    pub fn left(&self) -> u128 {
        self.escrow_limit().saturating_sub(self.reserved)
    }

    /// Text of the alarm while registrations wait. `cheapest`: the least escrow that one of them needs.
    pub fn alarm(&self, waiting: usize, cheapest: u128) -> String {
        let kept = self.fees.map(|fees| format!(" ({fees} of it are reserved for fees)")).unwrap_or_default();
        format!(
            "{waiting} registrations wait for funds: the account has {} of the payment token{kept}, the contract's \
             allowance is {}, and the cheapest registration takes {cheapest}. Send payment tokens to the account, and \
             approve them for the contract (`blockchain account fund-hint`)",
            shown(self.have.balance),
            shown(self.have.allowance)
        )
    }
}

pub(super) fn number(number: U256) -> u128 {
    if number.high == 0 { number.low } else { u128::MAX }
}

fn shown(number: U256) -> String {
    if number.high == 0 { number.low.to_string() } else { number.to_string() }
}

/// Escrow of a registration, and the client who may be charged for it. `None`: another stage.
pub(super) fn payment(item: &JobStage) -> Option<(u128, Felt)> {
    item.calls.first().and_then(calls::payment)
}

impl SettlementContext {
    /// What our account pays for an item.
    pub fn escrow(&self, item: &JobStage) -> u128 {
        payment(item).filter(|(_, client)| *client == self.account).map_or(0, |(amount, _)| amount)
    }

    /// Whether a client may be charged for the item.
    pub fn is_charged(&self, item: &JobStage) -> bool {
        payment(item).is_some_and(|(amount, client)| client != self.account && amount > 0)
    }

    /// Why our account can not pay for the job, whatever else is pending.
    pub fn escrow_shortage(&self, item: &JobStage) -> Option<String> {
        let escrow = self.escrow(item);
        (escrow > self.escrow_limit).then(|| escrow_low_reason(escrow))
    }
}

pub(super) fn escrow_low_reason(escrow: u128) -> String {
    format!(
        "the job takes {escrow} of the payment token into escrow, but the account's balance or the contract's \
         allowance is lower. It continues automatically when both are high enough"
    )
}

impl<E: Environment> Settler<E> {
    /// Asks the chain for our balance, if it is needed and the last answer is old.
    pub(super) async fn refresh_funds(&mut self) -> Result<(), Error> {
        let is_parked = self.read_chain(|chain| chain.parked_len() > 0);
        let is_needed = self.has_unplanned() || is_parked && (self.funds.is_none() || self.parking.awaits_funds);
        let is_fresh = self.funds.is_some_and(|funds| self.env.elapsed(funds.at) < self.paced(BALANCE_MAX_AGE));
        if is_fresh || !is_needed || self.env.view().state != Connection::Connected {
            return Ok(());
        }
        self.fetch_funds().await.map(drop)
    }

    /// `None`: the contract takes no token.
    pub(super) async fn fetch_funds(&mut self) -> Result<Option<EscrowBudget>, Error> {
        let token = self.env.view().contract.and_then(|contract| contract.token);
        let Some(token) = token else {
            self.funds = None;
            return Ok(None);
        };
        let at = self.env.now();
        let have = self.env.payment_token(token).await?;
        let context = self.context();
        let of = |tracked_nonce: &TrackedNonce| {
            tracked_nonce.items().iter().map(|item| context.escrow(item)).fold(0, u128::saturating_add)
        };
        let reserved = self.read_chain(|chain| {
            chain.pending().map(|(_, tracked_nonce)| of(tracked_nonce)).fold(0, u128::saturating_add)
        });
        let fees = (token == keys::fee_token()).then(|| self.kept_for_fees());
        self.funds = Some(EscrowBudget { have, fees, reserved, at });
        Ok(self.funds)
    }

    /// The fees of the pending transactions, and of one more of the largest size.
    fn kept_for_fees(&self) -> u128 {
        let largest = Bounds { l2_gas: gas::TRANSACTION_MAX, ..Bounds::default() };
        let most = fees::max_cost(&at_prices(&largest, self.env.view().gas_prices));
        let fee_budget = self.fee_budget(None);
        fee_budget.reserved.saturating_add(fee_budget.max_fee.map_or(most, |limit| limit.min(most)))
    }

    /// Reserves money for a transaction that was prepared.
    pub(super) fn reserve(&mut self, escrow: u128, bounds: &Bounds) {
        if let Some(funds) = &mut self.funds {
            funds.reserved = funds.reserved.saturating_add(escrow);
            funds.fees = funds.fees.map(|kept| kept.saturating_add(fees::max_cost(bounds)));
        }
    }

    /// Whether a payment reverts because of our account, and not because of the client's.
    pub(super) async fn is_ours_to_pay(&mut self, item: &JobStage) -> Result<bool, Error> {
        let escrow = self.context().escrow(item);
        Ok(escrow > 0 && self.fetch_funds().await?.is_some_and(|funds| escrow > funds.escrow_limit()))
    }
}

#[cfg(test)]
#[path = "tests/escrow_budget.rs"]
mod tests;
