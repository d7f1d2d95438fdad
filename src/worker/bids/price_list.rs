//! The owner's prices as they were written. Those in tokens, such as `0.5 STRK`, become numbers only when a coordinator
//! has named the cluster's token. Until then the worker does not bid.

use std::collections::{BTreeMap, BTreeSet};

use ciro_domain::Price;
use ciro_domain::jobs::models;
use ciro_domain::money::currency::{self, Currency};
use ciro_domain::money::metering::{self, HourlyPrices};
use ciro_domain::money::model_tokens::TokenPrices;
use ciro_domain::workers::matching::{ACCEPTS_CREDIT, ONLY_SETTLED};

use super::bidder::JobTypeTerms;
use crate::config::{Amount, File, Prices};

#[derive(Clone, Debug, Default)]
pub struct PriceList {
    common: Prices,
    /// For each job type, the prices per job, per second and per GB of input.
    types: BTreeMap<String, [Amount; 3]>,
    /// By the keys of `server.prices`, those of a million tokens in and out.
    models: BTreeMap<String, [Amount; 2]>,
    has_server: bool,
}

impl PriceList {
    pub fn of(file: &File) -> Self {
        let common = file.price.clone();
        let mut types = BTreeMap::new();
        for (kind, job) in &file.jobs {
            let per_job = common.by_type.get(kind).unwrap_or(&common.default);
            let per_second = job.price_per_second.as_ref().unwrap_or(&common.per_second);
            let per_gb = job.price_per_gb.as_ref().unwrap_or(&common.per_gb);
            types.insert(kind.clone(), [per_job, per_second, per_gb].map(Amount::clone));
        }
        let server = file.jobs.values().find_map(|job| job.server.as_ref());
        let prices = server.iter().flat_map(|server| &server.prices);
        let models = prices.map(|(name, it)| (name.clone(), [it.input.clone(), it.output.clone()])).collect();
        Self { common, types, models, has_server: server.is_some() }
    }

    /// Whether any price is written in tokens.
    pub fn needs_currency(&self) -> bool {
        self.all().any(|amount| amount.0.symbol().is_some())
    }

    /// Whether [`Self::problem`] can depend on the cluster's currency.
    pub fn depends_on_currency(&self) -> bool {
        self.needs_currency() || !are_zero(self.hourly())
    }

    /// Why the prices cannot be converted with this token.
    pub fn problem(&self, currency: Option<&Currency>) -> Option<String> {
        self.all().find_map(|amount| amount.0.resolve(currency).err()).or_else(|| self.forgotten_unit(currency?))
    }

    /// Somebody who writes 2 for an hour does not mean two millionths.
    fn forgotten_unit(&self, currency: &Currency) -> Option<String> {
        let below_cent = Price(1)..currency::cent(Some(currency));
        let is_below_cent = |amount: &&Amount| amount.0.symbol().is_none() && below_cent.contains(&units(amount, None));
        let amount = &self.hourly().into_iter().find(is_below_cent)?.0;
        Some(format!("{amount} for an hour has no unit: write such as \"{amount} {}\"", currency.symbol()))
    }

    /// Writes the prices into the terms of each job type, and returns the hourly ones. A price with a
    /// [problem](Self::problem) becomes the highest one, so it never makes a job cheap.
    pub fn apply(&self, currency: Option<&Currency>, terms: &mut BTreeMap<String, JobTypeTerms>) -> HourlyPrices {
        let units = |amount: &Amount| units(amount, currency);
        let [per_gpu, per_cpu, per_memory_gb] = self.hourly().map(units);
        let hourly = HourlyPrices { per_gpu, per_cpu, per_memory_gb };
        for (kind, amounts) in &self.types {
            let Some(terms) = terms.get_mut(kind) else { continue };
            [terms.price, terms.rates.per_second, terms.rates.per_gb] = amounts.each_ref().map(units);
            terms.rates.least = units(&self.common.least);
            terms.rates.hourly = hourly;
        }
        hourly
    }

    pub fn token_prices(&self, currency: Option<&Currency>) -> BTreeMap<String, TokenPrices> {
        let of = |[input, output]: &[Amount; 2]| TokenPrices {
            input: units(input, currency),
            output: units(output, currency),
        };
        self.models.iter().map(|(name, amounts)| (name.clone(), of(amounts))).collect()
    }

