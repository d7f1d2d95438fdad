//! The room for the files of jobs, and what running attempts have reserved of it. Pure.

use std::collections::BTreeMap;

use ciro_base::wire::proto::mesh::v1::DiskNeed;

use crate::attempts::running_attempts::Key;
use crate::bids::skip::Skip;

#[derive(Clone, Debug)]
pub struct DiskRoom {
    /// The owner's limit for the cache.
    pub(crate) cache_max: u64,
    /// The bytes that the cache and the directories of attempts may take together.
    pub(crate) for_jobs: u64,
    /// The bytes that those directories have now.
    pub(crate) in_attempts: u64,
    held: BTreeMap<Key, DiskNeed>,
}

impl DiskRoom {
    pub const UNLIMITED: Self = Self { cache_max: u64::MAX, for_jobs: u64::MAX, in_attempts: 0, held: BTreeMap::new() };

    /// Whether a job's files fit beside those of the running jobs.
    pub(crate) fn check(&self, need: Option<&DiskNeed>) -> Result<(), Skip> {
        let Some(need) = need else { return Ok(()) };
        let cached = cached(self.held.values().chain([need]));
        if cached > self.cache_max {
            Err(Skip::Cache)
        } else if cached.saturating_add(self.copies()).saturating_add(need.copies) > self.for_jobs {
            Err(Skip::Disk)
        } else {
            Ok(())
        }
    }

    /// The bytes that a job would lack on an idle worker.
    pub(crate) fn shortfall(&self, need: &DiskNeed) -> u64 {
        cached([need].into_iter()).saturating_add(need.copies).saturating_sub(self.for_jobs)
    }

    pub(crate) fn hold(&mut self, key: Key, need: Option<DiskNeed>) {
        self.held.extend(need.map(|need| (key, need)));
    }

    pub(crate) fn release(&mut self, key: Key) {
        self.held.remove(&key);
    }

    /// The room after these attempts have ended, whose directories have `bytes`.
    pub(crate) fn without(&self, gone: &[Key], bytes: u64) -> Self {
        let mut room = Self { in_attempts: self.in_attempts.saturating_sub(bytes), ..self.clone() };
        gone.iter().for_each(|key| room.release(*key));
        room
    }

    /// The most that the cache may have now, if saves need these bytes for their copies.
    pub(crate) fn cache_limit(&self, for_saves: u64) -> u64 {
        let left = self.for_jobs.saturating_sub(self.copies()).saturating_sub(for_saves);
        left.max(cached(self.held.values())).min(self.cache_max)
    }

    /// The bytes that the running jobs leave, if the cache gives way. `None` if they take more than there is.
    pub(crate) fn spare(&self) -> Option<u64> {
        self.for_jobs.checked_sub(self.in_attempts)?.checked_sub(cached(self.held.values()))
    }

    fn copies(&self) -> u64 {
        self.held.values().map(|need| need.copies).fold(0, u64::saturating_add).max(self.in_attempts)
    }
}

fn cached<'a>(needs: impl Iterator<Item = &'a DiskNeed>) -> u64 {
    let (mut by_id, mut others) = (BTreeMap::new(), 0_u64);
    for files in needs.flat_map(|need| &need.cached) {
        match files.id {
            0 => others = others.saturating_add(files.bytes),
            id => _ = by_id.insert(id, files.bytes),
        }
    }
    by_id.into_values().fold(others, u64::saturating_add)
}

#[cfg(test)]
mod tests {
    use ciro_base::wire::proto::mesh::v1::CachedFiles;
    use ciro_domain::JobId;

    use super::*;

    fn need(id: u64, bytes: u64, copies: u64) -> DiskNeed {
        DiskNeed { cached: vec![CachedFiles { id, bytes }], copies }
    }

    #[test]
    fn jobs_with_the_same_files_fit_side_by_side_and_others_wait() {
        let (mut room, key) = (DiskRoom { cache_max: 16, for_jobs: 20, ..DiskRoom::UNLIMITED }, (JobId([1; 16]), 1));
        room.hold(key, Some(need(7, 10, 5)));
        let checks = [need(7, 10, 5), need(8, 10, 0), need(7, 10, 6)].map(|need| room.check(Some(&need)).err());
        assert_eq!((checks, room.cache_limit(0)), ([None, Some(Skip::Cache), Some(Skip::Disk)], 15));
        room.in_attempts = 19;
        assert_eq!((room.cache_limit(0), room.check(None)), (10, Ok(())), "the files of a running job stay");
        room.release(key);
        assert_eq!((room.cache_limit(0), room.shortfall(&need(8, 15, 7))), (1, 2));
    }
}
