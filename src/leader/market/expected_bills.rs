//! Gives each bid the bills that it is expected to lead to, and leaves out bids by them.
//!
//! The *expected bill* is what a bid's terms charge for the [usage](super::usage) that is expected of its worker. The
//! auction [ranks](ciro_domain::market::ranking) by it. No pay is capped afterwards.
//!
//! This is needed when workers differ in speed, or some ask a fixed price. A market that compares only bids can pay
//! such a fleet of honest workers many times as much.

use ciro_domain::market::refusal::AwardRefusal;
use ciro_domain::market::unplaced::GoingPrice;
use ciro_domain::{Timestamp, WorkerId};

use super::going_price::{Group, needs_trusted};
use super::job_bids::{Candidate, JobBids};
use super::likeness::is_judged_by_price;
use super::price_memory::{Terms, amount};
use super::round::Round;
use super::usage::Usages;

/// A trial may cost this many times the best bill, unless the job has its own factor.
const TRIAL_FACTOR: f64 = 10.0;

/// `is_trial` says which workers are scored by their hoped bills.
pub(super) fn appraise(
    bids: &mut JobBids<'_>,
    group: &Group,
    usages: &Usages,
    is_trial: impl Fn(&Candidate<'_>) -> bool,
) {
    for it in bids.kept.iter_mut().filter(|it| it.bid.price.0 > 0) {
        let terms = Terms::of(&bids.job.spec, &it.free.worker, it.bid.price, it.bid.hourly_part);
        it.bills = group.bills(terms, group.factors(usages, &it.free.worker));
        it.bills.scored = if is_trial(it) { it.bills.scored } else { it.bills.usual };
        it.bid.bills = it.bills.in_millionths();
    }
}

/// Keeps a job's last attempt for a trusted worker, busy or not. Otherwise a few cheap keys could fail any job.
pub(super) fn keep_last_attempt(bids: &mut JobBids<'_>, group: &Group, at: Timestamp) {
    let job = bids.job;
    let Some(trusted) = needs_trusted(job).then(|| group.untried_trusted(job)).flatten() else {
        return;
    };
    let has_bid = bids.kept.iter().any(|it| it.is_trusted() && it.is_reliable(job));
    if has_bid || group.waits_until(job, trusted).is_none_or(|until| at < until) {
        bids.refuse_if(AwardRefusal::LastAttempt, |it| !it.is_trusted());
    }
}

/// Keeps only the best trusted bid, because only its attempt shows whether strangers bill too much. Without trusted
/// workers it keeps that of another owner than the cheapest. Returns that worker. Beside a free bid it waits until a
/// stranger has billed.
pub(super) fn compare(bids: &mut JobBids<'_>, group: &Group, round: &Round, is_billed: bool) -> Option<WorkerId> {
    let job = bids.job;
    let is_comparable = job.attempt == 0 && job.redundancy() == 1 && job.spec.check().is_none();
    let is_able = |it: &Candidate<'_>| it.free.room > 0 && it.is_reliable(job);
    let is_watched = |it: &Candidate<'_>| !it.is_trusted() && !is_judged_by_price(job, &it.free.worker);
    let may_overbill = |it: &Candidate<'_>| is_watched(it) && it.bid.price.0 > 0 && !it.bills.is_fixed;
    let is_free = !is_billed && bids.kept.iter().any(|it| it.bid.price.0 == 0 && is_able(it));
    if !is_comparable || is_free || !bids.kept.iter().any(may_overbill) {
        return None;
    }
    let owner = |it: &Candidate<'_>| it.free.worker.capabilities.payout_address.ok_or(it.bid.worker);
    let (cheapest, has_trusted) = (bids.cheapest(|it| it.bid.price.0 > 0 && is_able(it))?, group.has_trusted());
    let other =
        bids.cheapest(|it| is_able(it) && (it.is_trusted() || (!has_trusted && owner(it) != owner(cheapest))))?;
    let factor = job.spec.max_price_factor().filter(|own| *own > 0).map_or(TRIAL_FACTOR, |own| f64::from(own) / 1e3);
    let lowered = group.lowered_price(job, &round.vetting).map_or(f64::MAX, |(_, bills)| bills.usual);
    let worker = (other.bills.usual <= cheapest.bills.usual.min(lowered) * factor).then_some(other.bid.worker)?;
    bids.refuse_if(AwardRefusal::Comparison, |it| it.bid.worker != worker);
    Some(worker)
}

/// Refuses the bids that are more than the job's factor above the going price, while the job can wait. A trial passes.
pub(super) fn wait_for_fair_price(bids: &mut JobBids<'_>, group: &Group, round: &Round) -> Option<GoingPrice> {
    let (worker, going) = group.going_price(bids.job, &round.vetting)?;
    let factor_permille = group.factor_permille(bids.job, round.at)?;
    let allows_trials = bids.job.spec.max_price_factor().is_none();
    let is_too_high = |Candidate { bid, bills, .. }: &Candidate<'_>| {
        let is_trial = bills.scored < bills.usual && bills.scored <= going.usual;
        let passes = allows_trials && is_trial && (bills.is_cold || !bills.exceed(going, TRIAL_FACTOR));
        bills.exceed(going, f64::from(factor_permille) / 1_000.0) && bid.worker != worker && !passes
    };
    let lowest_left_out = amount(bids.cheapest(is_too_high)?.bills.usual);
    let waits_until = group.waits_until(bids.job, worker);
    if waits_until.is_some_and(|until| until <= round.at) {
        return None;
    }
    bids.refuse(|it| is_too_high(it).then(|| it.bills.reason(AwardRefusal::AboveGoingPrice)));
    Some(GoingPrice { bill: amount(going.usual), factor_permille, lowest_left_out, waits_until })
}
