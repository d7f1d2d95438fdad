//! What a prepaid job reserves of its client's balance. That is never less than the bill that it can still get.

use super::cost_of_checks;
use crate::access::ClientId;
use crate::jobs::extension::JobExtension;
use crate::{Job, JobSpec, Price};

impl JobSpec {
    /// As [`Self::prepaid_by`], except for the check of a lot, which its fund pays for.
    pub fn reserves_from(&self) -> Option<ClientId> {
        self.prepaid_by().filter(|_| self.check_of().is_none() || self.repeats_for().is_some())
    }

    /// Lets the client's balance pay for the job. `max_price` is for a job that has none.
    pub fn make_prepaid(&mut self, client: ClientId, max_price: Option<Price>) {
        self.max_price = self.max_price.or(max_price);
        self.set_extension(JobExtension::Prepaid(client));
    }
}

impl Job {
    /// `None` if the job reserves nothing.
    pub(crate) fn reservation(&self) -> Option<(ClientId, Price)> {
        let client = self.spec.reserves_from().filter(|_| !self.state.is_final())?;
        let amount = self.held_amount().unwrap_or_else(|| self.reserved_with(None));
        (amount.0 > 0).then_some((client, amount))
    }

    /// What an award at this price adds to the job's reservation.
    pub(crate) fn added_by_award(&self, price: Price) -> Price {
        Price(self.reserved_with(Some(price)).0.saturating_sub(self.reserved_with(None).0))
    }

    /// What an award at this price needs of the balance, if it opens a lot for a stranger.
    pub fn needed_for_award(&self, price: Price, is_stranger: bool) -> Price {
        let results = u64::from(is_stranger && self.spec.check().is_some());
        [self.added_by_award(price), cost_of_checks(results, self.most())].into_iter().sum()
    }

    /// Whether the job's next award reserves nothing, whatever its price.
    pub(super) fn has_reserved_next_attempt(&self) -> bool {
        self.added_by_award(self.most()).0 == 0
    }

    pub(crate) fn most(&self) -> Price {
        self.spec.max_price.unwrap_or_default()
    }

    /// The first attempt of a vote reserves `max_price` for all of them, or the votes of many jobs could wait for each
    /// other's money.
    fn reserved_with(&self, added: Option<Price>) -> Price {
        let bids = self.attempts.iter().map(|it| it.award.price).chain(added);
        let attempts = bids.clone().count() as u128;
        if self.spec.redundancy > 1 && attempts > 0 {
            return Price(self.most().0.saturating_mul(attempts.max(self.spec.redundancy.into())));
        }
        let saved = self.saved_lines().filter(|line| self.attempts.iter().all(|it| it.number != line.attempt.number));
        let sum: Price = saved.map(|line| line.amount).chain(bids).sum();
        sum.min(self.most())
    }
}
