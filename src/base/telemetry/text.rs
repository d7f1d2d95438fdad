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
mod tests;
