//! Publishes the journal to Kafka: results, events of workers, and dead letters.
//!
//! The journal is part of the replicated state, and so is a cursor: the last entry that Kafka is known to have. This
//! duty sends the entries after the cursor and keeps no other state that its successor would need. Records are sent in
//! the order of the journal, one batch after the other. The next batch is encoded while the last one is being sent, and
//! the cursor is committed in the background, see [`cursor`].
//!
//! * `at_least_once`: the cursor moves after the brokers have acknowledged a batch.
//! * `exactly_once`: one transaction holds the records and the published sequence number, which is the number of the
//!   last entry. A new writer fences its predecessor and continues after the published sequence number or the cursor,
//!   whichever is further, see [`published_seq`].
//!
//! If a leader dies while it publishes a batch, its successor continues as follows:
//!
//! * Nothing or only a part was acknowledged: the successor sends the whole batch. With `at_least_once`, this
//!   duplicates the acknowledged records, under the same `ce_id`s. With `exactly_once`, the open transaction is
//!   aborted, so `read_committed` consumers see each record once.
//! * All was acknowledged, but the cursor had not moved: with `at_least_once`, the successor sends the whole batch
//!   again, under the same `ce_id`s. With `exactly_once`, the published sequence number covers the batch, so the
//!   successor only moves the cursor.
//! * The cursor had moved: nothing is sent again.
//!
//! A deposed leader may go on sending. With `at_least_once`, this causes duplicates under the same `ce_id`s, and its
//! cursor commits are refused because of their old term. With `exactly_once`, it is fenced and its transaction is
//! aborted.
//!
//! Duplicates keep the order. Each sender goes through the journal in order and begins at or before the last
//! acknowledged entry. So the first copy of a record never precedes the first copy of an earlier one.
//!
//! When Kafka is down, slow or refuses a batch, the batch is retried with exponential back-off. Nothing is dropped: the
//! journal keeps the entries, and an alarm reports in time that they accumulate. Only a record that Kafka will never
//! accept, because it is too long or the topic does not allow such records, is replaced: first by one without its
//! output, then by a stub, and at last by a stub in the dead-letter topic, see [`form::RecordForm`]. If Kafka does
//! not say which record of a batch it refuses, smaller batches are sent until that is clear. After any other failure
//! records are sent one by one, and batches grow again as long as that succeeds. So a topic without write permission
//! does not fill the other topics with duplicates.
//!
//! Results belong to the Kafka cluster that the log knows from intake. While another cluster answers at the configured
//! address, nothing is published until an operator decides.
//!
//! Absent: reading the topics, and any knowledge of their consumers.

mod alarms;
mod batch;
mod cursor;
mod dead_letters;
mod form;
mod headers;
mod published_seq;
mod record;
mod sender;
#[cfg(test)]
#[path = "publish/tests/sim.rs"]
pub(crate) mod sim;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use ciro_base::clock::{self, Backoff};
use ciro_base::telemetry::metrics;
use ciro_consensus::Leadership;
use ciro_domain::State;
use ciro_domain::journal::Sink;
use ciro_domain::journal::kafka::OutputTopic;
use ciro_kafka::{Delivery, Error, Handle, Message, PublishedSeq, PublishedSeqStatus};
use parking_lot::Mutex;
use tokio::sync::watch;
use tracing::{debug, error, info, warn};

use super::{COMMIT_LIMIT, TermContext};

use self::alarms::{AlarmKind, Alarms};
use self::batch::Batch;
use self::cursor::Progress;
use self::form::{RecordForm, Refused};
use self::record::RecordEncoder;
use self::sender::Sender;

/// How many entries may be sent ahead of the committed cursor. A successor repeats at most about as many.
const AHEAD_MAX: u64 = 20_000;

/// How long new entries are collected into one batch.
const GATHER: Duration = Duration::from_millis(5);

/// Exponential back-off after an error: first and longest pause, with up to 50 % jitter.
const BACKOFF_FIRST: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(5);

/// How many records are encoded before the task yields.
const WRITE_AT_ONCE: usize = 128;

/// Divisor of the batch size while it is unclear which record Kafka refuses, and its factor after a success.
const BATCH_FACTOR: usize = 8;

