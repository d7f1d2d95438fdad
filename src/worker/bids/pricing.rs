//! The price of a job.
//!
//! Pure. A price consists of a base price, a part for what the job reserves until its timeout, a part for the expected
//! run time and a part for the size of the input. It rises with the load of the worker, and is never below the
//! operator's minimum. Overflows saturate at the highest price, so they never make a job cheap.

use std::collections::BTreeSet;
use std::sync::Arc;

use ciro_base::wire::proto::mesh::v1::OpenJob;
use ciro_domain::Price;
use ciro_domain::jobs::resources::Resources;
use ciro_domain::money::metering::{HourlyPrices, share};

const GB: u128 = 1_000_000_000;

/// The operator's rates on top of the base price, and the clients that are refused.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rates {
    pub hourly: HourlyPrices,
    /// The jobs are requests to a model's server, so each has its share of the GPUs.
    pub is_of_server: bool,
    /// Per second of the expected run time.
    pub per_second: Price,
    /// Per GB (10^9 bytes) of input.
    pub per_gb: Price,
    pub least: Price,
    /// Increase of the price at full load, in percent.
    pub busy_percent: u32,
    /// Expected run time of job types that have not run yet, in milliseconds.
    pub assumed_ms: u32,
    pub only_settled: bool,
    /// Whether a job that credit pays for is taken in spite of `only_settled`.
    pub accept_credit: bool,
    /// Whether a completed job pays the hourly prices only for the time that it has used.
    pub charge_time_used: bool,
    /// Addresses of clients whose jobs are refused.
    pub refused_clients: Arc<BTreeSet<String>>,
}

impl Rates {
    /// The price of `job`, given the recent average run time of its type. `None` if its client is refused.
    pub fn price(&self, base: Price, job: &OpenJob, expected_ms: Option<u32>, load_permille: u32) -> Option<Price> {
        if self.refuses(job) {
            return None;
        }
        let longest_ms = u64::from(job.timeout_secs).saturating_mul(1_000);
        let took_ms = expected_ms.unwrap_or(self.assumed_ms);
        let time = share(self.per_second, u128::from(u64::from(took_ms).min(longest_ms)), 1_000);
        let size = share(self.per_gb, u128::from(job.input_size) + u128::from(job.attachments_size), GB);
        let idle = base.0.saturating_add(time).saturating_add(size).saturating_add(self.rent(job).0);
        Some(self.under_load(Price(idle), load_permille).max(self.least))
    }

    /// What an idle worker asks beside the hourly prices, for a job without input.
    pub fn fixed_price(&self, base: Price, expected_ms: Option<u32>) -> Price {
        let time = share(self.per_second, expected_ms.unwrap_or(self.assumed_ms).into(), 1_000);
        Price(base.0.saturating_add(time)).max(self.least)
    }

    /// The price of a request whose most tokens cost `limits`. It replaces all other prices.
    pub fn price_of_tokens(&self, limits: Price, job: &OpenJob, load_permille: u32) -> Option<Price> {
        (!self.refuses(job)).then(|| self.under_load(limits, load_permille))
    }

    fn refuses(&self, job: &OpenJob) -> bool {
        !job.client.is_empty() && self.refused_clients.contains(&job.client)
    }

    /// The part of `price` that is charged for the time used: the rent, as far as the rest covers the minimum. It is
    /// at least 1, because a metered job would pay a bid without such a part wholly by time.
    pub fn hourly_part(&self, price: Price, job: &OpenJob, load_permille: u32) -> Price {
        let above_least = Price(price.0.saturating_sub(self.least.0).max(1));
        if self.charge_time_used { self.under_load(self.rent(job), load_permille).min(above_least) } else { Price(0) }
    }

    fn under_load(&self, idle: Price, load_permille: u32) -> Price {
        let risen = share(idle, u128::from(self.busy_percent) * u128::from(load_permille.min(1_000)), 100_000);
        Price(idle.0.saturating_add(risen))
    }

