//! Writes records and the published sequence number in one transaction.
//!
//! The published sequence number is the number of the last journal entry whose records were written. It is stored as a
//! committed offset: of a consumer group that only this purpose has, on a topic with one partition, with the journal's
//! name as metadata. `read_committed` consumers see both records and published sequence number, or neither. All leaders
//! share one transactional id, so the brokers let only the newest writer commit.
//!
//! After an error, the state of the transaction is unknown, and the writer is dropped. The next writer aborts the open
//! transaction, or waits until it is committed, and then reads the published sequence number.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use rdkafka::consumer::{BaseConsumer, Consumer, ConsumerGroupMetadata};
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use rdkafka::producer::Producer;
use rdkafka::{Offset, TopicPartitionList};

use super::batch::Batch;
use super::blocking::{Deadline, run_blocking, run_detached};
use super::context::ClientCallbacks;
use super::producer::{RecordProducer, ended, hand_over};
use super::{errors, metadata, settings};
use crate::catch_panic::guarded;
use crate::{Error, Handle, Message, Options, PublishedSeq, PublishedSeqStatus};

/// The only partition of the progress topic.
const PARTITION: i32 = 0;

/// The longest step of a call that can be repeated.
const STEP: Duration = Duration::from_secs(2);

/// Pause before a step is repeated.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Writes records and the published sequence number in transactions.
pub struct TransactionalWriter {
    handle: Handle,
    line: RecordProducer,
    group: Arc<ConsumerGroupMetadata>,
    journal: String,
    /// A transaction has begun and is not known to be committed.
    open: bool,
}

impl TransactionalWriter {
    pub(super) async fn new(handle: &Handle, journal: &str) -> Result<(Self, PublishedSeqStatus), Error> {
        let options = handle.options().clone();
        let limit = options.timing.transaction;
        let opened = run_blocking(handle.tasks(), limit, move |deadline| {
            let line = RecordProducer::new(&settings::transactional(&options), "exact writer")?;
            repeat(deadline, |step| line.producer().init_transactions(step))?;
            let (group, standing) = progress(&options, "read_committed", deadline)?;
            Ok((line, group, standing))
        });
        let (line, group, standing) = opened.await?;
        let (handle, group, journal) = (handle.clone(), Arc::new(group), journal.to_owned());
        Ok((Self { handle, line, group, journal, open: false }, standing))
    }

    /// Writes the records and the published sequence number `through` in one transaction. Without records, it only
    /// renews the published sequence number, which expires after 7 days by default.
    ///
    /// # Errors
    ///
    /// After any error this writer is unusable. Drop it, create a new one, and continue after the published sequence
    /// number that is returned with it.
    /// [`Error::Fenced`]: a newer writer exists.
    pub async fn send(&mut self, messages: Vec<Message>, through: u64) -> Result<(), Error> {
        if self.open {
            return Err(Error::Spent("its last transaction is unfinished".to_owned()));
        }
        let (batch, when_over) = Batch::new(&messages)?;
        let published_seq = self.published_seq(through)?;
        self.open = true;
        self.begin(messages, &batch).await?;
        if !batch.is_empty() {
            ended(when_over, self.handle.options().timing.transaction, self.handle.tasks()).await?;
        }
        batch.outcome(self.line.producer())?;
        self.add_published_seq(published_seq).await?;
        self.commit().await?;
        self.open = false;
        Ok(())
    }

    async fn begin(&self, messages: Vec<Message>, batch: &Arc<Batch>) -> Result<(), Error> {
        let (producer, batch) = (self.line.producer().clone(), batch.clone());
        let limit = self.handle.options().timing.send;
        let work = move |deadline: &Deadline| {
            producer.begin_transaction().map_err(|error| errors::of(&error, None, ""))?;
            hand_over(&producer, &messages, &batch, deadline)
        };
        run_blocking(self.handle.tasks(), limit, work).await
    }

    /// If the group's coordinator has died, librdkafka ignores the timeout of this call (its issue 5511). The call returns
    /// when a connection of the producer next opens or closes. The next writer fences this one, so it commits nothing.
    async fn add_published_seq(&self, published_seq: TopicPartitionList) -> Result<(), Error> {
        let (producer, group) = (self.line.producer().clone(), self.group.clone());
        // The call makes two requests: to the transaction's coordinator, and to the group's.
        let limit = 2 * self.handle.options().timing.request;
        let work = move |deadline: &Deadline| {
            repeat(deadline, |step| producer.send_offsets_to_transaction(&published_seq, &group, step))
        };
        run_detached(self.handle.tasks(), limit, work).await
    }

