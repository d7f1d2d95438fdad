//! The alarms about Kafka, each with its cause and what an operator should do.
//!
//! `duty` is shown on the leader alone; every other alarm is shown on all nodes that can see its cause.
//! The codes are labels in `/metrics`, and `docs/reference/alarms.md` is generated from their table.

use ciro_base::telemetry::alarms::{Check, DutyAlarm, Monitored, SystemAlarm, duty};
use ciro_domain::basics::plural::counted_as;
use ciro_domain::journal::sink_backlog::NEAR_PERCENT;
use ciro_domain::state::LIMITS;

use super::summary::Summary;

/// Age of the oldest undelivered event from which an alarm is raised. A change of leader, a broker's restart and
/// differing clocks delay events by seconds.
const DELAY_MAX_MS: u64 = 60_000;

pub type Alarm = SystemAlarm<Summary>;

impl Summary {
    pub fn alarms(&self) -> Vec<Alarm> {
        Alarm::all(self)
    }
}

impl Monitored for Summary {
    const SCHEMA: &'static str = "KafkaAlarm";
    const ALARMS: &'static [(&'static str, Check<Self>)] = &[
        // This node reaches no broker. Check the brokers and the network. The node reconnects by itself.
        ("down", down),
        // A broker answers with an error. Check permissions, credentials and settings. For `no leader for
        // TOPIC/PARTITION`, bring the brokers of that partition back; the other partitions are still read.
        ("refused", refused),
        // A topic does not exist. Create it, or set `kafka.create_topics`.
        ("topic_missing", topic_missing),
        // Another Kafka cluster answers at the same address, such as a restarted `dev-broker`. Correct
        // `kafka.bootstrap_servers`, or accept the cluster with `kafka reset CLUSTER`.
        ("other_cluster", other_cluster),
        // Retention deleted records before they were read, and their partition waits. Run `kafka seek TOPIC PARTITION
        // OFFSET` with the oldest existing offset, and find out what the records were.
        ("records_gone", records_gone),
        // A partition did not have the next offset, because the topic was created again or lost records. It waits until
        // you set an offset with `kafka seek`.
        ("out_of_range", out_of_range),
        // The leader cannot read or publish. The text says why.
        ("duty", duty),
        // Events are unpublished for more than a minute. If the leader has no alarm `duty`, it is catching up.
        ("undelivered", undelivered),
        // The events that are kept for Kafka, even while it is disabled, are near the limit at which new jobs are
        // refused. Find out why nothing is published, or run `kafka forget` if Kafka is no longer used.
        ("journal_near_bound", journal_near_bound),
        // Events were dropped before they were published. Read these jobs from the API. The alarm ends when Kafka has
        // caught up.
        ("events_lost", events_lost),
        // The queue of dead letters is 80 % full. Replay or drop letters, which `kafka dlq list` shows.
        ("dead_letters_near_bound", dead_letters_near_bound),
    ];

    fn duties(&self) -> &[DutyAlarm] {
        self.own.as_ref().map(|own| own.duty_alarms.as_slice()).unwrap_or_default()
    }
}

fn down(summary: &Summary) -> Option<String> {
    let own = summary.own.as_ref().filter(|own| own.state == "down")?;
    let why = own.last_error.as_ref().map(|error| format!(" ({error})")).unwrap_or_default();
    Some(format!(
        "no broker of {} is reachable{why}; the node retries automatically. Jobs submitted by HTTP are not affected; {} \
         events wait for delivery. An address that is not in this list comes from the broker's advertised.listeners",
        own.bootstrap_servers.join(", "),
        summary.undelivered
    ))
}

fn refused(summary: &Summary) -> Option<String> {
    let own = summary.own.as_ref().filter(|own| own.state == "connected" && own.missing.is_empty())?;
    Some(format!("a broker is reachable, but requests fail: {}", own.last_error.as_ref()?))
}

fn topic_missing(summary: &Summary) -> Option<String> {
    let missing = &summary.own.as_ref().filter(|own| !own.missing.is_empty())?.missing;
    let todo = "Create them, or set kafka.create_topics = true so that the node creates them";
    Some(format!("these topics do not exist: {}. {todo}", missing.join(", ")))
}

