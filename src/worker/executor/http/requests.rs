//! Checks a job's request to a model's server, and adapts it.
//!
//! A request stays as its client wrote it, unless it names a model by a public name, needs a limit, or has
//! [fields](super::fields) that must not pass.
//!
//! Invariants
//!
//! * The server gets only the job's model, and only a path of [`ModelPath`].
//! * A request that is paid by its tokens has a limit that its bid covers, or the server's context ends it.
//! * A medium is inline data or a public URL, unless the owner allows private URLs. It is never a path.

use std::collections::BTreeSet;

use bytes::Bytes;
use ciro_base::egress;
use ciro_base::model::request::{Demand, LIMIT_KEYS, URLS_MAX};
use ciro_domain::jobs::models::{ModelPath, ModelRequest};
use ciro_domain::money::model_tokens::Tokens;
use reqwest::Url;
use serde::Deserialize;
use serde_json::value::to_raw_value;
use serde_json::{Value, json};

use super::Server;
use super::catalogue::Offer;
use super::fields::{Fields, Screen};
use super::ollama::Question;
use crate::executor::{Attempt, Failure};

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
        let (mut fields, demand) = fields_naming(&work.input, name)
            .zip(Demand::of(&work.input))
            .ok_or_else(|| refused("the payload must be JSON that names the job's model once"))?;
        if let Some(key) = demand.stored_state.filter(|_| *path == ModelPath::Responses) {
            return Err(refused(format!("{key} needs stored state, which workers do not share")));
        }
        let limits = work.extras.token_limits.filter(|_| offer.priced_as.is_some() && !work.extras.is_metered);
        let screen = Screen { allowed: &models.rules.allowed_fields, is_paid_by_tokens: limits.is_some() };
        let is_screened = screen.apply(&mut fields).map_err(refused)?;
        screen.check_nested(&demand).map_err(refused)?;
        screen.check_answers(&fields, &demand, offer.counts_one_answer).map_err(refused)?;
        check_urls(&urls_after(is_screened, &fields, &demand), models.rules.allows_private_urls).await?;

        let paid = limits.map(|limits| paid_for_each(&demand, *path, limits)).transpose()?;
        let (model, limit) = (offer.server_name.as_str(), demand.max_tokens.or(paid));
        let question = Question { work, model, path: *path, fields: &fields, demand: &demand, limit };
        let room = self.room_in_ollama(&question).await?;
        let mut changes = limited(&fields, &demand, *path, &offer, paid, room);
        changes.extend((model != name).then(|| ("model", json!(model))));
        let body =
            if changes.is_empty() && !is_screened { Some(work.input.clone()) } else { changed(fields, &changes) };
        Ok((self.url_at(path.as_str()), body.ok_or_else(|| refused("the payload cannot be written again"))?))
    }
}

/// Some servers load any model that a request names, and read keys without regard to case.
fn fields_naming(body: &[u8], model: &str) -> Option<Fields> {
    let fields: Fields = serde_json::from_slice(body).ok()?;
    let is_single = fields.keys().filter(|key| key.eq_ignore_ascii_case("model")).count() == 1;
    (is_single && serde_json::from_slice::<Named>(body).ok()?.model == model).then_some(fields)
}

/// A URL in a field that was removed is no reason for a refusal.
fn urls_after(is_screened: bool, fields: &Fields, given: &Demand) -> Vec<String> {
    let left = is_screened.then(|| Demand::of(&serde_json::to_vec(fields).ok()?)).flatten();
    left.map_or_else(|| given.urls.clone(), |left| left.urls)
}

/// The tokens of each answer that the bid covers.
fn paid_for_each(demand: &Demand, path: ModelPath, limits: Tokens) -> Result<u32, Failure> {
    let (needed, paid) = (demand.limits(path), limits.output / demand.answers());
    if needed.input > limits.input || (path != ModelPath::Embeddings && demand.max_tokens.unwrap_or(1) > paid) {
        let Tokens { input, output } = needed;
        return Err(refused(format!(
            "the request may use {input} tokens in and {output} out: set them as model_limits"
        )));
    }
    Ok(paid)
}

