//! The bids for one job while the [sieve](super::sieve) applies its rules. A bid leaves only with a reason.

use std::sync::Arc;

use ciro_domain::market::auction::{self, Bid, Bidder};
use ciro_domain::market::refusal::AwardRefusal;
use ciro_domain::{Job, WorkerId};

use super::price_memory::Bills;
use super::room::FreeWorker;

pub(super) struct JobBids<'a> {
    pub job: &'a Arc<Job>,
    pub kept: Vec<Candidate<'a>>,
    pub refused: Vec<(Bid, AwardRefusal)>,
}

/// A bid with its worker.
pub(super) struct Candidate<'a> {
    pub bid: Bid,
    pub free: &'a FreeWorker,
    /// All are 0 until the bid is appraised.
    pub bills: Bills,
}

impl<'a> JobBids<'a> {
    /// Removes the bids for which `rule` has a reason.
    pub fn refuse(&mut self, rule: impl Fn(&Candidate<'a>) -> Option<AwardRefusal>) {
        self.kept.retain(|it| rule(it).map(|why| self.refused.push((it.bid.clone(), why))).is_none());
    }

    pub fn refuse_if(&mut self, why: AwardRefusal, applies: impl Fn(&Candidate<'a>) -> bool) {
        self.refuse(|it| applies(it).then_some(why));
    }

    pub fn has(&self, worker: WorkerId) -> bool {
        self.kept.iter().any(|it| it.bid.worker == worker)
    }

    /// The bid with the lowest scored bill among those that count.
    pub fn cheapest(&self, counts: impl Fn(&Candidate<'a>) -> bool) -> Option<&Candidate<'a>> {
        self.kept.iter().filter(|it| counts(it)).min_by(|a, b| a.bills.scored.total_cmp(&b.bills.scored))
    }
}

impl Candidate<'_> {
    /// Whether the bid could win if its worker had a free slot.
    pub fn is_valid(&self, job: &Job) -> bool {
        auction::is_valid(job, &self.bid, &Bidder { worker: &self.free.worker, room: 1 })
    }

    /// Whether the bid may keep others out. Anybody can make a new key, and a worker that fails is always idle.
    pub fn is_reliable(&self, job: &Job) -> bool {
        self.free.worker.is_proven() && !auction::let_down(job, self.bid.worker) && self.is_valid(job)
    }

    pub fn is_trusted(&self) -> bool {
        self.free.worker.standing.is_trusted
    }
}
