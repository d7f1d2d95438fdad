//! The rules that keep bids out of the auction, in their order.
//!
//! Each rule has its own file, and each bid that leaves has a [`Refusal`]. `docs/internals/scheduling.md` lists them.

use std::collections::BTreeMap;
use std::time::Instant;

use ciro_domain::JobId;
use ciro_domain::auction::Bid;
use ciro_domain::refusal::Refusal;
use ciro_domain::unplaced::GoingPrice;

use super::expected_bills;
use super::holders::Holders;
use super::job_bids::{Candidate, JobBids};
use super::newcomers::NewcomerTrials;
use super::price_memory::PriceMemory;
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
    /// The jobs that wait for a cheaper worker.
    pub waits: BTreeMap<JobId, GoingPrice>,
}

pub(super) fn sift(
    round: &Round,
    memory: &Memory,
    trials: &mut NewcomerTrials,
    bids: Vec<Bid>,
    now: Instant,
) -> Sifted {
    let mut all = by_job(round, bids);
    for bids in &mut all {
        let (job, ceiling) = (bids.job, bids.job.ceiling(round.at));
        bids.refuse_if(Refusal::AboveOffer, |it| ceiling.is_some_and(|most| it.bid.price > most));
        bids.refuse_if(Refusal::NoResources, |it| it.free.room > 0 && !it.free.has_room_for(job, round.at));
        bids.refuse(|it| round.vetting.refusal(job, &it.free.worker));
        bids.refuse_if(Refusal::RefusedByServer, |it| job.was_refused_by(it.bid.worker, round.at));
        round.purses.prefer_payable(bids);
    }
    let waits = expected_bills::leave_out(round, &memory.record, &mut all);
    memory.holders.prefer(&mut all, round.at, now);
    trials.hold_trial(&mut all, now);

    let mut sifted = Sifted { waits, ..Sifted::default() };
    for bids in all {
        sifted.kept.extend(bids.kept.into_iter().map(|it| it.bid));
        sifted.refused.extend(bids.refused);
    }
    sifted
}

/// In the order of the round's jobs.
fn by_job(round: &Round, bids: Vec<Bid>) -> Vec<JobBids<'_>> {
    let mut candidates: BTreeMap<JobId, Vec<Candidate<'_>>> = BTreeMap::new();
    for bid in bids {
        if let Some(free) = round.free_workers.get(&bid.worker) {
            candidates.entry(bid.job).or_default().push(Candidate { bid, free });
        }
    }
    round
        .jobs
        .iter()
        .filter_map(|job| Some(JobBids { job, kept: candidates.remove(&job.id)?, refused: vec![] }))
        .collect()
}