/// Why sending stopped.
enum StopReason {
    /// The same writer or a new one may retry.
    Failed(Error),
    /// Next time one record is sent in a smaller form, or the batch is smaller.
    Shrunk(Error),
    /// Kafka has a published sequence number of another journal under this cluster's name: nothing may be sent.
    Foreign { mark: u64, newest: u64 },
    /// Another Kafka cluster answers than the one that the log knows.
    OtherCluster { known: String, found: String },
}

impl From<Error> for StopReason {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

/// A batch and its encoded records.
struct EncodedBatch {
    batch: Batch,
    messages: Vec<Message>,
}

struct Publisher<'a> {
    term: &'a TermContext,
    kafka: Handle,
    encoder: RecordEncoder,
    alarms: Alarms,
    progress: watch::Sender<Progress>,
    /// Records that Kafka refused in their full form, by journal number, and the form in which they are sent instead.
    reduced_forms: Mutex<BTreeMap<u64, RecordForm>>,
    /// The maximum number of records in a batch. Reduced while sending fails.
    batch_max: AtomicUsize,
}

/// Runs until the term ends. Cancel-safe.
pub(super) async fn run(term: TermContext) {
    let Some(kafka) = term.context.kafka.clone() else { return };
    let publisher = Publisher::new(&term, kafka);
    let progress = publisher.progress.subscribe();
    tokio::select! {
        () = publisher.run() => {}
        () = cursor::follow(&term, progress) => {}
        () = publisher.alarms.watch(&term) => {}
    }
}

impl<'a> Publisher<'a> {
    fn new(term: &'a TermContext, kafka: Handle) -> Self {
        Self {
            term,
            encoder: RecordEncoder::new(kafka.options()),
            alarms: Alarms::new(kafka.alarm("publish")),
            progress: watch::Sender::new(Progress::default()),
            reduced_forms: Mutex::default(),
            batch_max: AtomicUsize::new(usize::MAX),
            kafka,
        }
    }

    async fn run(&self) {
        self.create_cursor().await;
        let (mut sender, mut backoff) = (None, Backoff::new(BACKOFF_FIRST, BACKOFF_MAX));
        loop {
            self.publish_until_failure(&mut sender, &mut backoff).await;
        }
    }

    /// Publishes until something fails, then waits until it is time for the next try. Takes the sender away if it may
    /// be the cause.
    async fn publish_until_failure(&self, sender: &mut Option<Sender>, backoff: &mut Backoff) {
        let before = self.through();
        let Err(end) = self.publish(sender).await;
        if self.through() > before {
            backoff.reset();
        }
        match end {
            StopReason::Failed(Error::Stopping) => pending().await,
            StopReason::Failed(error) => {
                self.on_failure(&error, sender, backoff.failures() > 0);
                self.wait_for_topic(&error).await;
            }
            // The next try differs from this one, so it needs no pause.
            StopReason::Shrunk(error) => {
                sender.take_if(|sender| !sender.survives(&error));
                return;
            }
            StopReason::Foreign { mark, newest } => {
                self.alarms.note(AlarmKind::PublishingFails, None);
                self.alarms.foreign(mark, newest, &self.encoder.cluster);
                self.wait_for_published_seq(newest).await;
                self.alarms.note(AlarmKind::ForeignRecords, None);
                return;
            }
            StopReason::OtherCluster { known, found } => {
                self.alarms.note(AlarmKind::PublishingFails, None);
                self.alarms.other_cluster(&known, &found);
                // librdkafka caches the metadata of topics, and the cached ones belong to the other cluster.
                drop(sender.take());
            }
        }
        backoff.pause().await;
    }

    /// Creates the cursor, so that the journal keeps unpublished entries. Everything that it still holds will be
    /// published.
    async fn create_cursor(&self) {
        loop {
            let first = self.term.context.client.read(|state| state.journal().first_seq());
            if cursor::cursor(self.term).is_some() || cursor::commit(self.term, first.saturating_sub(1)).await {
                return;
            }
        }
    }

