//! The price at which a bid that lost would have won. It explains an award, and decides nothing.

use super::auction::{Evidence, Fate, ScoredBid};
use super::ids::{Price, WorkerId};
use super::score::{BidTerms, Scale, Weights, cost};

impl Evidence {
    /// For the bids that lost on their cost, unless no price would have helped. Only the best bids are kept, and the
    /// [band](super::score::band) applies to bills, so the result may be a little off.
    pub fn winning_prices(&self, weights: &Weights, band: Option<f64>) -> Vec<(WorkerId, Price)> {
        let lost = self.offers.iter().filter(|offer| offer.fate == Fate::Lost);
        lost.filter_map(|offer| Some((offer.worker, self.winning_price(offer, weights, band)?))).collect()
    }

    fn winning_price(&self, lost: &ScoredBid, weights: &Weights, band: Option<f64>) -> Option<Price> {
        let winner = self.offers.first()?;
        let others =
            self.offers.iter().filter(|offer| offer.worker != lost.worker).map(|offer| offer.terms.price).max()?;
        let sets_scale = lost.terms.price == self.scale.price;
        let wins_at = |price| {
            let scale =
                Scale { price: if sets_scale { others.max(Price(price)) } else { self.scale.price }, ..self.scale };
            band.is_some_and(|band| price as f64 * band < winner.terms.price.0 as f64)
                || cost(weights, &scale, &BidTerms { price: Price(price), ..lost.terms })
                    < cost(weights, &scale, &winner.terms)
        };
        let (mut wins, mut loses) = (wins_at(0).then_some(0)?, lost.terms.price.0);
        while loses.saturating_sub(wins) > 1 {
            let middle = wins.midpoint(loses);
            *(if wins_at(middle) { &mut wins } else { &mut loses }) = middle;
        }
        Some(Price(wins))
    }
}
