//! Checks that the payment token will pay out what it takes into escrow.
//!
//! Some tokens refuse a large `transfer`, but accept the same sum in the `transfer_from` that moves it into escrow: the
//! token of the CIRO network refuses 10 000 tokens and more. Such an escrow could neither be paid nor refunded. So
//! before a job needs more escrow than any job before, an estimate tests whether the token would transfer that sum.

use std::time::{Duration, Instant};

use ciro_chain::{EstimateError, calls};
use ciro_domain::basics::felt::U256;
use ciro_domain::money::chain::JobStage;

use super::escrow_budget::payment;
use super::fee_budget::{Blame, blame};
use super::plan::Plan;
use super::{Environment, Error, Pause, Settler};

/// Code of a parked registration whose escrow could not be paid out.
const PAYOUT_REFUSED: &str = "payout_refused";

/// How long a refusal is remembered. The token's rules may change.
const REFUSAL_MAX_AGE: Duration = Duration::from_secs(60);

/// What the estimates have shown.
#[derive(Debug, Default)]
pub(super) struct Payouts {
    /// The largest sum that the token would transfer.
    sent: u128,
    /// The smallest sum that it refused, its reason, and when.
    refused: Option<(u128, String, Instant)>,
}

fn escrow(item: &JobStage) -> u128 {
    payment(item).map_or(0, |(amount, _)| amount)
}

impl Payouts {
    /// Whether no estimate is needed for this plan.
    pub fn cover(&self, plan: &Plan) -> bool {
        plan.items.iter().all(|item| escrow(item) <= self.sent)
    }
}

impl<E: Environment> Settler<E> {
    /// Keeps the items before the first whose escrow could not be paid out. If there are none, parks that one.
    pub(super) async fn check_payouts(&mut self, plan: &mut Plan, nonce: u64) -> Result<Option<Pause>, Error> {
        let largest = plan.items.iter().map(escrow).max().unwrap_or(0);
        if self.payouts.cover(plan) || self.refuses_payout(largest, nonce).await?.is_none() {
            return Ok(None);
        }
        for (index, item) in plan.items.clone().into_iter().enumerate() {
            let Some(why) = self.refuses_payout(escrow(&item), nonce).await? else { continue };
            return self.cut_or_park(plan, index, PAYOUT_REFUSED, why).await;
        }
        Ok(None)
    }

    /// Why the token would not transfer this sum. `None` if it would, or if the estimate fails for another reason.
    async fn refuses_payout(&mut self, amount: u128, nonce: u64) -> Result<Option<String>, Error> {
        let Some(token) = self.env.view().contract.and_then(|contract| contract.token) else { return Ok(None) };
        if amount <= self.payouts.sent {
            return Ok(None);
        }
        let refusal = |code: &str| format!("the token accepts {amount} into escrow, but refuses to pay it out: {code}");
        if let Some((refused, code, at)) = &self.payouts.refused
            && amount >= *refused
            && self.env.elapsed(*at) < REFUSAL_MAX_AGE
        {
            return Ok(Some(refusal(code)));
        }
        let call = calls::transfer(token, self.options.contract, U256 { high: 0, low: amount });
        match self.env.estimate(nonce, &[call], &[]).await {
            Ok(_) => self.payouts.sent = amount,
            Err(EstimateError::Reverted { code, .. }) if blame(&code) == Blame::Item => {
                let why = refusal(&code);
                self.payouts.refused = Some((amount, code, self.env.now()));
                return Ok(Some(why));
            }
            Err(EstimateError::Failed(error)) => return Err(error.into()),
            // Our account has less than the client pays, or the token is paused.
            Err(_) => {}
        }
        Ok(None)
    }
}
