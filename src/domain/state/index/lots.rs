//! The index of checked jobs: the jobs of each batch, and the attempts and held results of each lot.

use crate::basics::cow_map::{Map, Set};
use crate::basics::ids::JobId;
use crate::jobs::job::Job;
use crate::trust::lots::{BatchId, LotId};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LotIndex {
    batches: Set<(BatchId, JobId)>,
    pub held: Set<(LotId, JobId)>,
    /// Number of attempts without a result.
    pub running: Map<LotId, usize>,
    /// Bytes of held inline outputs, for each lot and in all.
    pub bytes_of: Map<LotId, usize>,
    pub bytes: usize,
}

/// The entries of an unfinished checked job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LotEntries {
    job: JobId,
    batch: BatchId,
    lot: Option<LotId>,
    held_bytes: Option<usize>,
}

impl LotEntries {
    pub fn of(job: &Job) -> Option<Self> {
        let batch = job.spec.checking().filter(|_| !job.state.is_final())?.batch;
        let held_bytes = job.held_result().map(|_| job.undecided().map(|(_, size)| size).sum());
        Some(Self { job: job.id, batch, lot: job.lot(), held_bytes })
    }
}

impl LotIndex {
    /// The unfinished jobs of a batch.
    pub fn jobs_of(&self, batch: BatchId) -> impl Iterator<Item = JobId> {
        // No job has the nil id.
        let jobs = self.batches.keys_after(Some((batch, JobId([0; 16]))));
        jobs.take_while(move |(of, _)| *of == batch).map(|(_, job)| *job)
    }

    pub(super) fn change(&mut self, was: Option<LotEntries>, is: Option<LotEntries>) {
        if was == is {
            return;
        }
        super::swap(&mut self.batches, was.map(|it| (it.batch, it.job)), is.map(|it| (it.batch, it.job)));
        let held = |it: LotEntries| it.held_bytes.and(Some((it.lot?, it.job)));
        super::swap(&mut self.held, was.and_then(held), is.and_then(held));
        self.count(was, usize::saturating_sub);
        self.count(is, usize::saturating_add);
    }

    fn count(&mut self, entries: Option<LotEntries>, change: fn(usize, usize) -> usize) {
        let Some(LotEntries { lot: Some(lot), held_bytes, .. }) = entries else { return };
        self.bytes = change(self.bytes, held_bytes.unwrap_or(0));
        let sums = if held_bytes.is_some() { &mut self.bytes_of } else { &mut self.running };
        let sum = change(sums.remove(&lot).unwrap_or(0), held_bytes.unwrap_or(1));
        if sum > 0 {
            sums.insert(lot, sum);
        }
    }
}
