//! The summary of Kafka as metrics.

use ciro_base::telemetry::alarms::{self};
use ciro_base::telemetry::gauges;
use ciro_domain::state::LIMITS;

use super::summary::{Reading, Summary};

impl Summary {
    pub fn gauges(&self) -> gauges::Kafka {
        gauges::Kafka {
            connected: self.own.as_ref().map(|own| own.state == "connected"),
            partitions: self.readings.iter().map(partition_gauges).collect(),
            lag: self.own.as_ref().and_then(|_| self.lag()),
            letters: self.letters,
            letter_bytes: self.letter_bytes,
            undelivered: self.undelivered,
            undelivered_limit: LIMITS.journal_max as u64,
            cursor: self.cursor,
            topics: self.traffic(),
            alarms: alarms::gauges(self),
        }
    }
}

fn partition_gauges(reading: &Reading) -> gauges::KafkaPartition {
    gauges::KafkaPartition {
        topic: reading.partition.topic.to_string(),
        number: reading.partition.number,
        next: reading.intake.map(|intake| intake.next),
        lag: reading.lag(),
    }
}
