//! The auction: which worker gets which job.
//!
//! The leader announces open jobs by gossip, and keeps the workers' bids in memory. When a round closes, this
//! module chooses the winners, and the leader proposes the awards with their [`Evidence`]. Lost messages do no
//! harm: a new leader announces the open jobs again.
//!
//! Invariants
//!
//! * The same bids in any order give the same awards.
//! * A worker wins only on the terms of its bid, and never more jobs than it has free slots.
//! * A job is left out only if it cannot be placed together with all jobs before it in the order of service. The
//!   placed jobs have the lowest total cost.
//! * A worker that never completed a job gets none that a proven worker bids for and has a free slot for: anybody
//!   can create a key and bid for everything at no price. Jobs with redundancy are exempt, since their results are
//!   compared.
//! * An award can be verified from its record ([`verify`]), except for the reason why a better bid did not win
//!   ([`passed_over`]). If a [`Ranking`] has decided, the offers leave out the bids that would contradict it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::bid_proof::Proof;
use super::clearing::{self, Slots};
use super::ranking::{BillScale, Bills, RankedBid, Ranking};
use super::refusal::{AwardRefusal, COMPARING};
use super::score::{BidTerms, Scale, Weights, cost, step, weights};
use crate::basics::ids::{JobId, Price, WorkerId};
use crate::jobs::job::{Award, Cause, Job, JobState, Transition};
use crate::workers::matching::{CurrentLoad, may_win};
use crate::workers::worker::{Liveness, Worker};

/// Bids recorded with an award, the winner's included.
pub const OFFERS_MAX: usize = 5;

/// Penalty for a worker that failed the job before, in millionths: more than everything else together.
const LET_DOWN: i64 = 1_000_000_000;

/// Penalty for a new worker if a proven one bids, in millionths: more than everything else but [`LET_DOWN`].
const HELD_BACK: i64 = 500_000_000;

/// In a [`PackedEvidence`] with a ranking: no bid was left out.
const NO_REASON: u8 = 255;

/// Factor on the cost that leaves room for the pseudo-random tie-break.
const LOTS: i64 = 256;

/// One worker's bid for one job, as it arrived.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bid {
    pub job: JobId,
    pub attempt: u32,
    pub worker: WorkerId,
    pub price: Price,
    /// See [`crate::money::hourly`]. 0: the bid has none.
    pub hourly_part: Price,
    /// The worker's estimate of the duration; 0: none.
    pub expected_ms: u32,
    pub load_permille: u32,
    /// Round trip from the leader to the worker, as measured by the leader.
    pub rtt_us: Option<u32>,
    /// The bills that the leader expects from the bid.
    pub bills: Bills,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Win {
    pub job: JobId,
    pub attempt: u32,
    pub worker: WorkerId,
    pub price: Price,
    pub hourly_part: Price,
    pub evidence: Evidence,
}

/// The bids behind an award, called offers in the API and in receipts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Evidence {
    pub scale: Scale,
    /// Number of valid bids. Only the best are recorded.
    pub bids: u32,
    /// The winner's bid, then the others from the best on.
    pub offers: Box<[ScoredBid]>,
    /// Proof that the winner signed its bid.
    pub proof: Option<Box<Proof>>,
    /// Bids that the leader left out because of [other offers](AwardRefusal::compares_offers), and the reason for the first.
    #[serde(skip)]
    pub left_out: u8,
    #[serde(skip)]
    pub left_out_for: Option<AwardRefusal>,
    /// `None` if the costs of the offers have decided.
    #[serde(skip)]
    pub ranking: Option<Ranking>,
}

/// [`Evidence`] in compact form, as the log and the state keep it for every job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PackedEvidence(#[serde(with = "serde_bytes")] Box<[u8]>);

/// Longest [`PackedEvidence`], in bytes.
pub(crate) const SEALED_MAX: usize = 2 << 10;

/// The contents of a [`PackedEvidence`]: everything that is not in the award itself.
#[derive(Serialize, Deserialize)]
struct Compact {
    scale: Scale,
    bids: u32,
    won: BidTerms,
    cost: u32,
    others: Vec<ScoredBid>,
    proof: Option<Box<Proof>>,
}

