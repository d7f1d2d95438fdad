//! The rules that keep bids out of the auction, in their order.
//!
//! Each rule has its own file, and each bid that leaves has a [`Refusal`]. `docs/internals/scheduling.md` lists them.

use std::collections::BTreeMap;
use std::time::Instant;

use ciro_domain::auction::{Bid, Win};
use ciro_domain::matching::{Class, class};
use ciro_domain::refusal::Refusal;
use ciro_domain::unplaced::GoingPrice;
use ciro_domain::{JobId, WorkerId};

use super::awards::Dropped;
use super::expected_bills;
use super::holders::Holders;
use super::job_bids::{Candidate, JobBids};
use super::newcomers::NewcomerTrials;
use super::price_memory::{Bills, PriceMemory};
use super::round::Round;
use super::track_record::TrackRecord;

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
    pub refused: Vec<(Bid, Refusal)>,
    /// The kept bids that have won in vain.
    pub dropped: Dropped,
    /// The jobs that wait for a cheaper worker.
    pub waits: BTreeMap<JobId, GoingPrice>,
    /// For each class that lacks money, its lowest bid.
    pub unpayable: BTreeMap<Class, Bid>,
    /// The expected bills of the bids that are comparisons.
    pub compared: BTreeMap<(JobId, WorkerId), f64>,
}

pub(super) fn sift(
    round: &Round,
    memory: &Memory,
    trials: &mut NewcomerTrials,
    bids: Vec<Bid>,
    now: Instant,
) -> Sifted {
    let (mut all, mut sifted) = (by_job(round, bids), Sifted::default());
    let (mut lenient, mut in_round, mut taken) = Default::default();
    for bids in &mut all {
        let (job, group, ceiling) = (bids.job, round.groups.of(bids.job.id), bids.job.ceiling(round.at));
        bids.refuse_if(Refusal::AboveOffer, |it| ceiling.is_some_and(|most| it.bid.price > most));
        bids.refuse_if(Refusal::NoResources, |it| it.free.room > 0 && !it.free.has_room_for(job, round.at));
        bids.refuse(|it| round.vetting.refusal(job, &it.free.worker));
        bids.refuse_if(Refusal::RefusedByServer, |it| job.was_refused_by(&it.free.worker, round.at));
        if let Some(lowest) = round.purses.refuse_unpayable(bids, group) {
            sifted.unpayable.entry(class(&job.spec)).or_insert(lowest);
        }
        let Some(group) = group else { continue };
        expected_bills::keep_last_attempt(bids, group, round.at);
        if bids.kept.iter().all(|it| it.bid.price.0 == 0) {
            continue;
        }
        expected_bills::appraise(bids, group, &memory.record.usages, &mut lenient, round.at);
        let compared = memory.record.comparisons.hold(bids, group.like.family(), group.has_trusted(), &mut in_round);
        if let Some((worker, cost)) = compared {
            sifted.compared.insert((job.id, worker), cost);
        } else if let Some(going) = expected_bills::wait_for_fair_price(bids, group, round.at) {
            sifted.waits.insert(job.id, going);
        }
    }
    trials.hold_trial(&mut all, now);
    all.iter_mut().for_each(|bids| expected_bills::keep_band(bids, &mut taken));
    memory.holders.prefer(&mut all, round.at, now);

    for bids in all {
        sifted.kept.extend(bids.kept.into_iter().map(|it| it.bid));
        sifted.refused.extend(bids.refused);
    }
    sifted
}

impl Memory {
    pub fn note_awards(&mut self, round: &Round, sifted: &Sifted, wins: &[Win], now: Instant) {
        self.holders.note(round, wins, now);
        for (win, group) in wins.iter().filter_map(|win| Some((win, round.groups.of(win.job)?))) {
            let cost = sifted.compared.get(&(win.job, win.worker)).copied();
            self.record.usages.note_award(group.like, win.worker);
            self.record.comparisons.note_award(group.like.family(), cost, round.at);
        }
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
        let listed = manual.lines().filter_map(|line| Refusal::parse(line.strip_prefix("| `")?.split('`').next()?));
        assert_eq!(Vec::from_iter(listed), Refusal::ALL);
    }
}
