//! Checks that a client's charge limit covers its job, before the job is registered.
//!
//! The contract of earlier releases takes a payment above the limit from the cluster's account, and says nothing. So
//! the leader reads the limits first, whichever contract it has. No transaction is pending then, so the limits include
//! all earlier registrations.
//!
//! Deliberately absent: a client that lowers its limit after this check. Only the contract can refuse that.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use ciro_chain::calls;
use ciro_domain::basics::felt::Felt;
use ciro_domain::money::chain::JobStage;

use super::escrow_budget::{number, payment};
use super::plan::Plan;
use super::stage_calls::SettlementContext;
use super::{Environment, Error, Pause, Settler};

/// Code of a parked registration above its client's limit. It is the contract's word for that.
const LIMIT_TOO_LOW: &str = "limit_too_low";

impl<E: Environment> Settler<E> {
    /// Keeps the items before the first that is above its client's limit. If there are none, parks that one.
    pub(super) async fn check_charges(
        &mut self,
        plan: &mut Plan,
        context: SettlementContext,
    ) -> Result<Option<Pause>, Error> {
        // A contract without a token charges nobody.
        if !plan.charged || self.env.view().contract.is_none_or(|contract| contract.token.is_none()) {
            return Ok(None);
        }
        match self.first_above_limit(&mut plan.items, context).await? {
            Some((index, reason)) => self.cut_or_park(plan, index, LIMIT_TOO_LOW, reason).await,
            None => Ok(None),
        }
    }

    /// The index of the first item that its client's limit does not cover, and the reason to park it with.
    async fn first_above_limit(
        &self,
        items: &mut [JobStage],
        context: SettlementContext,
    ) -> Result<Option<(usize, String)>, Error> {
        let mut limits: BTreeMap<Felt, u128> = BTreeMap::new();
        for (index, item) in items.iter_mut().enumerate() {
            let Some((amount, client)) = payment(item).filter(|_| context.is_charged(item)) else { continue };
            let left = match limits.entry(client) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(new) => new.insert(number(self.env.charge_limit(client).await?)),
            };
            if let Some(rest) = left.checked_sub(amount) {
                *left = rest;
            } else if self.env.is_registered(item.job).await? {
                // A repeated registration, as after a restore, charges nobody.
            } else if self.names_no_client(item) {
                // It was planned for the account that the cluster had before a reset.
                item.calls.iter_mut().take(1).for_each(|call| calls::set_client(call, context.account));
            } else {
                let reason = format!(
                    "the job takes {amount} from client {client}, whose charge limit is {left}. The client can raise \
                     it in the contract (set_charge_limit)"
                );
                return Ok(Some((index, reason)));
            }
        }
        Ok(None)
    }

    fn names_no_client(&self, item: &JobStage) -> bool {
        self.env.read(|state| state.job(item.job).is_some_and(|job| job.spec.client_address.is_none()))
    }
}
