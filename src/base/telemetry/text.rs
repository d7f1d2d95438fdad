//! OpenMetrics text, by prometheus-client's encoder.

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, MetricEncoder, NoLabelSet, text};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::{Registry, Unit as TextUnit};

use super::histogram::Reading;
use super::metric::{Labels, Metric, Unit, Value};

/// The metrics of one scrape, for the encoder.
#[derive(Debug)]
struct Scrape(Vec<Metric>);

/// Encodes these metrics and those of libraries as one exposition, which ends with `# EOF`.
pub(super) fn render(metrics: Vec<Metric>, libraries: &Registry) -> String {
    let mut scrape = Registry::default();
    scrape.register_collector(Box::new(Scrape(metrics)));
    let mut text = String::new();
    let written = text::encode_registry(&mut text, &scrape)
        .and_then(|()| text::encode_registry(&mut text, libraries))
        .and_then(|()| text::encode_eof(&mut text));
    if let Err(error) = written {
        tracing::error!(%error, "metrics could not be encoded");
    }
    text
}

impl Collector for Scrape {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        for metric in self.0.iter().filter(|metric| !metric.samples.is_empty()) {
            let unit = match metric.unit {
                Unit::None => None,
                Unit::Seconds => Some(&TextUnit::Seconds),
                Unit::Bytes => Some(&TextUnit::Bytes),
            };
            let kind = match metric.kind() {
                "counter" => MetricType::Counter,
                "histogram" => MetricType::Histogram,
                _ => MetricType::Gauge,
            };
            let mut family = encoder.encode_descriptor(metric.name, metric.help, unit, kind)?;
            for (labels, value) in &metric.samples {
                sample(&mut family, labels, value)?;
            }
        }
        Ok(())
    }
}

fn sample(metric: &mut MetricEncoder<'_>, labels: &Labels, value: &Value) -> Result<(), std::fmt::Error> {
    if labels.is_empty() { encode(metric, value) } else { encode(&mut metric.encode_family(labels)?, value) }
}

fn encode(metric: &mut MetricEncoder<'_>, value: &Value) -> Result<(), std::fmt::Error> {
    match value {
        Value::Gauge(value) => metric.encode_gauge(value),
        Value::Counter(value) => metric.encode_counter::<NoLabelSet, f64, u64>(value, None),
        Value::Histogram(reading) => {
            metric.encode_histogram::<NoLabelSet>(reading.sum_secs, reading.count(), &buckets(reading), None)
        }
    }
}

/// Upper bounds and counts, the unbounded bucket last. Not cumulative: the encoder sums.
fn buckets(reading: &Reading) -> Vec<(f64, u64)> {
    reading.bounds().chain([f64::INFINITY]).zip(reading.buckets).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};
    use std::path::Path;
    use std::time::Duration;

    use prometheus_client::metrics::counter::Counter;
    use serde_json::Value as Json;

    use super::super::gauges::{Backup, Chain, Follower, Gauges, Kafka, KafkaPartition};
    use super::super::metrics;
    use super::super::topic_rates::{Topics, Traffic};
    use super::super::{database, gpus};
    use crate::soft_state::utilization::{GpuLoad, Utilization};

    const MANUAL: &str = include_str!("../../../docs/operations/monitoring.md");
    const REFERENCE: &str = include_str!("../../../docs/reference/metrics.md");
    const RULES: &str = include_str!("../../../deploy/prometheus/ciro.yml");
    const DASHBOARD: &str = include_str!("../../../deploy/grafana/cluster.json");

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
        assert!(
            text.contains("ciro_http_requests_total{method=\"GET\",route=\"/jobs/{id}\",status=\"200\"}"),
            "{text}"
        );
        assert!(text.contains("ciro_raft_commit_seconds_bucket{le=\"+Inf\"}"), "{text}");
    }

    /// Gauges with a value for every metric.
    fn talkative() -> Gauges {
        metrics::job_ran("noop", Duration::ZERO, Duration::ZERO);
        let busy = Utilization { gpu_percent: Some(50), ..Utilization::default() };
        let holders = vec![(vec![], GpuLoad::of(1, Some(busy)))];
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
            gpus: gpus::Gauges { workers: holders.clone(), clients: holders },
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
                cursor: Some(1),
                alarms: BTreeMap::from([("down", false)]),
                ..Chain::default()
            },
            backup: Some(Backup { last_at_ms: Some(1), last_bytes: Some(1), ..Backup::default() }),
            ..Gauges::default()
        }
    }

    /// The names of all counters of events. They come from the list of help texts, because `/metrics` shows a counter
    /// only after it has counted.
    fn counters() -> impl Iterator<Item = String> {
        let help = include_str!("counters.rs").lines().filter_map(|line| line.trim().split_once("\" => \""));
        help.map(|(name, _)| format!("{}_total", name.trim_start_matches('"')))
    }

    #[test]
    fn the_manual_lists_every_metric() {
        metrics::http_served("GET", "/test/page", 200, Duration::from_millis(1));
        metrics::market_paused("no_room", Duration::from_millis(2));
        let json = metrics::render_json(&talkative());
        let shown = json["metrics"].as_object().unwrap().keys().cloned();
        for name in shown.chain(counters()) {
            let is_there = REFERENCE.contains(&format!("`{name}`")) || REFERENCE.contains(&format!("`{name}{{"));
            assert!(is_there, "{name} in docs/reference/metrics.md");
        }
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
        metrics::http_served("GET", "/test/page", 200, Duration::from_millis(1));
        metrics::market_paused("no_room", Duration::from_millis(2));
        let text = metrics::render_text(&talkative());
        let shown = text.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split(['{', ' ']).next());
        let known: BTreeSet<String> = shown.map(str::to_owned).chain(counters()).collect();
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
    fn every_condition_and_every_alarm_of_the_manual_has_an_alert() {
        let section = |title: &str| -> &'static str {
            let (_, rest) = MANUAL.split_once(title).unwrap();
            rest.split("\n#").next().unwrap()
        };
        let first_cell = |line: &'static str| line.strip_prefix("| ")?.split(" | ").next();
        let first_cells = |title: &str| section(title).lines().filter_map(first_cell);
        // Alerts may use recorded figures, whose names contain that of the metric.
        let alerts = alerts();
        let has_alert = |metric: &str| alerts.iter().any(|alert| named(alert["expr"]).any(|name| name == metric));
        for condition in first_cells("\n## What to alert on\n").filter(|cell| cell.contains('`')) {
            assert!(named(condition).any(has_alert), "{condition}");
        }
        for (title, metric) in [
            ("\n### Kafka\n", "ciro_kafka_alarm"),
            ("\n### Settlement\n", "ciro_chain_alarm"),
            ("\n### History\n", "ciro_history_alarm"),
        ] {
            let for_all = format!("job_alarm:{metric}:max == 1");
            for alarm in first_cells(title).filter(|cell| cell.starts_with('`')) {
                let code = alarm.trim_matches('`');
                let has_alert = |expr: &str| expr == for_all || (expr.contains(metric) && expr.contains(code));
                assert!(alerts.iter().any(|alert| has_alert(alert["expr"])), "{metric} {code}");
            }
        }
    }
}
