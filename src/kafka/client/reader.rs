//! Reads partitions from given offsets.
//!
//! Partitions are assigned by the caller, without a consumer group, so a new leader begins to read within milliseconds.
//! The reader commits nothing. If the broker does not have an offset, that is an error and never a jump to another one.
//! The same holds if the broker has replaced the records before an offset, see [`truncation`].
//!
//! Each batch of records comes from one call on a blocking thread. If the caller stops waiting, the batch is kept for
//! the next call.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use ciro_base::tasks::Tasks;
use ciro_domain::journal::kafka::{Header, Partition};
use rdkafka::Offset;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use rdkafka::message::{BorrowedMessage, Headers, Message};
use tokio::task::JoinHandle;

use super::blocking::{Deadline, STEP_MAX, run_blocking};
use super::context::ClientCallbacks;
use super::partitions::{names, offsets, partition, signed};
use super::truncation::{self, Epochs};
use super::{errors, metadata, settings};
use crate::catch_panic::guarded;
use crate::{Error, HEADERS_MAX, Handle, OffsetRange, Record, TopicState};

/// Interval between checks whether librdkafka has dropped an assignment.
const LET_GO: Duration = Duration::from_millis(1);

/// Reads the assigned partitions from the given offsets.
pub struct Reader {
    handle: Handle,
    consumer: Arc<BaseConsumer<ClientCallbacks>>,
    positions: BTreeMap<Partition, u64>,
    /// The leader epoch of the record before each position.
    pub(super) epochs: Epochs,
    /// A fetch whose caller stopped waiting.
    visit: Option<JoinHandle<Visit>>,
    /// The error that ended the last fetch, after its records. librdkafka reports an error once, so it is kept until it
    /// has been explained.
    trouble: Option<KafkaError>,
}

/// The result of one fetch.
struct Visit {
    records: Vec<Record>,
    /// The next offsets of the partitions, after these records.
    positions: BTreeMap<Partition, u64>,
    epochs: Epochs,
    trouble: Option<KafkaError>,
}

/// The maximum size of a fetch.
#[derive(Clone, Copy)]
struct Bounds {
    records: usize,
    bytes: usize,
}

impl Reader {
    pub(super) fn new(handle: &Handle) -> Result<Self, Error> {
        let options = handle.options();
        let consumer = settings::consumer(options, Some(&options.intake_group()))
            .create_with_context(ClientCallbacks::new("reader"))
            .map_err(|error| errors::of(&error, None, &options.topics.jobs))?;
        Ok(Self {
            handle: handle.clone(),
            consumer: Arc::new(consumer),
            positions: BTreeMap::new(),
            epochs: Epochs::new(),
            visit: None,
            trouble: None,
        })
    }

    /// Continues with a new client, to which nothing is assigned yet. Keeps the positions.
    ///
    /// # Errors
    ///
    /// [`Error::Refused`]: a setting is invalid.
    pub fn renew(&mut self) -> Result<(), Error> {
        let mut fresh = Self::new(&self.handle)?;
        fresh.epochs = std::mem::take(&mut self.epochs);
        *self = fresh;
        Ok(())
    }

    /// Queries a topic's partitions and the Kafka cluster's id.
    ///
    /// # Errors
    ///
    /// [`Error::NoTopic`], [`Error::Down`], [`Error::Refused`].
    pub async fn survey(&self, topic: &str) -> Result<TopicState, Error> {
        let topic = topic.to_owned();
        self.ask(move |consumer, deadline| metadata::survey(consumer, &topic, deadline)).await
    }