    async fn commit(&self) -> Result<(), Error> {
        let (producer, limit) = (self.line.producer().clone(), self.handle.options().timing.transaction);
        let work = move |deadline: &Deadline| repeat(deadline, |step| producer.commit_transaction(step));
        run_blocking(self.handle.tasks(), limit, work).await
    }

    fn published_seq(&self, through: u64) -> Result<TopicPartitionList, Error> {
        let topic = self.handle.options().topics.progress();
        let mut list = TopicPartitionList::with_capacity(1);
        let offset = Offset::Offset(i64::try_from(through).unwrap_or(i64::MAX));
        let mut element = list.add_partition(&topic, PARTITION);
        element.set_offset(offset).map_err(|error| errors::of(&error, None, &topic))?;
        element.set_metadata(&self.journal);
        Ok(list)
    }
}

impl fmt::Debug for TransactionalWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ExactWriter").field("open", &self.open).finish_non_exhaustive()
    }
}

/// Ignores an open transaction and does not wait for its end: its writer may no longer exist.
pub(super) async fn published_seq(handle: &Handle) -> Result<PublishedSeqStatus, Error> {
    let options = handle.options().clone();
    let asked = run_blocking(handle.tasks(), options.timing.request, move |deadline| {
        progress(&options, "read_uncommitted", deadline)
    });
    Ok(asked.await?.1)
}

/// The status of the published sequence number. `isolation`: whether to wait for a transaction that may change it.
fn progress(
    options: &Options,
    isolation: &str,
    deadline: &Deadline,
) -> Result<(ConsumerGroupMetadata, PublishedSeqStatus), Error> {
    let topic = options.topics.progress();
    let consumer: BaseConsumer<ClientCallbacks> = settings::consumer(options, Some(&options.journal_group()))
        .set("isolation.level", isolation)
        .create_with_context(ClientCallbacks::new("watermark"))
        .map_err(|error| errors::of(&error, None, &topic))?;
    // A commit for a missing topic would be lost, so the committed offset would mean nothing.
    if metadata::shape(&consumer, &topic, deadline)?.partitions.is_none() {
        return Err(Error::NoTopic(topic));
    }
    let mut list = TopicPartitionList::with_capacity(1);
    list.add_partition(&topic, PARTITION);
    let mut found = None;
    repeat(deadline, |step| {
        found = Some(consumer.committed_offsets(list.clone(), step)?);
        Ok(())
    })?;
    let element = found.as_ref().and_then(|found| found.find_partition(&topic, PARTITION));
    let element = element.ok_or_else(|| Error::Down(format!("no answer for {topic}")))?;
    element.error().map_err(|error| errors::of(&error, None, &topic))?;
    let published_seq = match element.offset() {
        Offset::Offset(offset) => u64::try_from(offset).ok().map(|through| {
            let journal = guarded(|| element.metadata().to_owned()).unwrap_or_default();
            PublishedSeq { journal, through }
        }),
        _ => None,
    };
    let cluster_id = metadata::cluster_id(consumer.client(), deadline)?;
    let group = consumer.group_metadata().ok_or_else(|| Error::Spent("the consumer group is missing".to_owned()))?;
    Ok((group, PublishedSeqStatus { cluster_id, published_seq }))
}

/// Repeats a step until it succeeds, fails for good, or the deadline passes.
fn repeat(deadline: &Deadline, mut step: impl FnMut(Duration) -> Result<(), KafkaError>) -> Result<(), Error> {
    loop {
        let error = match step(deadline.step(STEP)?) {
            Ok(()) => return Ok(()),
            Err(error) => error,
        };
        if !is_repeatable(&error) {
            return Err(errors::of(&error, None, ""));
        }
        tracing::debug!(%error, "repeating a step of a transaction");
        std::thread::sleep(deadline.step(RETRY_DELAY)?);
    }
}

fn is_repeatable(error: &KafkaError) -> bool {
    match error {
        KafkaError::Transaction(inner) => inner.is_retriable() && !inner.is_fatal() && !inner.txn_requires_abort(),
        // Temporary errors, such as a coordinator that moves or has just started.
        KafkaError::MetadataFetch(code) => matches!(
            code,
            Code::OperationTimedOut
                | Code::WaitingForCoordinator
                | Code::NotCoordinator
                | Code::CoordinatorNotAvailable
                | Code::CoordinatorLoadInProgress
                | Code::UnstableOffsetCommit
        ),
        // librdkafka's own wait for acknowledgements, all of which have arrived by then.
        KafkaError::Flush(code) => *code == Code::OperationTimedOut,
        _ => false,
    }
}
