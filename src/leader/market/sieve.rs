//! The rules that keep bids out of the auction, in their order.
//!
//! Each rule has its own file, and each bid that leaves has an [`AwardRefusal`]. `docs/internals/scheduling.md` lists them.
//!
//! Every documented refusal needs it. Without its rules about bills, a fleet of honest workers can bill many times as
//! much.

use std::collections::BTreeMap;
use std::time::Instant;

use ciro_domain::JobId;
use ciro_domain::market::auction::{Bid, Win};
use ciro_domain::market::ranking::units;
use ciro_domain::market::refusal::AwardRefusal;
use ciro_domain::market::unplaced::GoingPrice;
use ciro_domain::workers::matching::{Class, class};

use super::awards::Dropped;
use super::holders::Holders;
use super::job_bids::{Candidate, JobBids};
use super::newcomers::NewcomerTrials;
use super::price_memory::{Bills, PriceMemory};
use super::round::Round;
use super::track_record::TrackRecord;
use super::usage::Family;
use super::{expected_bills, packing};

/// A worker is told that its bill was too high if it was this many times the winner's.
const CLEARLY: f64 = 1.05;

/// What the rules know of earlier rounds and runs. A new leader starts without it.
#[derive(Default)]
pub(super) struct Memory {
    pub holders: Holders,
    pub record: TrackRecord,
    pub prices: PriceMemory,
}

#[derive(Default)]
pub(crate) struct Sifted {
    pub kept: Vec<Bid>,
    pub refused: Vec<(Bid, AwardRefusal)>,
    /// The kept bids that have won in vain.
    pub dropped: Dropped,
    /// The jobs that wait for a cheaper worker.
    pub waits: BTreeMap<JobId, GoingPrice>,
    /// For each class that lacks money, its lowest bid.
    pub unpayable: BTreeMap<Class, Bid>,
}

pub(super) fn sift(
    round: &Round,
    memory: &Memory,
    trials: &mut NewcomerTrials,
    bids: Vec<Bid>,
    now: Instant,
) -> Sifted {
    let (mut all, mut sifted) = (by_job(round, bids), Sifted::default());
    // The number of jobs of each family, until its first one has been sifted.
    let mut unseen = BTreeMap::<_, u32>::new();
    for group in all.iter().filter_map(|bids| round.groups.of(bids.job.id)) {
        *unseen.entry(group.like.family()).or_default() += 1;
    }
    for bids in &mut all {
        let (job, group, ceiling) = (bids.job, round.groups.of(bids.job.id), bids.job.ceiling(round.at));
        bids.refuse_if(AwardRefusal::AboveOffer, |it| ceiling.is_some_and(|most| it.bid.price > most));
        bids.refuse_if(AwardRefusal::NoResources, |it| it.free.room > 0 && !it.free.has_room_for(job, round.at));
        bids.refuse(|it| round.vetting.refusal(job, &it.free.worker));
        bids.refuse_if(AwardRefusal::RefusedByServer, |it| job.was_refused_by(&it.free.worker, round.at));
        if let Some(lowest) = round.purses.refuse_unpayable(bids, group) {
            sifted.unpayable.entry(class(&job.spec)).or_insert(lowest);
        }
        let Some(group) = group else { continue };
        expected_bills::keep_last_attempt(bids, group, round.at);
        if bids.kept.iter().all(|it| it.bid.price.0 == 0) {
            continue;
        }
        let (family, usages) = (group.like.family(), &memory.record.usages);
        let first_of = unseen.remove(&family);
        let is_idle = |it: &Candidate<'_>| !round.groups.holding.contains(&(family, it.bid.worker));
        expected_bills::appraise(bids, group, usages, |it| first_of.is_some() && is_idle(it));
        let is_due = first_of.is_some_and(|jobs| Family::needs_comparison(usages.family(family), jobs));
        let is_billed = || usages.family(family).is_some_and(|it| it.is_billed);
        if !is_due || expected_bills::compare(bids, group, round, is_billed()).is_none() {
            sifted.waits.extend(expected_bills::wait_for_fair_price(bids, group, round).map(|it| (job.id, it)));
        }
    }
    trials.hold_trial(&mut all, now);
    memory.holders.prefer(&mut all, round.at, now);
    packing::prefer_used_machines(&mut all, round.at);

    for bids in all {
        sifted.kept.extend(bids.kept.into_iter().map(|it| it.bid));
        sifted.refused.extend(bids.refused);
    }
    sifted
}

impl Memory {
    pub fn note_awards(&mut self, round: &Round, wins: &[Win], now: Instant) {
        self.holders.note(round, wins, now);
        for (win, group) in wins.iter().filter_map(|win| Some((win, round.groups.of(win.job)?))) {
            let is_trusted = round.free_workers.get(&win.worker).is_some_and(|free| free.worker.standing.is_trusted);
            let is_comparison = !group.has_trusted() && win.evidence.left_out_for == Some(AwardRefusal::Comparison);
            let family = self.record.usages.family_mut(group.like, round.at);
            family.note_award(win.worker, win.job);
            // A free winner counts with the next best bill.
            let ranked = win.evidence.ranking.iter().flat_map(|it| &it.bids);
            let bill = ranked.map(|bid| units(bid.bills.expected).0).find(|bill| *bill > 0);
            if let Some(bill) = bill.filter(|_| win.attempt == 1 && (is_trusted || is_comparison)) {
                family.note_comparison(bill as f64);
            }
        }
    }
}

impl Sifted {
    /// The kept bids that have won in vain, and those that have lost to a clearly lower bill, with their reasons.
    pub fn losers(&self, round: &Round, wins: &[Win]) -> Vec<(Bid, AwardRefusal)> {
        let bills_of = |win: &Win| Some((win.job, win.evidence.ranking.as_ref()?.bids.first()?.bills));
        let won: BTreeMap<_, _> = wins.iter().filter_map(bills_of).collect();
        let by_bill = |bid: &Bid| {
            let won = won.get(&bid.job).filter(|won| bid.bills.scored as f64 > won.scored as f64 * CLEARLY)?;
            let seller = round.groups.of(bid.job)?.sellers.get(&bid.worker)?;
            Some(seller.bills.reason(bid.bills.lost_to(*won)))
        };
        let why = |bid: &Bid| self.dropped.of_winner(bid).or_else(|| by_bill(bid));
        self.kept.iter().filter_map(|bid| why(bid).map(|why| (bid.clone(), why))).collect()
    }
}

/// In the order of the round's jobs.
fn by_job(round: &Round, bids: Vec<Bid>) -> Vec<JobBids<'_>> {
    let mut candidates: BTreeMap<JobId, Vec<Candidate<'_>>> = BTreeMap::new();
    for bid in bids {
        if let Some(free) = round.free_workers.get(&bid.worker) {
            candidates.entry(bid.job).or_default().push(Candidate { bid, free, bills: Bills::default() });
        }
    }
    round
        .jobs
        .iter()
        .filter_map(|job| Some(JobBids { job, kept: candidates.remove(&job.id)?, refused: vec![] }))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_lists_the_refusals_in_their_order() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/internals/scheduling.md");
        let manual = std::fs::read_to_string(path).unwrap();
        let listed =
            manual.lines().filter_map(|line| AwardRefusal::parse(line.strip_prefix("| `")?.split('`').next()?));
        assert_eq!(Vec::from_iter(listed), AwardRefusal::ALL);
    }
}