    /// Drops a sender that failed `again`: librdkafka may go on failing long after the brokers are back.
    fn on_failure(&self, error: &Error, sender: &mut Option<Sender>, again: bool) {
        debug!(%error, "batch not sent to kafka, will be retried");
        self.alarms.note(AlarmKind::PublishingFails, Some(error.to_string()));
        if sender.as_ref().is_some_and(|sender| again || !sender.survives(error)) {
            drop(sender.take());
        }
    }

    /// Waits until the published sequence number of another journal was removed. `newest` is the last entry of this
    /// journal when the published sequence number was found to be foreign; the journal may have grown past the
    /// published sequence number since, which does not make it this journal's. The published sequence number is only
    /// read, because a new writer would fence that of the other cluster.
    async fn wait_for_published_seq(&self, newest: u64) {
        let name = self.journal();
        let is_ours = |mark: PublishedSeq| published_seq::is_ours(&mark, &name, newest);
        while !self.kafka.published_seq().await.is_ok_and(|status| status.published_seq.is_none_or(is_ours)) {
            tokio::time::sleep(BACKOFF_MAX).await;
        }
    }

    fn journal(&self) -> String {
        self.term.context.client.read(published_seq::name)
    }

    /// Waits while a topic is known to be missing. Sending meanwhile would only add duplicates to the other topics.
    async fn wait_for_topic(&self, error: &Error) {
        let Error::NoTopic(topic) = error else { return };
        while self.kafka.view().missing.contains(topic) {
            tokio::time::sleep(BACKOFF_FIRST).await;
        }
    }

    /// Sends batch after batch until something fails.
    async fn publish(&self, slot: &mut Option<Sender>) -> Result<!, StopReason> {
        if slot.is_none() {
            *slot = Some(self.open().await?);
        }
        let Some(sender) = slot else { return Err(Error::Spent("no writer".to_owned()).into()) };
        let mut next = self.prepare(self.through()).await;
        loop {
            if next.messages.is_empty() {
                self.advance(next.batch.through);
                self.wait_for_entries(sender, next.batch.through).await?;
                next = self.prepare(next.batch.through).await;
                continue;
            }
            self.wait_for_cursor().await;
            let EncodedBatch { batch, messages } = next;
            let (sent, after) = tokio::join!(self.send(sender, messages, batch.through), self.prepare(batch.through));
            self.on_sent(&batch, sent)?;
            next = after;
        }
    }

    /// Opens a sender and sets the progress to where it begins. For `exactly_once`, only after this node's leadership
    /// is confirmed.
    async fn open(&self) -> Result<Sender, StopReason> {
        let begin = cursor::cursor(self.term).unwrap_or(0).max(self.through());
        if self.kafka.options().delivery == Delivery::AtLeastOnce {
            let sender = Sender::at_least_once(&self.kafka)?;
            self.advance(begin);
            return Ok(sender);
        }
        self.confirm_leadership().await;
        // The published sequence number is read first: opening a writer would fence that of another cluster that
        // rightly publishes there.
        self.published_through(&self.kafka.published_seq().await?)?;
        let (sender, status) = Sender::exactly_once(&self.kafka, &self.journal()).await?;
        let mark = self.published_through(&status)?;
        // Entries that were sent without moving the cursor, by a predecessor or in a transaction of unknown outcome.
        if mark > begin {
            info!(cursor = begin, published_seq = mark, "continuing after the last published event");
        }
        while cursor::cursor(self.term).unwrap_or(0) < mark {
            cursor::commit(self.term, mark).await;
        }
        self.advance(begin.max(mark));
        Ok(sender)
    }

    /// The last published entry according to Kafka, if this is the right Kafka cluster and the published sequence
    /// number is of this journal.
    fn published_through(&self, status: &PublishedSeqStatus) -> Result<u64, StopReason> {
        self.check_kafka_cluster(&status.cluster_id)?;
        let mark = status.published_seq.as_ref();
        let read = self.term.context.client.read(|state| published_seq::through(mark, state));
        read.map_err(|newest| StopReason::Foreign { mark: mark.map_or(0, |mark| mark.through), newest })
    }

