//! Sends the metrics to Graphite, as plaintext over TCP.
//!
//! A relay never answers, and its system accepts data that the relay may never read. So each interval has a connection
//! of its own, and the values count as taken when the relay has read to their end and closes it. Everything else is
//! dropped when the interval ends: there is no queue, neither here nor in the system.

use std::io;
use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tracing::warn;

use super::metrics;
use crate::clock;

/// Where the metrics go, and under which names.
#[derive(Clone, Debug)]
pub struct Options {
    /// `host:port`.
    pub address: String,
    pub prefix: String,
    pub network: String,
    pub node: String,
    /// At least 1.
    pub every_secs: u64,
    /// Whether labels become tags. Otherwise their values become parts of the name.
    pub tags: bool,
}

impl Options {
    /// Converts OpenMetrics text to lines for Graphite. Buckets of histograms are left out.
    fn lines(&self, scraped: &str, at_secs: u64) -> String {
        let convert = |line: &str| {
            let (series, value) = line.rsplit_once(' ')?;
            let value: f64 = value.parse().ok()?;
            let is_bucket = series.split('{').next().is_some_and(|name| name.ends_with("_bucket"));
            (value.is_finite() && !is_bucket).then(|| format!("{} {value} {at_secs}\n", self.name(series)))
        };
        scraped.lines().filter(|line| !line.starts_with('#')).filter_map(convert).collect()
    }

    /// Graphite's name for a series such as `ciro_jobs{state="running"}`.
    fn name(&self, series: &str) -> String {
        let (name, labels) = series.split_once('{').unwrap_or((series, ""));
        let name = clean(name.strip_prefix("ciro_").unwrap_or(name));
        let labels = labels.strip_suffix("\"}").unwrap_or_default();
        let labels = labels.split("\",").filter_map(|label| label.split_once("=\""));
        let (prefix, network, node) = (&self.prefix, clean(&self.network), clean(&self.node));
        if self.tags {
            let tags: String = labels.map(|(label, value)| format!(";{label}={}", clean(value))).collect();
            format!("{prefix}_{name};network={network};node={node}{tags}")
        } else {
            let values: String = labels.map(|(_, value)| format!(".{}", clean(value))).collect();
            format!("{prefix}.{network}.{node}.{name}{values}")
        }
    }
}

/// Replaces the characters that Graphite does not take in a part of a name. No part is empty.
fn clean(text: &str) -> String {
    let text = if text.is_empty() { "_" } else { text };
    text.chars().map(|c| if c.is_ascii_alphanumeric() || c == '-' { c } else { '_' }).collect()
}

/// Sends what `scrape` returns, OpenMetrics text, at the start of each interval. Never ends.
pub async fn run(options: Options, scrape: impl Fn() -> String) {
    let every_ms = options.every_secs * 1_000;
    let mut interval = clock::now().0 / every_ms;
    let mut is_dropping = false;
    loop {
        let now = clock::now().0;
        let rest = Duration::from_millis(every_ms - now % every_ms);
        if now / every_ms == interval {
            tokio::time::sleep(rest).await;
            continue;
        }
        interval = now / every_ms;
        let lines = options.lines(&scrape(), interval * options.every_secs);
        let sent = tokio::time::timeout(rest, send(&options.address, &lines)).await;
        let sent = sent.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        if sent.is_err() {
            metrics::graphite_dropped(lines.lines().count());
        }
        let address = &options.address;
        match &sent {
            Err(error) if !is_dropping => warn!(%address, %error, "Graphite does not take the metrics; dropping them"),
            Ok(()) if is_dropping => warn!(%address, "Graphite takes the metrics again"),
            _ => {}
        }
        is_dropping = sent.is_err();
    }
}

