//! Which finished jobs stay in memory, and which ones are sealed into the next segment.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{Archive, Archived, SealedSegment};
use crate::basics::ids::JobId;
use crate::basics::time::Timestamp;
use crate::jobs::job::Job;
use crate::journal::Sink;
use crate::money::chain::Settlement;
use crate::state::State;

impl State {
    /// The archive of finished jobs.
    pub fn archive(&self) -> &Archive {
        &self.archive
    }

    /// How many finished jobs stay in memory, and how many are archived together.
    pub fn memory_limits(&self) -> (usize, usize) {
        let (hot, batch) = (self.limits.finished, self.limits.segment_jobs);
        match self.archive.hold {
            Some((hold, size)) => (to_usize(hold).min(hot), to_usize(size).min(batch)),
            None => (hot, batch),
        }
    }

    /// Number of finished jobs in memory.
    pub fn hot_jobs(&self) -> usize {
        self.index.finished.len()
    }

    /// Whether [`super::Retain::Expire`] would remove a job: one that ended before this time, and that every sink has.
    pub fn expires(&self, before: Timestamp) -> bool {
        let undelivered = self.journal.undelivered_since();
        let oldest = self.unpinned_jobs().next().map(|(at, _)| at);
        oldest.is_some_and(|at| at < before && undelivered.is_none_or(|since| at < since))
    }

    /// The finished jobs that may leave memory, with their ends, oldest first.
    pub(crate) fn unpinned_jobs(&self) -> impl Iterator<Item = (Timestamp, JobId)> {
        let is_pinned = |id: JobId| self.index.pinned.len() > 0 && self.job(id).is_some_and(|job| job.is_pinned());
        self.index.finished.keys().copied().filter(move |(_, id)| !is_pinned(*id))
    }

    /// Segments sealed since the last call.
    pub fn take_sealed(&mut self) -> Vec<SealedSegment> {
        std::mem::take(&mut self.archive.fresh)
    }

    /// A state with little more than this archived job, for answering requests about it.
    pub fn with_archived_job(&self, archived: Archived) -> Self {
        let mut beside = Self::within(self.limits);
        let Archived { job, payload, output, settlement } = archived;
        let id = job.id;
        (beside.now, beside.applied, beside.applied_term, beside.hash) =
            (self.now, self.applied, self.applied_term, self.hash);
        beside.chain.counters = self.chain.counters.clone();
        beside.files = self.files.clone();
        beside.batches = self.batches.clone();
        beside.access.clients = self.access.clients.clone();
        beside.index.open = self.index.open;
        beside.jobs.insert(id, job);
        if let Some(payload) = payload {
            beside.payloads.insert(id, payload);
        }
        if let Some(output) = output {
            beside.outputs.insert(id, output);
        }
        if let Some(settlement) = settlement {
            beside.chain.settlements.insert(id, settlement);
        }
        beside
    }

    /// The oldest jobs that can be archived together; `None` if there are too few.
    pub(crate) fn batch(&self) -> Option<Vec<JobId>> {
        self.batch_before(self.journal.undelivered_since())
    }

    /// Whether this sink keeps finished jobs from being archived.
    pub(crate) fn keeps_jobs_for(&self, sink: Sink) -> bool {
        self.batch_before(self.journal.lacking_since(sink)).is_none() && self.batch_before(None).is_some()
    }

    /// Like [`Self::batch`], if sinks lack all events from `since` on; `None`: they lack nothing.
    fn batch_before(&self, since: Option<Timestamp>) -> Option<Vec<JobId>> {
        let (hot, batch) = self.memory_limits();
        let too_large = self.index.finished_bytes > self.limits.finished_bytes;
        let full = self.index.unpinned_count() >= self.limits.finished.saturating_mul(2);
        // Jobs with unfinished settlement are not archived, so they count toward the jobs that stay.
        let stay = hot.max(self.settling_most());
        if self.index.unpinned_count() < stay.saturating_add(batch) && !too_large && !full {
            return None;
        }
        let settling = self.settling();
        let settled = self.oldest(since, batch, too_large, settling);
        // The limits on memory take precedence over unfinished settlement.
        settled.or_else(|| if too_large || full { self.oldest(since, batch, too_large, |_| false) } else { None })
    }

    /// A filter for jobs whose settlement is not finished: transactions are in flight, or stages are parked.
    fn settling(&self) -> impl Fn(JobId) -> bool {
        let chain = &self.chain;
        let again: BTreeSet<JobId> = chain.retries().map(|again| again.item.job).collect();
        let sent = |of: &Arc<Settlement>| of.links.iter().any(|link| chain.tracked_nonce(link.nonce).is_some());
        move |id| again.contains(&id) || chain.is_parked(id) || chain.settlement(id).is_some_and(sent)
    }

    /// Upper bound on the number of jobs with unfinished settlement.
    pub(crate) fn settling_most(&self) -> usize {
        let sent: usize = self.chain.tracked().map(|(_, slot)| slot.items().len()).sum();
        sent + self.chain.retries_len() + self.chain.parked_len()
    }

    /// The oldest jobs for which `stays` is false: a full segment, or fewer if `few` is set.
    fn oldest(
        &self,
        undelivered: Option<Timestamp>,
        batch: usize,
        few: bool,
        stays: impl Fn(JobId) -> bool,
    ) -> Option<Vec<JobId>> {
        let (mut ids, mut bytes) = (Vec::with_capacity(batch), 0usize);
        for (ended, id) in self.unpinned_jobs() {
            // The sink still needs the output of this job.
            if undelivered.is_some_and(|since| ended >= since) {
                return None;
            }
            if stays(id) {
                continue;
            }
            ids.push(id);
            bytes = bytes.saturating_add(self.jobs.get(&id).map_or(0, |job| self.size_of(job)));
            if ids.len() >= batch || bytes >= self.limits.segment_bytes {
                return Some(ids);
            }
        }
        // A few very large jobs: the limit on bytes takes precedence over full segments.
        (few && !ids.is_empty()).then_some(ids)
    }

    fn size_of(&self, job: &Job) -> usize {
        let bytes = self.outputs.get(&job.id).map_or(0, |output| output.len());
        bytes + self.payloads.get(&job.id).map_or(0, |payload| payload.len())
    }
}

fn to_usize(number: u32) -> usize {
    usize::try_from(number).unwrap_or(usize::MAX)
}
