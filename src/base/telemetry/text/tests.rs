//! Tests that a scrape is valid, and that the alerts and the dashboard in `deploy` fit the metrics and the manual.

mod manual;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use serde_json::Value as Json;

use crate::telemetry::gauges::Gauges;
use crate::telemetry::metrics;

const RULES: &str = include_str!("../../../../deploy/prometheus/ciro.yml");
const DASHBOARD: &str = include_str!("../../../../deploy/grafana/cluster.json");

/// Checks an exposition against the OpenMetrics format; returns each family's type.
fn validate(text: &str) -> BTreeMap<String, String> {
    assert!(text.ends_with("# EOF\n"), "ends with # EOF");
    let mut types: BTreeMap<String, String> = BTreeMap::new();
    let mut family = String::new();
    let mut seen = BTreeSet::new();
    for line in text.lines().take_while(|line| *line != "# EOF") {
        assert!(!line.is_empty() && line.trim() == line, "blank in {line:?}");
        if let Some(rest) = line.strip_prefix("# TYPE ") {
            let (name, kind) = rest.split_once(' ').unwrap();
            assert!(types.insert(name.to_owned(), kind.to_owned()).is_none(), "{name} twice");
        }
        if let Some(rest) = line.strip_prefix("# ") {
            rest.split(' ').nth(1).unwrap().clone_into(&mut family);
            continue;
        }
        let (series, value) = line.rsplit_once(' ').unwrap();
        value.parse::<f64>().unwrap_or_else(|_| panic!("number in {line:?}"));
        assert!(seen.insert(series.to_owned()), "{series} twice");
        let name = series.split('{').next().unwrap();
        let suffixes: &[&str] = match types.get(&family).map(String::as_str) {
            Some("counter") => &["_total"],
            Some("histogram") => &["_bucket", "_sum", "_count"],
            _ => &[""],
        };
        let suffix = name.strip_prefix(family.as_str()).unwrap_or_else(|| panic!("{name} under {family}"));
        assert!(suffixes.contains(&suffix), "{name} in family {family}");
    }
    types
}

#[test]
fn a_scrape_is_valid_open_metrics_with_stable_names() {
    metrics::commit_took(Duration::from_millis(4));
    metrics::apply_took(Duration::from_micros(40), 12, false);
    metrics::http_served("GET", "/jobs/{id}", 200, Duration::from_millis(1));
    metrics::auction_closed(Duration::from_millis(200), 2, 5, 2);
    metrics::market_paused("no_room", Duration::from_millis(2));
    metrics::assignments("accepted", 2);
    metrics::mesh_offence("signature");
    let pings = Counter::<u64>::default();
    metrics::with_registry(|registry| registry.register("libp2p_test_pings", "Pings", pings.clone()));
    pings.inc();

    let gauges = Gauges { jobs: BTreeMap::from([("pending", 1)]), staleness_ms: Some(1), ..Gauges::default() };
    let text = metrics::render_text(&gauges);
    let types = validate(&text);
    for (name, kind) in [
        ("ciro_jobs", "gauge"),
        ("ciro_jobs_submitted", "counter"),
        ("ciro_raft_commit_seconds", "histogram"),
        ("ciro_raft_apply_seconds", "histogram"),
        ("ciro_http_requests", "counter"),
        ("ciro_http_request_seconds", "histogram"),
        ("ciro_auction_seconds", "histogram"),
        ("ciro_market_pause_seconds", "histogram"),
        ("ciro_storage_used_bytes", "gauge"),
        ("process_cpu_seconds", "counter"),
        ("libp2p_test_pings", "counter"),
    ] {
        assert_eq!(types.get(name).map(String::as_str), Some(kind), "{name} in\n{text}");
    }
    assert!(text.contains("ciro_jobs{state=\"pending\"} 1"), "{text}");
    assert!(text.contains("ciro_http_requests_total{method=\"GET\",route=\"/jobs/{id}\",status=\"200\"}"), "{text}");
    assert!(text.contains("ciro_raft_commit_seconds_bucket{le=\"+Inf\"}"), "{text}");
}

/// The metrics that a text names.
fn named(text: &str) -> impl Iterator<Item = &str> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    words.filter(|word| word.starts_with("ciro_") || word.starts_with("process_"))
}

/// The queries of a dashboard's panels and variables.
fn queries(json: &Json) -> Vec<&str> {
    match json {
        Json::Object(fields) => fields.iter().flat_map(|(key, value)| query(key, value)).collect(),
        Json::Array(items) => items.iter().flat_map(queries).collect(),
        _ => vec![],
    }
}

fn query<'a>(key: &str, value: &'a Json) -> Vec<&'a str> {
    match value {
        Json::String(text) if ["definition", "expr", "query"].contains(&key) => vec![text.as_str()],
        _ => queries(value),
    }
}

/// The alerts, each as its keys and values. In the file, every value is on the line of its key.
fn alerts() -> Vec<BTreeMap<&'static str, &'static str>> {
    let rules = RULES.split("\n      - ").filter(|rule| rule.starts_with("alert: "));
    rules.map(|rule| rule.lines().filter_map(|line| line.trim().split_once(": ")).collect()).collect()
}

#[test]
fn rules_and_dashboard_name_only_metrics_that_exist() {
    manual::count_everything();
    let text = metrics::render_text(&manual::all_gauges());
    let shown = text.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split(['{', ' ']).next());
    let known: BTreeSet<&str> = shown.collect();
    let dashboard: Json = serde_json::from_str(DASHBOARD).unwrap();
    let queries = queries(&dashboard);
    assert!(queries.len() > 40 && alerts().len() > 10, "{} queries, {} alerts", queries.len(), alerts().len());
    for name in queries.into_iter().chain([RULES]).flat_map(named) {
        assert!(known.contains(name), "{name} is not on /metrics");
    }
}

#[test]
fn every_alert_is_complete_and_leads_to_a_heading_of_the_manual() {
    let anchor = |heading: &str| {
        let title = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        title.chars().filter(|c| c.is_alphanumeric() || "-_".contains(*c)).collect::<String>()
    };
    for alert in alerts() {
        for key in ["expr", "for", "severity", "summary", "description", "runbook_url"] {
            assert!(alert.contains_key(key), "{key} of {alert:?}");
        }
        let (page, heading) = alert["runbook_url"].split_once('#').unwrap();
        let page = std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(page)).unwrap();
        let mut headings = page.lines().filter(|line| line.starts_with('#')).map(anchor);
        assert!(headings.any(|known| known == heading), "{}", alert["runbook_url"]);
    }
}

#[test]
fn every_alarm_has_an_alert() {
    for metric in ["ciro_kafka_alarm", "ciro_chain_alarm", "ciro_history_alarm"] {
        let for_all = format!("job_alarm:{metric}:max == 1");
        assert!(alerts().iter().any(|alert| alert["expr"] == for_all), "{metric}");
    }
}
