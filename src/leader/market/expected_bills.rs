//! Leaves out bids by the bills that they are expected to lead to.
//!
//! A bid is the price of the whole timeout, and says little about a bill that follows the time. So before the auction
//! scores them, two kinds of bids are left out:
//!
//! * those whose bill is more than the job's factor above the [going price](super::going_price), while the job can wait;
//! * those that only look better than another bid, while that one's worker has room.
//!
//! The cost of a bid does not change, so every release verifies the award. No pay is capped afterwards.

use std::collections::BTreeMap;

use ciro_domain::auction::{self, Bid, Bidder};
use ciro_domain::refusal::Refusal;
use ciro_domain::unplaced::GoingPrice;
use ciro_domain::{Job, JobId, Price, Timestamp, WorkerId};

use super::going_price::{Group, Reference, Seller};
use super::job_bids::{Candidate, JobBids};
use super::likeness::Key;
use super::price_memory::Terms;
use super::round::Round;
use super::track_record::TrackRecord;

/// Estimates that differ by less than this factor count as equal.
const MARGIN: f64 = 1.25;

/// A bid with its expected bill for each of its group's run times.
struct Appraised {
    bid: Bid,
    slowness: f64,
    bills: Vec<f64>,
}

/// A group with its going prices.
struct Market<'a> {
    group: &'a Group,
    at: Timestamp,
    shares: Vec<f64>,
    references: Vec<Reference>,
}

/// Returns the jobs that wait for a cheaper worker.
pub(super) fn leave_out(round: &Round, record: &TrackRecord, all: &mut [JobBids<'_>]) -> BTreeMap<JobId, GoingPrice> {
    let mut waits = BTreeMap::new();
    let markets: BTreeMap<Key, Market<'_>> =
        round.groups.by_key.iter().filter_map(|(key, group)| Some((*key, Market::of(group, round.at)?))).collect();
    let mut rooms: BTreeMap<WorkerId, u32> = round.free_workers.iter().map(|(id, free)| (*id, free.room)).collect();
    for bids in all {
        let job = bids.job;
        let Some(market) = round.groups.of_job.get(&job.id).and_then(|key| markets.get(key)) else { continue };
        let appraised = bids.kept.iter().map(|it| market.appraise(round, record, job, it.bid.clone()));
        let (mut kept, dear): (Vec<_>, Vec<_>) = appraised.partition(|it| market.exceeded(job, it).is_none());
        let has_room = keep_better(round, job, &mut kept, &mut rooms);
        let is_among = |all: &[Appraised], it: &Candidate<'_>| all.iter().any(|one| one.bid.worker == it.bid.worker);
        if let Some(going) = market.going_price(job, &dear)
            && (has_room || going.waits_until.is_none_or(|until| round.at < until))
        {
            waits.insert(job.id, going);
            bids.refuse_if(Refusal::AboveGoingPrice, |it| is_among(&dear, it));
        }
        bids.refuse_if(Refusal::DearerBill, |it| !is_among(&kept, it) && !is_among(&dear, it));
    }
    waits
}

/// Leaves out the bids that only look better than the lowest bill. False if no reliable bidder has room for the job.
fn keep_better(round: &Round, job: &Job, bids: &mut Vec<Appraised>, rooms: &mut BTreeMap<WorkerId, u32>) -> bool {
    let is_usable = |it: &&Appraised| {
        let (free, room) = (round.free_workers.get(&it.bid.worker), rooms.get(&it.bid.worker).copied().unwrap_or(0));
        free.is_some_and(|free| {
            free.worker.is_proven()
                && !auction::let_down(job, it.bid.worker)
                && auction::is_valid(job, &it.bid, &Bidder { worker: &free.worker, room })
        })
    };
    let best = bids.iter().filter(is_usable).min_by(|a, b| a.bills[0].total_cmp(&b.bills[0]));
    let Some(best) = best.map(|it| Appraised { bid: it.bid.clone(), bills: it.bills.clone(), ..*it }) else {
        return false;
    };
    rooms.entry(best.bid.worker).and_modify(|room| *room -= 1);
    bids.retain(|it| !it.only_looks_better(&best));
    true
}

impl Appraised {
    /// Whether its bill can be higher, by more than its price shows, although it is never lower and its worker no faster.
    fn only_looks_better(&self, other: &Self) -> bool {
        let (price, others_price) = (self.bid.price.0 as f64, other.bid.price.0 as f64);
        let is_hidden =
            |(bill, others): (&f64, &f64)| *bill > MARGIN * others && bill * others_price > MARGIN * others * price;
        let both = || self.bills.iter().zip(&other.bills);
        let is_never_lower = both().all(|(bill, others)| bill * MARGIN >= *others);
        self.slowness * MARGIN >= other.slowness && is_never_lower && both().any(is_hidden)
    }
}

impl<'a> Market<'a> {
    /// `None` if no worker asks a price.
    fn of(group: &'a Group, at: Timestamp) -> Option<Self> {
        if group.sellers.is_empty() {
            return None;
        }
        let shares = group.shares();
        let references = shares.iter().filter_map(|share| group.reference(*share)).collect();
        Some(Self { group, at, shares, references })
    }

    fn appraise(&self, round: &Round, record: &TrackRecord, job: &Job, bid: Bid) -> Appraised {
        let free = round.free_workers.get(&bid.worker);
        let terms = Terms::of(&job.spec, free.map(|free| &*free.worker), bid.price, bid.hourly_part);
        let slowness = free.map_or(1.0, |free| record.speeds.slowness(self.group.like, &free.worker, round.at));
        Appraised { bills: self.shares.iter().map(|share| terms.bill(share * slowness)).collect(), bid, slowness }
    }

    /// The going price that a bid exceeds by more than the job's factor, and the bid's bill for the same run time. If
    /// each worker that sets one of the going prices exceeds another, none of them does, or the job could wait for nobody.
    fn exceeded(&self, job: &Job, it: &Appraised) -> Option<(Reference, f64)> {
        let factor = f64::from(self.group.factor_permille(job, self.at)?) / 1_000.0;
        let is_above = |(reference, bill): &(Reference, f64)| *bill > reference.bill * factor;
        let found = self.references.iter().copied().zip(it.bills.iter().copied()).find(is_above)?;
        let is_within = |seller: &Seller| {
            let bills = self.shares.iter().map(|share| seller.terms.bill(share * seller.slowness));
            !self.references.iter().copied().zip(bills).any(|both| is_above(&both))
        };
        let (own, others): (Vec<_>, Vec<_>) =
            self.references.iter().map(|it| it.worker).partition(|id| *id == it.bid.worker);
        let has_better = others.iter().filter_map(|id| self.group.sellers.get(id)).any(is_within);
        (own.is_empty() || has_better).then_some(found)
    }

    /// `None` if no bid is too dear.
    fn going_price(&self, job: &Job, dear: &[Appraised]) -> Option<GoingPrice> {
        let (reference, bill) =
            dear.iter().filter_map(|it| self.exceeded(job, it)).min_by(|a, b| a.1.total_cmp(&b.1))?;
        Some(GoingPrice {
            bill: amount(reference.bill),
            factor_permille: self.group.factor_permille(job, self.at)?,
            lowest_left_out: amount(bill),
            waits_until: self.group.waits_until(job, reference.worker),
        })
    }
}

#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "it saturates, and is only shown")]
fn amount(bill: f64) -> Price {
    Price(bill.ceil() as u128)
}