/// Sends `lines` and waits until the relay has read them.
async fn send(address: &str, lines: &str) -> io::Result<()> {
    let mut relay = TcpStream::connect(address).await?;
    // Otherwise the system would still deliver what the relay has not read when the connection is dropped.
    relay.set_zero_linger()?;
    relay.write_all(lines.as_bytes()).await?;
    relay.shutdown().await?;
    tokio::io::copy(&mut relay, &mut tokio::io::sink()).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    use tokio::io::AsyncReadExt;
    use tokio::net::TcpListener;

    use super::super::gauges::Gauges;
    use super::*;
    use crate::tasks::Tasks;

    const SCRAPED: &str = "# HELP ciro_jobs Jobs by state.\n# TYPE ciro_jobs gauge\nciro_jobs{state=\"running\"} 4.0\n\
        # TYPE ciro_http_requests counter\n\
        ciro_http_requests_total{method=\"GET\",route=\"/jobs/{id}\",status=\"200\"} 17\n\
        # TYPE ciro_award_seconds histogram\nciro_award_seconds_sum 0.25\nciro_award_seconds_count 2\n\
        ciro_award_seconds_bucket{le=\"0.5\"} 2\nciro_award_seconds_bucket{le=\"+Inf\"} 2\n\
        process_threads 9\nciro_storage_sync_seconds{quantile=\"0.99\"} NaN\nciro_chain_balance_fri 1e18\n# EOF\n";

    fn options(address: &str, every_secs: u64, tags: bool) -> Options {
        let [prefix, network, node] = ["ciro", "ciro-test", "12D3"].map(str::to_owned);
        Options { address: address.to_owned(), prefix, network, node, every_secs, tags }
    }

    #[test]
    fn plain_names_end_in_the_values_of_the_labels() {
        let expected = "ciro.ciro-test.12D3.jobs.running 4 70\n\
            ciro.ciro-test.12D3.http_requests_total.GET._jobs__id_.200 17 70\n\
            ciro.ciro-test.12D3.award_seconds_sum 0.25 70\n\
            ciro.ciro-test.12D3.award_seconds_count 2 70\n\
            ciro.ciro-test.12D3.process_threads 9 70\n\
            ciro.ciro-test.12D3.chain_balance_fri 1000000000000000000 70\n";
        assert_eq!(options("", 10, false).lines(SCRAPED, 70), expected);
    }

    #[test]
    fn tagged_names_have_the_labels_as_tags() {
        let lines = options("", 10, true).lines(SCRAPED, 70);
        let mut lines = lines.lines();
        assert_eq!(lines.next(), Some("ciro_jobs;network=ciro-test;node=12D3;state=running 4 70"));
        let request = "ciro_http_requests_total;network=ciro-test;node=12D3;method=GET;route=_jobs__id_;status=200";
        assert_eq!(lines.next(), Some(format!("{request} 17 70").as_str()));
        assert_eq!(lines.next(), Some("ciro_award_seconds_sum;network=ciro-test;node=12D3 0.25 70"));
    }

    #[test]
    fn no_part_of_a_name_is_empty() {
        assert_eq!(options("", 10, false).name("ciro_x{a=\"\",b=\"é.\"}"), "ciro.ciro-test.12D3.x._.__");
    }

    /// Sends the number of scrapes so far to `address`, as `scrapes`. Returns that number.
    fn start(address: &str, every_secs: u64) -> Arc<AtomicU64> {
        let scrapes = Arc::new(AtomicU64::new(0));
        let count = scrapes.clone();
        let scrape = move || format!("ciro_scrapes {}\n# EOF\n", count.fetch_add(1, Ordering::Relaxed) + 1);
        Tasks::new().spawn_until_stopped("graphite", run(options(address, every_secs, false), scrape));
        scrapes
    }

    /// Reads the next connection to its end. Returns the value and the time of its one line.
    async fn next(relay: &TcpListener) -> (u64, u64) {
        let (mut connection, _) = relay.accept().await.unwrap();
        let mut text = String::new();
        connection.read_to_string(&mut text).await.unwrap();
        let rest = text.strip_prefix("ciro.ciro-test.12D3.scrapes ").unwrap().strip_suffix('\n').unwrap();
        let (value, at) = rest.split_once(' ').unwrap();
        (value.parse().unwrap(), at.parse().unwrap())
    }

    fn dropped() -> f64 {
        let shown = metrics::render_json(&Gauges::default());
        shown["metrics"]["ciro_graphite_dropped_total"]["samples"][0]["value"].as_f64().unwrap_or_default()
    }

    #[tokio::test]
    async fn each_interval_gets_one_value_at_its_start() {
        let relay = TcpListener::bind("127.0.0.1:0").await.unwrap();
        start(&relay.local_addr().unwrap().to_string(), 2);
        let ((first, at), (second, later)) = (next(&relay).await, next(&relay).await);
        assert_eq!((first, second, at % 2, later % 2), (1, 2, 0, 0));
        assert!(later > at, "{at}, {later}");
    }

    #[tokio::test]
    async fn what_a_relay_does_not_read_is_dropped_and_a_new_relay_gets_only_new_values() {
        let before = dropped();
        let deaf = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = deaf.local_addr().unwrap().to_string();
        let scrapes = start(&address, 1);
        // The first values are given up before the second scrape.
        while scrapes.load(Ordering::Relaxed) < 2 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        assert!(dropped() > before || !metrics::enabled());
        drop(deaf);
        // Nobody listens now.
        while scrapes.load(Ordering::Relaxed) < 3 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        let relay = TcpListener::bind(&address).await.unwrap();
        let (value, _) = next(&relay).await;
        assert!(value >= 3, "{value} was kept");
        assert_eq!(next(&relay).await.0, value + 1);
    }
}
