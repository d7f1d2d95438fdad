//! Counters and histograms of the process since its start.
//!
//! Histograms without labels are lock-free; the rest are small maps under mutexes that are held for
//! one addition.

use std::collections::BTreeMap;
use std::sync::LazyLock;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use prometheus_client::registry::Registry;

use super::histogram::{self, Histogram};
use super::job_times::JobTimes;
use super::metric::{Labels, Metric, Unit, Value};

pub(super) static COUNTERS: LazyLock<Counters> = LazyLock::new(Counters::default);

static REGISTRY: LazyLock<Mutex<Registry>> = LazyLock::new(Mutex::default);

/// Metrics that libraries registered.
pub(super) fn registry() -> MutexGuard<'static, Registry> {
    lock(&REGISTRY)
}

/// Counters by name, then by the value of their one label (empty: no label).
type CounterMap = BTreeMap<&'static str, (&'static str, BTreeMap<&'static str, u64>)>;

/// Histograms by the value of their one label.
type HistogramMap = BTreeMap<&'static str, Histogram>;

#[derive(Debug, Default)]
pub(super) struct Counters {
    pub commit: Histogram,
    pub apply: Histogram,
    pub auction: Histogram,
    pub award: Histogram,
    pub publish: Histogram,
    pub intake: Histogram,
    pub settle: Histogram,
    pub callback: Histogram,
    pub history: Histogram,
    pub jobs: JobTimes,
    counters: Mutex<CounterMap>,
    requests: Mutex<BTreeMap<(&'static str, &'static str, u16), u64>>,
    request_secs: Mutex<HistogramMap>,
    pauses: Mutex<HistogramMap>,
}

impl Counters {
    /// Adds to the counter `name` under `label` = `value`; an empty `label` is none.
    pub fn add(&self, name: &'static str, label: &'static str, value: &'static str, count: usize) {
        let mut counters = lock(&self.counters);
        let (_, values) = counters.entry(name).or_insert_with(|| (label, BTreeMap::new()));
        *values.entry(value).or_default() += count as u64;
    }

    pub fn http(&self, method: &'static str, route: &'static str, status: u16, took: Duration) {
        *lock(&self.requests).entry((method, route, status)).or_default() += 1;
        lock(&self.request_secs).entry(route).or_default().observe(took);
    }

    pub fn paused(&self, reason: &'static str, took: Duration) {
        lock(&self.pauses).entry(reason).or_default().observe(took);
    }

    pub fn metrics(&self) -> Vec<Metric> {
        let timed = |name, help, histogram: &Histogram| {
            Metric::one(name, Unit::Seconds, help, Value::Histogram(Box::new(histogram.read())))
        };
        let mut metrics = vec![
            timed("ciro_raft_commit", "Time from proposing a log entry to applying it", &self.commit),
            timed("ciro_raft_apply", "Time to apply one log entry", &self.apply),
            timed("ciro_auction", "Time from announcing jobs to assigning them", &self.auction),
            timed("ciro_award", "Time from the first announcement of a job to the commit of its award", &self.award),
            timed("ciro_kafka_publish", "Time from an event to its acknowledgement by Kafka, by batch", &self.publish),
            timed("ciro_kafka_intake_batch", "Time to commit a batch of Kafka records", &self.intake),
            timed("ciro_chain_settle", "On the leader: time from an event to the block that settles it", &self.settle),
            timed("ciro_callback", "Time from the end of a job to the delivery of its callback", &self.callback),
            timed("ciro_history_batch", "Time to write a batch of finished jobs to the database", &self.history),
        ];
        metrics.extend(self.jobs.metrics().into_iter().filter(|metric| !metric.samples.is_empty()));
        metrics.extend(self.counter_metrics());
        metrics.extend(self.http_metrics());
        metrics.extend(labelled(
            "ciro_market_pause",
            "Pauses of the leader between two rounds, such as for no_job, no_room (workers are full) or no_match",
            "reason",
            &self.pauses,
        ));
        metrics
    }

