//! Messages that are sent together, and their outcomes.
//!
//! Each message reports its outcome to the batch exactly once, even if the producer is dropped before it was sent.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::producer::{BaseProducer, Producer, ProducerContext};
use tokio::sync::oneshot;

use super::errors;
use super::settings::MESSAGE_MAX;
use crate::{Error, Message, RecordPosition};

/// Bytes that librdkafka adds to the size of each message.
const OVERHEAD: usize = 512;

/// Messages that are sent together.
#[derive(Debug)]
pub(super) struct Batch {
    /// The size of each message.
    sizes: Vec<usize>,
    topics: Vec<String>,
    left: AtomicUsize,
    /// The position of each record, if requested.
    places: Option<Mutex<Vec<RecordPosition>>>,
    /// The error codes of failed messages, by index.
    failed: Mutex<BTreeMap<usize, Code>>,
    over: Mutex<Option<oneshot::Sender<()>>>,
}

/// Identifies a message in its batch. librdkafka returns it with the message's outcome.
#[derive(Debug)]
pub(super) struct Ticket {
    pub batch: Arc<Batch>,
    pub index: usize,
}

impl Batch {
    /// Returns the batch, and a receiver that completes when all messages have an outcome.
    pub(super) fn new(messages: &[Message]) -> Result<(Arc<Self>, oneshot::Receiver<()>), Error> {
        let (batch, when_over) = Self::create(messages)?;
        Ok((Arc::new(batch), when_over))
    }

    /// The same, and records the position of each message.
    pub(super) fn placing(messages: &[Message]) -> Result<(Arc<Self>, oneshot::Receiver<()>), Error> {
        let (batch, when_over) = Self::create(messages)?;
        let places = Some(Mutex::new(vec![RecordPosition::default(); messages.len()]));
        Ok((Arc::new(Self { places, ..batch }), when_over))
    }

    /// The positions of the messages, in their order. Complete once all of them succeeded.
    pub(super) fn places(&self) -> Vec<RecordPosition> {
        let places = self.places.as_ref().map(|places| places.lock());
        places.map(|places| places.clone()).unwrap_or_default()
    }

    fn create(messages: &[Message]) -> Result<(Self, oneshot::Receiver<()>), Error> {
        let sizes: Vec<usize> = messages.iter().map(Message::size).collect();
        if let Some((index, bytes)) = sizes.iter().enumerate().find(|(_, size)| **size + OVERHEAD > MESSAGE_MAX) {
            return Err(Error::TooLarge { index, bytes: *bytes });
        }
        let (over, when_over) = oneshot::channel();
        let batch = Self {
            left: AtomicUsize::new(sizes.len()),
            places: None,
            sizes,
            topics: messages.iter().map(|message| message.topic.clone()).collect(),
            failed: Mutex::default(),
            over: Mutex::new(Some(over)),
        };
        Ok((batch, when_over))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.sizes.is_empty()
    }

    /// The first error, in the order of the messages.
    pub(super) fn outcome<C: ProducerContext>(&self, producer: &BaseProducer<C>) -> Result<(), Error> {
        let failed = self.failed.lock();
        // Messages that failed only because another one in their batch was refused count if there is no other error.
        let first = failed.iter().find(|(_, code)| **code != Code::InvalidDifferentRecord).or(failed.iter().next());
        let Some((index, code)) = first.map(|(index, code)| (*index, *code)) else { return Ok(()) };
        if let Some((code, why)) = producer.client().fatal_error() {
            return Err(match errors::error(code, None, "") {
                Error::Fenced => Error::Fenced,
                _ => Error::Spent(why),
            });
        }
        let alike = failed.values().filter(|other| **other == code).count();
        Err(match code {
            // The broker refuses all records of a request for one partition together.
            code if alike > 1 && errors::is_of_record(code) => {
                Error::Unclear { messages: alike, why: code.to_string() }
            }
            code if errors::is_of_size(code) => {
                Error::TooLarge { index, bytes: self.sizes.get(index).copied().unwrap_or_default() }
            }
            code if errors::is_of_record(code) => Error::Unfit { index, why: code.to_string() },
            code => errors::error(code, None, self.topics.get(index).map_or("", String::as_str)),
        })
    }
}

impl Ticket {
    /// Records the position of the message. Called before [`Self::delivered`].
    pub(super) fn placed(&self, partition: i32, offset: i64) {
        let Some(places) = &self.batch.places else { return };
        if let Some(place) = places.lock().get_mut(self.index) {
            let whole = |number: i64| u64::try_from(number).unwrap_or_default();
            *place = RecordPosition { partition: u32::try_from(partition).unwrap_or_default(), offset: whole(offset) };
        }
    }

    pub(super) fn delivered(&self, failure: Option<Code>) {
        if let Some(code) = failure {
            self.batch.failed.lock().insert(self.index, code);
        }
        if self.batch.left.fetch_sub(1, Ordering::SeqCst) == 1
            && let Some(over) = self.batch.over.lock().take()
        {
            let _ = over.send(());
        }
    }
}
