//! The comparison of bids by the bills that the leader expects from them.
//!
//! A bid is the price of the whole timeout, and says little about a bill that follows time or tokens. So the
//! [auction](super::auction) decides by a *rank cost*: the [cost](super::score::cost) of a bid with another price part,
//! `2 × log2(bill ÷ lowest bill)`. That part has no limit, so no third bid flattens it.
//!
//! Invariants
//!
//! * A rank cost follows from what an award records, in integers. The bills themselves are the leader's word.
//! * `apply` never reads a ranking, because released versions do not know it.

use serde::{Deserialize, Serialize};

use super::auction::{Evidence, Fate};
use super::refusal::AwardRefusal;
use super::score::{self, BidTerms, Weights};
use crate::basics::ids::{Price, WorkerId};

/// Bills are counted in these parts of a unit.
pub const MILLIONTHS: u128 = 1_000_000;

const FRACTION_BITS: u32 = 16;

/// The bills expected from a bid, in [`MILLIONTHS`]. Both are 0 if it is free, or if the leader compares no bills.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bills {
    pub expected: u128,
    /// The one that counts. It is lower if the leader hopes that the worker is faster than it has shown.
    pub scored: u128,
}

/// The base of the price parts of all bids for a job.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BillScale {
    /// The lowest scored bill above 0.
    pub lowest: u128,
    /// A free bid has the price part 0, and the parts of the others are then higher by 1.
    pub has_free_bid: bool,
}

/// The winner of an award, and then the best other bids.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ranking {
    pub scale: BillScale,
    pub bids: Vec<RankedBid>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RankedBid {
    pub worker: WorkerId,
    pub terms: BidTerms,
    pub bills: Bills,
    /// In millionths; lower is better.
    pub cost: u32,
    pub fate: Fate,
}

impl Bills {
    /// Why a bid with these bills has lost to one with a lower scored bill.
    pub fn lost_to(self, winner: Self) -> AwardRefusal {
        let was_trial = self.expected < winner.expected && self.scored > winner.scored;
        if was_trial { AwardRefusal::Comparison } else { AwardRefusal::DearerBill }
    }
}

/// A bill in whole units, rounded up.
pub fn units(millionths: u128) -> Price {
    Price(millionths.div_ceil(MILLIONTHS))
}

impl BillScale {
    /// `None` if all these scored bills are 0.
    pub fn of(bills: impl Iterator<Item = u128> + Clone) -> Option<Self> {
        let lowest = bills.clone().filter(|bill| *bill > 0).min()?;
        Some(Self { lowest, has_free_bid: bills.into_iter().any(|bill| bill == 0) })
    }

    /// The rank cost of a bid with this scored bill. `slowest_ms` is that of the award's [`Scale`](score::Scale).
    pub fn cost(self, weights: &Weights, slowest_ms: u32, terms: &BidTerms, bill: u128) -> u32 {
        score::weighed(weights, self.price_part(bill), slowest_ms, terms)
    }

    /// In thousandths.
    fn price_part(self, bill: u128) -> u64 {
        if bill == 0 {
            return 0;
        }
        let doublings = log2(bill).saturating_sub(log2(self.lowest));
        ((2_000 * doublings) >> FRACTION_BITS) + 1_000 * u64::from(self.has_free_bid)
    }
}

/// With [`FRACTION_BITS`] bits after the point, rounded down. Each squaring of the mantissa gives one bit.
fn log2(value: u128) -> u64 {
    let whole = value.checked_ilog2().unwrap_or(0);
    // From 1 to 2, with 63 bits after the point.
    let mut mantissa = (value << (127 - whole)) >> 64;
    let mut logarithm = u64::from(whole);
    for _ in 0..FRACTION_BITS {
        mantissa = (mantissa * mantissa) >> 63;
        let bit = mantissa >> 64 != 0;
        mantissa >>= u32::from(bit);
        logarithm = 2 * logarithm + u64::from(bit);
    }
    logarithm
}

impl Ranking {
    /// Verifies the ranking of an award whose other evidence is [verified](super::auction::verify).
    ///
    /// # Errors
    ///
    /// A description of what is wrong.
    pub fn verify(&self, weights: &Weights, evidence: &Evidence) -> Result<(), String> {
        let winner = evidence.offers.first().map(|offer| (offer.worker, offer.terms, Fate::Won));
        let Some(won) = self.bids.first().filter(|bid| Some((bid.worker, bid.terms, bid.fate)) == winner) else {
            return Err("the ranking does not begin with the winner's bid".to_owned());
        };
        for RankedBid { worker, terms, bills, cost, fate } in &self.bids {
            let is_on_scale = match terms.price.0 {
                0 => bills.scored == 0 && self.scale.has_free_bid,
                _ => (1..=bills.scored).contains(&self.scale.lowest),
            };
            if !is_on_scale {
                return Err(format!("the bill of {worker} does not fit its price, or the ranking's lowest bill"));
            }
            if evidence.offers.iter().any(|offer| offer.worker == *worker && offer.terms != *terms) {
                return Err(format!("the bid of {worker} has other terms in the ranking than among the offers"));
            }
            let computed = self.scale.cost(weights, evidence.scale.expected_ms, terms, bills.scored);
            if computed != *cost {
                return Err(format!("the bid of {worker} has the rank cost {computed}, recorded is {cost}"));
            }
            if matches!(fate, Fate::Lost | Fate::Won) && *cost < won.cost {
                return Err(format!("the bid of {worker} ranked better and lost"));
            }
        }
        Ok(())
    }
}
