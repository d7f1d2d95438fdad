//! Predicts the gas of calls from earlier estimates.
//!
//! An estimate may not include the effects of pending transactions. So while there are some, bounds are predicted. If
//! they are too low, the transaction reverts and its items are planned again. If they are too high, it costs nothing.

use std::time::{Duration, Instant};

use ciro_chain::GasPrices;
use ciro_chain::fees::DATA_SLACK;
use ciro_domain::money::chain::{Bounds, JobStage, Stage};

/// How long an estimate is used.
const ESTIMATE_MAX_AGE: Duration = Duration::from_secs(60);

/// Gas per unit of weight. For data gas, that is without [`DATA_SLACK`], which each transaction gets: a small one needs
/// most of it for itself, however few calls it has.
#[derive(Clone, Copy, Debug)]
pub(super) struct GasEstimates {
    l1_gas: u64,
    l2_gas: u64,
    l1_data_gas: u64,
    /// The last bounds, for their prices.
    last: Bounds,
    at: Instant,
}

/// Weight of items, in units of one assignment. The calls before them count as one more.
fn weight(items: &[JobStage]) -> u64 {
    let of = |item: &JobStage| {
        let stage = match item.stage {
            Stage::Register => 3,
            Stage::Assign => 1,
            Stage::Settle => 5,
            Stage::Refund => 2,
        };
        stage + item.calls.len().saturating_sub(1) as u64
    };
    items.iter().map(of).sum::<u64>() + 1
}

impl GasEstimates {
    /// Learns from the bounds of an estimate. Higher rates count at once, lower ones gradually.
    pub fn learn(before: Option<Self>, items: &[JobStage], bounds: &Bounds, now: Instant) -> Self {
        let weight = weight(items);
        let rate = |gas: u64, before: Option<u64>| gas.div_ceil(weight).max(before.unwrap_or(0) / 8 * 7);
        Self {
            l1_gas: rate(bounds.l1_gas, before.map(|before| before.l1_gas)),
            l2_gas: rate(bounds.l2_gas, before.map(|before| before.l2_gas)),
            l1_data_gas: rate(bounds.l1_data_gas.saturating_sub(DATA_SLACK), before.map(|before| before.l1_data_gas)),
            last: *bounds,
            at: now,
        }
    }

    pub fn are_fresh(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.at) < ESTIMATE_MAX_AGE
    }

    /// Bounds for these items, at the current prices if those are higher.
    pub fn bounds(&self, items: &[JobStage], now: Option<GasPrices>) -> Bounds {
        let weight = weight(items);
        let gas = |rate: u64| rate.saturating_mul(weight).saturating_add(rate.saturating_mul(weight) / 4);
        let raw = Bounds {
            l1_gas: gas(self.l1_gas),
            l2_gas: gas(self.l2_gas),
            l1_data_gas: gas(self.l1_data_gas).saturating_add(DATA_SLACK),
            ..self.last
        };
        at_prices(&raw, now)
    }
}

/// The same gas, at twice the current prices if those are higher.
pub(super) fn at_prices(bounds: &Bounds, now: Option<GasPrices>) -> Bounds {
    let Some(now) = now else { return *bounds };
    Bounds {
        l1_gas_price: bounds.l1_gas_price.max(now.l1.saturating_mul(2)),
        l2_gas_price: bounds.l2_gas_price.max(now.l2.saturating_mul(2)),
        l1_data_gas_price: bounds.l1_data_gas_price.max(now.l1_data.saturating_mul(2)),
        ..*bounds
    }
}

#[cfg(test)]
mod tests {
    use ciro_base::clock;
    use ciro_chain::fees;
    use ciro_domain::JobId;

    use super::*;

    fn registrations(count: u8) -> Vec<JobStage> {
        let item = |n| JobStage {
            seq: u64::from(n),
            job: JobId([n; 16]),
            stage: Stage::Register,
            calls: vec![],
            payees: vec![],
        };
        (0..count).map(item).collect()
    }

    /// Data gas that starknet-devnet needed for submissions to the submission-only contract: 256 for three.
    #[test]
    fn few_calls_have_enough_after_many_were_estimated() {
        let used = Bounds { l1_gas: 0, l2_gas: 82_000_000, l1_data_gas: 315, ..Bounds::default() };
        let rates = GasEstimates::learn(None, &registrations(27), &fees::bounds(&used, 0), clock::instant());
        let few = rates.bounds(&registrations(3), None);
        assert!(few.l1_data_gas >= 256 * 3 / 2, "{few:?}");
        assert!((10_000_000..30_000_000).contains(&few.l2_gas), "{few:?}");
    }
}
