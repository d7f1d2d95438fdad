//! Waiting slots: short jobs that a worker holds beyond its slots, so that no slot is idle between two jobs.
//!
//! Invariants
//!
//! * A worker holds at most its slots and its waiting slots.
//! * An award without a free slot is for a job that [may wait](Job::may_wait), and its evidence has a bid that
//!   [is short](is_short).

use std::collections::BTreeSet;

use super::auction::PackedEvidence;
use crate::jobs::extension::JobExtension;
use crate::jobs::job::{Award, Job};
use crate::state::State;
use crate::workers::worker::{Capabilities, Worker};

/// Limits of [`short_ms`].
pub const SHORT_MIN_MS: u32 = 100;
const SHORT_MAX_MS: u32 = 4_000;

/// From a result to the next assignment there are two round trips, and two commits.
const ROUND_TRIPS: u32 = 4;

/// The most waiting work for each slot while many more jobs are queued. Every report and every award costs a log entry,
/// however few jobs it has.
pub const BACKLOG_MS: u32 = 500;

/// A job is given back when no slot has come free for this many times [`short_ms`], or when it has waited this many
/// times [`BACKLOG_MS`].
pub const WAIT_FACTOR: u32 = 3;

/// Most bytes of a job that may wait, and of all that wait on one worker. At 1 Mbit/s, they arrive within their first lease.
const JOB_MAX_BYTES: u64 = 16 << 10;
const WORKER_MAX_BYTES: u64 = 1 << 20;

/// The longest attempt that is short for a worker at this distance, and the most waiting work for each of its slots.
pub fn short_ms(rtt_us: Option<u32>) -> u32 {
    (rtt_us.unwrap_or(0) / 1_000 * ROUND_TRIPS).clamp(SHORT_MIN_MS, SHORT_MAX_MS)
}

/// Whether a bid promises a short attempt.
pub fn is_short(expected_ms: u32, rtt_us: Option<u32>) -> bool {
    (1..=short_ms(rtt_us)).contains(&expected_ms)
}

impl PackedEvidence {
    fn is_short(&self) -> bool {
        self.winning_terms().is_some_and(|terms| is_short(terms.expected_ms, terms.rtt_us))
    }
}

impl Job {
    /// Whether the job may go to a waiting slot. Its last attempt may not: a crash of the worker would fail a job that
    /// has not run.
    pub fn may_wait(&self) -> bool {
        let spec = &self.spec;
        let needs_files = spec.input.uri.is_some() || spec.has_files() || spec.secrets_file().is_some();
        spec.deadline.is_none()
            && spec.redundancy <= 1
            && !spec.needs_more_than_a_slot()
            && !needs_files
            && !spec.saves()
            && self.assignment_bytes() <= JOB_MAX_BYTES
            && self.failures.saturating_add(1) < self.failures_max()
    }

    /// How many jobs of this size may wait on one worker.
    pub fn waiting_max(&self) -> u32 {
        u32::try_from(WORKER_MAX_BYTES / self.assignment_bytes().max(1)).unwrap_or(u32::MAX)
    }

    fn assignment_bytes(&self) -> u64 {
        let extended: usize = self.spec.extensions.iter().map(JobExtension::client_bytes).sum();
        self.spec.input.size.saturating_add(extended as u64)
    }
}

impl Capabilities {
    /// See [`crate::jobs::extension::WorkerExtension::WaitingSlots`].
    pub fn waiting_slots(&self) -> u32 {
        self.declared_waiting_slots().unwrap_or(0)
    }

    /// Most jobs that the worker holds.
    pub fn jobs_max(&self) -> u32 {
        self.max_parallel_jobs.saturating_add(self.waiting_slots())
    }
}

impl State {
    /// Number of the jobs that a worker holds.
    pub fn held_count(&self, worker: &Worker) -> u32 {
        u32::try_from(self.jobs_of(worker.id).map_or(0, BTreeSet::len)).unwrap_or(u32::MAX)
    }

    /// Whether an award with this evidence may take a waiting slot of the worker.
    pub(crate) fn has_waiting_slot(&self, worker: &Worker, job: &Job, evidence: Option<&PackedEvidence>) -> bool {
        self.held_count(worker) < worker.capabilities.jobs_max()
            && job.may_wait()
            && evidence.is_some_and(PackedEvidence::is_short)
    }

    /// How long the worker of an award may let it wait for a slot; 0: not at all.
    pub fn wait_ms(&self, award: &Award) -> u32 {
        let terms = award.evidence.as_ref().filter(|_| self.offers_waiting(award)).and_then(|it| it.winning_terms());
        terms.map_or(0, |terms| short_ms(terms.rtt_us) * WAIT_FACTOR)
    }

    /// Whether an award could be in a waiting slot. The log does not record which of a worker's jobs wait.
    pub fn could_wait(&self, job: &Job, award: &Award) -> bool {
        self.offers_waiting(award) && job.may_wait() && award.evidence.as_ref().is_some_and(PackedEvidence::is_short)
    }

    fn offers_waiting(&self, award: &Award) -> bool {
        self.worker(award.worker).is_some_and(|worker| worker.capabilities.waiting_slots() > 0)
    }
}
