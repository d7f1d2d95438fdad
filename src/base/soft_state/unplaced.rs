//! The last round in which each open job found no worker, with the bids that lost.
//!
//! The leader's auctions write it, the API of the same node reads it, to explain why a job is still waiting. It is
//! not replicated, because a new leader gets new bids, and no decision depends on it.

use std::collections::BTreeMap;
use std::sync::Arc;

use ciro_domain::market::unplaced::UnplacedRound;
use ciro_domain::{JobId, WorkerId};
use parking_lot::{Mutex, MutexGuard};

use super::refusals::Refusals;

/// Limit of stored jobs. Beyond it, the job whose entry is oldest is removed.
pub const JOBS_MAX: usize = 4_096;

#[derive(Clone, Default)]
pub struct UnplacedRounds {
    inner: Arc<Mutex<Inner>>,
    refusals: Arc<Mutex<Refusals>>,
}

#[derive(Default)]
struct Inner {
    rounds: BTreeMap<JobId, (u64, UnplacedRound)>,
    order: BTreeMap<u64, JobId>,
    last: u64,
    set_aside: BTreeMap<JobId, WorkerId>,
    preempting: BTreeMap<JobId, WorkerId>,
}

impl UnplacedRounds {
    /// Stores the last round in which a job found no worker.
    pub fn note(&self, job: JobId, round: UnplacedRound) {
        let mut inner = self.lock();
        inner.last += 1;
        let number = inner.last;
        if let Some((before, _)) = inner.rounds.insert(job, (number, round)) {
            inner.order.remove(&before);
        }
        inner.order.insert(number, job);
        while inner.rounds.len() > JOBS_MAX {
            let Some((_, oldest)) = inner.order.pop_first() else { return };
            inner.rounds.remove(&oldest);
        }
    }

    pub fn jobs(&self) -> Vec<JobId> {
        self.lock().rounds.keys().copied().collect()
    }

    pub fn get(&self, job: JobId) -> Option<UnplacedRound> {
        self.lock().rounds.get(&job).map(|(_, round)| round.clone())
    }

    /// Replaces the list of the jobs for which a worker keeps room free.
    pub fn note_set_aside(&self, all: BTreeMap<JobId, WorkerId>) {
        self.lock().set_aside = all;
    }

    /// Replaces the list of the jobs for which preemptible ones make room on a worker.
    pub fn note_preempting(&self, all: BTreeMap<JobId, WorkerId>) {
        self.lock().preempting = all;
    }

    pub fn preempting_for(&self, job: JobId) -> Option<WorkerId> {
        self.lock().preempting.get(&job).copied()
    }

    pub fn set_aside_for(&self, job: JobId) -> Option<WorkerId> {
        self.lock().set_aside.get(&job).copied()
    }

    pub fn refusals(&self) -> MutexGuard<'_, Refusals> {
        self.refusals.lock()
    }

    /// Removes everything, at the beginning and end of a leadership.
    pub fn clear(&self) {
        *self.lock() = Inner::default();
        *self.refusals() = Refusals::default();
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        // No code panics while holding this lock, and its content is always consistent.
        self.inner.lock()
    }
}

#[cfg(test)]
mod tests {
    use ciro_domain::Timestamp;

    use super::*;

    fn round(at: u64) -> UnplacedRound {
        UnplacedRound {
            at: Timestamp(at),
            attempt: 1,
            ceiling: None,
            answers: 0,
            bids: 0,
            cheapest: vec![],
            going_price: None,
        }
    }

    fn job(n: usize) -> JobId {
        let mut id = JobId([0; 16]);
        id.0[..8].copy_from_slice(&n.to_be_bytes());
        id
    }

    #[test]
    fn the_oldest_entry_is_removed_first() {
        let lost = UnplacedRounds::default();
        for n in 0..JOBS_MAX {
            lost.note(job(n), round(1));
        }
        lost.note(job(0), round(2));
        lost.note(job(JOBS_MAX), round(3));
        assert_eq!(lost.get(job(0)).map(|round| round.at), Some(Timestamp(2)), "the newer entry must be kept");
        assert_eq!(lost.get(job(1)), None);
        assert!(lost.get(job(2)).is_some() && lost.get(job(JOBS_MAX)).is_some());
        lost.clear();
        assert_eq!(lost.get(job(2)), None);
    }
}
