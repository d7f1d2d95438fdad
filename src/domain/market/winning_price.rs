//! The price at which a bid that lost would have won. It explains an award, and decides nothing.
//!
//! Only the best bids are kept, so the result may be a little off.

use super::auction::{Evidence, Fate, ScoredBid};
use super::ranking::{BillScale, RankedBid, Ranking};
use super::score::{BidTerms, Scale, Weights, cost};
use crate::basics::ids::{Price, WorkerId};

impl Evidence {
    /// For the bids that lost on their cost, unless no price would have helped.
    pub fn winning_prices(&self, weights: &Weights) -> Vec<(WorkerId, Price)> {
        let Some(ranking) = &self.ranking else {
            let lost = self.offers.iter().filter(|offer| offer.fate == Fate::Lost);
            return lost.filter_map(|offer| Some((offer.worker, self.by_bids(offer, weights)?))).collect();
        };
        let lost = ranking.bids.iter().filter(|bid| bid.fate == Fate::Lost);
        lost.filter_map(|bid| Some((bid.worker, self.by_bills(ranking, bid, weights)?))).collect()
    }

    fn by_bids(&self, lost: &ScoredBid, weights: &Weights) -> Option<Price> {
        let winner = self.offers.first()?;
        let others =
            self.offers.iter().filter(|offer| offer.worker != lost.worker).map(|offer| offer.terms.price).max()?;
        let sets_scale = lost.terms.price == self.scale.price;
        highest_below(lost.terms.price, |price| {
            let scale = Scale { price: if sets_scale { others.max(price) } else { self.scale.price }, ..self.scale };
            cost(weights, &scale, &BidTerms { price, ..lost.terms }) < cost(weights, &scale, &winner.terms)
        })
    }

    /// The worker lowers all its prices alike, so its bill falls with its bid.
    fn by_bills(&self, ranking: &Ranking, lost: &RankedBid, weights: &Weights) -> Option<Price> {
        let winner = ranking.bids.first()?;
        let others = ranking.bids.iter().filter(|bid| bid.worker != lost.worker).map(|bid| bid.bills.scored);
        highest_below(lost.terms.price, |price| {
            let bill = part_of(lost.bills.scored, price.0 as f64 / lost.terms.price.0.max(1) as f64);
            let scale = BillScale::of(others.clone().chain([bill])).unwrap_or_default();
            let cost = |bid: &RankedBid, bill| scale.cost(weights, self.scale.expected_ms, &bid.terms, bill);
            cost(lost, bill) < cost(winner, winner.bills.scored)
        })
    }
}

#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "the share is from 0 to 1")]
fn part_of(bill: u128, share: f64) -> u128 {
    (bill as f64 * share).ceil() as u128
}

/// The highest price below `lost` that wins. A tiny bill can rank above a free bid, so 1 may win where 0 does not.
fn highest_below(lost: Price, wins_at: impl Fn(Price) -> bool) -> Option<Price> {
    let least = [1, 0].into_iter().find(|price| *price < lost.0 && wins_at(Price(*price)))?;
    let (mut wins, mut loses) = (least, lost.0);
    while loses.saturating_sub(wins) > 1 {
        let middle = wins.midpoint(loses);
        *(if wins_at(Price(middle)) { &mut wins } else { &mut loses }) = middle;
    }
    Some(Price(wins))
}
