//! `dev-broker`: a Kafka broker without storage, for development.

use std::path::PathBuf;

use ciro_base::telemetry;
use ciro_kafka::broker::{self, Setup};

use crate::error::{self, Failure, Kind};

/// The topics of the default configuration.
const DEFAULT_TOPICS: &str = "ciro.jobs:4,ciro.workers:4,ciro.results:4,ciro.jobs.dlq:1";

const ORDERS: &str = "\
Commands can be sent to the address in FILE.control, one in each line. The answer is ok, or error: and the reason.
  rtt MS [BROKER]                    delay all answers by this time
  down [BROKER]                      make a broker unreachable
  up [BROKER]                        make it reachable again
  errors API CODE COUNT              fail the next COUNT requests
  clear API                          stop these failures
  leader TOPIC PARTITION BROKER|none set the leader of a partition
  topic NAME PARTITIONS              create a topic
For example: errors produce not_enough_replicas 5
Brokers are numbered from 1. If one of several is down, also move its partitions' leaders. \
An unknown API or CODE is answered with a list of the valid ones.";

#[derive(Debug, clap::Args)]
#[command(after_help = ORDERS)]
pub struct Args {
    /// File to which the bootstrap servers are written when they are ready; FILE.control gets the address for commands
    #[arg(long, value_name = "FILE")]
    address_file: PathBuf,
    /// A topic to create at the start; repeat the option or separate topics by commas. Other topics are created on
    /// first use, with 4 partitions
    #[arg(
        long,
        value_name = "NAME:PARTITIONS",
        value_parser = topic,
        value_delimiter = ',',
        default_value = DEFAULT_TOPICS
    )]
    topic: Vec<(String, u32)>,
    /// Number of simulated brokers
    #[arg(long, value_name = "COUNT", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=9))]
    brokers: u16,
}

fn topic(text: &str) -> Result<(String, u32), String> {
    let (name, partitions) = text.rsplit_once(':').ok_or("expected NAME:PARTITIONS, e.g. ciro.jobs:4")?;
    match partitions.parse() {
        Ok(partitions @ 1..=1_000) if !name.is_empty() => Ok((name.to_owned(), partitions)),
        _ => Err("expected NAME:PARTITIONS, with 1 to 1000 partitions".to_owned()),
    }
}

/// Runs the broker until the process is told to stop.
pub fn run(args: Args) -> Result<(), Failure> {
    telemetry::init("info", telemetry::Format::Text)
        .map_err(|error| Failure { kind: Kind::Usage, ..Failure::because("start logging", &error) })?;
    let setup = Setup { address_file: args.address_file, brokers: args.brokers, topics: args.topic };
    // The future stays on this thread, because the library's broker can not be sent to another one.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(broker::serve(setup)).map_err(|error| Failure::new(Kind::Failed, error::chain(&error)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topics_are_names_and_numbers_of_partitions() {
        assert_eq!(topic("ciro.jobs:4"), Ok(("ciro.jobs".to_owned(), 4)));
        for refused in ["ciro.jobs", ":4", "a:0", "a:1001", "a:b"] {
            assert!(topic(refused).is_err(), "{refused}");
        }
    }
}
