//! All exported metrics as data. The OpenMetrics text and the JSON are made from this one list, so
//! they can not disagree.
//!
//! Names follow the usual conventions: `ciro_` and the subject, the unit last, `_total` on
//! counters. The text encoder appends unit and `_total`; [`Metric::full_name`] does so for JSON.

use serde_json::{Map, Value as Json, json};

use super::histogram::Reading;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unit {
    None,
    Seconds,
    Bytes,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Value {
    Gauge(f64),
    Counter(f64),
    Histogram(Box<Reading>),
}

pub(super) type Labels = Vec<(&'static str, String)>;

/// One metric, with its value for each set of labels.
#[derive(Clone, Debug)]
pub(super) struct Metric {
    pub name: &'static str,
    pub unit: Unit,
    pub help: &'static str,
    pub samples: Vec<(Labels, Value)>,
}

impl Metric {
    pub fn new(name: &'static str, unit: Unit, help: &'static str, samples: Vec<(Labels, Value)>) -> Self {
        Self { name, unit, help, samples }
    }

    pub fn one(name: &'static str, unit: Unit, help: &'static str, value: Value) -> Self {
        Self::new(name, unit, help, vec![(vec![], value)])
    }

    pub fn full_name(&self) -> String {
        let unit = match self.unit {
            Unit::None => "",
            Unit::Seconds => "_seconds",
            Unit::Bytes => "_bytes",
        };
        let total = if self.kind() == "counter" { "_total" } else { "" };
        format!("{}{unit}{total}", self.name)
    }

    pub fn kind(&self) -> &'static str {
        match self.samples.first() {
            Some((_, Value::Counter(_))) => "counter",
            Some((_, Value::Histogram(_))) => "histogram",
            _ => "gauge",
        }
    }

    pub fn to_json(&self) -> Json {
        let samples: Vec<Json> = self.samples.iter().map(|(labels, value)| sample_json(labels, value)).collect();
        json!({ "type": self.kind(), "help": self.help, "samples": samples })
    }
}

fn sample_json(labels: &Labels, value: &Value) -> Json {
    let labels: Map<String, Json> = labels.iter().map(|(key, value)| ((*key).to_owned(), json!(value))).collect();
    match value {
        Value::Gauge(value) | Value::Counter(value) => json!({ "labels": labels, "value": value }),
        Value::Histogram(reading) => json!({
            "labels": labels,
            "count": reading.count(),
            "sum": reading.sum_secs,
            "p50": reading.quantile(0.50),
            "p90": reading.quantile(0.90),
            "p99": reading.quantile(0.99),
        }),
    }
}