impl PackedEvidence {
    /// `None` if the first bid is not the winner's.
    pub fn of(evidence: Evidence) -> Option<Self> {
        let Evidence { scale, bids, offers, proof, left_out, left_out_for, ranking } = evidence;
        let mut offers = offers.into_vec().into_iter();
        let ScoredBid { terms, cost, fate: Fate::Won, .. } = offers.next()? else { return None };
        let won = BidTerms { price: Price(0), ..terms };
        let compact = Compact { scale, bids, won, cost, others: offers.collect(), proof };
        let mut bytes = bincode::serde::encode_to_vec(compact, bincode::config::standard()).ok()?;
        // Earlier releases ignore bytes at the end.
        let reason = (0..).zip(COMPARING).find(|(_, why)| Some(*why) == left_out_for).map(|(code, _): (u8, _)| code);
        if left_out > 0 || ranking.is_some() {
            bytes.extend([left_out, reason.unwrap_or(NO_REASON)]);
        }
        if let Some(ranking) = ranking {
            bincode::serde::encode_into_std_write(ranking, &mut bytes, bincode::config::standard()).ok()?;
        }
        Some(Self(bytes.into()))
    }

    /// The evidence of an award to `worker` for `price`. `None` if the bytes are damaged.
    pub fn open(&self, worker: WorkerId, price: Price) -> Option<Evidence> {
        let config = bincode::config::standard().with_limit::<SEALED_MAX>();
        let (compact, length): (Compact, _) = bincode::serde::decode_from_slice(&self.0, config).ok()?;
        let Compact { scale, bids, won, cost, others, proof } = compact;
        let won = ScoredBid { worker, terms: BidTerms { price, ..won }, cost, fate: Fate::Won };
        let ranking = self.0.get(length + 2..).and_then(|rest| bincode::serde::decode_from_slice(rest, config).ok());
        Some(Evidence {
            scale,
            bids,
            offers: std::iter::once(won).chain(others).collect(),
            proof,
            left_out: self.0.get(length).copied().unwrap_or(0),
            left_out_for: self.0.get(length + 1).and_then(|code| COMPARING.get(usize::from(*code))).copied(),
            ranking: ranking.map(|(ranking, _)| ranking),
        })
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// The winner's estimate of the duration; 0: none.
    pub fn expected_ms(&self) -> u32 {
        self.winning_terms().map_or(0, |terms| terms.expected_ms)
    }

    /// The winner's terms but its price, without decoding the rest.
    pub(crate) fn winning_terms(&self) -> Option<BidTerms> {
        let config = bincode::config::standard().with_limit::<SEALED_MAX>();
        let head: Result<((Scale, u32, BidTerms), usize), _> = bincode::serde::decode_from_slice(&self.0, config);
        head.ok().map(|((_, _, won), _)| won)
    }
}

impl Award {
    /// `None` if it is no longer kept.
    pub fn opened_evidence(&self) -> Option<Evidence> {
        self.evidence.as_ref()?.open(self.worker, self.price)
    }
}

/// A valid bid with its cost.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScoredBid {
    pub worker: WorkerId,
    pub terms: BidTerms,
    /// In millionths; lower is better.
    pub cost: u32,
    pub fate: Fate,
}

named_enum! {
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "snake_case")]
    pub enum Fate {
        Won = "won",
        /// Another bid was better, or equal and won the tie-break.
        Lost = "lost",
        /// The bid was better, but the worker's slots were used for other jobs of the round.
        Elsewhere = "elsewhere",
        /// An attempt of this job failed on this worker before.
        LetDown = "let_down",
        /// The worker never completed a job, and a proven one has bid as well.
        HeldBack = "held_back",
    }
}

impl Fate {
    /// Additional cost of a bid with this fate.
    fn penalty(self) -> i64 {
        match self {
            Self::Won | Self::Lost | Self::Elsewhere => 0,
            Self::LetDown => LET_DOWN,
            Self::HeldBack => HELD_BACK,
        }
    }
}

