//! Sends batches in one of the two delivery modes.

use std::time::{Duration, Instant};

use ciro_base::clock;
use ciro_base::telemetry::metrics;
use ciro_kafka::{Error, Handle, Message, PublishedSeqStatus, TransactionalWriter, Writer};

/// How often the published sequence number is renewed at least: brokers delete it after 7 days by default.
const RENEW_EVERY: Duration = Duration::from_secs(24 * 3_600);

pub(super) enum Sender {
    AtLeastOnce(Writer),
    ExactlyOnce {
        writer: TransactionalWriter,
        /// The Kafka cluster of the writer. Its transactions can commit only there.
        cluster_id: String,
        /// When this writer last wrote the published sequence number; `None` if it has not yet.
        marked: Option<Instant>,
    },
}

impl Sender {
    /// A sender without a published sequence number.
    pub fn at_least_once(kafka: &Handle) -> Result<Self, Error> {
        kafka.writer().map(Self::AtLeastOnce)
    }

    /// Fences earlier writers, aborts their open transactions and returns the current published sequence number.
    /// `journal` is the name that new published sequence numbers get.
    pub async fn exactly_once(kafka: &Handle, journal: &str) -> Result<(Self, PublishedSeqStatus), Error> {
        let (writer, status) = kafka.exact_writer(journal).await?;
        Ok((Self::ExactlyOnce { writer, cluster_id: status.cluster_id.clone(), marked: None }, status))
    }

    /// The Kafka cluster that receives the next records.
    pub async fn cluster_id(&self) -> Result<String, Error> {
        match self {
            Self::AtLeastOnce(writer) => writer.cluster_id().await,
            Self::ExactlyOnce { cluster_id, .. } => Ok(cluster_id.clone()),
        }
    }

    /// Returns once all of `messages` are durably in Kafka. `through` is the journal entry that they reach.
    pub async fn send(&mut self, messages: Vec<Message>, through: u64) -> Result<(), Error> {
        match self {
            Self::AtLeastOnce(writer) => {
                let sent = writer.send(messages).await;
                metrics::kafka_batch(result(&sent));
                sent
            }
            Self::ExactlyOnce { writer, marked, .. } => {
                let sent = writer.send(messages, through).await;
                metrics::kafka_transaction(result(&sent));
                sent.inspect(|()| *marked = Some(clock::instant()))
            }
        }
    }

    /// Time until the published sequence number must be written even if there is nothing to send; `None` if there is no
    /// published sequence number.
    pub fn renewal_in(&self, now: Instant) -> Option<Duration> {
        match self {
            Self::AtLeastOnce(_) => None,
            Self::ExactlyOnce { marked: None, .. } => Some(Duration::ZERO),
            Self::ExactlyOnce { marked: Some(marked), .. } => {
                Some(RENEW_EVERY.saturating_sub(now.saturating_duration_since(*marked)))
            }
        }
    }

    /// Whether the sender can be used after `error`. One that has seen a missing topic caches that for a long time.
    pub fn survives(&self, error: &Error) -> bool {
        let usable = !error.wants_new_client() && !matches!(error, Error::NoTopic(_));
        matches!(self, Self::AtLeastOnce(_)) && usable
    }
}

fn result(sent: &Result<(), Error>) -> &'static str {
    match sent {
        Ok(()) => "ok",
        Err(Error::Fenced) => "fenced",
        Err(_) => "failed",
    }
}
