//! Collects the next journal entries to publish, with everything that their records need.
//!
//! The journal names jobs and workers; the state holds their details. Both are read under the state's lock, in slices
//! so short that `apply` does not wait, and only references are taken. Records are encoded outside the lock.
//!
//! A job may have changed since an entry was written: a failed one may have been retried and have ended again. Details
//! are included only if the entry is the job's last event. Otherwise the record has only what the entry itself says,
//! and is flagged (`details_missing`).
//!
//! Jobs stay in memory until they are published. Those that were archived before Kafka was enabled are loaded from the
//! archive.

use std::collections::BTreeMap;
use std::sync::Arc;

use ciro_consensus as consensus;
use ciro_domain::jobs::attempt::Attempt;
use ciro_domain::jobs::job::Cause;
use ciro_domain::journal::kafka::{OutputTopic, QueuedDeadLetter};
use ciro_domain::journal::{Entry, Event};
use ciro_domain::workers::worker::WorkerState;
use ciro_domain::{Job, JobId, JobState, State, Timestamp, Worker, WorkerId};
use tracing::warn;

/// Entries read per acquisition of the state's lock.
const READ_BATCH: usize = 256;

/// The maximum number of records in a batch.
const RECORDS: usize = 4_000;

/// The maximum number of entries read for a batch: many have no record.
const ENTRIES: usize = 16_000;

/// The maximum size of outputs and dead letters in a batch. The last record may exceed it.
const BYTES: usize = 4 << 20;

/// The assumed size of a record without its output.
const RECORD_BYTES: usize = 512;

/// A journal entry that becomes a record, with its details.
#[derive(Clone, Debug)]
pub(super) struct Item {
    pub seq: u64,
    pub at: Timestamp,
    pub topic: OutputTopic,
    pub fact: Fact,
}

/// The content of a record.
#[derive(Clone, Debug)]
pub(super) enum Fact {
    Ended(Ended),
    Awarded(Awarded),
    Worker {
        worker: WorkerId,
        change: WorkerChange,
        /// `None` if the worker is no longer registered.
        known: Option<Arc<Worker>>,
    },
    Letter(QueuedDeadLetter),
    Replay(QueuedDeadLetter),
}

/// What happened to a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WorkerChange {
    /// The worker is online for the first time.
    Registered,
    State(WorkerState),
    Departed,
}

/// A job ended.
#[derive(Clone, Debug)]
pub(super) struct Ended {
    pub job: JobId,
    pub state: JobState,
    pub attempt: u32,
    pub cause: Cause,
    pub worker: Option<WorkerId>,
    /// The index of the log entry that ended the job.
    pub index: u64,
    /// `None` if the job has changed since, or was removed.
    pub details: Option<Arc<Job>>,
    pub output: Option<Arc<[u8]>>,
}

/// A job was awarded to a worker.
#[derive(Clone, Debug)]
pub(super) struct Awarded {
    pub job: JobId,
    pub attempt: u32,
    pub worker: WorkerId,
    /// `None` if the attempt is over and no longer kept.
    pub record: Option<Attempt>,
}

/// Entries of the journal that are published together.
#[derive(Clone, Debug, Default)]
pub(super) struct Batch {
    pub items: Vec<Item>,
    /// The last entry that was read, with or without a record.
    pub through: u64,
    /// Entries that the journal dropped, because it was full, before they were published.
    pub lost: u64,
    bytes: usize,
    entries: usize,
    /// The maximum number of `items`.
    records: usize,
}

impl Batch {
    /// An empty batch after `seq`.
    #[cfg(test)]
    pub fn after(seq: u64) -> Self {
        Self::within(seq, RECORDS)
    }

    /// An empty batch after `seq`, for at most `records` records.
    pub fn within(seq: u64, records: usize) -> Self {
        Self { through: seq, records: records.clamp(1, RECORDS), ..Self::default() }
    }

    /// Adds the next slice of entries. Returns false if there are no more yet, or the batch is full.
    pub fn extend(&mut self, state: &State) -> bool {
        let entries = state.journal().after(self.through, READ_BATCH);
        let more = !entries.is_empty();
        for entry in entries {
            if self.is_full() {
                return false;
            }
            self.add(state, &entry);
        }
        more && !self.is_full()
    }

