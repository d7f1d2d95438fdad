//! Errors that restart intake.

use ciro_kafka as kafka;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum IntakeError {
    #[error(transparent)]
    Kafka(#[from] kafka::Error),
    /// Offsets of one Kafka cluster are meaningless in another one.
    #[error(
        "the stored offsets are of Kafka cluster {known:?}, but this is {found:?}; to read from it, run \
         `ciro-coordinator kafka reset`"
    )]
    OtherCluster { known: String, found: String },
    /// It is unknown whether the log accepted the commands, or this node is not the leader any more.
    #[error("no answer from the Raft log")]
    Unanswered,
}

impl IntakeError {
    /// The text of the alarm, for errors that persist or need an operator.
    pub fn alarm(&self) -> Option<String> {
        match self {
            Self::Kafka(kafka::Error::Spent(_)) | Self::Unanswered => None,
            other => Some(other.to_string()),
        }
    }

    /// librdkafka caches the metadata of a topic, including its id. After another cluster has answered, or the topic
    /// was recreated, the cache is wrong, and only a new reader helps.
    pub fn wants_new_reader(&self) -> bool {
        match self {
            Self::OtherCluster { .. } | Self::Kafka(kafka::Error::NoTopic(_)) => true,
            Self::Kafka(error) => error.wants_new_client(),
            Self::Unanswered => false,
        }
    }
}
