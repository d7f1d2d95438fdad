//! The workers that fit one class of jobs, and how their last prices compare.
//!
//! Prices only decide who is asked. A worker that bids low to be asked must do the job at that price.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use ciro_domain::workers::matching::may_win;
use ciro_domain::{Job, Price, Worker, WorkerId};

/// The level of a worker that was never asked, and of one that made no bid.
const UNKNOWN: i64 = i64::MAX - 1;
const DECLINED: i64 = i64::MAX;

/// Earlier fields weigh more.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    is_new: bool,
    /// The logarithm of the last bid, corrected for the size of its job.
    level: i64,
    /// The sum of its declared prices by the hour.
    declared: u128,
    is_stranger: bool,
}

pub(super) struct Pool {
    example: Arc<Job>,
    pub used_at: Instant,
    /// Where the next rounds begin: for new jobs, and for those that have found no bidder.
    pub turns: [WorkerId; 2],
    ranks: BTreeMap<WorkerId, Rank>,
    by_trust: BTreeSet<(bool, bool, WorkerId)>,
    free: BTreeSet<WorkerId>,
    free_by_rank: BTreeSet<(Rank, WorkerId)>,
}

impl Pool {
    pub fn new(example: Arc<Job>, used_at: Instant) -> Self {
        let (turns, ranks, by_trust, free, free_by_rank) = Default::default();
        Self { example, used_at, turns, ranks, by_trust, free, free_by_rank }
    }

    pub fn len(&self) -> usize {
        self.ranks.len()
    }

    /// Notes the change of a worker. `able` is `None` if it accepts no jobs.
    pub fn note(&mut self, id: WorkerId, able: Option<&Worker>, is_free: bool) {
        let rank = able.filter(|worker| may_win(&self.example.spec, worker, None)).map(|worker| {
            let hourly = worker.capabilities.hourly_prices().unwrap_or_default();
            Rank {
                is_new: !worker.is_proven(),
                level: self.ranks.get(&id).map_or(UNKNOWN, |rank| rank.level),
                declared: hourly.per_gpu.0.saturating_add(hourly.per_cpu.0).saturating_add(hourly.per_memory_gb.0),
                is_stranger: !worker.standing.is_trusted,
            }
        });
        self.place(id, rank, is_free);
    }

    fn place(&mut self, id: WorkerId, rank: Option<Rank>, is_free: bool) {
        if self.ranks.get(&id) == rank.as_ref() && self.free.contains(&id) == is_free {
            return;
        }
        if let Some(was) = self.ranks.remove(&id) {
            self.by_trust.remove(&(was.is_new, was.is_stranger, id));
            self.free.remove(&id);
            self.free_by_rank.remove(&(was, id));
        }
        let Some(rank) = rank else { return };
        self.ranks.insert(id, rank);
        self.by_trust.insert((rank.is_new, rank.is_stranger, id));
        if is_free {
            self.free.insert(id);
            self.free_by_rank.insert((rank, id));
        }
    }

    /// Notes the bids for one job. Jobs differ in size, so the known bidders show by how much all prices have moved.
    pub fn note_bids(&mut self, bids: &[(WorkerId, Price)]) {
        let known = |worker| Some(self.ranks.get(worker)?.level).filter(|level| *level < UNKNOWN);
        let mut moves: Vec<i64> =
            bids.iter().filter_map(|(worker, price)| Some(logarithm(*price) - known(worker)?)).collect();
        moves.sort_unstable();
        let median = moves.get(moves.len() / 2).copied().unwrap_or(0);
        for (worker, price) in bids {
            self.set_level(*worker, logarithm(*price) - median);
        }
    }

    pub fn note_no_bid(&mut self, worker: WorkerId) {
        self.set_level(worker, DECLINED);
    }

    fn set_level(&mut self, worker: WorkerId, level: i64) {
        let rank = self.ranks.get(&worker).map(|rank| Rank { level, ..*rank });
        self.place(worker, rank, self.free.contains(&worker));
    }

    pub fn by_trust(&self) -> impl Iterator<Item = WorkerId> {
        self.by_trust.iter().map(|(_, _, id)| *id)
    }

    pub fn free_by_price(&self) -> impl Iterator<Item = WorkerId> {
        self.free_by_rank.iter().map(|(_, id)| *id)
    }

    pub fn free_in_turn(&self, first: WorkerId) -> impl Iterator<Item = WorkerId> {
        self.free.range(first..).chain(self.free.range(..first)).copied()
    }
}

/// One step is a ten-thousandth of the price.
#[expect(clippy::cast_possible_truncation, reason = "the result is below a million")]
fn logarithm(price: Price) -> i64 {
    ((price.0 as f64).ln_1p() * 10_000.0) as i64
}
