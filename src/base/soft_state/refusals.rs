//! The last reasons for which the leader has kept jobs from workers.
//!
//! The market writes them. The same node reads them to explain a job to its client, and a worker's state to its owner.
//! They are not replicated, and no decision depends on them.

use std::collections::BTreeMap;

use ciro_domain::market::refusal::AwardRefusal;
use ciro_domain::workers::matching::Class;
use ciro_domain::{JobId, Timestamp, WorkerId};

/// The market finds the reason of a waiting job again within 2 s, so an older one has ended.
const WAITS_MS: u64 = 5_000;

/// How long a worker's owner is told of a refusal, unless the worker wins a job.
const TOLD_MS: u64 = 600_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Refused {
    pub job: JobId,
    /// Set if the reason holds for all jobs of this class.
    pub class: Option<Class>,
    pub worker: WorkerId,
    pub why: AwardRefusal,
    pub at: Timestamp,
}

#[derive(Default)]
pub struct Refusals {
    by_job: BTreeMap<JobId, Refused>,
    by_class: BTreeMap<Class, Refused>,
    by_worker: BTreeMap<WorkerId, Refused>,
    pruned_at: Timestamp,
}

impl Refusals {
    /// Notes why jobs were not announced.
    pub fn note_unannounced(&mut self, all: Vec<Refused>) {
        for refused in all {
            match refused.class {
                Some(class) => self.by_class.insert(class, refused),
                None => self.by_job.insert(refused.job, refused),
            };
            self.note_for_worker(refused);
        }
    }

    /// Notes the refused bids of a round, and its winners.
    pub fn note_round(&mut self, all: impl Iterator<Item = Refused>, winners: impl Iterator<Item = WorkerId>) {
        for refused in all {
            self.note_for_worker(refused);
        }
        for winner in winners {
            self.by_worker.remove(&winner);
        }
    }

    fn note_for_worker(&mut self, refused: Refused) {
        let now = refused.at;
        self.by_worker.insert(refused.worker, refused);
        if now.since(self.pruned_at) > WAITS_MS {
            self.pruned_at = now;
            self.by_job.retain(|_, it| now.since(it.at) < WAITS_MS);
            self.by_class.retain(|_, it| now.since(it.at) < WAITS_MS);
            self.by_worker.retain(|_, it| now.since(it.at) < TOLD_MS);
        }
    }

    pub fn of_job(&self, job: JobId, class: Class, now: Timestamp) -> Option<Refused> {
        let both = self.by_job.get(&job).into_iter().chain(self.by_class.get(&class));
        both.copied().find(|it| now.since(it.at) < WAITS_MS)
    }

    pub fn of_worker(&self, worker: WorkerId, now: Timestamp) -> Option<Refused> {
        self.by_worker.get(&worker).copied().filter(|it| now.since(it.at) < TOLD_MS)
    }
}