    fn is_full(&self) -> bool {
        self.items.len() >= self.records || self.entries >= ENTRIES || self.bytes >= BYTES
    }

    fn add(&mut self, state: &State, entry: &Entry) {
        self.lost += state.journal().count_between(self.through, entry.seq.saturating_sub(1));
        self.through = entry.seq;
        self.entries += 1;
        let Some(topic) = state.output_topic(&entry.event) else { return };
        let Some(fact) = fact(state, entry) else { return };
        self.bytes += RECORD_BYTES + fact.size();
        self.items.push(Item { seq: entry.seq, at: entry.at, topic, fact });
    }

    /// Loads the details of jobs that are not in memory from the archive. Entries that then exceed the batch's size are
    /// left for the next one.
    pub async fn load_archived_jobs(&mut self, client: &consensus::Handle) {
        for place in 0..self.items.len() {
            let Some(Item { at, fact: Fact::Ended(ended), .. }) = self.items.get_mut(place) else { continue };
            if ended.details.is_some() || client.read(|state| state.job(ended.job).is_some()) {
                continue;
            }
            let found = match client.load_archived(ended.job).await {
                Ok(found) => found,
                Err(error) => {
                    warn!(job = %ended.job, %error, "publishing a result without its details, because it is too large");
                    None
                }
            };
            let Some(state) = found else { continue };
            ended.look_up(&state, *at);
            self.bytes += ended.output.as_ref().map_or(0, |output| output.len());
            if self.bytes >= BYTES {
                self.items.truncate(place + 1);
                self.through = self.items.last().map_or(self.through, |last| last.seq);
                return;
            }
        }
    }

    /// The number of records for each output topic.
    pub fn records_by_topic(&self) -> BTreeMap<OutputTopic, usize> {
        let mut records = BTreeMap::new();
        for item in &self.items {
            *records.entry(item.topic).or_default() += 1;
        }
        records
    }
}

impl Ended {
    /// Takes the job's details from `state`, unless the job has changed since it ended at `at`.
    fn look_up(&mut self, state: &State, at: Timestamp) {
        self.details = state.job(self.job).filter(|job| self.is_last_of(job, at)).cloned();
        self.output = self.details.as_ref().and_then(|_| state.output(self.job)).cloned();
    }

    fn is_last_of(&self, job: &Job, at: Timestamp) -> bool {
        job.state == self.state && job.history.last().is_some_and(|last| last.index == self.index && last.at == at)
    }
}

impl Fact {
    fn size(&self) -> usize {
        match self {
            Self::Ended(ended) => ended.output.as_ref().map_or(0, |output| output.len()),
            Self::Letter(dead) | Self::Replay(dead) => dead.letter.size(),
            Self::Awarded(_) | Self::Worker { .. } => 0,
        }
    }
}

/// `None` if the entry is a dead letter that an operator has dropped since.
fn fact(state: &State, entry: &Entry) -> Option<Fact> {
    Some(match entry.event {
        Event::Job { job, cause: Cause::Awarded, attempt: number, worker: Some(worker), .. } => {
            let known = state.job(job).and_then(|job| job.attempts.iter().find(|it| it.number == number));
            Fact::Awarded(Awarded { job, attempt: number, worker, record: known.cloned() })
        }
        Event::Job { job, state: ended, attempt: number, cause, worker } => {
            let index = entry.index;
            let mut ended =
                Ended { job, state: ended, attempt: number, cause, worker, index, details: None, output: None };
            ended.look_up(state, entry.at);
            Fact::Ended(ended)
        }
        Event::Worker { worker, state: is } => {
            let known = state.worker(worker).cloned();
            Fact::Worker { worker, change: WorkerChange::State(is), known }
        }
        Event::WorkerCame { worker } => {
            Fact::Worker { worker, change: WorkerChange::Registered, known: state.worker(worker).cloned() }
        }
        Event::WorkerGone { worker } => Fact::Worker { worker, change: WorkerChange::Departed, known: None },
        Event::Letter => Fact::Letter(state.kafka().letter(entry.seq)?.clone()),
        Event::Replay { letter } => Fact::Replay(state.kafka().letter(letter)?.clone()),
    })
}
