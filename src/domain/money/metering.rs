//! Metered jobs, which pay for the time that they use: bid × time used ÷ timeout.
//!
//! Such a job also pays when a cancel, its deadline, its timeout or its own exit code ends it. An attempt that is lost,
//! that fails because of its worker, or that is [repeated](crate::jobs::attempt_end) after an early failure is free, except for
//! the time that it has [saved](crate::jobs::checkpoints).
//!
//! A job that reserves a GPU is metered by default in a closed cluster, since its failures would otherwise take hours of a
//! GPU for nothing. Each award decides that, because a worker with only a fixed price has no price for time.
//!
//! Invariants
//!
//! * The default changes neither a job's fingerprint nor the workers that may bid for it.
//! * The amount owed never exceeds the bid.
//! * The time used is recorded once, when the job ends. A job that has it never runs again.
//! * A metered job has no redundancy, so it has at most one attempt.

use serde::{Deserialize, Serialize};

use crate::jobs::extension::JobExtension;
use crate::jobs::resources::Resources;
use crate::workers::worker::Capabilities;
use crate::{JobSpec, Price};

/// The feature of workers that bid for metered jobs.
pub const FEATURE: &str = "metered";

/// The feature of workers whose prices for tokens also hold for metered requests.
pub const TOKENS_FIRST: &str = "tokens_first";

/// A worker's prices for one hour of what a job reserves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HourlyPrices {
    pub per_gpu: Price,
    pub per_cpu: Price,
    /// For 1 024 MiB.
    pub per_memory_gb: Price,
}

impl HourlyPrices {
    /// The price of a reservation for `secs`. Every job uses a CPU, and one that `needs_gpu` gets one, so reserving
    /// nothing does not make them free.
    pub fn rent(&self, reserved: Option<Resources>, needs_gpu: bool, secs: u32) -> Price {
        let parts = [
            (self.per_gpu, reserved.map_or(needs_gpu.into(), |it| it.gpus.into()), 1),
            (self.per_cpu, reserved.map(|it| it.millicpus).filter(|it| *it > 0).unwrap_or(1_000), 1_000),
            (self.per_memory_gb, reserved.map_or(0, |it| it.ram_mb), 1_024),
        ];
        let rents = parts.map(|(rate, amount, unit)| share(rate, u128::from(amount) * u128::from(secs), unit * 3_600));
        rents.into_iter().map(Price).sum()
    }

    /// The prices of one request to a model's server, which uses all GPUs and shares them among its slots.
    #[must_use]
    pub fn of_request(self, worker: &Capabilities) -> Self {
        let per_gpu = share(self.per_gpu, worker.gpu_count.max(1).into(), worker.max_parallel_jobs.max(1).into());
        Self { per_gpu: Price(per_gpu), ..self }
    }

    /// The rent of a request, at the prices of [`Self::of_request`].
    pub fn rent_of_request(&self, reserved: Option<Resources>, secs: u32) -> Price {
        self.rent(reserved.map(|it| Resources { gpus: 1, ..it }), true, secs)
    }
}

/// `rate * amount / unit`, rounded up. An overflow gives the highest price, so it never makes a job cheap.
pub fn share(rate: Price, amount: u128, unit: u128) -> u128 {
    rate.0.checked_mul(amount).map_or(u128::MAX, |product| product.div_ceil(unit))
}

/// The part of a bid that is due for `used_ms`, rounded up.
pub fn charge(bid: Price, used_ms: u64, timeout_secs: u32) -> Price {
    let timeout_ms = u128::from(timeout_secs.max(1)) * 1_000;
    let used_ms = u128::from(used_ms).min(timeout_ms);
    // The bid is divided first, because the product could overflow.
    Price(bid.0 / timeout_ms * used_ms + (bid.0 % timeout_ms * used_ms).div_ceil(timeout_ms))
}

/// The longest time whose [`charge`] is at most `amount`, up to the timeout.
pub fn bought_ms(bid: Price, amount: Price, timeout_secs: u32) -> u64 {
    let timeout_ms = u128::from(timeout_secs) * 1_000;
    let bought = match amount.0.checked_mul(timeout_ms) {
        _ if amount >= bid => timeout_ms,
        Some(product) => product / bid.0,
        None => amount.0 / bid.0.div_ceil(timeout_ms),
    };
    u64::try_from(bought).unwrap_or(u64::MAX)
}

impl Capabilities {
    /// What the worker's declared hourly prices come to for the whole timeout of a job.
    pub fn rent(&self, spec: &JobSpec) -> Price {
        let needs_gpu = spec.requirements.min_gpu_memory_mb > 0;
        match self.hourly_prices() {
            None => Price(0),
            Some(it) if spec.model().is_some() => {
                it.of_request(self).rent_of_request(spec.resources(), spec.timeout_secs)
            }
            Some(it) => it.rent(spec.resources(), needs_gpu, spec.timeout_secs),
        }
    }
}

impl JobSpec {
    /// Whether the job's newest attempt is metered, as its client has asked or by default.
    pub fn is_metered(&self) -> bool {
        self.is_always_metered() || self.is_metered_by_award()
    }

    /// A request to a model has its own rules of payment.
    pub fn can_be_metered_by_default(&self) -> bool {
        let has_gpu = self.claim().is_some_and(|claim| claim.gpus > 0);
        has_gpu && self.redundancy == 1 && self.model().is_none() && !self.is_always_metered()
    }

    /// Applies the default to the attempt that is being awarded.
    pub(crate) fn meter_by_default(&mut self, is_billed_by_time: bool) {
        if !self.may_be_metered() {
            return;
        }
        match is_billed_by_time {
            true => self.set_extension(JobExtension::MeteredByAward),
            false => self.remove_extensions(|extension| *extension == JobExtension::MeteredByAward),
        }
    }

    /// Whether the job is metered, and was submitted from feature level 6 on. Then its result pays the fixed part of a bid
    /// although it saves, it pays by tokens where a worker has [`TOKENS_FIRST`], and it pays for more late failures.
    pub fn keeps_owners_price(&self) -> bool {
        self.has_owners_price() || self.is_metered_by_award()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_tenth_of_the_timeout_costs_a_tenth_of_the_bid() {
        assert_eq!(charge(Price(2_000), 360_000, 3_600), Price(200));
        assert_eq!([0, 1].map(|ms| charge(Price(2_000), ms, 3_600)), [Price(0), Price(1)]);
    }

    proptest! {
        #[test]
        fn the_charge_grows_with_the_time_up_to_the_bid(bid: u128, ms in 0..700_000_000_u64, secs in 1..604_801_u32) {
            let [less, more, all] = [ms, ms + 1, u64::MAX].map(|ms| charge(Price(bid), ms, secs).0);
            prop_assert!(less <= more && more <= all && all == bid);
        }
    }
}
