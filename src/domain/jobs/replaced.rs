//! The jobs that their client has replaced by newer ones. Newer clients keep [lists](crate::jobs::batches) instead.
//!
//! Such a job stays in lists and bills, but no longer counts as a part of its batch. The mark is kept beside the job,
//! because a job in the [archive](crate::state::archive) cannot change.
//!
//! Invariants
//!
//! * A mark is forgotten only when the nodes no longer have a job that had ended by its time.
//! * Marks belong to feature level [`LEVEL_6`](crate::basics::feature_level::LEVEL_6).

use crate::basics::cow_map::Map;
use crate::{JobId, State, Timestamp};

/// With the time of each mark. A clone is cheap.
#[derive(Clone, Debug, Default)]
pub struct Replaced(pub(crate) Map<JobId, Timestamp>);

impl Replaced {
    pub fn contains(&self, job: JobId) -> bool {
        self.0.contains(&job)
    }
}

impl State {
    /// Those of the two marks after `job` whose jobs are gone. Ids are evenly spread, so new marks remove the old ones.
    pub(crate) fn stale_marks_after(&self, job: JobId) -> Vec<JobId> {
        let marks = &self.batches.replaced.0;
        let oldest = self.archive.segments().next().map(|segment| segment.first);
        let is_gone = |id: JobId, at: Timestamp| self.job(id).is_none() && oldest.is_none_or(|oldest| at < oldest);
        let next = marks.after(Some(job)).chain(marks.iter()).take(2);
        next.filter(|(id, at)| is_gone(**id, **at)).map(|(id, _)| *id).collect()
    }
}