    fn counter_metrics(&self) -> Vec<Metric> {
        let counters = lock(&self.counters);
        let metric = |(name, (label, values)): (&&'static str, &(&'static str, BTreeMap<&'static str, u64>))| {
            let labels = |value: &&str| -> Labels {
                if label.is_empty() { vec![] } else { vec![(*label, (*value).to_owned())] }
            };
            let samples = values.iter().map(|(value, count)| (labels(value), counter(*count))).collect();
            Metric::new(name, Unit::None, help_of(name), samples)
        };
        counters.iter().map(metric).collect()
    }

    fn http_metrics(&self) -> Vec<Metric> {
        let requests: Vec<_> = lock(&self.requests)
            .iter()
            .map(|((method, route, status), count)| {
                let labels: Labels = vec![
                    ("method", (*method).to_owned()),
                    ("route", (*route).to_owned()),
                    ("status", status.to_string()),
                ];
                (labels, counter(*count))
            })
            .collect();
        let requests = Metric::new("ciro_http_requests", Unit::None, "HTTP requests answered", requests);
        let secs = labelled("ciro_http_request", "Time to answer an HTTP request", "route", &self.request_secs);
        Some(requests).filter(|metric| !metric.samples.is_empty()).into_iter().chain(secs).collect()
    }
}

/// One metric of several histograms; `None` if nothing was observed.
fn labelled(name: &'static str, help: &'static str, label: &'static str, of: &Mutex<HistogramMap>) -> Option<Metric> {
    let sample = |(value, histogram): (&&'static str, &Histogram)| {
        (vec![(label, (*value).to_owned())], Value::Histogram(Box::new(histogram.read())))
    };
    let samples: Vec<_> = lock(of).iter().map(sample).collect();
    (!samples.is_empty()).then(|| Metric::new(name, Unit::Seconds, help, samples))
}

fn counter(count: u64) -> Value {
    Value::Counter(histogram::as_f64(count))
}

fn help_of(name: &str) -> &'static str {
    match name {
        "ciro_raft_commands_applied" => "Commands that this node applied; one log entry can hold many",
        "ciro_raft_leadership_given_away" => "Automatic hand-overs of leadership by this node",
        "ciro_auction_jobs" => "Jobs announced, counted when the auction ends",
        "ciro_auction_bids" => "Bids received, counted when the auction ends",
        "ciro_auction_awards" => "Jobs awarded",
        "ciro_auction_ignored" => "Bids that did not count: late, other_term, unasked or never_announced",
        "ciro_workers_refused" => "Refused registrations and reports of workers, by error code",
        "ciro_assignments" => "Assignments sent to workers: accepted, declined or unreachable",
        "ciro_leases" => "Leases that were renewed or expired",
        "ciro_kafka_published" => "Records that Kafka acknowledged, including repeated ones",
        "ciro_kafka_batches" => "Batches of records sent to Kafka: ok, failed or fenced",
        "ciro_kafka_transactions" => "Kafka transactions with exactly_once delivery: ok, failed or fenced",
        "ciro_kafka_intake_read" => "Records read from Kafka, including repeated reads",
        "ciro_kafka_intake" => "Kafka records processed: job, no_value (skipped), or the code of the dead letter",
        "ciro_kafka_intake_paused" => "Pauses of reading from Kafka, such as for in_flight or storage_full",
        "ciro_callbacks" => "On the leader: callbacks delivered, retried, given_up, or displaced to make room",
        "ciro_job_checkpoints" => "Saves of jobs that this node has handled: stored or failed",
        "ciro_job_checkpoint_bytes" => "Bytes of checkpoints that workers have sent to this node",
        "ciro_graphite_dropped" => "Values that Graphite did not take within their interval",
        "ciro_history_rows" => "Rows of finished jobs that the database took, including repeated ones",
        "ciro_spans" => "Spans of traces that were sent or dropped",
        "ciro_mesh_offences" => "Invalid messages, refused requests and rate violations of peers",
        _ => "Events counted",
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock()
}