    /// The price of the job's reservation until its timeout.
    pub fn rent(&self, job: &OpenJob) -> Price {
        let needs_gpu = job.requirements.as_ref().is_some_and(|wanted| wanted.min_gpu_memory_mb > 0);
        let reserved =
            job.resources.as_ref().map(|it| Resources { millicpus: it.millicpus, ram_mb: it.ram_mb, gpus: it.gpus });
        match self.is_of_server {
            true => self.hourly.rent_of_request(reserved, job.timeout_secs),
            false => self.hourly.rent(reserved, needs_gpu, job.timeout_secs),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn rates() -> Rates {
        Rates { per_second: Price(20), per_gb: Price(1_000), assumed_ms: 500, ..Rates::default() }
    }

    fn job(input_size: u64) -> OpenJob {
        OpenJob { input_size, timeout_secs: 10, ..OpenJob::default() }
    }

    fn price(rates: &Rates, job: &OpenJob, expected_ms: Option<u32>, load: u32) -> u128 {
        rates.price(Price(100), job, expected_ms, load).unwrap().0
    }

    #[test]
    fn base_time_and_size_add_up_and_are_rounded_up() {
        assert_eq!(price(&Rates::default(), &job(1 << 30), Some(9_000), 1_000), 100, "no rates, no surcharge");
        assert_eq!(price(&rates(), &job(0), Some(2_000), 0), 140);
        assert_eq!(price(&rates(), &job(0), Some(2_001), 0), 141);
        assert_eq!(price(&rates(), &job(1), Some(0), 0), 101);
        assert_eq!(price(&rates(), &job(2_000_000_000), Some(0), 0), 2_100);
    }

    #[test]
    fn the_assumed_run_time_is_used_for_new_job_types_and_limited_by_the_timeout() {
        assert_eq!(price(&rates(), &job(0), None, 0), 110);
        assert_eq!(price(&rates(), &job(0), Some(60_000), 0), 300, "the timeout limits the run time to 10 s");
    }

    #[test]
    fn the_price_rises_with_the_load_and_has_a_minimum() {
        let busy = Rates { busy_percent: 50, ..rates() };
        assert_eq!((price(&busy, &job(0), Some(0), 500), price(&busy, &job(0), Some(0), 1_000)), (125, 150));
        let dear = Rates { least: Price(1_000), ..rates() };
        assert_eq!((price(&dear, &job(0), Some(0), 0), price(&dear, &job(2_000_000_000), Some(0), 0)), (1_000, 2_100));
    }

    #[test]
    fn only_the_rent_is_charged_by_time_and_never_the_minimum() {
        let hourly = HourlyPrices { per_cpu: Price(3_600_000), ..HourlyPrices::default() };
        let parts = |rates: Rates| {
            let price = Price(price(&rates, &job(0), None, 500));
            (price.0, rates.hourly_part(price, &job(0), 500).0)
        };
        let by_use = Rates { hourly, charge_time_used: true, ..Rates::default() };
        assert_eq!(parts(Rates { hourly, ..Rates::default() }), (10_100, 0));
        assert_eq!(parts(by_use.clone()), (10_100, 10_000));
        assert_eq!(parts(Rates { busy_percent: 100, ..by_use.clone() }), (15_150, 15_000));
        assert_eq!(parts(Rates { least: Price(700), ..by_use }), (10_100, 9_400));
    }

    #[test]
    fn refused_clients_get_no_price() {
        let picky = Rates { refused_clients: Arc::new(BTreeSet::from(["0xabc".to_owned()])), ..rates() };
        let from = |client: &str| picky.price(Price(1), &OpenJob { client: client.to_owned(), ..job(0) }, None, 0);
        assert_eq!(from("0xabc"), None);
        assert!(from("0xabd").is_some() && from("").is_some());
    }

    proptest! {
        #[test]
        fn no_overflow_makes_a_job_cheaper(
            base: u128, per_second: u128, per_gb: u128, size: u64, ms: u32, load: u32, busy_percent: u32,
        ) {
            let all = Rates { per_second: Price(per_second), per_gb: Price(per_gb), busy_percent, ..Rates::default() };
            let wanted = all.price(Price(base), &job(size), Some(ms), load).unwrap();
            prop_assert!(wanted >= Price(base));
            let less = Rates { per_second: Price(per_second / 2), ..all.clone() };
            prop_assert!(wanted >= less.price(Price(base), &job(size), Some(ms), load).unwrap());
        }
    }
}
