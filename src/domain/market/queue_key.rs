//! The keys by which open jobs are sorted. [`super::queue`] explains the order.

use super::fair_queueing::{Client, Flow, Owner};
use crate::basics::ids::JobId;
use crate::basics::time::Timestamp;
use crate::jobs::job::Job;
use crate::workers::matching::{Class, class};

/// Waiting time, in milliseconds, that is worth one priority.
pub const AGE_MS: u64 = 60_000;

/// Order among the jobs of a flow: level, deadline, arrival.
pub(crate) type PriorityKey = (u64, Timestamp, u64, JobId);

pub(crate) const FIRST: PriorityKey = (0, Timestamp(0), 0, JobId([0; 16]));

pub(crate) const LAST: PriorityKey = (u64::MAX, Timestamp(u64::MAX), u64::MAX, JobId([u8::MAX; 16]));

pub(crate) fn priority_key(job: &Job) -> PriorityKey {
    let level = (job.queued_at.0 / AGE_MS).saturating_add(u64::from(10_u8.saturating_sub(job.spec.priority)));
    // Checks go first, because many held results wait for each.
    let level = if job.spec.check_of().is_some() { 0 } else { level };
    // So does a job whose disconnected run keeps a part of its client's limit, which no other job can use meanwhile.
    let level = if job.run_to_replace().is_some() && job.spec.claim().is_some() { 0 } else { level };
    (level, job.spec.deadline.unwrap_or(Timestamp(u64::MAX)), job.submitted_index, job.id)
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
        self.key.3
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
        Some(self.priority_key.1).filter(|deadline| deadline.0 != u64::MAX)
    }
}

/// The first job of a flow in a class. The number is the flow's slice.
pub(crate) type QueueHead = (Class, u64, PriorityKey, Flow);
