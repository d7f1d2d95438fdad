//! Commands on the members of batches: see [`crate::jobs::batches`].

use std::sync::Arc;

use super::Applier;
use crate::command::{Applied, Rejection, Reply};
use crate::jobs::batches::{ALL_BYTES, BatchCommand, BatchKey, CLIENT_BYTES, LIST_BYTES, List, bytes_of, is_before};
use crate::{JobId, Timestamp};

/// How long a list outlives its jobs, unless its room is needed.
pub(super) const LIST_KEPT_MS: u64 = 30 * 86_400_000;

impl Applier<'_> {
    pub(super) fn replace(&mut self, id: JobId) -> Reply {
        // A list may have taken a marked job back, so the mark is then renewed.
        if self.state.batches.replaced.contains(id) && self.state.batches.lists.first().is_none() {
            return Ok(Applied::Unchanged);
        }
        if self.state.job(id).is_some_and(|job| !job.state.is_final()) {
            self.cancel(id, "replaced by its client")?;
        }
        for stale in self.state.stale_marks_after(id) {
            self.state.batches.replaced.0.remove(&stale);
            self.touched.replaced.insert(stale);
        }
        self.state.batches.replaced.0.insert(id, self.state.now);
        self.touched.replaced.insert(id);
        Ok(Applied::Replaced)
    }

    pub(super) fn batch(&mut self, command: &BatchCommand) -> Reply {
        let (key, now) = (command.key(), self.state.now);
        let known = self.state.batches.lists.get(key).map(|list| List::clone(list));
        let mut list = List { is_open: true, ..known.unwrap_or(List { at: now, ..List::default() }) };
        let needed = match command {
            BatchCommand::Open { entry_bytes, .. } => List { entry_bytes: *entry_bytes, ..list.clone() }.bytes(),
            BatchCommand::Set { digest, first, entries, stages, .. } => {
                if *first == 0 {
                    (list.digest, list.entries, list.entry_bytes) = (*digest, Arc::default(), 0);
                }
                let is_in_order = list.entries.last().zip(entries.first()).is_none_or(|(a, b)| is_before(a, b));
                if list.digest != *digest || list.entries.len() as u64 != *first || !is_in_order {
                    return Err(Rejection::OtherUpdate);
                }
                Arc::make_mut(&mut list.entries).extend_from_slice(entries);
                list.entry_bytes += bytes_of(entries);
                if let Some(stages) = stages {
                    list =
                        List { revision: self.position.index, at: now, is_open: false, stages: stages.clone(), ..list };
                }
                list.bytes()
            }
        };
        self.make_room_for_list(key, needed)?;
        self.state.batches.lists.insert(key.clone(), Arc::new(list));
        self.touched.lists.insert(key.clone());
        Ok(Applied::Batch)
    }

    /// Lists whose jobs are gone give way.
    fn make_room_for_list(&mut self, key: &BatchKey, needed: u64) -> Result<(), Rejection> {
        if self.ensure_list_fits(key, needed, &[]).is_err() {
            self.ensure_list_fits(key, needed, &self.lists_without_jobs(0))?;
            self.forget_lists(0);
        }
        Ok(())
    }

    /// `without` is sorted.
    fn ensure_list_fits(&self, key: &BatchKey, needed: u64, without: &[BatchKey]) -> Result<(), Rejection> {
        let (mut own, mut all) = (needed, needed);
        let lists = self.state.batches.lists.iter();
        for (other, list) in lists.filter(|(other, _)| *other != key && without.binary_search(other).is_err()) {
            own = own.saturating_add(if other.client == key.client { list.bytes() } else { 0 });
            all = all.saturating_add(list.bytes());
        }
        let limits =
            [(needed, LIST_BYTES, "one batch"), (own, CLIENT_BYTES, "one client"), (all, ALL_BYTES, "all clients")];
        match limits.into_iter().find(|(bytes, most, _)| bytes > most) {
            Some((_, most, whose)) => Err(Rejection::ListsFull(format!("{} MiB for {whose}", most >> 20))),
            None => Ok(()),
        }
    }

    pub(super) fn forget_lists(&mut self, kept_ms: u64) {
        for key in self.lists_without_jobs(kept_ms) {
            self.state.batches.lists.remove(&key);
            self.touched.lists.insert(key);
        }
    }

    /// The lists that have no member in memory, and are this much older than the end of every job that is kept.
    fn lists_without_jobs(&self, kept_ms: u64) -> Vec<BatchKey> {
        let state = &*self.state;
        if state.batches.lists.first().is_none() {
            return vec![];
        }
        let oldest = state.first_end_since(Timestamp(0)).unwrap_or(state.now);
        let is_gone = |list: &List| {
            list.at.after_ms(kept_ms) < oldest && list.members().iter().all(|member| state.job(member.job).is_none())
        };
        state.batches.lists.iter().filter(|(_, list)| is_gone(list)).map(|(key, _)| key.clone()).collect()
    }
}
