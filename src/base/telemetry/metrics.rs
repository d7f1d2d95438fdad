//! Process-wide metrics: functions that count events, and all metrics as text or JSON.
//!
//! With `metrics.enabled = false` the counting functions do nothing. Label values come from closed
//! sets (route patterns, known methods, literal reasons), so memory does not grow with traffic.
//! Libraries register their own metrics by [`with_registry`].

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use prometheus_client::registry::Registry;
use serde_json::{Map, Value as Json, json};

use super::counters::{self, COUNTERS, Counters};
use super::gauges::Gauges;
use super::metric::Metric;
use super::node::{self, APPLY_MAX, FROZEN_MAX};
use super::{chain, database, kafka};
use crate::clock;

static ENABLED: AtomicBool = AtomicBool::new(true);

/// Turns counting on or off for the process (`metrics.enabled`). On by default.
pub fn enable(on: bool) {
    ENABLED.store(on, Ordering::Relaxed);
}

/// Whether counting is on.
pub fn enabled() -> bool {
    ENABLED.load(Ordering::Relaxed)
}

/// A log entry was committed and applied, `took` after it was proposed.
pub fn commit_took(took: Duration) {
    count(|counters| counters.commit.observe(took));
}

/// A log entry with `commands` commands was applied, perhaps while a checkpoint was written. `took` includes waiting
/// for the disk.
pub fn apply_took(took: Duration, commands: usize, beside_checkpoint: bool) {
    APPLY_MAX[usize::from(beside_checkpoint)].fetch_max(micros(took), Ordering::Relaxed);
    count(|counters| {
        counters.apply.observe(took);
        counters.add("ciro_raft_commands_applied", "", "", commands);
    });
}

/// The state was blocked for this long to freeze a view for a checkpoint.
pub fn checkpoint_froze(took: Duration) {
    FROZEN_MAX.fetch_max(micros(took), Ordering::Relaxed);
}

fn micros(took: Duration) -> u64 {
    u64::try_from(took.as_micros()).unwrap_or(u64::MAX)
}

/// This node was the leader and handed leadership to another member.
pub fn leadership_given_away(reason: &'static str) {
    count(|counters| counters.add("ciro_raft_leadership_given_away", "reason", reason, 1));
}

/// `route` is the pattern (`/jobs/{id}`), not the path.
pub fn http_served(method: &str, route: &'static str, status: u16, took: Duration) {
    count(|counters| counters.http(known_method(method), route, status, took));
}

pub fn auction_closed(took: Duration, jobs: usize, bids: usize, awards: usize) {
    count(|counters| {
        counters.auction.observe(took);
        counters.add("ciro_auction_jobs", "", "", jobs);
        counters.add("ciro_auction_bids", "", "", bids);
        counters.add("ciro_auction_awards", "", "", awards);
    });
}

/// An award was committed, `took` after its job was first announced.
pub fn awarded(took: Duration) {
    count(|counters| counters.award.observe(took));
}

/// The leader paused between two scans for open jobs or assignments; `reason`: see `leader::market::pauses`.
pub fn market_paused(reason: &'static str, took: Duration) {
    count(|counters| counters.paused(reason, took));
}

/// An answer to an announcement was ignored; `reason`: late, other_term, unasked, never_announced.
pub fn bids_ignored(reason: &'static str) {
    count(|counters| counters.add("ciro_auction_ignored", "reason", reason, 1));
}

/// A registration or report of a worker was refused; `reason`: the code of the refusal.
pub fn worker_refused(reason: &'static str) {
    count(|counters| counters.add("ciro_workers_refused", "reason", reason, 1));
}

/// `result`: accepted, declined, unreachable.
pub fn assignments(result: &'static str, count_of: usize) {
    count(|counters| counters.add("ciro_assignments", "result", result, count_of));
}

/// `what`: renewed, expired.
pub fn leases(what: &'static str, count_of: usize) {
    count(|counters| counters.add("ciro_leases", "outcome", what, count_of));
}

/// Records were read from Kafka.
pub fn intake_read(records: usize) {
    count(|counters| counters.add("ciro_kafka_intake_read", "", "", records));
}

/// Kafka records were written to the log; `outcome`: job, or the code of the dead letter that a record became.
pub fn intake(outcome: &'static str, records: usize) {
    count(|counters| counters.add("ciro_kafka_intake", "outcome", outcome, records));
}

/// A batch of Kafka records was committed, `took` after it was proposed.
pub fn intake_batch(took: Duration) {
    count(|counters| counters.intake.observe(took));
}

/// Intake had to wait; `why`: in_flight, unreadable, or the code of the refusal.
pub fn intake_paused(why: &'static str) {
    count(|counters| counters.add("ciro_kafka_intake_paused", "reason", why, 1));
}

pub fn mesh_offence(reason: &'static str) {
    count(|counters| counters.add("ciro_mesh_offences", "reason", reason, 1));
}

