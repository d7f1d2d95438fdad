//! The callbacks that librdkafka calls for a client: logs, errors, acknowledgements.
//!
//! While it cannot connect, librdkafka repeats its log lines. So they are logged at debug level only; the probe reports
//! once that Kafka is down.

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use rdkafka::TopicPartitionList;
use rdkafka::client::ClientContext;
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::consumer::ConsumerContext;
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode};
use rdkafka::message::{DeliveryResult, Message as _};
use rdkafka::producer::ProducerContext;
use tracing::{debug, trace};

use super::batch::Ticket;

/// The maximum length of a stored reason, in bytes.
const REASON_MAX: usize = 300;

/// The callbacks of one client.
#[derive(Debug)]
pub(super) struct ClientCallbacks {
    client: &'static str,
    reason: Mutex<Option<String>>,
    committing: AtomicBool,
}

impl ClientCallbacks {
    pub(super) fn new(client: &'static str) -> Self {
        Self { client, reason: Mutex::default(), committing: AtomicBool::new(false) }
    }

    /// The last error, in librdkafka's words.
    pub(super) fn reason(&self) -> Option<String> {
        self.reason.lock().clone()
    }

    pub(super) fn keep_reason(&self, reason: Option<String>) {
        *self.reason.lock() = reason;
    }

    pub(super) fn forget_reason(&self) {
        self.keep_reason(None);
    }

    /// Returns false if an earlier commit is still in flight.
    pub(super) fn begin_commit(&self) -> bool {
        !self.committing.swap(true, Ordering::SeqCst)
    }

    pub(super) fn end_commit(&self) {
        self.committing.store(false, Ordering::SeqCst);
    }
}

impl ClientContext for ClientCallbacks {
    fn log(&self, level: RDKafkaLogLevel, facility: &str, line: &str) {
        let client = self.client;
        match level {
            RDKafkaLogLevel::Notice | RDKafkaLogLevel::Info | RDKafkaLogLevel::Debug => {
                trace!(client, facility, line, "librdkafka");
            }
            _ => debug!(client, facility, line, "librdkafka"),
        }
    }

    fn error(&self, error: KafkaError, reason: &str) {
        debug!(client = self.client, %error, reason, "librdkafka error");
        let kept: String = reason.chars().filter(|c| !c.is_control()).take(REASON_MAX).collect();
        let mut reason = self.reason.lock();
        // "All brokers down" is less useful than the last broker's own error, so it does not replace that.
        if reason.is_none() || error.rdkafka_error_code() != Some(RDKafkaErrorCode::AllBrokersDown) {
            *reason = Some(kept);
        }
    }

    fn stats_raw(&self, _: &[u8]) {}
}

impl ConsumerContext for ClientCallbacks {
    fn commit_callback(&self, result: KafkaResult<()>, _: &TopicPartitionList) {
        self.end_commit();
        if let Err(error) = result {
            debug!(client = self.client, %error, "offsets were not stored");
        }
    }
}

impl ProducerContext for ClientCallbacks {
    type DeliveryOpaque = Box<Ticket>;

    fn delivery(&self, result: &DeliveryResult<'_>, ticket: Box<Ticket>) {
        if let Ok(message) = result {
            ticket.placed(message.partition(), message.offset());
        }
        ticket.delivered(result.as_ref().err().and_then(|(error, _)| error.rdkafka_error_code()));
    }
}
