//! Errors of the Kafka client.

use ciro_domain::journal::kafka::Partition;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// No broker answered in time. The request may have been executed all the same.
    #[error("cannot reach Kafka: {0}")]
    Down(String),
    #[error("topic {0} does not exist")]
    NoTopic(String),
    /// The broker does not have the next record any more, or never had it.
    #[error("offset {next} of {}/{} is outside of {low} to {high}", partition.topic, partition.number)]
    OutOfRange { partition: Partition, next: u64, low: u64, high: u64 },
    /// The brokers lost records that were already read, and have others in their place. The records from `from` on were
    /// not read.
    #[error(
        "the records of {}/{} from offset {from} to {next} were replaced by others", partition.topic, partition.number
    )]
    Truncated { partition: Partition, next: u64, from: u64 },
    /// The next records of a partition are damaged, or compressed in a way that this build does not support. librdkafka
    /// does not say which partition it is.
    #[error("some records cannot be read: {0}")]
    Unreadable(String),
    /// A newer [`TransactionalWriter`](super::TransactionalWriter) of this cluster exists.
    #[error("another leader took over writing")]
    Fenced,
    /// `index`: of the message in the batch. It is unknown whether others were written.
    #[error("message {index} has {bytes} bytes, more than Kafka accepts")]
    TooLarge { index: usize, bytes: usize },
    /// The broker refuses this message for good, but not the others of the batch. `index`: of the message in the batch.
    #[error("Kafka refuses message {index}: {why}")]
    Unfit { index: usize, why: String },
    /// The broker refuses some messages of a batch for good, and does not say which.
    #[error("Kafka refuses some of {messages} messages: {why}")]
    Unclear { messages: usize, why: String },
    /// An operator must change something first: permissions, credentials, settings.
    #[error("Kafka refuses: {0}")]
    Refused(String),
    /// This reader or writer is unusable. A new one may work.
    #[error("the Kafka client cannot be used any more: {0}")]
    Spent(String),
    /// The node stops.
    #[error("this node is stopping")]
    Stopping,
}

impl Error {
    /// Whether a retry may succeed without a new client or other settings.
    pub fn is_retryable(&self) -> bool {
        matches!(self, Self::Down(_) | Self::NoTopic(_))
    }

    /// Whether to continue with a new reader or writer.
    pub fn wants_new_client(&self) -> bool {
        matches!(self, Self::Fenced | Self::Spent(_) | Self::Unreadable(_))
    }
}