/// A worker that may win, and its number of free slots in this round.
#[derive(Clone, Copy, Debug)]
pub struct Bidder<'a> {
    pub worker: &'a Worker,
    pub room: u32,
}

/// Awards `jobs`, with precedence in the given order.
///
/// A bid is valid if it is for the job's next attempt, at no more than its `max_price`, and its worker is in
/// `bidders`, online, not draining, meets the requirements and has a free slot. Equal bids are distributed by
/// free slots, and then by a pseudo-random tie-break. `bidders` may include workers without free slots, to show
/// which workers have the same payout address.
pub fn award(jobs: &[&Job], bids: &[Bid], bidders: &BTreeMap<WorkerId, Bidder<'_>>) -> Vec<Win> {
    let places: Vec<WorkerId> = bidders.keys().copied().collect();
    let slots: Vec<Slots> = bidders.values().map(slots).collect();
    let mut by_job: BTreeMap<JobId, Vec<&Bid>> = BTreeMap::new();
    for bid in bids {
        by_job.entry(bid.job).or_default().push(bid);
    }
    // Removed, so that a job listed twice is awarded once.
    let markets = jobs.iter().filter_map(|job| Some(Market::of(job, by_job.remove(&job.id)?, bidders)));
    let markets: Vec<Market<'_>> = markets.collect();
    let edges: Vec<Vec<clearing::Edge>> = markets.iter().map(|market| market.edges(&places)).collect();
    let winners = clearing::clear(&edges, &slots);
    markets.iter().zip(winners).filter_map(|(market, winner)| market.win(*places.get(winner?)?)).collect()
}

fn slots(bidder: &Bidder<'_>) -> Slots {
    Slots { room: bidder.room, step: i64::from(step(bidder.room)) * LOTS }
}

/// One job with its valid bids.
struct Market<'a> {
    job: &'a Job,
    scale: Scale,
    /// `None`: no bid has a bill, so the offers have their plain costs.
    bill_scale: Option<BillScale>,
    offers: BTreeMap<WorkerId, RankedBid>,
    bids: Vec<&'a Bid>,
}

impl<'a> Market<'a> {
    fn of(job: &'a Job, bids: Vec<&'a Bid>, bidders: &BTreeMap<WorkerId, Bidder<'_>>) -> Self {
        let offered = bids.iter().filter_map(|bid| {
            let bidder = bidders.get(&bid.worker)?;
            is_valid(job, bid, bidder).then(|| (bid.worker, (terms(job, bid, bidder.worker, bidders), bid.bills)))
        });
        // If a worker bids several times for a job, the cheapest bid counts, in any order of arrival.
        let mut best: BTreeMap<WorkerId, (BidTerms, Bills)> = BTreeMap::new();
        for (worker, offer) in offered {
            let kept = best.entry(worker).or_insert(offer);
            let order = |(it, _): &(BidTerms, Bills)| (it.price, it.expected_ms, it.load_permille, it.rtt_us);
            if order(&offer) < order(kept) {
                *kept = offer;
            }
        }
        let is_proven = |worker: &WorkerId| bidders.get(worker).is_some_and(|bidder| bidder.worker.is_proven());
        let choosy = job.redundancy() == 1 && best.keys().any(is_proven);
        let is_held = |worker: &WorkerId| choosy && !is_proven(worker);
        // Offers of new workers that are held back do not define the scale.
        let counted = best.iter().filter(|(worker, _)| !is_held(worker)).map(|(_, (terms, _))| terms);
        let scale = Scale::of(counted);
        let bill_scale = BillScale::of(best.values().map(|(_, bills)| bills.scored));
        let weights = weights(&job.spec);
        let offer = |(&worker, &(terms, bills)): (&WorkerId, &(BidTerms, Bills))| {
            let fate = match (let_down(job, worker), is_held(&worker)) {
                (true, _) => Fate::LetDown,
                (_, true) => Fate::HeldBack,
                _ => Fate::Lost,
            };
            let cost = match bill_scale {
                Some(by_bill) => by_bill.cost(&weights, scale.expected_ms, &terms, bills.scored),
                None => cost(&weights, &scale, &terms),
            };
            (worker, RankedBid { worker, terms, bills, cost, fate })
        };
        Self { job, scale, bill_scale, offers: best.iter().map(offer).collect(), bids }
    }

