//! The keys by which open jobs are sorted. [`super::queue`] explains the order.

use super::fair_queueing::{Client, Flow, Owner};
use crate::basics::ids::JobId;
use crate::basics::time::Timestamp;
use crate::jobs::job::Job;
use crate::workers::matching::{Class, class};

/// Waiting time, in milliseconds, that is worth one priority.
pub const AGE_MS: u64 = 60_000;

/// The order among the jobs of a flow. Earlier fields weigh more, and the lowest key goes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PriorityKey {
    level: u64,
    deadline: Timestamp,
    pub(crate) submitted_index: u64,
    pub(crate) job: JobId,
}

const NO_DEADLINE: Timestamp = Timestamp(u64::MAX);

/// The keys of all jobs are between these two.
pub(crate) const FIRST: PriorityKey =
    PriorityKey { level: 0, deadline: Timestamp(0), submitted_index: 0, job: JobId([0; 16]) };
pub(crate) const LAST: PriorityKey =
    PriorityKey { level: u64::MAX, deadline: NO_DEADLINE, submitted_index: u64::MAX, job: JobId([u8::MAX; 16]) };

pub(crate) fn priority_key(job: &Job) -> PriorityKey {
    let level = (job.queued_at.0 / AGE_MS).saturating_add(u64::from(10_u8.saturating_sub(job.spec.priority)));
    // Checks go first, because many held results wait for each.
    let level = if job.spec.check_of().is_some() { 0 } else { level };
    // So does a job whose disconnected attempt keeps a part of its client's limit, which no other job can use
    // meanwhile.
    let level = if job.attempt_to_replace().is_some() && job.spec.claim().is_some() { 0 } else { level };
    let deadline = job.spec.deadline.unwrap_or(NO_DEADLINE);
    PriorityKey { level, deadline, submitted_index: job.submitted_index, job: job.id }
}

/// The position of an open job in the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct QueueKey {
    pub(crate) flow: Flow,
    pub(crate) class: Class,
    pub(crate) priority_key: PriorityKey,
    /// The client, if the job has a [claim](super::shares).
    pub(crate) claimant: Option<Client>,
}

/// The position of an open job among those of its client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Place {
    pub(crate) slice: u64,
    pub(crate) key: PriorityKey,
    pub(crate) class: Class,
    pub(crate) flow: Flow,
}

impl Place {
    pub(crate) fn job(&self) -> JobId {
        self.key.job
    }
}

impl QueueKey {
    pub(crate) fn of(job: &Job, level: u32) -> Self {
        let Owner { client, flow } = Owner::of(job.source, &job.spec, level);
        let claimant = job.spec.claim().map(|_| client);
        Self { flow, class: class(&job.spec), priority_key: priority_key(job), claimant }
    }

    pub(crate) fn place(&self, slice: u64) -> Place {
        Place { slice, key: self.priority_key, class: self.class, flow: self.flow }
    }

    pub(crate) fn deadline(&self) -> Option<Timestamp> {
        Some(self.priority_key.deadline).filter(|deadline| *deadline != NO_DEADLINE)
    }
}

/// The first job of a flow in a class.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct QueueHead {
    pub(crate) class: Class,
    pub(crate) slice: u64,
    pub(crate) key: PriorityKey,
    pub(crate) flow: Flow,
}

impl QueueHead {
    /// A position before all heads of the class.
    pub(crate) fn before(class: Class) -> Self {
        Self { class, slice: 0, key: FIRST, flow: 0 }
    }
}
