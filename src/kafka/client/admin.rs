//! Creates missing topics.

use std::time::Duration;

use futures::executor::block_on;
use rdkafka::admin::{AdminClient, AdminOptions, NewTopic, TopicReplication};
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use rdkafka::producer::{BaseProducer, Producer};
use tracing::{info, warn};

use super::context::ClientCallbacks;
use super::{errors, settings};
use crate::{Error, Mode, Options};

/// `max.message.bytes` of the dead-letter topic: a dead letter holds a whole record and more.
const LETTER_MAX_BYTES: &str = "4194304";

/// Creates topics with the brokers' default replication. Succeeds if another node has just created them.
pub(super) fn create(options: &Options, topics: &[(String, u32)]) -> Result<(), Error> {
    if options.mode == Mode::Embedded {
        return ask_for(options, topics);
    }
    let admin: AdminClient<ClientCallbacks> = settings::common(options)
        .create_with_context(ClientCallbacks::new("admin"))
        .map_err(|error| errors::of(&error, None, ""))?;
    let dead_letters = options.topics.dead_letters();
    let wanted: Vec<NewTopic<'_>> = topics
        .iter()
        .map(|(name, partitions)| {
            let topic = NewTopic::new(name, i32::try_from(*partitions).unwrap_or(1), TopicReplication::Fixed(-1));
            if *name == dead_letters { topic.set("max.message.bytes", LETTER_MAX_BYTES) } else { topic }
        })
        .collect();
    let limit = Some(options.timing.request);
    let asked = AdminOptions::new().request_timeout(limit).operation_timeout(limit);
    let made = match block_on(admin.create_topics(&wanted, &asked)) {
        // Old brokers lack this request, but may create a topic when its metadata is requested.
        Err(KafkaError::AdminOp(Code::UnsupportedFeature)) => return ask_for(options, topics),
        made => made.map_err(|error| errors::of(&error, None, ""))?,
    };
    for topic in made {
        match topic {
            Ok(topic) => info!(topic, "topic created"),
            Err((_, Code::TopicAlreadyExists)) => {}
            Err((topic, code)) => warn!(topic, error = %code, "topic not created"),
        }
    }
    Ok(())
}

/// Creates topics by requesting them. The broker of `dev-broker` only creates topics that way.
fn ask_for(options: &Options, topics: &[(String, u32)]) -> Result<(), Error> {
    let producer: BaseProducer<ClientCallbacks> = settings::common(options)
        .set("allow.auto.create.topics", "true")
        .create_with_context(ClientCallbacks::new("admin"))
        .map_err(|error| errors::of(&error, None, ""))?;
    for (topic, _) in topics {
        let asked = producer.client().fetch_metadata(Some(topic), options.timing.request);
        asked.map_err(|error| errors::of(&error, None, topic))?;
        producer.poll(Duration::ZERO);
    }
    Ok(())
}