    /// Replaces the assignment. Records that were fetched but not returned are dropped.
    ///
    /// # Errors
    ///
    /// [`Error::Down`], [`Error::Refused`]: the assignment is then undefined.
    pub async fn assign(&mut self, at: &[(Partition, u64)]) -> Result<(), Error> {
        if let Some(visit) = self.visit.take() {
            // Its token is cancelled, so it ends within a moment.
            let _ = visit.await;
        }
        self.trouble = None;
        let list = offsets(at)?;
        let known = truncation::known(at, &self.epochs)?;
        self.positions.clear();
        let assign = move |consumer: &BaseConsumer<ClientCallbacks>, deadline: &Deadline| {
            consumer.assign(&list).map_err(|error| errors::of(&error, None, ""))?;
            // Until the old assignment is gone, librdkafka reports its positions.
            while !positions(consumer).0.is_empty() {
                std::thread::sleep(deadline.step(LET_GO)?);
            }
            truncation::compare(consumer, &known, deadline)
        };
        self.ask(assign).await?;
        self.positions.extend(at.iter().cloned());
        Ok(())
    }

    /// The position of a partition, and the leader epoch of the record before it.
    pub fn epoch(&self, partition: &Partition) -> Option<(u64, i32)> {
        self.epochs.get(partition).copied()
    }

    /// Notes the epoch that an earlier reader knew, unless this one knows a partition's epoch itself. The next
    /// [`Self::assign`] compares it with the brokers.
    pub fn learn_epoch(&mut self, partition: &Partition, next: u64, epoch: i32) {
        self.epochs.entry(partition.clone()).or_insert((next, epoch));
    }

    /// The next offset of each assigned partition: after all records that [`Self::read`] returned, and after offsets
    /// without a record, such as the end of a transaction.
    pub fn positions(&self) -> &BTreeMap<Partition, u64> {
        &self.positions
    }

    /// Waits for records and returns as soon as there are any: at most `most`, and no more after `bytes` are reached.
    /// Returns none if none came within `wait`. The records of a partition are in order. Cancel-safe.
    ///
    /// # Errors
    ///
    /// * [`Error::OutOfRange`], [`Error::Truncated`]: that partition is not read until it is assigned again; the others
    ///   are.
    /// * [`Error::Unreadable`]: continue with a new reader, as this one may skip the records.
    /// * [`Error::Down`]: reading continues by itself once a broker is reachable, without a new assignment.
    pub async fn read(&mut self, most: usize, bytes: usize, wait: Duration) -> Result<Vec<Record>, Error> {
        let bounds = Bounds { records: most, bytes };
        let records = if self.trouble.is_some() { vec![] } else { self.fetch(bounds, wait).await? };
        match &self.trouble {
            Some(trouble) if records.is_empty() => {
                let error = self.explain(trouble).await?;
                if let Error::Truncated { partition, .. } = &error {
                    // The caller decides where the partition continues, so the old epoch does not matter.
                    self.epochs.remove(partition);
                }
                self.trouble = None;
                Err(error)
            }
            _ => Ok(records),
        }
    }

    /// After [`Error::Unreadable`]: finds the partition that cannot be read, and the reason. `None` if all can be read
    /// now.
    ///
    /// # Errors
    ///
    /// Those of [`Self::read`].
    pub async fn find_unreadable(&self) -> Result<Option<(Partition, String)>, Error> {
        let wait = self.handle.options().timing.request;
        // The next record of each partition is read separately and by another reader, because this one may have more
        // errors queued.
        let mut alone = Self::new(&self.handle)?;
        for OffsetRange { partition, high, .. } in self.watermarks().await? {
            let Some(next) = self.positions.get(&partition).copied().filter(|next| *next < high) else { continue };
            alone.assign(&[(partition.clone(), next)]).await?;
            match alone.read(1, 1, wait).await {
                Err(Error::Unreadable(why)) => return Ok(Some((partition, why))),
                read => drop(read?),
            }
        }
        Ok(None)
    }

    /// Returns the records of one fetch. An error that ended it is left in `trouble`.
    async fn fetch(&mut self, bounds: Bounds, wait: Duration) -> Result<Vec<Record>, Error> {
        let leaving = self.handle.tasks().token().child_token();
        let _when_nobody_waits = leaving.clone().drop_guard();
        let visit = match &mut self.visit {
            Some(visit) => visit,
            none => none.insert(self.handle.tasks().spawn_blocking({
                let (consumer, deadline) = (self.consumer.clone(), Deadline::new(wait, leaving));
                move || visit(&consumer, bounds, &deadline)
            })),
        };
        let brought = visit.await;
        self.visit = None;
        let Visit { records, positions, epochs, trouble } = brought.map_err(|_| Error::Stopping)?;
        self.positions.extend(positions);
        self.epochs.extend(epochs);
        self.trouble = trouble;
        Ok(records)
    }

