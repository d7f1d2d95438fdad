//! Archiving and removal of finished jobs.

use super::Applier;
use crate::basics::ids::JobId;
use crate::basics::time::Timestamp;
use crate::command::{Applied, Rejection, Reply};
use crate::state::State;
use crate::state::archive::{Archived, Retain, seal};
use crate::state::index::IndexEntries;

/// Segments sealed per record, so that no record takes long. The rest follows with later records.
pub const SEALED_MAX: u64 = 4;

/// Maximum number of jobs that one command removes from memory.
const EXPIRED_MAX: usize = 2_000;

impl Applier<'_> {
    /// Seals the oldest finished jobs that exceed the limits, as far as there are enough for a segment.
    pub(super) fn archive(&mut self) {
        for _ in 0..SEALED_MAX {
            let Some(ids) = self.state.batch() else { return };
            let number = self.state.archive.last() + 1;
            let jobs: Vec<Archived> = ids.iter().filter_map(|id| self.take(*id, number)).collect();
            self.state.archive.add(seal(number, &jobs));
            self.touched.archive = true;
        }
    }

    /// Removes a finished job from memory, but keeps its idempotency key. `segment` is the job's segment; 0: none.
    fn take(&mut self, id: JobId, segment: u64) -> Option<Archived> {
        let State { limits, jobs, payloads, outputs, idempotency_keys, index, shares, now, level, chain, .. } =
            &mut *self.state;
        let job = jobs.remove(&id)?;
        index.change(Some(&IndexEntries::of(&job, *now, *level)), None, shares);
        idempotency_keys.add(id, job.fingerprint, segment, limits.idempotency_keys);
        let settlement = chain.settlement(id).cloned();
        chain.forget(id);
        let (payload, output) = (payloads.remove(&id), outputs.remove(&id));
        self.touched.jobs.insert(id);
        self.forget_outputs_for(&job);
        Some(Archived { job, payload, output, settlement })
    }

    pub(super) fn retain(&mut self, retain: &Retain) -> Reply {
        match *retain {
            Retain::Hold { hot, batch } => self.hold(hot, batch),
            Retain::Drop { through } => self.drop_segments(through),
            Retain::Expire { before } => Ok(self.expire_finished(before)),
        }
    }

    fn hold(&mut self, hot: u32, batch: u32) -> Reply {
        if hot == 0 || batch == 0 {
            return Err(Rejection::Invalid("some jobs must stay in memory, and leave it".to_owned()));
        }
        if self.state.archive.hold == Some((hot, batch)) {
            return Ok(Applied::Unchanged);
        }
        self.state.archive.hold = Some((hot, batch));
        self.touched.archive = true;
        Ok(Applied::Retained { removed: 0 })
    }

    fn drop_segments(&mut self, through: u64) -> Reply {
        let archive = &mut self.state.archive;
        if through > archive.last() {
            return Err(Rejection::Invalid(format!("there is no segment {through} yet")));
        }
        let before = archive.removed_total();
        while archive.dropped() < through && archive.drop_oldest().is_some() {}
        Ok(self.removed(before))
    }

    fn expire_finished(&mut self, before: Timestamp) -> Applied {
        let undelivered = self.state.journal.undelivered_since();
        let old = self
            .state
            .unpinned_jobs()
            .take_while(|(ended, _)| *ended < before && undelivered.is_none_or(|since| *ended < since));
        let ids: Vec<JobId> = old.take(EXPIRED_MAX).map(|(_, id)| id).collect();
        let removed = self.state.archive.removed_total();
        for id in ids {
            if self.take(id, 0).is_some() {
                self.state.archive.removed_total = self.state.archive.removed_total.saturating_add(1);
            }
        }
        self.removed(removed)
    }

    fn removed(&mut self, before: u64) -> Applied {
        let removed = self.state.archive.removed_total().saturating_sub(before);
        if removed == 0 {
            return Applied::Unchanged;
        }
        self.touched.archive = true;
        self.forget_lists(super::batches::LIST_KEPT_MS);
        Applied::Retained { removed }
    }
}
