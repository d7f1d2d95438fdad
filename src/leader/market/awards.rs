//! The winners of a round. The auction counts only slots, so some are dropped afterwards, each with a reason.

use std::collections::BTreeMap;

use ciro_domain::market::auction::{Bid, Win};
use ciro_domain::market::refusal::AwardRefusal;
use ciro_domain::{JobId, WorkerId};

pub(crate) struct Awards {
    pub wins: Vec<Win>,
    pub dropped: Dropped,
}

/// The winner of each job that waits for the next round.
#[derive(Default)]
pub(crate) struct Dropped(BTreeMap<JobId, (WorkerId, AwardRefusal)>);

impl Awards {
    /// Drops the wins for which `rule` has a reason. It gets them in their order.
    pub(super) fn drop_by(&mut self, mut rule: impl FnMut(&Win) -> Option<AwardRefusal>) {
        self.wins.retain(|win| rule(win).map(|why| self.dropped.0.insert(win.job, (win.worker, why))).is_none());
    }
}

impl Dropped {
    /// The reason of a bid that has won, and was dropped.
    pub(super) fn of_winner(&self, bid: &Bid) -> Option<AwardRefusal> {
        self.0.get(&bid.job).filter(|(winner, _)| *winner == bid.worker).map(|(_, why)| *why)
    }

    /// Why a bid that the auction has seen got no award, for a job that has none.
    pub(super) fn why_lost(&self, bid: &Bid) -> AwardRefusal {
        self.of_winner(bid).unwrap_or(if self.0.contains_key(&bid.job) {
            AwardRefusal::Outbid
        } else {
            AwardRefusal::NoRoom
        })
    }
}
