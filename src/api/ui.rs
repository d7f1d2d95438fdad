//! Serves the web UI, whose files in `ui/` are part of the program. They are plain modules without a build step.
//!
//! The page's policy allows only these files, no markup from strings, and connections only to members. So text of
//! clients and workers can not run, nor can the token leave the cluster.

use std::io::Write as _;
use std::sync::OnceLock;

use ciro_domain::Digest;
use flate2::Compression;
use flate2::write::GzEncoder;
use serde_json::json;
use warp::http::{HeaderValue, StatusCode, header};
use warp::reply::Response;

use super::access::{Need, origins};
use super::cluster::member_views;
use super::problem::{Code, Problem};
use super::request::Request;
use super::route::Route;
use super::{Api, respond};

const HTML: &str = "text/html; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";
const STYLE: &str = "text/css; charset=utf-8";
const IMAGE: &str = "image/svg+xml";

struct File {
    name: &'static str,
    text: &'static str,
    /// The ETag and the text in gzip, made at first use.
    prepared: OnceLock<(String, Vec<u8>)>,
}

macro_rules! files {
    ($($name:literal)*) => {
        [$(File { name: $name, text: include_str!(concat!("ui/", $name)), prepared: OnceLock::new() }),*]
    };
}

static FILES: [File; 40] = files!(
    "access.js" "amounts.js"
    "api.js" "app.js" "chart.js" "cluster.js" "connections.js" "dom.js" "format.js" "history.js" "icon.svg"
    "job.js" "job-check.js" "job-log.js" "job-market.js" "jobs.js" "overview.js" "parts.js" "style.css" "submit.js"
    "utilization.js" "wallet.js" "worker.js" "workers.js"
    "archive.js" "batch.js" "job-output.js" "pipeline.js" "progress.js" "search.js" "statement.js" "submission.js"
    "function-files.js" "job-files.js" "run.js" "shares.js" "terminal.js" "worker-failures.js"
    "commands.js" "sweep.js"
);

pub fn routes() -> Vec<Route> {
    let text = |media: &[&'static str]| media.iter().map(|media| (*media, json!({"type": "string"}))).collect();
    vec![
        Route::get(Need::Open, "/", "The web UI", page).answers_raw(200, "The page", text(&[HTML])),
        Route::get(Need::Open, "/ui/{file}", "A file of the web UI", file)
            .answers_raw(200, "The file", text(&[SCRIPT, STYLE, IMAGE]))
            .answers_raw(304, "The browser's copy is current", vec![])
            .problems(&[Code::UnknownRoute]),
    ]
}

async fn page(api: Api, _: Request) -> Result<Response, Problem> {
    member_views::refresh(&api.context).await;
    let members = Vec::from_iter(origins::of_members(&api.context)).join(" ");
    let policy = format!(
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' blob:; connect-src 'self' {members}; \
         base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'"
    );
    let mut response = respond::text(HTML, include_str!("ui/index.html"));
    let policy = HeaderValue::from_str(&policy).unwrap_or(HeaderValue::from_static("default-src 'none'"));
    response.headers_mut().insert(header::CONTENT_SECURITY_POLICY, policy);
    Ok(response)
}

async fn file(_: Api, request: Request) -> Result<Response, Problem> {
    let unknown = || Problem::new(Code::UnknownRoute, "the web UI has no such file");
    let File { name, text, prepared } =
        FILES.iter().find(|file| file.name == request.path("file")).ok_or_else(unknown)?;
    let (etag, packed) = prepared.get_or_init(|| (format!("W/\"{}\"", Digest::of(text.as_bytes())), gzip(text)));
    let asked = |name| request.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let media =
        [(".css", STYLE), (".svg", IMAGE)].into_iter().find(|(end, _)| name.ends_with(end)).map_or(SCRIPT, |it| it.1);
    let mut response = respond::text(media, *text);
    if asked(header::IF_NONE_MATCH) == etag {
        response = respond::empty();
        *response.status_mut() = StatusCode::NOT_MODIFIED;
    } else if asked(header::ACCEPT_ENCODING).contains("gzip") && !packed.is_empty() {
        response = respond::text(media, packed.clone());
        response.headers_mut().insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    }
    let headers = response.headers_mut();
    headers.extend(HeaderValue::from_str(etag).map(|etag| (header::ETAG, etag)));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    headers.insert(header::VARY, HeaderValue::from_static("accept-encoding"));
    Ok(response)
}

/// Empty if that fails.
fn gzip(text: &str) -> Vec<u8> {
    let mut encoder = GzEncoder::new(vec![], Compression::fast());
    encoder.write_all(text.as_bytes()).and_then(|()| encoder.finish()).unwrap_or_default()
}
