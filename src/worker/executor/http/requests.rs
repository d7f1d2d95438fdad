//! Checks a job's request to a model's server, and adapts it.
//!
//! A request stays as its client wrote it, unless it names a model by a public name or is paid by its tokens.
//!
//! Invariants
//!
//! * The server gets only the job's model, and only a path of [`ModelPath`].
//! * A request that is paid by its tokens has a limit that its bid covers, or the server's context ends it.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ciro_base::egress;
use ciro_base::model::request::{Demand, LIMIT_KEYS, URLS_MAX};
use ciro_domain::models::{ModelPath, ModelRequest};
use ciro_domain::tokens::Tokens;
use reqwest::Url;
use serde::Deserialize;
use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Value, json};

use super::Server;
use super::catalogue::Offer;
use crate::executor::{Attempt, Failure};

type Fields<'a> = BTreeMap<String, &'a RawValue>;

#[derive(Deserialize)]
struct Named {
    model: String,
}

fn refused(why: impl Into<String>) -> Failure {
    Failure::permanent("input_refused", why)
}

impl Server {
    /// The URL and the body for the server.
    pub(super) async fn request_for(&self, work: &Attempt) -> Result<(Url, Bytes), Failure> {
        let unknown = || Failure::retryable("input_forbidden", "the job names no model that this worker serves");
        let (models, ModelRequest { name, path }) = match (&self.models, &work.extras.model) {
            (None, None) => return Ok((self.url.clone(), work.input.clone())),
            (Some(models), Some(request)) => (models, request),
            _ => return Err(unknown()),
        };
        let offer = models.known.lock().offers.iter().find(|offer| offer.name == *name).cloned().ok_or_else(unknown)?;
        let (fields, demand) = fields_naming(&work.input, name)
            .zip(Demand::of(&work.input))
            .ok_or_else(|| refused("the payload must be JSON that names the job's model once"))?;
        if let Some(key) = demand.stored_state.filter(|_| *path == ModelPath::Responses) {
            return Err(refused(format!("{key} needs stored state, which workers do not share")));
        }
        if !models.rules.allows_private_urls {
            ensure_public(&demand.urls).await?;
        }
        let limits = work.extras.token_limits.filter(|_| offer.priced_as.is_some() && !work.extras.is_metered);
        let mut changes = limits.map_or(Ok(vec![]), |limits| limited(&fields, &demand, *path, limits, &offer))?;
        changes.extend((offer.server_name != *name).then(|| ("model", json!(offer.server_name))));
        let body = if changes.is_empty() { Some(work.input.clone()) } else { changed(fields, &changes) };
        Ok((self.url_at(path.as_str()), body.ok_or_else(|| refused("the payload cannot be written again"))?))
    }
}

/// Some servers load any model that a request names, and read keys without regard to case.
fn fields_naming<'a>(body: &'a [u8], model: &str) -> Option<Fields<'a>> {
    let fields: Fields<'a> = serde_json::from_slice(body).ok()?;
    let is_single = fields.keys().filter(|key| key.eq_ignore_ascii_case("model")).count() == 1;
    (is_single && serde_json::from_slice::<Named>(body).ok()?.model == model).then_some(fields)
}

/// The fields that make the server keep to the limits, and report its usage. Null removes a field.
fn limited(
    fields: &Fields<'_>,
    demand: &Demand,
    path: ModelPath,
    limits: Tokens,
    offer: &Offer,
) -> Result<Vec<(&'static str, Value)>, Failure> {
    let (needed, paid_each) = (demand.limits(path), limits.output / demand.answers());
    let is_generated = path != ModelPath::Embeddings;
    if needed.input > limits.input || (is_generated && demand.max_tokens.unwrap_or(1) > paid_each) {
        let Tokens { input, output } = needed;
        return Err(refused(format!(
            "the request may use {input} tokens in and {output} out: set them as model_limits"
        )));
    } else if !is_generated {
        return Ok(vec![]);
    }
    // vLLM refuses a limit that does not fit into its context beside the prompt.
    let fits = offer.context_length == 0 || needed.input.saturating_add(paid_each) <= offer.context_length;
    let each = json!(demand.max_tokens.or(fits.then_some(paid_each)));
    let usual = if path == ModelPath::Responses { "max_output_tokens" } else { "max_tokens" };
    let keys = LIMIT_KEYS.into_iter().filter(|key| *key == usual || fields.contains_key(*key));
    let mut changes: Vec<_> = keys.map(|key| (key, each.clone())).collect();
    if demand.is_stream && !demand.wants_usage && path != ModelPath::Responses {
        let given = fields.get("stream_options").and_then(|given| serde_json::from_str(given.get()).ok());
        let mut options: serde_json::Map<_, _> = given.unwrap_or_default();
        options.insert("include_usage".to_owned(), true.into());
        changes.push(("stream_options", options.into()));
    }
    Ok(changes)
}

