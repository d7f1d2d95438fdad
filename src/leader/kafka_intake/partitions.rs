//! Buffers records of each partition between reading and committing.
//!
//! Pure: the caller passes the records, the log's replies and the time; this module says what to commit and which
//! partitions to pause. One commit is in flight at a time, so the offsets of a partition enter the log in order.
//!
//! Invariants
//!
//! * A record stays in its buffer until the replicated offset has passed it.
//! * A buffer begins at the replicated offset. If that moves elsewhere, the buffer is emptied and the partition is read
//!   again from there.
//! * That a partition is stuck is written to the log, so that the next leader knows it, even if the broker has the
//!   offset by then.
//! * Bytes and records are bounded, per partition and in total: [`PARTITION_BYTES`], [`PARTITION_RECORDS`],
//!   [`TOTAL_BYTES`]. At a bound reading pauses.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use ciro_domain::command::{Applied, Rejection, Reply};
use ciro_domain::journal::kafka::{Ingest, Ingested, Intake, Item, Partition};
use ciro_domain::{Command, Timestamp};
use ciro_kafka::OffsetRange;

use super::parse::{ParsedRecord, Rules};
use super::start_offset::was_out_of_range;

/// Bounds of one partition's buffer. A full partition is paused, and resumed when its buffer is half empty.
const PARTITION_BYTES: usize = 8 << 20;
const PARTITION_RECORDS: usize = 8_192;

/// Bound of all buffers together.
const TOTAL_BYTES: usize = 64 << 20;

/// Exponential back-off after the log had no room: first and longest pause.
const HOLD_FIRST: Duration = Duration::from_millis(100);
const HOLD_MAX: Duration = Duration::from_secs(3);

/// How long a partition with unreadable records is left out before it is retried.
const EXCLUDED_FOR: Duration = Duration::from_secs(60);

/// The maximum size of a commit.
#[derive(Clone, Copy, Debug)]
pub(super) struct BatchLimits {
    /// Records of one partition.
    pub per_partition: usize,
    pub records: usize,
    /// Encoded bytes. A single larger record is committed alone.
    pub bytes: usize,
}

#[derive(Debug, Default)]
pub(super) struct PartitionBuffers {
    buffers: BTreeMap<Partition, PartitionBuffer>,
    /// Rotates the partition that comes first.
    turn: usize,
    tally: Tally,
}

/// Counts committed records by outcome: `job`, or the error code of a dead letter.
pub(super) type Tally = BTreeMap<&'static str, usize>;

#[derive(Debug, Default)]
struct PartitionBuffer {
    /// The replicated offset, as far as this leader knows.
    next: u64,
    /// The next offset to read. Offsets without records are included.
    read: u64,
    queue: VecDeque<ParsedRecord>,
    bytes: usize,
    hold: Option<Hold>,
    /// Why the partition is stuck. Cleared when the replicated offset is moved.
    stuck: Option<String>,
    /// Whether the log records that the partition is stuck.
    stuck_logged: bool,
    /// Why the next records could not be read.
    unreadable: Option<String>,
    /// Until when the partition is not read, after its records could not be read.
    left_out: Option<Instant>,
    paused: bool,
}

/// Why and for how long a partition waits.
#[derive(Debug)]
struct Hold {
    until: Instant,
    pause: Duration,
    /// The text of an alarm, if this needs one; a full backlog does not.
    alarm: Option<String>,
}

/// What is being committed of one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Sent {
    pub partition: Partition,
    pub next: u64,
    /// The command records that the partition is stuck at `next`.
    pub stuck: bool,
}