    /// Pauses some of the assigned partitions. Records that were already fetched may still be returned.
    ///
    /// # Errors
    ///
    /// [`Error::Refused`]: one of them is not assigned.
    pub async fn pause(&mut self, partitions: &[Partition]) -> Result<(), Error> {
        let list = names(partitions);
        self.ask(move |consumer, _| consumer.pause(&list).map_err(|error| errors::of(&error, None, ""))).await
    }

    /// Resumes paused partitions where they stopped.
    ///
    /// # Errors
    ///
    /// [`Error::Refused`]: one of them is not assigned.
    pub async fn resume(&mut self, partitions: &[Partition]) -> Result<(), Error> {
        let list = names(partitions);
        self.ask(move |consumer, _| consumer.resume(&list).map_err(|error| errors::of(&error, None, ""))).await
    }

    /// Commits group offsets for dashboards; no node reads them. Does nothing while an earlier commit is in flight. The
    /// outcome is only logged.
    ///
    /// # Errors
    ///
    /// [`Error::Down`], [`Error::Refused`]: the request could not be sent.
    pub async fn note_offsets(&self, next: &[(Partition, u64)]) -> Result<(), Error> {
        if next.is_empty() || !self.callbacks().begin_commit() {
            return Ok(());
        }
        let list = offsets(next)?;
        let sent = self.ask(move |consumer, _| {
            consumer.commit(&list, CommitMode::Async).map_err(|error| errors::of(&error, None, ""))
        });
        let sent = sent.await;
        if sent.is_err() {
            self.callbacks().end_commit();
        }
        sent
    }

    /// Runs a blocking call on the consumer.
    async fn ask<T: Send + 'static>(
        &self,
        question: impl FnOnce(&BaseConsumer<ClientCallbacks>, &Deadline) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let consumer = self.consumer.clone();
        let limit = self.handle.options().timing.request;
        run_blocking(self.handle.tasks(), limit, move |deadline| question(&consumer, deadline)).await
    }

    /// Finds out which of our errors an error of librdkafka is.
    ///
    /// # Errors
    ///
    /// The cause could not be determined now.
    async fn explain(&self, trouble: &KafkaError) -> Result<Error, Error> {
        match trouble.rdkafka_error_code() {
            Some(Code::AutoOffsetReset | Code::OffsetOutOfRange | Code::LogTruncation) => {
                self.find_out_of_range().await
            }
            Some(code) if errors::is_unreadable(code) => {
                Ok(Error::Unreadable(self.callbacks().reason().unwrap_or_else(|| code.to_string())))
            }
            _ => {
                let topic = self.positions.keys().next().map_or("", |partition| &*partition.topic);
                Ok(errors::of(trouble, self.callbacks().reason(), topic))
            }
        }
    }

    /// Finds the partition with the wrong offset, which librdkafka does not name.
    async fn find_out_of_range(&self) -> Result<Error, Error> {
        let watermarks = self.watermarks().await?;
        let outside = watermarks.iter().find_map(|OffsetRange { partition, low, high }| {
            let (next, low, high) = (*self.positions.get(partition)?, *low, *high);
            (next < low || next > high).then(|| Error::OutOfRange { partition: partition.clone(), next, low, high })
        });
        if let Some(outside) = outside {
            return Ok(outside);
        }
        let (options, epochs) = (self.handle.options().clone(), self.epochs.clone());
        let at: Vec<_> = self.positions.iter().map(|(partition, next)| (partition.clone(), *next)).collect();
        let replaced =
            self.ask(move |_, deadline| truncation::find(&options, &at, &epochs, &watermarks, deadline)).await?;
        Ok(replaced.unwrap_or_else(|| Error::Spent("the read position was lost and is set again".to_owned())))
    }

    /// The offsets that the assigned partitions hold.
    async fn watermarks(&self) -> Result<Vec<OffsetRange>, Error> {
        let partitions: Vec<_> =
            self.positions.keys().map(|partition| (partition.topic.to_string(), signed(partition.number))).collect();
        self.ask(move |consumer, deadline| Ok(metadata::watermarks(consumer, &partitions, deadline)?.ranges)).await
    }

    fn callbacks(&self) -> &ClientCallbacks {
        self.consumer.client().context()
    }
}

