//! Finished jobs in the order of their ends, and what their histories tell about attempts and earlier ends.
//!
//! The order is the same on every node. A job that ends later never gets an earlier time, but it may get the same
//! millisecond and a lower id. So a reader knows a millisecond completely only when the log's clock has passed it.

use std::ops::Range;
use std::sync::Arc;

use super::State;
use super::archive::{Archived, FINAL};
use crate::basics::ids::{JobId, WorkerId};
use crate::basics::time::Timestamp;
use crate::jobs::extension::JobExtension;
use crate::jobs::job::{Cause, Job, JobState, Transition};

/// The position of a finished job.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct EndKey {
    pub at: Timestamp,
    pub id: JobId,
}

impl EndKey {
    /// Above every job: the end of the year 9999.
    pub const MAX: Self = Self::first_at(Timestamp(253_402_300_799_999));

    pub fn of(job: &Job) -> Self {
        Self { at: job.finished_at.unwrap_or_default(), id: job.id }
    }

    /// The lowest position in a millisecond.
    pub const fn first_at(at: Timestamp) -> Self {
        Self { at, id: JobId([0; 16]) }
    }

    /// The lowest position above this one.
    #[must_use]
    pub fn next(self) -> Self {
        match u128::from_be_bytes(self.id.0).checked_add(1) {
            Some(id) => Self { at: self.at, id: JobId(id.to_be_bytes()) },
            None => Self::first_at(self.at.after_ms(1)),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    OldestFirst,
    NewestFirst,
}

impl State {
    /// The finished jobs in memory within `range`.
    pub fn ended_in_memory(&self, range: Range<EndKey>, order: Order) -> impl Iterator<Item = Archived> {
        let (finished, start) = (&self.index.finished, (range.start.at, range.start.id));
        let keys: Box<dyn Iterator<Item = (Timestamp, JobId)>> = match order {
            Order::OldestFirst => {
                let first = finished.contains(&start).then_some(start);
                Box::new(first.into_iter().chain(finished.keys_after(Some(start)).copied()))
            }
            Order::NewestFirst => Box::new(finished.before((range.end.at, range.end.id)).map(|(key, ())| *key)),
        };
        keys.take_while(move |&(at, id)| range.contains(&EndKey { at, id })).filter_map(|(_, id)| self.whole_job(id))
    }

    /// A job in memory with everything that the state has about it.
    pub fn whole_job(&self, id: JobId) -> Option<Archived> {
        Some(Archived {
            job: Arc::clone(self.job(id)?),
            payload: self.payload(id).cloned(),
            output: self.output(id).cloned(),
            settlement: self.chain.settlement(id).cloned(),
        })
    }

    /// A time at which, or after which, the first kept job from `from` on ended. `None`: there is none.
    pub fn first_end_since(&self, from: Timestamp) -> Option<Timestamp> {
        let archived = self.archive.segments().filter(|segment| segment.last >= from).map(|segment| segment.first);
        let in_memory = self.ended_in_memory(EndKey::first_at(from)..EndKey::MAX, Order::OldestFirst).next();
        archived.chain(in_memory.and_then(|first| first.job.finished_at)).min().map(|first| first.max(from))
    }

    /// Number of times that a job has ended. It changes with every end.
    pub fn ends_total(&self) -> u64 {
        FINAL.into_iter().map(|state| self.ended_total(state)).sum()
    }

    /// Number of finished jobs that are kept or were removed.
    pub fn finished_total(&self) -> u64 {
        self.archive.removed_total() + self.archive.jobs() + self.hot_jobs() as u64
    }
}

/// An attempt of a finished job, as far as the job's history still has it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AttemptTimes {
    pub number: u32,
    pub worker: Option<WorkerId>,
    /// Since when the job had waited for this attempt.
    pub queued_at: Timestamp,
    pub awarded_at: Timestamp,
    pub started_at: Option<Timestamp>,
    pub ended_at: Timestamp,
    pub ended_by: Cause,
}

impl Job {
    /// The attempts that have ended, in the order of their awards.
    pub fn attempts(&self) -> impl Iterator<Item = AttemptTimes> {
        let awards = self.history.iter().enumerate().filter(|(_, line)| line.cause == Cause::Awarded);
        awards.filter_map(|(place, award)| {
            let (before, after) = self.history.split_at(place);
            let is_own = |line: &Transition| line.attempt == award.attempt;
            let is_end = |line: &&Transition| {
                line.state.is_final() || is_own(line) && !matches!(line.cause, Cause::Awarded | Cause::Started)
            };
            let end = after.iter().find(is_end)?;
            let queued = before.iter().rfind(|line| line.state == JobState::Pending);
            Some(AttemptTimes {
                number: award.attempt,
                worker: award.worker,
                queued_at: queued.map_or(award.at, |line| line.at),
                awarded_at: award.at,
                started_at: after.iter().find(|line| is_own(line) && line.cause == Cause::Started).map(|line| line.at),
                ended_at: end.at,
                ended_by: end.cause,
            })
        })
    }

    /// The attempt whose result counts, or else the last one since the job was queued.
    pub fn deciding_attempt(&self) -> Option<AttemptTimes> {
        let counts = |attempt: &AttemptTimes| self.outcome.as_ref().is_none_or(|it| it.attempt == attempt.number);
        self.attempts().filter(|attempt| attempt.awarded_at >= self.queued_at && counts(attempt)).last()
    }

    /// Milliseconds from the submission, or the last retry by command, to the next award.
    pub fn wait_ms(&self) -> Option<u64> {
        let is_next = |line: &&Transition| line.cause == Cause::Awarded && line.at >= self.queued_at;
        self.history.iter().find(is_next).map(|award| award.at.since(self.queued_at))
    }

    /// Milliseconds from the award of the deciding attempt to its end, by the log's clock.
    pub fn run_ms(&self) -> Option<u64> {
        self.deciding_attempt().map(|attempt| attempt.ended_at.since(attempt.awarded_at))
    }

    /// Whether the job had failed, and was retried by command.
    pub fn was_reopened(&self) -> bool {
        self.queued_at != self.submitted_at || self.history.iter().any(|line| line.cause == Cause::Reopened)
    }

    /// The job at each of its earlier ends, as far as its history tells: without attempts and without an error.
    pub fn earlier_ends(&self) -> impl Iterator<Item = Self> {
        let earlier = self.history.split_last().map_or(&[][..], |(_, earlier)| earlier);
        earlier.iter().enumerate().filter(|(_, line)| line.state.is_final()).map(move |(place, end)| {
            let history = earlier[..=place].to_vec();
            let reopened = history.iter().rfind(|line| line.cause == Cause::Reopened);
            let mut spec = self.spec.clone();
            spec.remove_extensions(|extension| matches!(extension, JobExtension::UsedMs(_)));
            Self {
                spec,
                state: end.state,
                attempt: end.attempt,
                queued_at: reopened.map_or(self.submitted_at, |line| line.at),
                finished_at: Some(end.at),
                attempts: vec![],
                outcome: None,
                error: None,
                history,
                ..self.clone()
            }
        })
    }
}