/// What the log's reply means for the reader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum CommitOutcome {
    /// All was accepted, or the rest follows.
    Accepted,
    /// The log had no room. With the reason, for metrics.
    Held(&'static str),
    /// The log refused a job, which became a dead letter. With the code, for metrics.
    DeadLetter(&'static str),
    /// The partition must be read from another offset.
    Moved,
    /// The log belongs to another Kafka cluster, or its answer is unclear: intake must restart.
    Restart,
}

impl PartitionBuffers {
    /// Adds a partition that is read from `next`, or not at all if `stuck` says why.
    pub fn add(&mut self, partition: Partition, next: u64, stuck: Option<String>) {
        self.buffers.insert(partition, PartitionBuffer { next, read: next, stuck, ..PartitionBuffer::default() });
    }

    pub fn knows(&self, partition: &Partition) -> bool {
        self.buffers.contains_key(partition)
    }

    /// The partitions to assign to the reader, with the next offset of each. Newly assigned partitions are not paused.
    pub fn assignment(&mut self) -> Vec<(Partition, u64)> {
        let readable = self.buffers.iter_mut().filter(|(_, buffer)| buffer.is_readable());
        let at = readable.map(|(partition, buffer)| {
            buffer.paused = false;
            (partition.clone(), buffer.read)
        });
        at.collect()
    }

    /// Readable partitions whose next offset differs from the broker's end offset, with the next offset. If that
    /// persists, the topic may have been recreated, which a client with cached metadata may not notice.
    pub fn not_at_end(&self, watermarks: &[OffsetRange]) -> Vec<(Partition, u64)> {
        let behind = watermarks.iter().filter_map(|OffsetRange { partition, high, .. }| {
            let buffer = self.buffers.get(partition)?;
            (buffer.is_readable() && !buffer.paused && buffer.read != *high).then(|| (partition.clone(), buffer.read))
        });
        behind.collect()
    }

    /// The replicated offset of each partition, for dashboards.
    pub fn offsets(&self) -> Vec<(Partition, u64)> {
        self.buffers.iter().map(|(partition, buffer)| (partition.clone(), buffer.next)).collect()
    }

    /// Marks `partition` as stuck until its replicated offset is moved.
    pub fn mark_stuck(&mut self, partition: &Partition, why: String) {
        if let Some(buffer) = self.buffers.get_mut(partition) {
            buffer.stuck = Some(why);
        }
    }

    /// Leaves `partition` out for a while because its next records cannot be read.
    pub fn exclude(&mut self, partition: &Partition, why: &str, at: Instant) {
        if let Some(buffer) = self.buffers.get_mut(partition) {
            let (Partition { topic, number }, next) = (partition, buffer.read);
            buffer.unreadable = Some(format!(
                "{topic}/{number} cannot be read from offset {next}: {why}. The node retries every minute. To skip \
                 the records, set a later offset with `ciro-coordinator kafka seek`"
            ));
            buffer.left_out = Some(at + EXCLUDED_FOR);
        }
    }

    /// Ends the pauses of [`Self::exclude`] that are over. Returns true if partitions must be assigned again.
    pub fn resume(&mut self, at: Instant) -> bool {
        let mut any = false;
        for buffer in self.buffers.values_mut() {
            any |= buffer.left_out.take_if(|until| *until <= at).is_some();
        }
        any
    }

    /// Adds records that were read. Skips those that were added before.
    pub fn push(&mut self, entries: Vec<ParsedRecord>) {
        for entry in entries {
            let Some(buffer) = self.buffers.get_mut(&entry.record.partition) else { continue };
            if entry.record.offset < buffer.read || buffer.stuck.is_some() {
                continue;
            }
            buffer.read_to(entry.record.offset.saturating_add(1));
            buffer.bytes += entry.bytes();
            buffer.queue.push_back(entry);
        }
    }

    /// Notes that all records before these offsets were pushed. Some offsets hold no record, such as the end of a
    /// transaction. The replicated offset must pass them too: otherwise it would stay at an offset that retention
    /// removes.
    pub fn note_positions(&mut self, positions: &BTreeMap<Partition, u64>) {
        for (partition, next) in positions {
            if let Some(buffer) = self.buffers.get_mut(partition).filter(|buffer| buffer.stuck.is_none()) {
                buffer.read_to(*next);
            }
        }
    }

    /// The next commands to commit: at most one per partition, so that its reply says how far the partition got.
    pub fn next_batch(
        &mut self,
        cluster: &str,
        batch_limits: BatchLimits,
        rules: &Rules,
        at: Instant,
    ) -> Vec<(Sent, Command)> {
        let mut left = batch_limits;
        let mut commands = Vec::new();
        let due =
            |buffer: &PartitionBuffer| (buffer.next < buffer.read || buffer.must_log_stuck()) && !buffer.is_held(at);
        let mut due: Vec<(&Partition, &mut PartitionBuffer)> =
            self.buffers.iter_mut().filter(|(_, buffer)| due(buffer)).collect();
        self.turn = self.turn.wrapping_add(1);
        let turn = self.turn.checked_rem(due.len()).unwrap_or(0);
        due.rotate_left(turn);
        for (partition, buffer) in due {
            if buffer.must_log_stuck() {
                let (partition, next) = (partition.clone(), buffer.next);
                let sent = Sent { partition: partition.clone(), next, stuck: true };
                commands.push((sent, Command::MarkPartitionStuck { partition, next }));
                continue;
            }
            let items = buffer.take_items(&mut left, commands.is_empty(), rules);
            let next = match items.last() {
                _ if items.len() == buffer.queue.len() => buffer.read,
                Some(item) => item.offset.saturating_add(1),
                None => continue,
            };
            let partition = partition.clone();
            let ingest =
                Ingest { cluster: cluster.to_owned(), partition: partition.clone(), from: buffer.next, items, next };
            commands.push((Sent { partition, next, stuck: false }, Command::Ingest(Box::new(ingest))));
        }
        commands
    }

    /// Handles the log's reply to what was sent.
    pub fn on_reply(&mut self, sent: &Sent, reply: &Reply, now: Timestamp, at: Instant) -> CommitOutcome {
        let Some(buffer) = self.buffers.get_mut(&sent.partition) else { return CommitOutcome::Accepted };
        match reply {
            Ok(Applied::Ingested(Ingested { next, refused: None })) if *next == sent.next => {
                buffer.hold = None;
                buffer.stuck_logged |= sent.stuck;
                buffer.drop_committed(*next, &mut self.tally);
                CommitOutcome::Accepted
            }
            Ok(Applied::Ingested(Ingested { next, refused: None })) => {
                buffer.restart_at(*next);
                CommitOutcome::Moved
            }
            Ok(Applied::Ingested(Ingested { next, refused: Some(refusal) })) => {
                buffer.drop_committed(*next, &mut self.tally);
                buffer.on_refusal(*next, refusal, now, at)
            }
            // The log has no offset of this partition at all.
            Ok(Applied::Unchanged) if sent.stuck => {
                buffer.stuck_logged = true;
                CommitOutcome::Accepted
            }
            Err(refusal @ Rejection::Invalid(_)) => buffer.back_off(refusal.code(), Some(refusal.to_string()), at),
            Ok(_) | Err(_) => CommitOutcome::Restart,
        }
    }

    /// Compares a buffer with the replicated offset, while no commit is in flight. Returns true if the partition must
    /// be assigned again.
    pub fn compare(&mut self, partition: &Partition, known: Option<Intake>) -> bool {
        let (Some(buffer), Some(Intake { next, stuck, .. })) = (self.buffers.get_mut(partition), known) else {
            return false;
        };
        let moved = next != buffer.next || (buffer.stuck_logged && !stuck);
        if moved {
            buffer.restart_at(next);
        }
        let stopped = stuck && buffer.stuck.is_none();
        if stopped {
            buffer.stuck = Some(was_out_of_range(partition, next));
        }
        buffer.stuck_logged = stuck;
        moved || stopped
    }

    /// The partitions to pause and to resume. `all` pauses every partition.
    pub fn pauses(&mut self, all: bool, at: Instant) -> (Vec<Partition>, Vec<Partition>) {
        let full = self.bytes() >= TOTAL_BYTES;
        let (mut pause, mut resume) = (Vec::new(), Vec::new());
        for (partition, buffer) in self.buffers.iter_mut().filter(|(_, buffer)| buffer.is_readable()) {
            let wanted = all || buffer.is_full() || (full && buffer.bytes > 0) || buffer.is_held(at);
            if wanted != buffer.paused {
                buffer.paused = wanted;
                if wanted { &mut pause } else { &mut resume }.push(partition.clone());
            }
        }
        (pause, resume)
    }

    /// The alarm texts of partitions that cannot proceed.
    pub fn alarms(&self) -> Vec<String> {
        let of = |buffer: &PartitionBuffer| {
            let stands = buffer.stuck.as_ref().or(buffer.unreadable.as_ref());
            stands.or_else(|| buffer.hold.as_ref()?.alarm.as_ref()).cloned()
        };
        let mut alarms: Vec<String> = self.buffers.values().filter_map(of).collect();
        alarms.dedup();
        alarms
    }

    /// Returns and resets the counts of committed records.
    pub fn take_tally(&mut self) -> Tally {
        std::mem::take(&mut self.tally)
    }

    fn bytes(&self) -> usize {
        self.buffers.values().map(|buffer| buffer.bytes).sum()
    }

    pub fn partitions(&self) -> impl Iterator<Item = &Partition> {
        self.buffers.keys()
    }
}

impl PartitionBuffer {
    /// Takes the items that fit into a command. The entries stay in the buffer until they are committed.
    fn take_items(&mut self, left: &mut BatchLimits, first: bool, rules: &Rules) -> Vec<Item> {
        let mut items = Vec::new();
        for entry in self.queue.iter_mut().take(left.per_partition) {
            let alone = first && items.is_empty();
            if left.records == 0 || (entry.encoded() > left.bytes && !alone) {
                break;
            }
            self.bytes -= entry.bytes();
            let taken = entry.take_item(rules);
            self.bytes += entry.bytes();
            left.records -= 1;
            left.bytes = left.bytes.saturating_sub(entry.encoded());
            items.push(Item { offset: entry.record.offset, content: taken });
        }
        items
    }

    /// Notes that everything before `next` was read.
    fn read_to(&mut self, next: u64) {
        if next > self.read {
            self.read = next;
            self.unreadable = None;
        }
    }

    /// Removes the records before the replicated offset `next`.
    fn drop_committed(&mut self, next: u64, tally: &mut Tally) {
        self.next = next;
        while self.queue.front().is_some_and(|entry| entry.record.offset < next) {
            let Some(entry) = self.queue.pop_front() else { break };
            self.bytes -= entry.bytes();
            *tally.entry(entry.dead_letter_code().unwrap_or("job")).or_default() += 1;
        }
    }

    /// Empties the buffer and starts again at `next`.
    fn restart_at(&mut self, next: u64) {
        *self = Self { next, read: next, paused: self.paused, ..Self::default() };
    }

    fn on_refusal(&mut self, next: u64, refusal: &Rejection, now: Timestamp, at: Instant) -> CommitOutcome {
        match refusal {
            Rejection::BacklogFull { .. } => self.back_off(refusal.code(), None, at),
            // One client's full share blocks the records of others in this partition, so this needs an alarm.
            Rejection::ClientFull { .. } => {
                self.back_off(refusal.code(), Some(format!("{refusal}: reading of this partition waits")), at)
            }
            Rejection::LettersFull { .. } | Rejection::SinkLags { .. } => {
                self.back_off(refusal.code(), Some(refusal.to_string()), at)
            }
            _ => {
                self.hold = None;
                let Some(entry) = self.queue.front_mut().filter(|entry| entry.record.offset == next) else {
                    return CommitOutcome::Restart;
                };
                self.bytes -= entry.bytes();
                entry.refuse(refusal, now);
                self.bytes += entry.bytes();
                CommitOutcome::DeadLetter(refusal.code())
            }
        }
    }

    fn back_off(&mut self, why: &'static str, alarm: Option<String>, at: Instant) -> CommitOutcome {
        let pause = self.hold.as_ref().map_or(HOLD_FIRST, |hold| (hold.pause * 2).min(HOLD_MAX));
        self.hold = Some(Hold { until: at + pause, pause, alarm });
        CommitOutcome::Held(why)
    }

    /// Whether to write to the log that the partition is stuck: once all records before that point are committed.
    fn must_log_stuck(&self) -> bool {
        self.stuck.is_some() && !self.stuck_logged && self.next == self.read
    }

    fn is_readable(&self) -> bool {
        self.stuck.is_none() && self.left_out.is_none()
    }

    fn is_held(&self, at: Instant) -> bool {
        self.hold.as_ref().is_some_and(|hold| hold.until > at)
    }

    /// Whether reading pauses. A paused partition stays so until its buffer is half empty.
    fn is_full(&self) -> bool {
        let of = if self.paused { 2 } else { 1 };
        self.bytes >= PARTITION_BYTES / of || self.queue.len() >= PARTITION_RECORDS / of
    }
}

#[cfg(test)]
mod tests;
