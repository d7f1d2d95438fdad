//! Metrics of the history of jobs in PostgreSQL.

use std::collections::BTreeMap;

use super::alarms;
use super::histogram::as_f64;
use super::metric::{Metric, Unit, Value};

/// Unknown values are `None`.
#[derive(Clone, Debug, Default)]
pub struct Gauges {
    pub lag_ms: Option<u64>,
    pub backlog_bytes: u64,
    pub backlog_limit_bytes: u64,
    pub lost: Option<u64>,
    /// All alarms, and whether each is raised.
    pub alarms: BTreeMap<&'static str, bool>,
}

pub(super) fn metrics(history: &Gauges) -> Vec<Metric> {
    let bytes = |name, help, bytes| Metric::one(name, Unit::Bytes, help, Value::Gauge(as_f64(bytes)));
    let lag = history.lag_ms.map(|ms| {
        let help = "Age of the oldest end of a job that the database lacks";
        Metric::one("ciro_history_lag", Unit::Seconds, help, Value::Gauge(as_f64(ms) / 1e3))
    });
    let lost = history.lost.map(|jobs| {
        let help = "Finished jobs that were removed before the database got them";
        Metric::one("ciro_history_lost", Unit::None, help, Value::Counter(as_f64(jobs)))
    });
    let always = [
        bytes("ciro_history_backlog", "Size of the archive's segments that the database lacks", history.backlog_bytes),
        bytes("ciro_history_backlog_limit", "Size up to which such segments are kept", history.backlog_limit_bytes),
        alarms::metric("ciro_history_alarm", &history.alarms),
    ];
    always.into_iter().chain(lag).chain(lost).collect()
}