    fn edges(&self, places: &[WorkerId]) -> Vec<clearing::Edge> {
        let edge = |offer: &RankedBid| {
            let place = places.binary_search(&offer.worker).ok()?;
            let lot = i64::from(lot(self.job.id, offer.worker).to_be_bytes()[0]);
            Some((place, (i64::from(offer.cost) + offer.fate.penalty()) * LOTS + lot))
        };
        self.offers.values().filter_map(edge).collect()
    }

    fn win(&self, worker: WorkerId) -> Option<Win> {
        let own = self.offers.get(&worker)?;
        let (price, evidence) = (own.terms.price, self.evidence(own));
        let own_bids = self.bids.iter().filter(|bid| (bid.worker, bid.price) == (worker, price));
        let hourly_part = own_bids.map(|bid| bid.hourly_part).max()?;
        Some(Win { job: self.job.id, attempt: self.job.attempt.checked_add(1)?, worker, price, hourly_part, evidence })
    }

    /// The bids that have lost to `own`, from the best on, with their fates.
    fn losers(&self, own: &RankedBid) -> Vec<RankedBid> {
        let mut others: Vec<RankedBid> =
            self.offers.values().filter(|offer| offer.worker != own.worker).cloned().collect();
        others.sort_by_key(|offer| (offer.fate == Fate::LetDown, offer.cost, offer.worker));
        for offer in &mut others {
            // If a new worker won, the others were not held back for being new.
            if (own.fate, offer.fate) == (Fate::HeldBack, Fate::HeldBack) {
                offer.fate = Fate::Lost;
            }
            if offer.fate == Fate::Lost && offer.cost < own.cost {
                offer.fate = Fate::Elsewhere;
            }
        }
        others
    }

    /// [`verify`] refuses an offer that has lost with a lower cost, so a bid that has lost only on its bill is left out.
    fn evidence(&self, own: &RankedBid) -> Evidence {
        let weights = weights(&self.job.spec);
        let offer = |&RankedBid { worker, terms, fate, .. }: &RankedBid| ScoredBid {
            worker,
            terms,
            cost: cost(&weights, &self.scale, &terms),
            fate,
        };
        let (first, losers) = (RankedBid { fate: Fate::Won, ..own.clone() }, self.losers(own));
        let won = offer(&first);
        let (mut others, mut left_out) = (Vec::new(), Vec::new());
        for (loser, offer) in losers.iter().map(|loser| (loser, offer(loser))) {
            match offer.fate == Fate::Lost && offer.cost < won.cost {
                true => left_out.push(loser.bills.lost_to(own.bills)),
                false => others.push(offer),
            }
        }
        others.sort_by_key(|offer| (offer.fate == Fate::LetDown, offer.cost, offer.worker));
        let ranked = std::iter::once(first).chain(losers).take(OFFERS_MAX);
        Evidence {
            scale: self.scale,
            bids: u32::try_from(1 + others.len()).unwrap_or(u32::MAX),
            offers: std::iter::once(won).chain(others).take(OFFERS_MAX).collect(),
            proof: None,
            left_out: u8::try_from(left_out.len()).unwrap_or(u8::MAX),
            left_out_for: left_out.first().copied(),
            ranking: self.bill_scale.map(|scale| Ranking { scale, bids: ranked.collect() }),
        }
    }
}

/// Whether the bid could win if there were no others.
pub fn is_valid(job: &Job, bid: &Bid, bidder: &Bidder<'_>) -> bool {
    let live = CurrentLoad { load_permille: bid.load_permille, rtt_us: bid.rtt_us };
    job.needs_attempt()
        && !job.has_worker(bid.worker)
        && job.attempt.checked_add(1) == Some(bid.attempt)
        && job.spec.max_price.is_none_or(|most| bid.price <= most)
        && bidder.room > 0
        && bidder.worker.verdict == Liveness::Online
        && !bidder.worker.draining
        && may_win(&job.spec, bidder.worker, Some(live))
}