/// Kafka acknowledged `records`; `lane`: results, workers, dead_letters, replays.
pub fn kafka_published(lane: &'static str, records: usize) {
    count(|counters| counters.add("ciro_kafka_published", "lane", lane, records));
}

/// Kafka acknowledged a batch, `took` after its first event.
pub fn kafka_publish_took(took: Duration) {
    count(|counters| counters.publish.observe(took));
}

/// `result` of sending a batch: ok, failed, fenced.
pub fn kafka_batch(result: &'static str) {
    count(|counters| counters.add("ciro_kafka_batches", "result", result, 1));
}

/// `result` of a Kafka transaction: ok, failed, fenced.
pub fn kafka_transaction(result: &'static str) {
    count(|counters| counters.add("ciro_kafka_transactions", "result", result, 1));
}

/// A settlement stage of a job was confirmed on chain, `took` after the event that required it.
pub fn chain_settled(took: Duration) {
    count(|counters| counters.settle.observe(took));
}

/// Callbacks by `outcome`: delivered, retried, given_up, displaced.
pub fn callbacks(outcome: &'static str, count_of: usize) {
    if count_of > 0 {
        count(|counters| counters.add("ciro_callbacks", "outcome", outcome, count_of));
    }
}

/// A callback was delivered, `took` after the job ended.
pub fn callback_took(took: Duration) {
    count(|counters| counters.callback.observe(took));
}

/// Saves of jobs that this node has handled, by `outcome`: stored, failed.
pub fn checkpoints(outcome: &'static str, count_of: usize) {
    count(|counters| counters.add("ciro_job_checkpoints", "outcome", outcome, count_of));
}

/// A worker has sent this node a checkpoint, or a part of one.
pub fn checkpoint_copied(bytes: u64) {
    count(|counters| counters.add("ciro_job_checkpoint_bytes", "", "", usize::try_from(bytes).unwrap_or(usize::MAX)));
}

/// Graphite did not take these values within their interval.
pub fn graphite_dropped(values: usize) {
    count(|counters| counters.add("ciro_graphite_dropped", "", "", values));
}

/// A job that a worker got has ended.
pub fn job_ran(kind: &str, wait: Duration, run: Duration) {
    count(|counters| counters.jobs.observe(kind, wait, run));
}

/// The database took a batch of finished jobs.
pub fn history_written(rows: usize, took: Duration) {
    count(|counters| {
        counters.history.observe(took);
        counters.add("ciro_history_rows", "", "", rows);
    });
}

/// `outcome`: sent, dropped.
pub fn spans(outcome: &'static str, count_of: usize) {
    count(|counters| counters.add("ciro_spans", "outcome", outcome, count_of));
}

/// All metrics as JSON.
pub fn render_json(gauges: &Gauges) -> Json {
    let metrics: Map<String, Json> = all(gauges).iter().map(|metric| (metric.full_name(), metric.to_json())).collect();
    json!({ "at_ms": clock::now().0, "counting": enabled(), "metrics": metrics })
}

fn all(gauges: &Gauges) -> Vec<Metric> {
    let mut metrics = node::measured(gauges);
    metrics.extend(super::files::metrics(&gauges.files));
    metrics.extend(super::balances::metrics(&gauges.balances));
    metrics.extend(super::checks::metrics(&gauges.checks));
    metrics.extend(super::gpus::metrics(&gauges.gpus));
    metrics.extend(kafka::metrics(&gauges.kafka));
    metrics.extend(chain::metrics(&gauges.chain));
    metrics.extend(gauges.backup.iter().flat_map(super::backup::metrics));
    metrics.extend(gauges.history.iter().flat_map(database::metrics));
    metrics.extend(counted());
    metrics
}

fn known_method(method: &str) -> &'static str {
    const KNOWN: [&str; 7] = ["GET", "POST", "DELETE", "HEAD", "OPTIONS", "PUT", "PATCH"];
    KNOWN.into_iter().find(|known| *known == method).unwrap_or("other")
}

fn counted() -> Vec<Metric> {
    if enabled() { COUNTERS.metrics() } else { vec![] }
}

fn count(with: impl FnOnce(&Counters)) {
    if enabled() {
        with(&COUNTERS);
    }
}

/// Lends the registry in which libraries register their own metrics. Scrapes are blocked meanwhile: register and
/// return.
pub fn with_registry<R>(register: impl FnOnce(&mut Registry) -> R) -> R {
    register(&mut counters::registry())
}

