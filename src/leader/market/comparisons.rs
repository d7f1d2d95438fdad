//! Gives a trusted worker a job now and then, because only its run shows whether strangers bill too much.
//!
//! While bills follow the usage and a stranger bids, the third job is such a *comparison*. Later ones are due by
//! the money that strangers have billed since, so they cost a fixed share, and come sooner if a stranger begins to sleep.
//! Any job that a trusted worker completes has the same effect. Without trusted workers, a comparison goes to a proven
//! worker with another payout address.

use std::collections::BTreeMap;

use ciro_domain::refusal::Refusal;
use ciro_domain::{Timestamp, WorkerId};

use super::job_bids::{Candidate, JobBids, Taken};
use super::likeness::{Key, bound};

/// The jobs before the first comparison. A client with fewer pays nothing for it.
const JOBS_BEFORE: usize = 2;

/// The next comparison is due when strangers have billed this many times the last one. The last value repeats.
const BILLED_BETWEEN: [f64; 3] = [2.0, 8.0, 16.0];

/// A comparison may cost this many times the lowest bill, unless the job has its own factor.
const FACTOR_PERMILLE: u32 = 10_000;

/// By the [family](super::likeness::Likeness::family) of the jobs, so a new tag does not restart the count.
#[derive(Default)]
pub(super) struct Comparisons(BTreeMap<Key, Account>);

#[derive(Clone, Copy, Default)]
struct Account {
    jobs: usize,
    comparisons: usize,
    last_cost: f64,
    billed_since: f64,
    at: Timestamp,
}

/// The slots and comparisons that the earlier jobs of a round have had.
#[derive(Default)]
pub(super) struct InRound {
    taken: Taken,
    /// The number of jobs of each family. `None` once it has a comparison.
    jobs: BTreeMap<Key, Option<usize>>,
}

impl Comparisons {
    /// Keeps only one bid if a comparison is due, and returns its worker and its expected bill. `has_trusted` says
    /// whether a trusted worker could run the job, busy or not.
    pub fn hold(
        &self,
        bids: &mut JobBids<'_>,
        family: Key,
        has_trusted: bool,
        round: &mut InRound,
    ) -> Option<(WorkerId, f64)> {
        let job = bids.job;
        let is_comparable = job.attempt == 0 && job.redundancy() == 1 && job.spec.check().is_none();
        if !is_comparable || bids.kept.iter().all(|it| it.bills.is_fixed) || bids.kept.iter().all(Candidate::is_trusted)
        {
            return None;
        }
        let cheapest = bids.take_cheapest(&mut round.taken)?;
        let in_round = round.jobs.entry(family).or_insert(Some(0)).as_mut()?;
        *in_round += 1;
        if !self.is_due(family, *in_round) {
            return None;
        }
        let owner = |it: &Candidate<'_>| it.free.worker.capabilities.payout_address.ok_or(it.bid.worker);
        let is_independent = |it: &Candidate<'_>| it.is_trusted() || (!has_trusted && owner(it) != owner(cheapest));
        let other = bids.cheapest(|it| is_independent(it) && it.free.room > 0 && it.is_reliable(job))?;
        let factor = job.spec.max_price_factor().filter(|own| *own > 0).unwrap_or(FACTOR_PERMILLE);
        let (worker, cost) = (other.bid.worker, other.bills.usual);
        if cost * 1_000.0 > cheapest.bills.usual * f64::from(factor) {
            return None;
        }
        bids.refuse_if(Refusal::Comparison, |it| it.bid.worker != worker);
        round.jobs.insert(family, None);
        Some((worker, cost))
    }

    fn is_due(&self, family: Key, jobs_in_round: usize) -> bool {
        let Account { jobs, comparisons, last_cost, billed_since, .. } =
            self.0.get(&family).copied().unwrap_or_default();
        match comparisons.min(BILLED_BETWEEN.len()).checked_sub(1) {
            None => jobs + jobs_in_round > JOBS_BEFORE,
            Some(last) => billed_since >= last_cost * BILLED_BETWEEN[last],
        }
    }

    /// `cost` is the expected bill of an award that is a comparison.
    pub fn note_award(&mut self, family: Key, cost: Option<f64>, at: Timestamp) {
        let account = self.0.entry(family).or_default();
        (account.jobs, account.at) = (account.jobs + 1, at);
        if let Some(last_cost) = cost {
            *account = Account { comparisons: account.comparisons + 1, last_cost, billed_since: 0.0, ..*account };
        }
        bound(&mut self.0, |account| account.at);
    }

    pub fn note_bill(&mut self, family: Key, amount: f64, is_trusted_result: bool) {
        let Some(account) = self.0.get_mut(&family) else { return };
        account.billed_since += amount;
        if is_trusted_result {
            *account =
                Account { comparisons: account.comparisons.max(1), last_cost: amount, billed_since: 0.0, ..*account };
        }
    }
}