/// All other values keep their bytes, because the order of keys in a schema matters to a model.
fn changed(fields: Fields<'_>, changes: &[(&str, Value)]) -> Option<Bytes> {
    let kept =
        fields.into_iter().filter(|(key, _)| !changes.iter().any(|(changed, _)| key.eq_ignore_ascii_case(changed)));
    let mut all: BTreeMap<String, Box<RawValue>> = kept.map(|(key, value)| (key, value.to_owned())).collect();
    for (key, value) in changes.iter().filter(|(_, value)| !value.is_null()) {
        all.insert((*key).to_owned(), to_raw_value(value).ok()?);
    }
    serde_json::to_vec(&all).ok().map(Bytes::from)
}

/// The server resolves each name again, and may follow redirects. Only its own settings can restrict those.
async fn ensure_public(urls: &[String]) -> Result<(), Failure> {
    if urls.len() > URLS_MAX {
        return Err(refused(format!("the request has more than {URLS_MAX} URLs")));
    }
    let private =
        || refused("the request has a URL that is not a public http:// or https:// address: send a data: URL");
    for host in urls.iter().map(|url| host_of(url)).collect::<Option<BTreeSet<_>>>().ok_or_else(private)? {
        let addresses: Vec<_> = tokio::net::lookup_host(format!("{host}:0")).await.into_iter().flatten().collect();
        if addresses.is_empty() || !addresses.iter().all(|address| egress::is_public(address.ip())) {
            return Err(private());
        }
    }
    Ok(())
}

/// `None` also for a URL whose host parsers disagree about.
fn host_of(text: &str) -> Option<String> {
    let url = Url::parse(text).ok().filter(|url| matches!(url.scheme(), "http" | "https"))?;
    let (host, port) = (url.host_str()?, url.port_or_known_default()?);
    let written = text.split_once("://")?.1.split('/').next()?.to_ascii_lowercase();
    (written == host || written == format!("{host}:{port}")).then(|| host.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: Tokens = Tokens { input: 1_000, output: 100 };

    fn sent(body: &str, context_length: u32) -> Result<String, String> {
        let (fields, demand) = (serde_json::from_str(body).unwrap(), Demand::of(body.as_bytes()).unwrap());
        let offer = Offer { name: String::new(), server_name: String::new(), context_length, priced_as: None };
        let changes = limited(&fields, &demand, ModelPath::Chat, LIMITS, &offer).map_err(|failure| failure.detail)?;
        Ok(String::from_utf8(changed(fields, &changes).unwrap().into()).unwrap())
    }

    #[test]
    fn a_request_gets_a_limit_that_its_bid_covers() {
        assert_eq!(sent(r#"{"n":2,"z":{"b":1, "a":2}}"#, 0).unwrap(), r#"{"max_tokens":50,"n":2,"z":{"b":1, "a":2}}"#);
        assert_eq!(
            sent(r#"{"max_tokens":5,"n_predict":-1,"MAX_TOKENS":999}"#, 0).unwrap(),
            r#"{"max_tokens":5,"n_predict":5}"#
        );
        assert_eq!(sent(r#"{"max_tokens":-1}"#, 256).unwrap(), "{}");
        assert!(sent(r#"{"max_tokens":51,"n":2}"#, 0).unwrap_err().contains("102 out"));
        assert!(sent(&format!(r#"{{"prompt":"{:999}"}}"#, ""), 0).is_err());
    }

    #[test]
    fn a_stream_reports_its_usage() {
        let asked = sent(r#"{"max_tokens":1,"stream":true,"stream_options":{"a":1}}"#, 0).unwrap();
        assert!(asked.ends_with(r#""stream_options":{"a":1,"include_usage":true}}"#), "{asked}");
    }

    /// No connection is made.
    #[tokio::test]
    async fn only_urls_of_public_addresses_pass() {
        let passes = async |url: &str| ensure_public(&[url.to_owned()]).await.is_ok();
        assert!(passes("https://1.1.1.1:8443/cat.png").await);
        let private =
            ["http://localhost/a", "http://10.0.0.1", "http://[::1]/", "http://0x7f.1/", "file:///etc/passwd"];
        for url in private.into_iter().chain(["http://1.1.1.1\\@10.0.0.1/", "http://1.1.1.1#@10.0.0.1/"]) {
            assert!(!passes(url).await, "{url}");
        }
    }
}
