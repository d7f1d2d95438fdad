//! The highest price that a job offers at a given time.
//!
//! `max_price` is the upper limit for every award. With an [`Escalation`] the job starts with a lower price and
//! raises it while it waits, up to `max_price`. The ceiling depends only on the job and the log's clock, so every
//! node verifies an award alike. It counts from when the job was queued, never falls, and does not restart with an
//! automatic retry.
//!
//! A job also has a limit relative to the going price, its *price factor*. Only the leader knows the going price, so the
//! log does not enforce this one.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use super::score::Policy;
use crate::basics::ids::Price;
use crate::basics::time::Timestamp;
use crate::jobs::job::Job;

/// Longest interval of an escalation, in seconds.
pub const EVERY_MAX_SECS: u32 = 86_400;

/// The price factors that a job may set, in thousandths. 0 stands for none.
pub const FACTORS_PERMILLE: RangeInclusive<u32> = 1_000..=1_000_000_000;

const FACTOR_PERMILLE: u32 = 10_000;
const LOWEST_COST_FACTOR_PERMILLE: u32 = 1_500;

/// How a job raises its price. Needs a `max_price`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Escalation {
    /// The first price. At most `max_price`.
    pub start: Price,
    /// Added at each interval. Not 0.
    pub step: Price,
    /// The interval, 1 to [`EVERY_MAX_SECS`].
    pub every_secs: u32,
}

impl Escalation {
    /// Returns an error if the values are invalid.
    pub(crate) fn check(&self, max_price: Option<Price>) -> Result<(), String> {
        match max_price {
            None => Err("price_escalation needs a max_price".to_owned()),
            Some(most) if self.start > most => Err("price_escalation.start is above max_price".to_owned()),
            _ if self.step.0 == 0 => Err("price_escalation.step is 0".to_owned()),
            _ if !(1..=EVERY_MAX_SECS).contains(&self.every_secs) => {
                Err(format!("price_escalation.every_secs is not from 1 to {EVERY_MAX_SECS}"))
            }
            _ => Ok(()),
        }
    }

    /// The price ceiling after a wait of `waited_ms`, limited to `most`.
    pub fn ceiling(&self, most: Price, waited_ms: u64) -> Price {
        let raised = self.step.0.saturating_mul((waited_ms / self.every_ms()).into());
        Price(self.start.0.saturating_add(raised).min(most.0))
    }

    fn every_ms(&self) -> u64 {
        u64::from(self.every_secs.max(1)).saturating_mul(1_000)
    }
}

impl Job {
    /// How many times the going price the job pays rather than wait, in thousandths. `None`: any price. After a failure
    /// `lowest_cost` has the usual factor, because the cheapest worker may be broken.
    pub fn price_factor_permille(&self) -> Option<u32> {
        let is_frugal = self.spec.policy == Policy::LowestCost && self.failures == 0;
        let usual = if is_frugal { LOWEST_COST_FACTOR_PERMILLE } else { FACTOR_PERMILLE };
        Some(self.spec.max_price_factor().unwrap_or(usual)).filter(|factor| *factor > 0)
    }

    /// The price ceiling of the job at `at`; `None`: any price.
    pub fn ceiling(&self, at: Timestamp) -> Option<Price> {
        let most = self.spec.max_price?;
        let Some(escalation) = self.spec.price_escalation else { return Some(most) };
        Some(escalation.ceiling(most, at.0.saturating_sub(self.queued_at.0)))
    }

    /// When the ceiling reaches `price`; `None` if it never does. The time of queueing if it was high enough at the
    /// start.
    pub fn ceiling_reaches(&self, price: Price) -> Option<Timestamp> {
        let Some(most) = self.spec.max_price else { return Some(self.queued_at) };
        if price > most {
            return None;
        }
        let Some(escalation) = self.spec.price_escalation else { return Some(self.queued_at) };
        let missing = price.0.saturating_sub(escalation.start.0);
        let steps = u64::try_from(missing.div_ceil(escalation.step.0.max(1))).ok()?;
        self.queued_at.0.checked_add(steps.checked_mul(escalation.every_ms())?).map(Timestamp)
    }
}
