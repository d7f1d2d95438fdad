//! A Kafka broker for development: librdkafka's mock cluster in a process of its own.
//!
//! It speaks Kafka's protocol over TCP and keeps at most 5 MiB of each partition, in memory. It has no transactions,
//! and creates every topic that a client requests. On a control port it accepts commands that make it misbehave, one
//! per line, so that tests can check how a node handles a faulty broker:
//!
//! ```text
//! rtt 500            every answer takes 500 ms
//! down | up          no broker is reachable; all are again
//! down 2 | up 2      the same for one broker
//! errors produce not_enough_replicas 5
//!                    the next 5 produce requests fail with this error
//! clear produce      produce requests succeed again
//! leader TOPIC 0 2   broker 2 leads partition 0; `none`: it has no leader
//! topic NAME 4       create a topic with 4 partitions
//! ```
//!
//! A command is answered by `ok`, or by `error: ` and the reason.

mod commands;
mod serve;

use rdkafka::error::KafkaError;
use rdkafka::mocking::MockCluster;
use rdkafka::producer::DefaultProducerContext;

pub use serve::{Setup, serve};

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("start broker: {0}")]
    Start(String),
    #[error("{action}")]
    Io {
        action: String,
        #[source]
        source: std::io::Error,
    },
}

/// One or more brokers, which run until this is dropped.
pub struct Broker {
    cluster: MockCluster<'static, DefaultProducerContext>,
}

impl Broker {
    /// `topics`: names and numbers of partitions.
    pub fn start(brokers: u16, topics: &[(String, u32)]) -> Result<Self, Error> {
        let failed = |error: KafkaError| Error::Start(error.to_string());
        super::settings::start_openssl();
        let cluster = MockCluster::new(i32::from(brokers)).map_err(failed)?;
        for (topic, partitions) in topics {
            let partitions = i32::try_from(*partitions).unwrap_or(i32::MAX);
            cluster.create_topic(topic, partitions, i32::from(brokers.min(3))).map_err(failed)?;
        }
        Ok(Self { cluster })
    }

    /// `host:port`, separated by commas.
    pub fn bootstrap_servers(&self) -> String {
        self.cluster.bootstrap_servers()
    }

    #[cfg(test)]
    pub(super) fn set_coordinator(&self, of: rdkafka::mocking::MockCoordinator, broker: i32) {
        self.cluster.coordinator(of, broker).unwrap();
    }

    /// Executes a command line.
    pub fn execute(&self, line: &str) -> Result<(), String> {
        commands::execute(&self.cluster, line)
    }
}