impl fmt::Debug for Reader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reader").field("positions", &self.positions).finish_non_exhaustive()
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        // Closing the consumer waits for librdkafka's threads, so a separate thread drops the last reference.
        let consumer = self.consumer.clone();
        let _ = Tasks::thread("kafka-close", move || {
            while Arc::strong_count(&consumer) > 1 {
                std::thread::sleep(Duration::from_millis(1));
            }
        });
    }
}

/// Fetches the records that are available. Waits only for the first one.
fn visit(consumer: &BaseConsumer<ClientCallbacks>, bounds: Bounds, deadline: &Deadline) -> Visit {
    let mut visit = Visit { records: vec![], positions: BTreeMap::new(), epochs: Epochs::new(), trouble: None };
    let mut bytes = 0;
    while visit.records.len() < bounds.records && bytes < bounds.bytes {
        let wait = if visit.records.is_empty() { deadline.step(STEP_MAX) } else { Ok(Duration::ZERO) };
        // Polls once even if no time is left.
        match (consumer.poll(wait.clone().unwrap_or_default()), wait) {
            (Some(Ok(message)), _) => {
                let record = record(&message);
                bytes += record.size();
                visit.records.push(record);
            }
            (Some(Err(trouble)), _) => {
                visit.trouble = Some(trouble);
                break;
            }
            (None, Ok(wait)) if !wait.is_zero() => {}
            (None, _) => break,
        }
    }
    (visit.positions, visit.epochs) = positions(consumer);
    if !visit.records.is_empty() {
        consumer.client().context().forget_reason();
    }
    visit
}

/// The next offset of each assigned partition, and the leader epoch of the record before it. Partitions of which
/// nothing was returned yet are missing.
fn positions(consumer: &BaseConsumer<ClientCallbacks>) -> (BTreeMap<Partition, u64>, Epochs) {
    let told = consumer.position().unwrap_or_default();
    let (mut positions, mut epochs) = (BTreeMap::new(), Epochs::new());
    for element in told.elements() {
        let Offset::Offset(next) = element.offset() else { continue };
        let Ok(next) = u64::try_from(next) else { continue };
        let partition = partition(element.topic(), element.partition());
        if let Some(epoch) = ciro_kafka_native::leader_epoch(&told, element.topic(), element.partition()) {
            epochs.insert(partition.clone(), (next, epoch));
        }
        positions.insert(partition, next);
    }
    (positions, epochs)
}

fn record(message: &BorrowedMessage<'_>) -> Record {
    let (headers, unreadable_headers) = headers(message);
    Record {
        partition: partition(message.topic(), message.partition()),
        offset: u64::try_from(message.offset()).unwrap_or_default(),
        timestamp_ms: message.timestamp().to_millis().and_then(|ms| u64::try_from(ms).ok()),
        key: message.key().map(<[u8]>::to_vec),
        value: message.payload().map(<[u8]>::to_vec),
        headers,
        unreadable_headers,
    }
}

/// The headers, and the number of those left out.
fn headers(message: &BorrowedMessage<'_>) -> (Vec<Header>, usize) {
    let Some(borrowed) = message.headers() else { return (vec![], 0) };
    if borrowed.count() > HEADERS_MAX {
        return (vec![], borrowed.count());
    }
    let mut headers = Vec::with_capacity(borrowed.count());
    let mut unreadable = 0;
    for index in 0..borrowed.count() {
        let header = guarded(|| {
            let header = borrowed.try_get(index)?;
            Some(Header { name: header.key.into(), value: header.value.map(<[u8]>::to_vec) })
        });
        match header.flatten() {
            Some(header) => headers.push(header),
            None => unreadable += 1,
        }
    }
    (headers, unreadable)
}
