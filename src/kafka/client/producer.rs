//! A producer and the thread that polls it, used by both writers.
//!
//! The messages of a batch are queued in order.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ciro_base::tasks::Tasks;
use rdkafka::ClientConfig;
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer, PurgeConfig};
use tokio::sync::oneshot;

use super::batch::{Batch, Ticket};
use super::blocking::{Deadline, STEP_MAX, late};
use super::context::ClientCallbacks;
use super::errors;
use crate::{Error, Message};

/// Pause while the producer's queue is full.
const QUEUE_FULL_PAUSE: Duration = Duration::from_millis(5);

/// The end of a producer waits for librdkafka's threads. So it gets a thread of its own, whoever has used it last.
pub(super) struct SharedProducer(Option<BaseProducer<ClientCallbacks>>);

impl Deref for SharedProducer {
    type Target = BaseProducer<ClientCallbacks>;

    fn deref(&self) -> &Self::Target {
        self.0.as_ref().unwrap_or_else(|| unreachable!("only the drop takes the producer"))
    }
}

impl Drop for SharedProducer {
    fn drop(&mut self) {
        let producer = self.0.take();
        drop(Tasks::thread("kafka-close", move || drop(producer)));
    }
}

pub(super) struct RecordProducer {
    producer: Arc<SharedProducer>,
    closing: Arc<AtomicBool>,
}

impl RecordProducer {
    pub(super) fn new(config: &ClientConfig, client: &'static str) -> Result<Self, Error> {
        let producer: BaseProducer<ClientCallbacks> =
            config.create_with_context(ClientCallbacks::new(client)).map_err(|error| errors::of(&error, None, ""))?;
        let line = Self { producer: Arc::new(SharedProducer(Some(producer))), closing: Arc::default() };
        let (producer, closing) = (line.producer.clone(), line.closing.clone());
        let serve = move || {
            while !closing.load(Ordering::SeqCst) {
                producer.poll(STEP_MAX);
            }
        };
        Tasks::thread("kafka-writer", serve).map_err(|error| Error::Spent(format!("start a thread: {error}")))?;
        Ok(line)
    }

    pub(super) fn producer(&self) -> &Arc<SharedProducer> {
        &self.producer
    }
}

impl Drop for RecordProducer {
    /// Discards queued messages, because a successor may already be sending.
    fn drop(&mut self) {
        self.producer.purge(PurgeConfig::default().queue().inflight());
        self.closing.store(true, Ordering::SeqCst);
    }
}

/// Queues all messages in order. Waits while the queue is full.
pub(super) fn hand_over(
    producer: &BaseProducer<ClientCallbacks>,
    messages: &[Message],
    batch: &Arc<Batch>,
    deadline: &Deadline,
) -> Result<(), Error> {
    for (index, message) in messages.iter().enumerate() {
        let mut record = record(message, Box::new(Ticket { batch: batch.clone(), index }));
        while let Err((error, back)) = producer.send(record) {
            if error.rdkafka_error_code() != Some(Code::QueueFull) {
                return Err(refused(&error, producer, message, index));
            }
            record = back;
            std::thread::sleep(deadline.step(QUEUE_FULL_PAUSE)?);
        }
    }
    Ok(())
}

fn record(message: &Message, ticket: Box<Ticket>) -> BaseRecord<'_, [u8], [u8], Box<Ticket>> {
    let headers = (!message.headers.is_empty()).then(|| {
        let room = OwnedHeaders::new_with_capacity(message.headers.len());
        message
            .headers
            .iter()
            .fold(room, |headers, header| headers.insert(Header { key: &header.name, value: header.value.as_deref() }))
    });
    BaseRecord {
        topic: &message.topic,
        partition: message.partition.map(|number| i32::try_from(number).unwrap_or(i32::MAX)),
        payload: message.value.as_deref(),
        key: message.key.as_deref(),
        timestamp: None,
        headers,
        delivery_opaque: ticket,
    }
}

fn refused(error: &KafkaError, producer: &BaseProducer<ClientCallbacks>, message: &Message, index: usize) -> Error {
    match error.rdkafka_error_code() {
        Some(Code::MessageSizeTooLarge) => Error::TooLarge { index, bytes: message.size() },
        _ => match producer.client().fatal_error() {
            Some((code, why)) => match errors::error(code, None, "") {
                Error::Fenced => Error::Fenced,
                _ => Error::Spent(why),
            },
            None => errors::of(error, None, &message.topic),
        },
    }
}

/// Waits until every message of a batch has an outcome.
pub(super) async fn ended(when_over: oneshot::Receiver<()>, limit: Duration, tasks: &Tasks) -> Result<(), Error> {
    tokio::select! {
        over = when_over => over.map_err(|_| Error::Stopping),
        () = tasks.token().cancelled() => Err(Error::Stopping),
        () = tokio::time::sleep(limit) => Err(late(limit)),
    }
}