    /// The features by which the leader knows which payments this worker accepts.
    pub fn features(&self) -> impl Iterator<Item = &'static str> {
        let meters = !are_zero(self.hourly()) || !self.free_types().is_empty();
        let all = [
            (meters, metering::FEATURE),
            (meters && self.common.charge_time_used && !self.models.is_empty(), metering::TOKENS_FIRST),
            (self.common.only_settled, ONLY_SETTLED),
            (self.accepts_credit(), ACCEPTS_CREDIT),
        ];
        all.into_iter().filter_map(|(has, feature)| has.then_some(feature))
    }

    pub fn accepts_credit(&self) -> bool {
        self.common.accept_credit
    }

    pub fn sells_gpus(&self) -> bool {
        !self.common.per_gpu_hour.0.is_zero()
    }

    /// Says which jobs the worker would run for nothing, if any.
    pub fn warning(&self) -> Option<String> {
        if are_zero(self.all()) {
            return Some("this worker asks no price, so it works for free: set one in [price], or with --price".into());
        }
        let free = self.free_types().join(", ");
        (!free.is_empty()).then(|| format!("jobs of these types are free if they reserve no GPU or memory: {free}"))
    }

    /// Says that the worker takes no job at all in a cluster that does not pay on chain, if so.
    pub fn warning_without_chain(&self) -> Option<String> {
        let text = "this worker gets no jobs, because the cluster does not pay on chain: remove price.only_settled";
        (self.common.only_settled && !self.accepts_credit()).then(|| text.to_owned())
    }

    /// Says what the first price without a symbol comes to, in a cluster that has a token.
    pub fn unit_warning(&self, currency: Option<&Currency>) -> Option<String> {
        let bare = self.all().find(|amount| amount.0.symbol().is_none() && !amount.0.is_zero())?;
        let (symbol, shown) = (currency?.symbol(), currency::show(units(bare, currency), currency));
        Some(format!("the price {} has no symbol, so it is {shown}: write such as \"0.5 {symbol}\"", bare.0))
    }

    /// The prices for people, such as `2 STRK per GPU hour, 0.1 STRK per job`.
    pub fn describe(&self) -> String {
        let hourly = self.hourly().into_iter().zip(["per GPU hour", "per CPU hour", "per GB hour of memory"]);
        let of_types = self.types.values().flat_map(|it| it.iter().zip(["per job", "per second", "per GB of input"]));
        let of_models =
            self.models.values().flat_map(|it| it.iter().zip(["per million tokens in", "per million tokens out"]));
        let all = hourly
            .chain(of_types)
            .chain(of_models)
            .chain([(&self.common.least, "at least")])
            .filter(|(it, _)| !it.0.is_zero());
        let texts: BTreeSet<String> = all.map(|(amount, unit)| format!("{} {unit}", amount.0)).collect();
        if texts.is_empty() { "none".to_owned() } else { Vec::from_iter(texts).join(", ") }
    }

    fn free_types(&self) -> Vec<&str> {
        let of_every_job = [&self.common.least, &self.common.per_cpu_hour];
        let free = self.types.iter().filter(|(_, amounts)| are_zero(amounts.iter().chain(of_every_job)));
        let is_server_paid = self.has_server && (!self.models.is_empty() || self.sells_gpus());
        free.map(|(kind, _)| kind.as_str()).filter(|kind| !(is_server_paid && *kind == models::TYPE)).collect()
    }

    fn hourly(&self) -> [&Amount; 3] {
        [&self.common.per_gpu_hour, &self.common.per_cpu_hour, &self.common.per_memory_gb_hour]
    }

    fn all(&self) -> impl Iterator<Item = &Amount> {
        self.types
            .values()
            .flatten()
            .chain(self.models.values().flatten())
            .chain(self.hourly())
            .chain([&self.common.least])
    }
}

fn units(amount: &Amount, currency: Option<&Currency>) -> Price {
    amount.0.resolve(currency).unwrap_or(Price(u128::MAX))
}

fn are_zero<'a>(amounts: impl IntoIterator<Item = &'a Amount>) -> bool {
    amounts.into_iter().all(|amount| amount.0.is_zero())
}
