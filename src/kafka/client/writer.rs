//! Writes records and waits for their acknowledgement.
//!
//! The producer is idempotent, so records that librdkafka retries are written once. Records that the caller sends again
//! after an error may be written twice.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use rdkafka::producer::Producer;
use tokio::sync::oneshot;

use super::batch::Batch;
use super::blocking::{Deadline, run_blocking};
use super::producer::{RecordProducer, ended, hand_over};
use super::{metadata, settings};
use crate::{Error, Handle, Message, RecordPosition};

/// Extra time for librdkafka to report that a message has expired.
const EXPIRY_MARGIN: Duration = Duration::from_secs(2);

/// Writes records, each acknowledged by all in-sync replicas. Dropping it discards queued records.
pub struct Writer {
    handle: Handle,
    line: RecordProducer,
}

impl Writer {
    pub(super) fn new(handle: &Handle) -> Result<Self, Error> {
        Ok(Self { handle: handle.clone(), line: RecordProducer::new(&settings::producer(handle.options()), "writer")? })
    }

    /// Returns when every record is acknowledged. Records of one key keep their order.
    ///
    /// # Errors
    ///
    /// After any error it is unknown which records were written. Send all of them again, with a new writer if the error
    /// [requires one](Error::wants_new_client).
    pub async fn send(&self, messages: Vec<Message>) -> Result<(), Error> {
        if messages.is_empty() {
            return Ok(());
        }
        let (batch, when_over) = Batch::new(&messages)?;
        self.deliver(messages, &batch, when_over).await
    }

    /// The same; also returns the position of each record, in their order.
    ///
    /// # Errors
    ///
    /// As [`Self::send`].
    pub async fn send_for_positions(&self, messages: Vec<Message>) -> Result<Vec<RecordPosition>, Error> {
        if messages.is_empty() {
            return Ok(vec![]);
        }
        let (batch, when_over) = Batch::placing(&messages)?;
        self.deliver(messages, &batch, when_over).await?;
        Ok(batch.places())
    }

    /// The id of the Kafka cluster that receives the next records. The brokers are asked each time, because librdkafka
    /// continues without an error if another cluster answers at the same address.
    ///
    /// # Errors
    ///
    /// [`Error::Down`], [`Error::Refused`].
    pub async fn cluster_id(&self) -> Result<String, Error> {
        let (options, producer) = (self.handle.options(), self.line.producer().clone());
        let topic = options.topics.results.clone();
        let ask = move |deadline: &Deadline| metadata::answering(producer.client(), &topic, deadline);
        run_blocking(self.handle.tasks(), options.timing.request, ask).await
    }

    async fn deliver(
        &self,
        messages: Vec<Message>,
        batch: &Arc<Batch>,
        when_over: oneshot::Receiver<()>,
    ) -> Result<(), Error> {
        let (tasks, limit) = (self.handle.tasks(), self.handle.options().timing.send);
        let (producer, filling) = (self.line.producer().clone(), batch.clone());
        run_blocking(tasks, limit, move |deadline| hand_over(&producer, &messages, &filling, deadline)).await?;
        ended(when_over, limit + EXPIRY_MARGIN, tasks).await?;
        batch.outcome(self.line.producer())
    }
}

impl fmt::Debug for Writer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Writer").finish_non_exhaustive()
    }
}
