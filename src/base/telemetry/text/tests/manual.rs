//! Writes `docs/reference/metrics.md` from a scrape that has every metric, and tests that the page is up to date.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

use ciro_domain::money::ledger::Balance;
use serde_json::Value as Json;

use crate::soft_state::utilization::{GpuLoad, Utilization};
use crate::telemetry::counters::COUNTERS;
use crate::telemetry::gauges::{Backup, Chain, Follower, Gauges, Kafka, KafkaPartition};
use crate::telemetry::metric::{Labels, Metric};
use crate::telemetry::topic_rates::{Topics, Traffic};
use crate::telemetry::{balances, database, gpus, metrics};
use crate::testing::{cell, hold, made_by};

const INTRODUCTION: &str = "\
Every node serves these at `/metrics`, along with the `libp2p_` metrics of its network library.
[Monitoring](../operations/monitoring.md) says what to alert on.

The metrics marked † start at 0 with the process, and need `metrics.enabled`, which is off in
development. Most other figures of jobs, workers and money describe the whole cluster, so take their
maximum over the nodes, not their sum. The metrics of backups, Kafka, settlement and the history
are complete only where that part is enabled.
";

/// The sections of the page, and how the names in each begin after `ciro_`. The first one has all other metrics.
const SECTIONS: [(&str, &[&str]); 7] = [
    ("Jobs and workers", &[]),
    ("Raft and storage", &["raft", "checkpoint", "storage", "files", "archive", "backup"]),
    (
        "HTTP, network and process",
        &["http", "pipes", "peers", "mesh", "uptime", "token", "tls", "log", "graphite", "spans", "process"],
    ),
    ("Kafka metrics", &["kafka"]),
    ("Settlement metrics", &["chain", "vault"]),
    ("Callback metrics", &["callback"]),
    ("History metrics", &["history"]),
];

#[test]
fn the_manual_describes_every_metric() {
    count_everything();
    let scrape = metrics::render_json(&all_gauges());
    let all: BTreeMap<&String, &Json> = scrape["metrics"].as_object().unwrap().iter().collect();
    let counted: Vec<String> = COUNTERS.metrics().iter().map(Metric::full_name).collect();
    let mut page = format!("# Metrics\n\n{}\n{INTRODUCTION}", made_by("metrics"));
    for (title, _) in SECTIONS {
        write!(page, "\n## {title}\n\n| metric | type | meaning |\n|---|---|---|\n").unwrap();
        for (name, metric) in all.iter().filter(|(name, _)| section_of(name) == title) {
            let mark = if counted.contains(name) { " †" } else { "" };
            let kind = metric["type"].as_str().unwrap();
            let help = cell(metric["help"].as_str().unwrap());
            writeln!(page, "| `{name}{}`{mark} | {kind} | {help} |", labels_of(metric)).unwrap();
        }
    }
    hold("docs/reference/metrics.md", &page);
}

/// A scrape has a counter only after it has counted, so the page would lack one that is left out here.
#[test]
fn every_counter_with_a_help_text_is_counted() {
    count_everything();
    let counted: Vec<&str> = COUNTERS.metrics().iter().map(|metric| metric.name).collect();
    let helps = include_str!("../../counters.rs").lines().filter_map(|line| line.trim().split_once("\" => "));
    for (name, _) in helps {
        assert!(counted.contains(&name.trim_start_matches('"')), "{name}");
    }
}

fn section_of(name: &str) -> &'static str {
    let name = name.trim_start_matches("ciro_");
    let section = SECTIONS.iter().find(|(_, starts)| starts.iter().any(|start| name.starts_with(start)));
    section.unwrap_or(&SECTIONS[0]).0
}

/// Such as `{partition,topic}`.
fn labels_of(metric: &Json) -> String {
    let labels = metric["samples"][0]["labels"].as_object().unwrap_or_else(|| panic!("no sample in {metric}"));
    let mut names: Vec<&str> = labels.keys().map(String::as_str).collect();
    names.sort_unstable();
    if names.is_empty() { String::new() } else { format!("{{{}}}", names.join(",")) }
}

/// Counts one event of every kind. Other tests share the counters, so the labels have a value that none of them uses.
pub(super) fn count_everything() {
    const LABEL: &str = "test";
    let took = Duration::from_millis(1);
    metrics::apply_took(took, 1, false);
    metrics::leadership_given_away(LABEL);
    metrics::http_served("GET", "/test/page", 200, took);
    metrics::auction_closed(took, 1, 1, 1);
    metrics::market_paused(LABEL, took);
    metrics::bids_ignored(LABEL);
    metrics::worker_refused(LABEL);
    metrics::assignments(LABEL, 1);
    metrics::leases(LABEL, 1);
    metrics::intake_read(1);
    metrics::intake(LABEL, 1);
    metrics::intake_paused(LABEL);
    metrics::mesh_offence(LABEL);
    metrics::kafka_published(LABEL, 1);
    metrics::kafka_batch(LABEL);
    metrics::kafka_transaction(LABEL);
    metrics::callbacks(LABEL, 1);
    metrics::checkpoints(LABEL, 1);
    metrics::checkpoint_copied(1);
    metrics::graphite_dropped(0);
    metrics::job_ran(LABEL, took, took);
    metrics::history_written(1, took);
    metrics::spans(LABEL, 1);
}

/// Gauges with a value for every metric.
pub(super) fn all_gauges() -> Gauges {
    let partition = KafkaPartition { topic: "t".to_owned(), number: 0, next: Some(1), lag: Some(1) };
    Gauges {
        jobs: BTreeMap::from([("pending", 1)]),
        workers: BTreeMap::from([("online", 1)]),
        jobs_ended_total: BTreeMap::from([("failed", 1)]),
        history: Some(database::Gauges {
            lag_ms: Some(1),
            lost: Some(1),
            alarms: BTreeMap::from([("down", false)]),
            ..database::Gauges::default()
        }),
        balances: balances::Gauges(vec![("a".to_owned(), Balance::default())]),
        gpus: gpus::Gauges { workers: holder(&["worker", "name"]), clients: holder(&["client"]) },
        staleness_ms: Some(1),
        token_expires_secs: Some(1),
        followers: vec![Follower { id: "a".to_owned(), lag: 1, behind: Duration::ZERO }],
        kafka: Kafka {
            connected: Some(true),
            partitions: vec![partition],
            cursor: Some(1),
            topics: Topics::from([("t".to_owned(), Traffic::default())]),
            alarms: BTreeMap::from([("down", false)]),
            ..Kafka::default()
        },
        chain: Chain {
            connected: Some(true),
            block: Some(1),
            balance: Some(1.0),
            outcomes: [("succeeded", 1), ("reverted", 1), ("abandoned", 1)],
            reverts: vec![("PAUSED".to_owned(), 1)],
            vault: Some(ciro_domain::money::vault::Figures::default()),
            cursor: Some(1),
            alarms: BTreeMap::from([("down", false)]),
            ..Chain::default()
        },
        backup: Some(Backup { last_at_ms: Some(1), last_bytes: Some(1), ..Backup::default() }),
        ..Gauges::default()
    }
}

fn holder(labels: &[&'static str]) -> Vec<(Labels, GpuLoad)> {
    let busy = Utilization { gpu_percent: Some(50), ..Utilization::default() };
    let labels = labels.iter().map(|label| (*label, "a".to_owned())).collect();
    vec![(labels, GpuLoad::of(1, Some(busy)))]
}