    /// Fails if `found` is not the Kafka cluster that the log knows. Before intake has begun, the log knows none.
    fn check_kafka_cluster(&self, found: &str) -> Result<(), StopReason> {
        let known = self.term.context.client.read(|state| state.kafka().cluster().map(str::to_owned));
        if let Some(known) = known.filter(|known| known != found) {
            return Err(StopReason::OtherCluster { known, found: found.to_owned() });
        }
        self.alarms.note(AlarmKind::OtherCluster, None);
        Ok(())
    }

    /// Returns once the Kafka cluster that the log knows has all of `messages`. The cluster id is checked before
    /// sending, so that no other cluster gets them, and after it, because another cluster may have taken over the
    /// address meanwhile.
    async fn send(&self, sender: &mut Sender, messages: Vec<Message>, through: u64) -> Result<(), StopReason> {
        self.check_kafka_cluster(&sender.cluster_id().await?)?;
        sender.send(messages, through).await?;
        self.check_kafka_cluster(&sender.cluster_id().await?)
    }

    /// Waits until a quorum confirms that this node leads in its term, so that a deposed leader does not fence its
    /// successor. A deposed leader waits here until the duty is cancelled.
    async fn confirm_leadership(&self) {
        let client = &self.term.context.client;
        let mut backoff = Backoff::new(BACKOFF_FIRST, BACKOFF_MAX);
        loop {
            let confirmed = client.wait_linearizable(COMMIT_LIMIT).await.is_ok();
            if confirmed && *client.leadership().borrow() == (Leadership::Leading { term: self.term.number }) {
                return;
            }
            backoff.pause().await;
        }
    }

    /// The last entry up to which everything is in Kafka, as far as this leader knows.
    fn through(&self) -> u64 {
        self.progress.borrow().through
    }

    /// Takes the next entries and encodes their records.
    async fn prepare(&self, after: u64) -> EncodedBatch {
        let mut batch = Batch::within(after, self.batch_max.load(Ordering::Relaxed));
        while self.term.context.client.read(|state| batch.extend(state)) {
            tokio::task::yield_now().await;
        }
        if batch.lost > 0 {
            error!(
                entries = batch.lost,
                after, "the journal exceeded its limit: events were dropped before kafka received them"
            );
            self.alarms.lost(batch.lost);
        }
        batch.load_archived_jobs(&self.term.context.client).await;
        batch.items.retain(|item| self.form(item.seq) != RecordForm::Skipped);
        let mut messages = Vec::with_capacity(batch.items.len());
        for items in batch.items.chunks(WRITE_AT_ONCE) {
            messages.extend(items.iter().map(|item| self.encoder.message(item, &self.form(item.seq))));
            tokio::task::yield_now().await;
        }
        EncodedBatch { batch, messages }
    }

    fn form(&self, seq: u64) -> RecordForm {
        let reduced_forms = self.reduced_forms.lock();
        reduced_forms.get(&seq).cloned().unwrap_or_default()
    }

    /// Handles the outcome of sending a batch.
    fn on_sent(&self, batch: &Batch, sent: Result<(), StopReason>) -> Result<(), StopReason> {
        match sent {
            Ok(()) => {
                self.on_published(batch);
                Ok(())
            }
            Err(StopReason::Failed(error @ (Error::TooLarge { index, .. } | Error::Unfit { index, .. }))) => {
                self.reduce_form(batch, index, &error);
                Err(StopReason::Shrunk(error))
            }
            Err(StopReason::Failed(error @ Error::Unclear { .. })) => {
                let fewer = batch.items.len() / BATCH_FACTOR;
                debug!(%error, fewer, "sending smaller batches");
                self.batch_max.store(fewer.max(1), Ordering::Relaxed);
                Err(StopReason::Shrunk(error))
            }
            // The records for other topics and partitions may have been written and will be repeated. Batches of one
            // record keep such duplicates few while the cause lasts: soon only the failing record is sent.
            Err(end) => {
                self.batch_max.store(1, Ordering::Relaxed);
                Err(end)
            }
        }
    }

