//! Turns a request for a model into one for `POST /jobs`, so that it meets the same rules.

use std::sync::Arc;
use std::time::Duration;

use ciro_base::model::request::Demand;
use ciro_domain::Digest;
use ciro_domain::files::{FileKey, URI};
use ciro_domain::jobs::models::{ModelPath, QUEUE_SECS, TYPE};
use serde::Deserialize;
use serde_json::{Value, json};
use warp::http::{HeaderMap, HeaderValue};

use super::models;
use super::wishes::{Options, Patience, Wishes};
use crate::problem::{Code, Problem};
use crate::request::Request;
use crate::{Api, json_format};

/// The rest of the body is for the model server.
#[derive(Deserialize)]
struct Asked {
    model: String,
    stream: Option<bool>,
}

pub(super) async fn of(api: &Api, request: Request, path: ModelPath, key: &str) -> Result<(Request, Wishes), Problem> {
    let (asked, demand) = super::submit::parsed(api, request.body.clone(), move |body| read(body, path)).await?;
    let Options { job, queue_secs, first_token_secs } = Options::of(&request.headers)?;
    let (mut job, queue_secs) = (Value::Object(job), queue_secs.unwrap_or(QUEUE_SECS));
    let only_trusted = request.caller.needs_trusted_workers(api) || job["requirements"]["workers"]["trusted"] == true;
    let is_type = models::is_type(api, &asked.model, path, only_trusted)?;
    if is_type {
        job["type"] = json!(asked.model);
    } else {
        (job["type"], job["model"], job["model_path"]) = (json!(TYPE), json!(asked.model), json!(path.as_str()));
        let limits = demand.limits(path);
        job["model_limits"] =
            json!({"input_tokens": limits.input, "output_tokens": limits.output, "queue_secs": queue_secs});
    }
    if request.body.len() <= api.limits().submission_limits.inline_bytes {
        job["payload"] = json!(json_format::base64(&request.body));
    } else {
        job["input"] = store(api, &request).await?;
    }
    let timeout_secs = job["timeout_secs"].as_u64().unwrap_or(0).min(u32::MAX.into());
    let deadline = api.client().real_time().now.after_ms(2 * (timeout_secs + u64::from(queue_secs)) * 1_000);
    (job["deadline"], job["retry"]) = (json!(json_format::time(deadline)), json!({"initial_delay_ms": 0}));

    let is_stream = asked.stream == Some(true);
    let own = first_token_secs.map(|secs| Patience { time: Duration::from_secs(secs.into()), is_default: false });
    let first_token = own.or((is_stream && !is_type).then_some(Patience::DEFAULT));
    let queue = Duration::from_secs(queue_secs.into());
    let wishes = Wishes { path, is_stream, wants_usage: demand.wants_usage, queue, first_token };
    let headers = Arc::new(headers_of_job(&request.headers, key));
    Ok((Request { body: job.to_string().into(), headers, ..request }, wishes))
}

fn read(body: &[u8], path: ModelPath) -> Result<(Asked, Demand), Problem> {
    let unreadable = |why: &str| {
        Problem::new(Code::InvalidField, format!("the body must be a JSON object with a model: {why:.200}"))
    };
    let asked = serde_json::from_slice(body).map_err(|error| unreadable(&error.to_string()))?;
    let demand = Demand::of(body).ok_or_else(|| unreadable("it is nested too deeply, or has an invalid value"))?;
    if let Some(key) = demand.stored_state.filter(|_| path == ModelPath::Responses) {
        let detail = format!(
            "{key} needs stored state, which workers do not share: send the whole conversation in input, with store: false"
        );
        return Err(Problem::new(Code::ModelRefused, detail).field(key));
    }
    Ok((asked, demand))
}

fn headers_of_job(given: &HeaderMap, key: &str) -> HeaderMap {
    let mut headers = HeaderMap::new();
    let kept =
        [("idempotency-key", HeaderValue::from_str(key).ok()), ("traceparent", given.get("traceparent").cloned())];
    for (name, value) in kept.into_iter().filter_map(|(name, value)| Some((name, value?))) {
        headers.insert(name, value);
    }
    headers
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
