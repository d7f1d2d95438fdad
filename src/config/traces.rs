//! The section `[traces]`: its keys and values.

use ciro_base::secret::Secret;
use reqwest::Url;
use reqwest::header::{HeaderMap, HeaderName, HeaderValue};
use serde::Deserialize;

use super::key::{EMPTY, Key, hidden, integer, word};
use super::{rule, unless_empty};

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Traces {
    #[serde(deserialize_with = "unless_empty")]
    endpoint: Option<Secret>,
    headers: Secret,
    pub percent: u64,
}

impl Traces {
    /// Where spans are posted. `None`: there are no traces.
    pub fn url(&self) -> Option<Url> {
        let mut url = Url::parse(self.endpoint.as_ref()?.expose()).ok()?;
        if url.path() == "/" {
            url.set_path("/v1/traces");
        }
        Some(url)
    }

    pub fn headers(&self) -> HeaderMap {
        parse_headers(self.headers.expose()).unwrap_or_default()
    }
}

pub(super) const KEYS: &[Key] = &[
    hidden(word(
        "traces.endpoint",
        endpoint,
        EMPTY,
        "A collector that takes OTLP over HTTP, such as http://localhost:4318. /v1/traces is added if there is no path, \
         or if the path is answered with 404. Empty: no traces.",
    )),
    hidden(word(
        "traces.headers",
        headers,
        EMPTY,
        "Headers for the collector, as name=value with commas between them. Do not write a key into the file: set \
         CIRO__TRACES__HEADERS.",
    )),
    integer("traces.percent", 0, 100, 100, "Share of the jobs that are traced. The same on all nodes."),
];

fn endpoint(text: &str) -> Result<(), &'static str> {
    rule::http_url(text)?;
    rule::ensure(text.is_empty() || Url::parse(text).is_ok(), "expected an http:// or https:// URL")
}

fn headers(text: &str) -> Result<(), &'static str> {
    rule::ensure(parse_headers(text).is_some(), "expected name=value, with commas between several")
}

/// Reads the form of OTEL_EXPORTER_OTLP_HEADERS, in which a byte may be written as %20 is.
fn parse_headers(text: &str) -> Option<HeaderMap> {
    let header = |pair: &str| {
        let (name, value) = pair.split_once('=')?;
        let mut value =
            HeaderValue::from_str(&percent_encoding::percent_decode_str(value.trim()).decode_utf8().ok()?).ok()?;
        value.set_sensitive(true);
        Some((name.trim().parse::<HeaderName>().ok()?, value))
    };
    text.split(',').filter(|pair| !pair.trim().is_empty()).map(header).collect()
}

#[cfg(test)]
mod tests {
    use crate::{Config, Sources};

    #[test]
    fn endpoint_and_headers_are_written_as_for_other_exporters() {
        let load = |endpoint: &str, headers: &str| {
            let flags = [("traces.endpoint", endpoint), ("traces.headers", headers)];
            let flags = flags.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
            Config::load(&Sources { flags, ..Sources::default() }).map(|(config, _)| config.traces)
        };
        let traces = load("http://localhost:4318", "Authorization=Basic%20YTpi%3D=, x-team = a").unwrap();
        assert_eq!(traces.url().unwrap().as_str(), "http://localhost:4318/v1/traces");
        assert_eq!(traces.headers()["authorization"], "Basic YTpi==");
        assert_eq!(load("https://a.example/otlp", "").unwrap().url().unwrap().path(), "/otlp");
        let refused = load("localhost:4318", "Authorization: hunter2").unwrap_err().to_string();
        assert!(
            refused.contains("name=value") && refused.contains("http://") && !refused.contains("hunter2"),
            "{refused}"
        );
    }
}
