//! Applies the measurements of the [disk](crate::files::disk) to the cache and to the running attempts.

use std::time::Duration;

use ciro_base::wire::proto::mesh::v1::OpenJob;
use ciro_base::{clock, wire};
use ciro_domain::JobId;

use super::Agent;
use crate::attempts::running_attempts::Cause;

/// How long the worker does not bid for a job whose files did not fit after all.
const AVOIDED_FOR: Duration = Duration::from_secs(300);

impl Agent {
    pub(super) fn follow_disk(&mut self) {
        let measured = self.parts.disk.measured();
        (self.disk_room.for_jobs, self.disk_room.in_attempts) =
            (measured.usage.for_jobs_bytes, measured.usage.jobs_bytes);
        let copy_room = &self.parts.attempt_runner.checkpoints.store.room;
        copy_room.set_spare(self.disk_room.spare());
        self.parts.disk.cache.set_limit(self.disk_room.cache_limit(copy_room.lacking_bytes()));
        if let Some(key) = measured.too_large {
            self.parts.running_attempts.stop(key, Cause::TooLarge);
            self.parts.attempt_runner.executor.kept.end_as_too_large(key);
        }
    }

    /// Whether the last saves of a job's client have taken its share of the disk.
    pub(super) fn keeps_too_much_for(&self, job: &OpenJob) -> bool {
        let client = job.payment.as_ref().map_or("", |payment| &payment.client);
        let capacity = || self.parts.disk.measured().capacity_bytes;
        job.is_run && self.parts.attempt_runner.checkpoints.kept.lock().exceeds_share(client, capacity())
    }

    /// The room that a job would get if nothing else ran, in its four leading bits, so that it seldom changes.
    pub(super) fn most_room(&self) -> u64 {
        let usage = self.parts.disk.measured().usage;
        let bytes = usage.for_jobs_bytes.saturating_add(usage.kept_bytes() - usage.other_bytes);
        let low_bits = bytes.max(1).ilog2().saturating_sub(3);
        bytes >> low_bits << low_bits
    }

    pub(super) fn note_lack_of_room(&mut self, job: JobId) {
        self.without_room.retain(|_, at| at.elapsed() < AVOIDED_FOR);
        self.without_room.insert(job, clock::instant());
    }

    pub(super) fn lacked_room_for(&self, job: &[u8]) -> bool {
        wire::job_id(job).and_then(|job| self.without_room.get(&job)).is_some_and(|at| at.elapsed() < AVOIDED_FOR)
    }
}