fn other_cluster(summary: &Summary) -> Option<String> {
    let (found, known) = (summary.own.as_ref()?.cluster_id.as_ref()?, summary.recorded_cluster.as_ref()?);
    (found != known).then(|| {
        format!(
            "this node is connected to Kafka cluster {found}, but the stored offsets are of cluster {known}, so no \
             jobs are read. If the change is intended, discard the old offsets with `ciro-coordinator kafka reset \
             {found}`; otherwise correct kafka.bootstrap_servers"
        )
    })
}

/// Only offsets before the low watermark are certainly gone: the watermarks are a few seconds old, and the low one
/// never falls.
fn records_gone(summary: &Summary) -> Option<String> {
    if summary.own.as_ref()?.cluster_id != summary.recorded_cluster {
        return None;
    }
    let (partition, next, low) = summary.readings.iter().find_map(|reading| {
        let (next, (low, _)) = (reading.intake?.next, reading.watermarks?);
        (next < low).then_some((&reading.partition, next, low))
    })?;
    let (topic, number) = (&partition.topic, partition.number);
    Some(format!(
        "{topic} partition {number} begins at offset {low}, but offset {next} is the next to read: {} \
         deleted without being read. To continue without them, run `ciro-coordinator kafka seek {topic} {number} \
         {low}`",
        counted_as(low - next, "record was", "records were")
    ))
}

/// The mark `stuck` is replicated: a leader found the offset missing. By now another record may have that offset.
fn out_of_range(summary: &Summary) -> Option<String> {
    let jobs = &summary.own.as_ref()?.topics.jobs;
    let mut of_jobs = summary.readings.iter().filter(|reading| *reading.partition.topic == **jobs);
    let (partition, next) = of_jobs.find_map(|reading| {
        let next = reading.intake.filter(|intake| intake.stuck)?.next;
        // `records_gone` says more about offsets before the low watermark.
        let is_gone = reading.watermarks.is_some_and(|(low, _)| next < low);
        (!is_gone).then_some((&reading.partition, next))
    })?;
    let (topic, number) = (&partition.topic, partition.number);
    Some(format!(
        "{topic} partition {number} did not have offset {next}, the next to read: the topic was created again, or lost \
         records. The partition is not read until you choose an offset with `ciro-coordinator kafka seek {topic} \
         {number} OFFSET`"
    ))
}

/// Follows from replicated state, so that followers raise it too. Only the leader knows the reason.
fn undelivered(summary: &Summary) -> Option<String> {
    summary.own.as_ref()?;
    let delay = summary.now.since(summary.waiting_since?);
    (delay >= DELAY_MAX_MS).then(|| {
        format!(
            "the oldest undelivered event is {} s old, and {}: the leader cannot publish, or has not \
             caught up. GET /kafka/status on the leader shows the reason",
            delay / 1_000,
            counted_as(summary.undelivered, "event waits", "events wait")
        )
    })
}

fn journal_near_bound(summary: &Summary) -> Option<String> {
    let kept = summary.kept.filter(|kept| kept.percent() >= NEAR_PERCENT)?;
    let todo = match summary.own {
        Some(_) => "find out why they are not published from the other alarms or the leader's log",
        None => "enable Kafka, or run `ciro-coordinator kafka forget` if it is no longer used",
    };
    Some(format!(
        "{kept} wait in memory for delivery to Kafka. At the limit, new jobs are refused, also by HTTP: {todo}"
    ))
}

fn events_lost(summary: &Summary) -> Option<String> {
    (summary.lost > 0).then(|| {
        format!(
            "{} dropped without being delivered, because Kafka was behind for too long. GET \
             /jobs?state=all still has the jobs",
            counted_as(summary.lost, "event was", "events were")
        )
    })
}

fn dead_letters_near_bound(summary: &Summary) -> Option<String> {
    let (count, bytes) = (summary.letters, summary.letter_bytes);
    let (count_max, bytes_max) = (LIMITS.letters as u64, LIMITS.letter_bytes as u64);
    let is_near = |value: u64, limit: u64| value >= limit / 100 * NEAR_PERCENT;
    (is_near(count, count_max) || is_near(bytes, bytes_max)).then(|| {
        format!(
            "the dead-letter queue has {count} of at most {count_max} entries and {bytes} of at most {bytes_max} bytes. \
             Beyond the limit, the oldest published entries are dropped. Replay or drop entries: see \
             `ciro-coordinator kafka dlq list`"
        )
    })
}
