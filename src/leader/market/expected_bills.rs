//! Leaves out bids by the bills that they are expected to lead to.
//!
//! A bid is the price of the whole timeout, and says little about a bill that follows the time or the tokens. The
//! *expected bill* is what its terms charge for the [usage](super::usage) that is expected of its worker.
//!
//! The cost of a bid does not change, so every release verifies the award. No pay is capped afterwards.

use std::collections::BTreeSet;

use ciro_domain::refusal::Refusal;
use ciro_domain::unplaced::GoingPrice;
use ciro_domain::{Timestamp, WorkerId, score};

use super::going_price::Group;
use super::job_bids::{Candidate, JobBids, Taken};
use super::price_memory::{Terms, amount};
use super::usage::{NO_EXCESS, Usages};
use super::vetting::{is_last_attempt, is_passed_around};

/// Gives each bid its expected bills. A worker that deserves a second job is judged without its own excess, but only
/// for one job of the round: `lenient` has those that were.
pub(super) fn appraise(
    bids: &mut JobBids<'_>,
    group: &Group,
    usages: &Usages,
    lenient: &mut BTreeSet<WorkerId>,
    at: Timestamp,
) {
    for it in bids.kept.iter_mut().filter(|it| it.bid.price.0 > 0) {
        let worker = &*it.free.worker;
        let terms = Terms::of(&bids.job.spec, worker, it.bid.price, it.bid.hourly_part);
        let mut excess = group.excess(usages, worker, terms, at);
        if usages.deserves_second_job(group.like, worker.id) && lenient.insert(worker.id) {
            excess = usages.with_other_clients(NO_EXCESS, group.like, worker.id, at);
        }
        it.bills = group.bills(terms, excess);
    }
}

/// Keeps a job's last attempt for a trusted worker, busy or not. Otherwise a few cheap keys could fail any job.
pub(super) fn keep_last_attempt(bids: &mut JobBids<'_>, group: &Group, at: Timestamp) {
    let job = bids.job;
    let Some(trusted) = (is_last_attempt(job) || is_passed_around(job)).then(|| group.untried_trusted(job)).flatten()
    else {
        return;
    };
    let has_bid = bids.kept.iter().any(|it| it.is_trusted() && it.is_reliable(job));
    if has_bid || group.waits_until(job, trusted).is_none_or(|until| at < until) {
        bids.refuse_if(Refusal::LastAttempt, |it| !it.is_trusted());
    }
}

/// Refuses the bids that are more than the job's factor above the going price, while the job can wait.
pub(super) fn wait_for_fair_price(bids: &mut JobBids<'_>, group: &Group, at: Timestamp) -> Option<GoingPrice> {
    let (worker, going) = group.going_price?;
    let factor_permille = group.factor_permille(bids.job, at)?;
    let is_too_high =
        |it: &Candidate<'_>| it.bills.exceed(going, f64::from(factor_permille) / 1_000.0) && it.bid.worker != worker;
    let lowest_left_out = amount(bids.cheapest(is_too_high)?.bills.usual);
    let waits_until = group.waits_until(bids.job, worker);
    if waits_until.is_some_and(|until| until <= at) {
        return None;
    }
    bids.refuse(|it| is_too_high(it).then(|| reason(it, Refusal::AboveGoingPrice)));
    Some(GoingPrice { bill: amount(going.usual), factor_permille, lowest_left_out, waits_until })
}

/// Keeps only the bids within the job's band above the lowest expected bill of a worker with room. Later jobs of the
/// round overflow to the next band.
pub(super) fn keep_band(bids: &mut JobBids<'_>, taken: &mut Taken) {
    let Some(band) = score::band(&bids.job.spec) else { return };
    let Some(most) = bids.take_cheapest(taken).map(|best| best.bills.usual * band) else { return };
    bids.refuse(|it| (it.bills.usual > most).then(|| reason(it, Refusal::DearerBill)));
}

/// An owner must learn whether its prices or its runs are the cause.
fn reason(refused: &Candidate<'_>, by_price: Refusal) -> Refusal {
    if refused.bills.has_excess { Refusal::BilledMore } else { by_price }
}
