//! Metrics of Kafka.

use super::alarms;
use super::gauges::{Kafka, KafkaPartition};
use super::histogram::as_f64;
use super::metric::{Labels, Metric, Unit, Value};

pub(super) fn metrics(kafka: &Kafka) -> Vec<Metric> {
    let one = |name, help, value| Metric::one(name, Unit::None, help, gauge(value));
    let mut metrics = vec![
        one("ciro_kafka_dead_letters", "Dead letters in the queue", kafka.letters),
        Metric::one(
            "ciro_kafka_dead_letters_held",
            Unit::Bytes,
            "Bytes of the dead letters in the queue",
            gauge(kafka.letter_bytes),
        ),
        one("ciro_kafka_undelivered", "Events of the journal that Kafka has not acknowledged", kafka.undelivered),
        one(
            "ciro_kafka_undelivered_limit",
            "Limit of events that wait for a sink; beyond it new jobs are refused",
            kafka.undelivered_limit,
        ),
        alarms::metric("ciro_kafka_alarm", &kafka.alarms),
        by_partition(kafka, "ciro_kafka_intake_offset", "Next offset to read", |partition| partition.next),
        by_partition(kafka, "ciro_kafka_intake_lag", "Unread records of a partition", |partition| partition.lag),
        by_topic(kafka, "ciro_kafka_messages_in", "Records read from a topic", |traffic| traffic.read),
        by_topic(kafka, "ciro_kafka_messages_out", "Records written to a topic", |traffic| traffic.written),
    ];
    let known = [
        ("ciro_kafka_connected", "1 while this node is connected to a broker", kafka.connected.map(u64::from)),
        ("ciro_kafka_journal_cursor", "Newest event of the journal that Kafka has acknowledged", kafka.cursor),
    ];
    metrics.extend(known.into_iter().filter_map(|(name, help, value)| Some(one(name, help, value?))));
    metrics.retain(|metric| !metric.samples.is_empty());
    metrics
}

fn gauge(value: u64) -> Value {
    Value::Gauge(as_f64(value))
}

fn by_partition(
    kafka: &Kafka,
    name: &'static str,
    help: &'static str,
    value: fn(&KafkaPartition) -> Option<u64>,
) -> Metric {
    let sample = |partition: &KafkaPartition| -> Option<(Labels, Value)> {
        let labels = vec![("topic", partition.topic.clone()), ("partition", partition.number.to_string())];
        Some((labels, gauge(value(partition)?)))
    };
    Metric::new(name, Unit::None, help, kafka.partitions.iter().filter_map(sample).collect())
}

fn by_topic(
    kafka: &Kafka,
    name: &'static str,
    help: &'static str,
    value: fn(&super::topic_rates::Traffic) -> u64,
) -> Metric {
    let samples = kafka.topics.iter().map(|(topic, traffic)| {
        let labels: Labels = vec![("topic", topic.clone())];
        (labels, Value::Counter(as_f64(value(traffic))))
    });
    Metric::new(name, Unit::None, help, samples.collect())
}