/// The fields that keep an answer within what is `paid` and within the `room` of the context, and make the server
/// report its usage. Null removes a field.
fn limited(
    fields: &Fields,
    demand: &Demand,
    path: ModelPath,
    offer: &Offer,
    paid: Option<u32>,
    room: Option<u32>,
) -> Vec<(&'static str, Value)> {
    if path == ModelPath::Embeddings || paid.or(room).is_none() {
        return vec![];
    }
    // vLLM refuses a limit that does not fit into its context beside the prompt.
    let prompt = demand.limits(path).input;
    let fits = |paid: &u32| !offer.context_ends_answers || prompt.saturating_add(*paid) <= offer.context_length;
    let most = room.or(demand.max_tokens).or(paid.filter(fits));
    // Servers differ in which key wins, so none is raised, and a new one gets the lowest limit. To some, 0 is no limit.
    let asked = |key: &str| serde_json::from_str::<u32>(fields.get(key)?.get()).ok().map(|limit| limit.max(1));
    let lowest = LIMIT_KEYS.into_iter().filter_map(asked).min();
    let limit_for = |key| json!(asked(key).or(lowest).into_iter().chain(most).min());
    let usual = if path == ModelPath::Responses { "max_output_tokens" } else { "max_tokens" };
    let keys = LIMIT_KEYS.into_iter().filter(|key| *key == usual || fields.contains_key(*key));
    let mut changes: Vec<_> = keys.map(|key| (key, limit_for(key))).collect();
    if paid.is_some() && demand.is_stream && !demand.wants_usage && path != ModelPath::Responses {
        let given = fields.get("stream_options").and_then(|given| serde_json::from_str(given.get()).ok());
        let mut options: serde_json::Map<_, _> = given.unwrap_or_default();
        options.insert("include_usage".to_owned(), true.into());
        changes.push(("stream_options", options.into()));
    }
    changes
}

fn changed(mut fields: Fields, changes: &[(&str, Value)]) -> Option<Bytes> {
    fields.retain(|key, _| !changes.iter().any(|(changed, _)| key.eq_ignore_ascii_case(changed)));
    for (key, value) in changes.iter().filter(|(_, value)| !value.is_null()) {
        fields.insert((*key).to_owned(), to_raw_value(value).ok()?);
    }
    serde_json::to_vec(&fields).ok().map(Bytes::from)
}

/// A path is refused even if private URLs are allowed, because some servers open it without being configured to.
async fn check_urls(urls: &[String], allows_private: bool) -> Result<(), Failure> {
    if urls.len() > URLS_MAX {
        return Err(refused(format!("the request has more than {URLS_MAX} URLs")));
    } else if !urls.iter().all(|url| Url::parse(url).is_ok()) {
        return Err(refused("the request has a medium that is neither a URL nor inline data: send a data: URL"));
    }
    if allows_private { Ok(()) } else { ensure_public(urls).await }
}

/// The server resolves each name again, and may follow redirects. Only its own settings can restrict those.
async fn ensure_public(urls: &[String]) -> Result<(), Failure> {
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
        let offer = Offer { context_length, context_ends_answers: context_length > 0, ..Offer::default() };
        let paid = paid_for_each(&demand, ModelPath::Chat, LIMITS).map_err(|failure| failure.detail)?;
        let changes = limited(&fields, &demand, ModelPath::Chat, &offer, Some(paid), None);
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
        assert_eq!(sent(r#"{"max_tokens":0}"#, 0).unwrap(), r#"{"max_tokens":1}"#);
        assert_eq!(
            sent(r#"{"max_completion_tokens":5,"n_predict":90}"#, 0).unwrap(),
            r#"{"max_completion_tokens":5,"max_tokens":5,"n_predict":90}"#
        );
        assert!(sent(r#"{"max_tokens":51,"n":2}"#, 0).unwrap_err().contains("102 out"));
        assert!(sent(&format!(r#"{{"prompt":"{:999}"}}"#, ""), 0).is_err());
    }

    #[test]
    fn several_answers_are_refused_if_their_bill_would_count_one() {
        let passes = |body: &str, allowed: &[String], counts_one_answer| {
            let screen = Screen { allowed, is_paid_by_tokens: true };
            let (fields, demand) = (serde_json::from_str(body).unwrap(), Demand::of(body.as_bytes()).unwrap());
            screen.check_answers(&fields, &demand, counts_one_answer).is_ok()
        };
        let bodies = [r#"{"n":1,"prompt":["a"]}"#, r#"{"n":2}"#, r#"{"prompt":["a","b"]}"#];
        assert_eq!(bodies.map(|body| passes(body, &[], true)), [true, false, false]);
        let mixed = [r#"{"prompt":[1,"a",2]}"#, r#"{"prompt":["a",[5]]}"#, r#"{"prompt":[{"a":1}, {"a":2}]}"#];
        assert_eq!(mixed.map(|body| passes(body, &[], true)), [true, false, false]);
        assert!(passes(bodies[1], &[], false) && passes(bodies[1], &["n".to_owned()], true));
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
        let passes_at_home = async |url: &str| check_urls(&[url.to_owned()], true).await.is_ok();
        assert!(passes_at_home("http://10.0.0.1/cat.png").await && !passes_at_home("/home/owner/scan.png").await);
    }
}