fn terms(job: &Job, bid: &Bid, worker: &Worker, known: &BTreeMap<WorkerId, Bidder<'_>>) -> BidTerms {
    let regions = &job.spec.requirements.preferred_regions;
    let paid_to = |worker| known.get(&worker)?.worker.capabilities.payout_address;
    BidTerms {
        price: bid.price,
        expected_ms: bid.expected_ms,
        load_permille: bid.load_permille,
        reputation: worker.reputation,
        rtt_us: bid.rtt_us,
        preferred: regions.is_empty() || regions.iter().any(|region| worker.location.is_in(region)),
        near: job.nearness(worker, paid_to),
    }
}

/// Whether an attempt of `job` already failed on `worker`. A machine that cannot run the job fails fast, so it is
/// always idle and would win every further attempt. A running preemptible job is expected to be handed back.
pub fn let_down(job: &Job, worker: WorkerId) -> bool {
    let has_given_way = |before: &Transition, line: &Transition| {
        line.cause == Cause::Declined && before.state == JobState::Running && job.spec.is_preemptible()
    };
    let mut steps = job.history.iter().zip(job.history.iter().skip(1));
    steps.any(|(before, line)| {
        line.worker == Some(worker) && line.cause.counts_against_worker() && !has_given_way(before, line)
    })
}

/// Tie-break: FNV-1a over job and worker with the finalizer of MurmurHash3. Without the finalizer, the order of two
/// workers would hardly depend on the job.
fn lot(job: JobId, worker: WorkerId) -> u64 {
    let bytes = job.0.iter().chain(&worker.0);
    let hash =
        bytes.fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3));
    let hash = (hash ^ (hash >> 33)).wrapping_mul(0xff51_afd7_ed55_8ccd);
    let hash = (hash ^ (hash >> 33)).wrapping_mul(0xc4ce_b9fe_1a85_ec53);
    hash ^ (hash >> 33)
}

/// Verifies an award from its record.
///
/// # Errors
///
/// A description of what is wrong.
pub fn verify(
    max_price: Option<Price>,
    weights: &Weights,
    worker: WorkerId,
    price: Price,
    evidence: &Evidence,
) -> Result<(), String> {
    let Some(won) = evidence.offers.first().filter(|offer| offer.fate == Fate::Won) else {
        return Err("the first recorded offer is not the winner's".to_owned());
    };
    if (won.worker, won.terms.price) != (worker, price) {
        return Err("the job was awarded on other terms than the winning offer's".to_owned());
    }
    if max_price.is_some_and(|most| price > most) {
        return Err("the price is above the job's ceiling".to_owned());
    }
    for offer in &evidence.offers {
        let computed = cost(weights, &evidence.scale, &offer.terms);
        if computed != offer.cost {
            return Err(format!("the offer of {} costs {computed}, recorded is {}", offer.worker, offer.cost));
        }
        if matches!(offer.fate, Fate::Lost | Fate::Won) && offer.cost < won.cost {
            return Err(format!("the offer of {} was better and lost", offer.worker));
        }
    }
    Ok(())
}

/// The bids in a valid award that were better than the winner's. Their fates say why they did not win, but the
/// evidence does not prove it.
pub fn passed_over(evidence: &Evidence) -> impl Iterator<Item = (WorkerId, Fate)> {
    let all: Vec<_> = match &evidence.ranking {
        Some(ranking) => ranking.bids.iter().map(|bid| (bid.cost, bid.worker, bid.fate)).collect(),
        None => evidence.offers.iter().map(|offer| (offer.cost, offer.worker, offer.fate)).collect(),
    };
    let won = all.first().map_or(0, |(cost, ..)| *cost);
    all.into_iter().filter(move |(cost, ..)| *cost < won).map(|(_, worker, fate)| (worker, fate))
}