/// All metrics as OpenMetrics 1.0 text.
pub fn render_text(gauges: &Gauges) -> String {
    super::text::render(all(gauges), &counters::registry())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::telemetry::gauges::{Chain, Kafka, KafkaPartition};
    use crate::telemetry::topic_rates;

    fn gauges() -> Gauges {
        Gauges {
            jobs: BTreeMap::from([("pending", 3), ("running", 1)]),
            jobs_submitted_total: 17,
            leader: true,
            staleness_ms: Some(250),
            ..Gauges::default()
        }
    }

    #[test]
    fn json_always_has_the_gauges_and_the_process() {
        let json = render_json(&gauges());
        let metrics = &json["metrics"];
        assert_eq!(metrics["ciro_jobs"]["samples"][0]["labels"]["state"], "pending");
        assert_eq!(metrics["ciro_jobs"]["samples"][0]["value"], 3.0);
        assert_eq!(metrics["ciro_jobs_submitted_total"]["samples"][0]["value"], 17.0);
        assert_eq!(metrics["ciro_raft_staleness_seconds"]["samples"][0]["value"], 0.25);
        assert!(metrics["process_resident_memory_bytes"]["samples"][0]["value"].as_f64().unwrap() > 1e5);
    }

    #[test]
    fn only_known_values_of_kafka_are_shown() {
        let disabled = render_json(&gauges());
        assert!(disabled["metrics"]["ciro_kafka_connected"].is_null(), "a disabled Kafka is not shown as disconnected");
        assert_eq!(disabled["metrics"]["ciro_kafka_dead_letters"]["samples"][0]["value"], 0.0);
        let partition = |number, lag| KafkaPartition { topic: "ciro.jobs".to_owned(), number, next: Some(7), lag };
        let kafka = Kafka {
            connected: Some(true),
            partitions: vec![partition(0, Some(5)), partition(1, None)],
            topics: topic_rates::Topics::from([("ciro.jobs".to_owned(), topic_rates::Traffic { read: 9, written: 1 })]),
            alarms: BTreeMap::from([("down", false), ("duty", true)]),
            ..Kafka::default()
        };
        let json = render_json(&Gauges { kafka, ..gauges() });
        let value = |name: &str, sample: usize| json["metrics"][name]["samples"][sample]["value"].clone();
        assert_eq!(value("ciro_kafka_connected", 0), 1.0);
        assert_eq!(
            json["metrics"]["ciro_kafka_intake_lag"]["samples"].as_array().unwrap().len(),
            1,
            "only partitions with a known lag"
        );
        assert_eq!(value("ciro_kafka_intake_lag", 0), 5.0);
        assert_eq!((value("ciro_kafka_intake_offset", 1), value("ciro_kafka_alarm", 1)), (json!(7.0), json!(1.0)));
        assert_eq!(value("ciro_kafka_messages_in_total", 0), 9.0);
    }

    #[test]
    fn only_known_values_of_the_chain_are_shown() {
        let disabled = render_json(&gauges());
        for name in ["ciro_chain_connected", "ciro_chain_balance_fri", "ciro_chain_block"] {
            assert!(disabled["metrics"][name].is_null(), "{name}");
        }
        assert_eq!(disabled["metrics"]["ciro_chain_parked"]["samples"][0]["value"], 0.0);
        let chain = Chain {
            connected: Some(true),
            balance: Some(1e18),
            outcomes: [("succeeded", 7), ("reverted", 1), ("abandoned", 0)],
            reverts: vec![("SPEC_MISMATCH".to_owned(), 1)],
            fees: 12,
            alarms: BTreeMap::from([("down", false), ("parked", true)]),
            ..Chain::default()
        };
        let json = render_json(&Gauges { chain, ..gauges() });
        let value = |name: &str, sample: usize| json["metrics"][name]["samples"][sample]["value"].clone();
        assert_eq!((value("ciro_chain_connected", 0), value("ciro_chain_balance_fri", 0)), (json!(1.0), json!(1e18)));
        assert_eq!(value("ciro_chain_transactions_total", 1), 1.0);
        assert_eq!((value("ciro_chain_fee_fri_total", 0), value("ciro_chain_alarm", 1)), (json!(12.0), json!(1.0)));
        let reverts = &json["metrics"]["ciro_chain_reverts_total"]["samples"][0];
        assert_eq!(reverts["labels"]["reason"], "SPEC_MISMATCH");
    }

    #[test]
    fn methods_from_the_network_do_not_become_labels() {
        assert_eq!(known_method("POST"), "POST");
        assert_eq!(known_method("BREW\n"), "other");
    }

    #[test]
    fn counted_events_are_shown_with_quantiles() {
        http_served("GET", "/test/json", 200, Duration::from_millis(3));
        let json = render_json(&gauges());
        let samples = json["metrics"]["ciro_http_request_seconds"]["samples"].as_array().unwrap();
        let mine = samples.iter().find(|sample| sample["labels"]["route"] == "/test/json").unwrap();
        assert_eq!(mine["count"], 1);
        assert!((0.0025..=0.005).contains(&mine["p50"].as_f64().unwrap()), "{mine}");
    }
}