    fn on_published(&self, batch: &Batch) {
        for (topic, records) in batch.records_by_topic() {
            metrics::kafka_published(topic_name(topic), records);
        }
        if let (Some(first), Some(last)) = (batch.items.first(), batch.items.last()) {
            let now = self.term.context.client.log_now();
            metrics::kafka_publish_took(Duration::from_millis(now.since(first.at)));
            self.progress.send_modify(|progress| progress.published = last.seq);
        }
        self.advance(batch.through);
        self.reduced_forms.lock().retain(|seq, _| *seq > batch.through);
        self.alarms.note(AlarmKind::PublishingFails, None);
        let batch_max = self.batch_max.load(Ordering::Relaxed);
        self.batch_max.store(batch_max.saturating_mul(BATCH_FACTOR), Ordering::Relaxed);
    }

    fn advance(&self, through: u64) {
        self.progress.send_if_modified(|progress| {
            let further = through > progress.through;
            progress.through = progress.through.max(through);
            further
        });
    }

    /// Chooses the next smaller form for a record that Kafka refused.
    fn reduce_form(&self, batch: &Batch, index: usize, error: &Error) {
        let Some(item) = batch.items.get(index) else { return };
        let (seq, topic, before) = (item.seq, topic_name(item.topic), self.form(item.seq));
        let refused = refused(error);
        let form = match before {
            RecordForm::Full if matches!(error, Error::TooLarge { .. }) => RecordForm::WithoutOutput,
            RecordForm::Full | RecordForm::WithoutOutput => RecordForm::Stub(refused),
            RecordForm::Stub(_) if matches!(item.topic, OutputTopic::Results | OutputTopic::Workers) => {
                RecordForm::DeadLetter(refused)
            }
            RecordForm::Stub(_) | RecordForm::DeadLetter(_) | RecordForm::Skipped => RecordForm::Skipped,
        };
        match &form {
            RecordForm::Full | RecordForm::WithoutOutput => {
                warn!(seq, topic, %error, "publishing a record without its large fields, because kafka refused it")
            }
            RecordForm::Stub(_) => {
                error!(seq, topic, %error, "publishing a short record in place of one that kafka refused")
            }
            RecordForm::DeadLetter(_) => {
                error!(seq, topic, %error, "sending a short record to the dead-letter topic in place of one that kafka \
                                            refused")
            }
            RecordForm::Skipped => {
                error!(seq, topic, %error, "record skipped: kafka refuses it in every form");
                self.alarms.skipped(&self.encoder.cluster, seq);
            }
        }
        self.reduced_forms.lock().insert(seq, form);
    }

    /// Waits for further entries, and renews the published sequence number before it expires.
    async fn wait_for_entries(&self, sender: &mut Sender, through: u64) -> Result<(), Error> {
        if let Some(limit) = sender.renewal_in(clock::instant()).filter(|_| through > 0) {
            if tokio::time::timeout(limit, self.wait_for_work(through)).await.is_err() {
                sender.send(Vec::new(), through).await?;
            }
        } else {
            self.wait_for_work(through).await;
        }
        tokio::time::sleep(GATHER).await;
        Ok(())
    }

    /// Completes when the journal has entries after `through`.
    async fn wait_for_work(&self, through: u64) {
        self.term.context.client.wait_until(|state| state.journal().last_seq() > through).await;
    }

    /// Waits while the committed cursor is too far behind.
    async fn wait_for_cursor(&self) {
        let committed = |state: &State| state.journal().cursor(Sink::Kafka).unwrap_or(0);
        let is_close = |state: &State| self.through().saturating_sub(committed(state)) <= AHEAD_MAX;
        self.term.context.client.wait_until(is_close).await;
    }
}

/// The reason that a stub carries.
fn refused(error: &Error) -> Refused {
    match error {
        Error::TooLarge { bytes, .. } => {
            let message = format!("a record of {bytes} bytes is larger than Kafka accepts");
            Refused { code: "record_too_large", message }
        }
        Error::Unfit { why, .. } => Refused { code: "record_refused", message: why.clone() },
        other => Refused { code: "record_refused", message: other.to_string() },
    }
}

fn topic_name(topic: OutputTopic) -> &'static str {
    match topic {
        OutputTopic::Results => "results",
        OutputTopic::Workers => "workers",
        OutputTopic::DeadLetters => "dead_letters",
        OutputTopic::Replays => "replays",
    }
}
