//! Checks the settings with which the owner keeps control: the worker's name, hours, share and unpaid time.

use std::time::Duration;

use ciro_base::text_input::bare;
use ciro_domain::jobs::checkpoints::GRACE_MAX_SECS;
use ciro_domain::jobs::extension::WorkerExtension;
use ciro_domain::jobs::keep_warm;
use ciro_domain::money::currency::Currency;
use ciro_domain::money::metering::HourlyPrices;
use ciro_domain::workers::worker::is_worker_name;

use super::{Settings, range};
use crate::bids::unpaid::UnpaidLimit;
use crate::config::{self, Layered};
use crate::executor::WarmLimits;
use crate::owner::hours::Hours;

#[derive(Clone, Debug, Default)]
pub struct OwnerSettings {
    pub hours: Hours,
    pub run_past_hours: bool,
    pub hands_back_after_hours: bool,
    pub save_grace_max: Duration,
    pub stop_max: Duration,
    pub keeps_awake: bool,
    pub low_priority: bool,
    pub enforce_share: bool,
    pub unpaid_limit: Option<UnpaidLimit>,
}

pub(super) fn check(layered: &Layered) -> Result<OwnerSettings, config::Error> {
    let config::File { worker, limits, .. } = &layered.file;
    range(layered, "limits.max_unpaid_percent", limits.max_unpaid_percent.into(), 0..=100)?;
    range(layered, "worker.max_save_grace_secs", worker.max_save_grace_secs, 0..=GRACE_MAX_SECS.into())?;
    range(layered, "worker.max_stop_secs", worker.max_stop_secs, 1..=86_400)?;
    range(layered, "worker.max_keep_warm_secs", worker.max_keep_warm_secs, 0..=keep_warm::SECS_MAX.into())?;
    range(layered, "limits.disk_mb", limits.disk_mb, 0..=1 << 30)?;
    let allowance = Duration::from_secs(limits.unpaid_allowance_secs.into());
    Ok(OwnerSettings {
        hours: Hours::parse(&worker.hours).map_err(|problem| layered.refuse("worker.hours", problem))?,
        run_past_hours: worker.run_past_hours,
        hands_back_after_hours: worker.hand_back_after_hours,
        save_grace_max: Duration::from_secs(worker.max_save_grace_secs),
        stop_max: Duration::from_secs(worker.max_stop_secs),
        keeps_awake: worker.keep_awake,
        low_priority: limits.low_priority,
        enforce_share: limits.enforce_share,
        unpaid_limit: Some(UnpaidLimit { percent: limits.max_unpaid_percent, allowance }).filter(|it| it.percent < 100),
    })
}

pub(super) fn name(layered: &Layered) -> Result<Option<WorkerExtension>, config::Error> {
    match layered.file.worker.name.trim() {
        "" => Ok(None),
        name if is_worker_name(name) => Ok(Some(WorkerExtension::Name(name.to_owned()))),
        _ => Err(layered.refuse("worker.name", "expected at most 64 bytes, without control characters")),
    }
}

impl Settings {
    /// Converts the prices with the cluster's token, and declares the hourly ones.
    pub(crate) fn set_prices(&mut self, currency: Option<&Currency>) {
        let hourly = self.price_list.apply(currency, &mut self.terms);
        for terms in self.terms.values_mut().filter(|terms| terms.rates.is_of_server) {
            terms.rates.hourly = hourly.of_request(&self.capabilities);
        }
        self.token_prices = self.price_list.token_prices(currency);
        let is_declared = hourly != HourlyPrices::default() && self.price_list.problem(currency).is_none();
        let others = self.capabilities.extensions.iter().filter(|it| !matches!(it, WorkerExtension::HourlyPrices(_)));
        self.capabilities.extensions =
            others.cloned().chain(is_declared.then_some(WorkerExtension::HourlyPrices(hourly))).collect();
    }

    pub(crate) fn warm_limits(&self) -> WarmLimits {
        let worker = &self.file.worker;
        WarmLimits {
            idle: Duration::from_secs(worker.max_keep_warm_secs),
            may_keep_gpus: worker.keep_warm_gpus && !self.file.yields_gpus(),
            count: self.capabilities.max_parallel_jobs as usize,
        }
    }

    /// The probable mistakes.
    pub fn all_warnings(&self) -> Vec<String> {
        let own = self.shortfalls.iter().chain(&self.warnings).chain(self.owner.hours.warnings()).cloned();
        own.chain(self.doubt_about_address()).collect()
    }

    /// The reasons for which this worker would earn nothing in a cluster that has money. An operator who pays by hand
    /// needs no address.
    pub fn money_warnings(&self, is_paid_by_hand: bool) -> Vec<String> {
        let unpaid =
            "this worker has no payout address, so it gets no jobs that are paid on chain: set worker.payout_address";
        let unpaid = (self.capabilities.payout_address.is_none() && !is_paid_by_hand).then(|| unpaid.to_owned());
        self.price_list.warning().into_iter().chain(unpaid).collect()
    }

    /// Wallets show 64 digits, or 63 without a leading 0. Only one address in about a hundred has fewer.
    pub fn doubt_about_address(&self) -> Option<String> {
        let digits =
            bare(&self.file.worker.payout_address).get(2..).filter(|_| self.capabilities.payout_address.is_some())?;
        (digits.len() < 63 || (digits.len() == 63 && digits.starts_with('0'))).then(|| {
            format!(
                "worker.payout_address has {} digits, and wallets usually show 64: check that it is whole, since pay to \
                 a wrong account is lost. With leading zeros up to 64 digits, this warning ends",
                digits.len()
            )
        })
    }
}
