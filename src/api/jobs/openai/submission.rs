//! Turns a request for a model into one for `POST /jobs`, so that it meets the same rules.

use std::sync::Arc;

use ciro_domain::Digest;
use ciro_domain::feature_level::{MARKET, needs};
use ciro_domain::files::{FileKey, URI};
use ciro_domain::models::{ModelPath, TYPE};
use serde::Deserialize;
use serde_json::{Map, Value, json};
use warp::http::{HeaderMap, HeaderValue};

use super::answer::QUEUE_LIMIT;
use super::{OPTIONS, models};
use crate::problem::{Code, Problem};
use crate::request::Request;
use crate::{Api, json_format};

const TIMEOUT_SECS: u64 = 600;
/// The fields that a client may set.
const FIELDS: [&str; 11] = [
    "max_price",
    "max_price_factor",
    "metered",
    "timeout_secs",
    "priority",
    "policy",
    "requirements",
    "tags",
    "name",
    "settlement",
    "client_address",
];

/// The rest of the body is for the model server.
#[derive(Deserialize)]
struct Asked {
    model: String,
    stream: Option<bool>,
}

/// Also returns whether the answer is a stream.
pub(super) async fn of(api: &Api, request: Request, path: ModelPath, key: &str) -> Result<(Request, bool), Problem> {
    let unreadable =
        |error| Problem::new(Code::InvalidField, format!("the body must be a JSON object with a model: {error:.200}"));
    let read = move |body: &[u8]| serde_json::from_slice::<Asked>(body).map_err(|error| unreadable(error.to_string()));
    let Asked { model, stream } = super::submit::parsed(api, request.body.clone(), read).await?;
    if api.client().reach_level(MARKET, api.limits().read_deadline).await? < MARKET {
        return Err(Problem::new(Code::UnavailableField, needs(MARKET)).hint(ciro_submission::RAISE_LEVEL));
    }
    let mut job = Value::Object(options(&request.headers)?);
    let only_trusted = request.caller.needs_trusted_workers(api) || job["requirements"]["workers"]["trusted"] == true;
    if models::is_type(api, &model, only_trusted)? {
        job["type"] = json!(model);
    } else {
        (job["type"], job["model"], job["model_path"]) = (json!(TYPE), json!(model), json!(path.as_str()));
    }
    if request.body.len() <= api.limits().submission_limits.inline_bytes {
        job["payload"] = json!(json_format::base64(&request.body));
    } else {
        job["input"] = store(api, &request).await?;
    }
    let timeout_secs = job["timeout_secs"].as_u64().unwrap_or(0).min(u32::MAX.into());
    let deadline = api.client().real_time().now.after_ms(2 * (timeout_secs + QUEUE_LIMIT.as_secs()) * 1_000);
    (job["deadline"], job["retry"]) = (json!(json_format::time(deadline)), json!({"initial_delay_ms": 0}));

    let mut headers = HeaderMap::new();
    let kept = [
        ("idempotency-key", HeaderValue::from_str(key).ok()),
        ("traceparent", request.headers.get("traceparent").cloned()),
    ];
    for (name, value) in kept.into_iter().filter_map(|(name, value)| Some((name, value?))) {
        headers.insert(name, value);
    }
    Ok((Request { body: job.to_string().into(), headers: Arc::new(headers), ..request }, stream == Some(true)))
}

fn options(headers: &HeaderMap) -> Result<Map<String, Value>, Problem> {
    let given = headers.get(OPTIONS.name).map_or(Ok(Map::new()), |value| serde_json::from_slice(value.as_bytes()));
    let Some(mut options) = given.ok().filter(|options| options.keys().all(|name| FIELDS.contains(&name.as_str())))
    else {
        let detail = format!("{} must be a JSON object with some of these fields: {}", OPTIONS.name, FIELDS.join(", "));
        return Err(Problem::new(Code::InvalidHeader, detail).field(OPTIONS.name));
    };
    options.retain(|_, value| !value.is_null());
    options.entry("timeout_secs").or_insert(TIMEOUT_SECS.into());
    Ok(options)
}

/// Stores a large body as a file of its client.
async fn store(api: &Api, request: &Request) -> Result<Value, Problem> {
    let (body, size) = (request.body.clone(), request.body.len() as u64);
    let sha256 = api.run_blocking(move || Digest::of(&body)).await?;
    let mut upload = api.context.files.upload(FileKey::of(request.caller.source, sha256), size, 0).await?;
    upload.write(&request.body).await?;
    upload.finish().await?;
    Ok(json!({"uri": URI, "sha256": sha256.to_string(), "size": size}))
}
