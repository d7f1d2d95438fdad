//! The command line's own connection to Kafka, configured by the keys of a node's configuration.

use std::time::Duration;

use ciro_base::clock;
use ciro_base::tasks::Tasks;
use ciro_config::{Config, Sources};
use ciro_kafka::{Error, Handle, Options, Reader, TopicState, Writer};

use super::args::Broker;
use crate::error::{Failure, Kind};
use crate::node::node_config;

const RETRY_DELAY: Duration = Duration::from_millis(300);

/// A client and the tasks that it runs on. Dropping the session ends them.
pub struct Session {
    handle: Handle,
    tasks: Tasks,
}

impl Session {
    pub fn new(broker: &Broker) -> Result<Self, Failure> {
        let options = options(broker, node_config::variables())?;
        let tasks = Tasks::new();
        let handle = Handle::for_one_use(options, &tasks);
        Ok(Self { handle, tasks })
    }

    pub fn options(&self) -> &Options {
        self.handle.options()
    }

    pub fn reader(&self) -> Result<Reader, Failure> {
        self.handle.reader().map_err(|error| failed(&error))
    }

    pub fn writer(&self) -> Result<Writer, Failure> {
        self.handle.writer().map_err(|error| failed(&error))
    }

    /// Asks for the partitions of a topic. Repeats that for as long as `patience` if no broker is reachable.
    pub async fn find(&self, topic: &str, patience: Duration) -> Result<TopicState, Failure> {
        let (reader, give_up) = (self.reader()?, clock::instant() + patience);
        loop {
            match reader.survey(topic).await {
                Ok(survey) => return Ok(survey),
                Err(Error::Down(_)) if clock::instant() < give_up => tokio::time::sleep(RETRY_DELAY).await,
                Err(error) => return Err(failed(&error)),
            }
        }
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.tasks.cancel();
    }
}

/// The Kafka options of a node with this configuration, whether Kafka is enabled on the node or not.
fn options(broker: &Broker, variables: Vec<(String, String)>) -> Result<Options, Failure> {
    let named = broker.bootstrap.iter().map(|servers| ("kafka.bootstrap_servers".to_owned(), servers.clone()));
    let sources = Sources {
        file: broker.config.clone(),
        variables,
        environment: broker.environment,
        flags: broker.set.iter().cloned().chain(named).collect(),
    };
    let (config, _) = Config::load(&sources).map_err(|error| node_config::refused(&error))?;
    Ok(config.kafka_client("ciro-coordinator-cli".to_owned()))
}

/// The failure, with exit code and hint, that an error of the Kafka client is shown as.
pub fn failed(error: &Error) -> Failure {
    let (kind, hint) = match error {
        Error::Down(_) | Error::Stopping => (
            Kind::Unreachable,
            Some(
                "check that the broker is running; set its address with --bootstrap HOST:PORT or --config. If it \
                 answers there, its advertised.listeners must name an address that this machine reaches",
            ),
        ),
        Error::NoTopic(_) => (Kind::Refused, Some("create the topic, or choose another with --topic")),
        Error::Refused(_) => {
            (Kind::Refused, Some("check the user's permissions and the kafka.* keys of the configuration"))
        }
        _ => (Kind::Failed, None),
    };
    Failure { hint: hint.map(str::to_owned), ..Failure::new(kind, error.to_string()) }
}
