//! Reserves money for awards and checks, and takes the bills of prepaid jobs: see [`crate::money::ledger`].

use std::borrow::Cow;

use super::Applier;
use crate::access::{AccessCommand, AccessError, ClientId, NewToken};
use crate::basics::feature_level::Rule;
use crate::money::ledger::{Fund, PrepaidToken, Shortage, Totals, cost_of_checks};
use crate::trust::lots::LotId;
use crate::workers::matching::class;
use crate::{Job, JobId, JobSpec, Price, Worker};

/// The leader examines every class in each round, so at most this many times their limit are not counted.
const UNFUNDED_LIMITS: usize = 3;

impl Applier<'_> {
    pub(super) fn create_prepaid_token(
        &mut self,
        new: &NewToken,
        only_trusted: bool,
        terms: PrepaidToken,
    ) -> Result<bool, AccessError> {
        let create = if only_trusted { AccessCommand::CreateOnlyTrusted } else { AccessCommand::Create };
        let is_new = self.change_access(&create(new.clone().into()))?;
        let tokens = &mut self.state.ledger.tokens;
        let forgotten: Vec<_> =
            tokens.iter().map(|(id, _)| *id).filter(|id| !self.state.access.tokens.contains(id)).collect();
        forgotten.iter().for_each(|id| _ = tokens.remove(id));
        tokens.insert(new.id, terms);
        self.touched.tokens.insert(new.id);
        Ok(is_new)
    }

    /// The amount that an award needs of the job's balance, if that is more than is available.
    pub(super) fn unpayable(&self, job: &Job, worker: &Worker, price: Price) -> Option<Price> {
        let client = job.spec.reserves_from()?;
        let batch = job.spec.checking().and_then(|checking| self.state.lots.batch(checking.batch));
        let for_checks = batch.filter(|_| !worker.standing.is_trusted).map(|batch| {
            let lot = batch.filling.get(&worker.id).copied();
            let awards = lot.and_then(|id| self.state.lots.lot(id)).map_or(0, |lot| lot.awards);
            let (was, is) = self.fund_for(lot, client, job, (awards + 1).min(batch.check.sample_size()));
            Price(is.amount.0.saturating_sub(was.0))
        });
        let needed: Price = for_checks.into_iter().chain([job.added_by_award(price)]).sum();
        (needed > self.state.spendable(client)).then_some(needed)
    }

    /// Notes whether an award of the job lacked money, so that every node can tell why like jobs wait.
    pub(super) fn note_shortage(&mut self, id: JobId, needed: Option<Price>) {
        if needed.is_none() && self.state.ledger.shortages.first().is_none() {
            return;
        }
        let Some(job) = self.state.job(id).filter(|job| job.spec.reserves_from().is_some()) else { return };
        let (class, at) = (class(&job.spec), self.state.now);
        let shortages = &mut self.state.ledger.shortages;
        if needed.is_some() && !shortages.contains(&class) {
            let unused: Vec<_> =
                shortages.iter().map(|(class, _)| *class).filter(|it| !self.state.index.knows(*it)).collect();
            unused.iter().for_each(|class| _ = shortages.remove(class));
        }
        match needed {
            Some(needed) => shortages.insert(class, Shortage { needed, at }),
            None => shortages.remove(&class),
        };
        self.touched.shortages.insert(class);
    }

    /// A submission with the class that its job gets if a deposit pays for it.
    pub(super) fn with_deposit<'s>(&self, spec: &'s JobSpec) -> Cow<'s, JobSpec> {
        let mut spec = Cow::Borrowed(spec);
        if self.state.vault().id().is_some() && self.state.follows(Rule::UnfundedGiveWay) {
            spec.to_mut().set_backing(self.state.backing());
        }
        spec
    }

    /// Whether such a job cannot be paid, even if its client's running jobs cost nothing.
    fn is_unfunded(&self, spec: &JobSpec) -> bool {
        let Some(client) = spec.reserves_from().filter(|_| self.state.follows(Rule::UnfundedGiveWay)) else {
            return false;
        };
        let needed = self.state.ledger.shortages.get(&class(spec)).map_or(Price(1), |shortage| shortage.needed);
        needed > self.state.unspent(client)
    }

    /// The part of a limit of the backlog that such a job may use. Those without money leave a tenth to the others.
    pub(super) fn limit_for(&self, spec: &JobSpec, limit: usize) -> usize {
        if self.is_unfunded(spec) { limit - limit / 10 } else { limit }
    }

    /// The classes that count towards their limit if such a job is added. For a job with money, those without do not.
    pub(super) fn counted_classes_with(&self, spec: &JobSpec) -> usize {
        let (all, limit) = (self.state.classes_in_all_with(spec), self.state.limits.classes_in_all);
        if all <= limit || !self.state.follows(Rule::UnfundedGiveWay) || self.is_unfunded(spec) {
            return all;
        }
        if self.state.index.knows(class(spec)) {
            return limit;
        }
        let examples = self.state.index.classes().filter_map(|(_, job)| self.state.job(job));
        let unfunded = examples.filter(|job| self.is_unfunded(&job.spec));
        all - unfunded.take((all - limit).min(UNFUNDED_LIMITS * limit)).count()
    }

    /// Reserves the money for the checks of a job that has entered a lot.
    pub(super) fn fund_checks(&mut self, id: JobId, lot: LotId) {
        let Some((job, known)) = self.state.job(id).zip(self.state.lots.lot(lot)) else { return };
        let Some((client, check)) = job.spec.prepaid_by().zip(job.spec.check()) else { return };
        let (_, fund) = self.fund_for(Some(lot), client, job, known.awards.min(check.sample_size()));
        self.set_fund(lot, Some(fund));
    }

    /// The amount of a lot's fund, and the fund that pays for a sample of this size once the lot has the job.
    fn fund_for(&self, lot: Option<LotId>, client: ClientId, job: &Job, sample: u32) -> (Price, Fund) {
        let was = lot.and_then(|id| self.state.ledger.funds.get(&id));
        let per_check = was.map_or(job.most(), |fund| fund.per_check.max(job.most()));
        let fund = Fund { client, per_check, amount: cost_of_checks(sample.into(), per_check) };
        (was.map(|fund| fund.amount).unwrap_or_default(), fund)
    }

    /// How many results the balance lets a lot check beyond its sample.
    pub(super) fn payable_results(&self, lot: LotId) -> u64 {
        let Some(fund) = self.state.ledger.funds.get(&lot) else { return u64::MAX };
        let results = self.state.balance(fund.client).available.0.checked_div(cost_of_checks(1, fund.per_check).0);
        results.and_then(|results| results.try_into().ok()).unwrap_or(u64::MAX)
    }

    /// Sets the fund of a lot that closes to the sample that was drawn.
    pub(super) fn fund_sample(&mut self, lot: LotId, sample: usize) {
        if let Some(&fund) = self.state.ledger.funds.get(&lot) {
            self.set_fund(lot, Some(Fund { amount: cost_of_checks(sample as u64, fund.per_check), ..fund }));
        }
    }

    /// Puts back what a check without a finding has cost. False if the balance does not have that.
    pub(super) fn refill_fund(&mut self, lot: LotId, amount: Price) -> bool {
        let Some(&fund) = self.state.ledger.funds.get(&lot) else { return true };
        let is_payable = amount <= self.state.spendable(fund.client);
        if is_payable {
            self.set_fund(lot, Some(Fund { amount: fund.amount.plus(amount), ..fund }));
        }
        is_payable
    }

    pub(super) fn set_fund(&mut self, lot: LotId, fund: Option<Fund>) {
        if let Some(was) = self.state.ledger.funds.remove(&lot) {
            self.change_totals(was.client, |totals| totals.for_checks.0 -= was.amount.0.min(totals.for_checks.0));
        }
        if let Some(fund) = fund {
            self.state.ledger.funds.insert(lot, fund);
            self.change_totals(fund.client, |it| it.for_checks = it.for_checks.plus(fund.amount));
        }
        self.touched.lots.insert(lot);
    }

    /// Takes the bill of a job that has ended from its balance. That of a check comes out of its lot's fund.
    pub(super) fn take_bill(&mut self, id: JobId) {
        let Some((job, client)) = self.state.job(id).and_then(|job| Some((job, job.spec.prepaid_by()?))) else {
            return;
        };
        let bill = job.total_owed().unwrap_or_default();
        let lot = job.spec.check_of().and_then(|of| Some((of.lot, *self.state.ledger.funds.get(&of.lot)?)));
        if let Some((lot, fund)) = lot {
            self.set_fund(lot, Some(Fund { amount: Price(fund.amount.0.saturating_sub(bill.0)), ..fund }));
        }
        if bill.0 > 0 {
            self.state.book_spending(client, bill);
        }
        let is_unread = self.state.vault().id().is_some() && self.state.vault().read().is_none();
        self.change_totals(client, |totals| {
            totals.spent = totals.spent.plus(bill);
            if is_unread {
                totals.since_restore = totals.since_restore.plus(bill);
            }
        });
    }

    pub(super) fn change_totals(&mut self, client: ClientId, change: impl FnOnce(&mut Totals)) {
        let mut totals = self.state.ledger.totals.get(&client).copied().unwrap_or_default();
        change(&mut totals);
        self.released.extend(self.state.ledger.excesses.contains(&client).then_some(client));
        if totals != Totals::default() || self.state.ledger.totals.contains(&client) {
            self.state.ledger.totals.insert(client, totals);
            self.touched.balances.insert(client);
        }
    }
}
