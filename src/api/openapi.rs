//! The API's specification (`/openapi.json`) and a readable page of it.
//!
//! The OpenAPI document is generated once, from the routes that the router serves.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ciro_base::clock;
use serde_json::{Value, json};
use warp::reply::Response;

use self::page::{HTML, Page};
use super::problem::{self, Code, Problem};
use super::request::{BodySpec, Request};
use super::route::{Answer, Route};
use super::{Api, Limits, json_format, respond};
use crate::access::Need;

pub mod fields;
mod html;
mod page;
mod security;

/// The address of the API, relative to that of the document, so that it is also right below a proxy's path. Without a
/// slash at the end, because some clients append the path of a route as it is.
const SERVER: &str = ".";

/// The id of a token: 8 bytes in base 58.
const TOKEN_ID: &str = "^[1-9A-HJ-NP-Za-km-z]{8,11}$";

pub fn routes() -> Vec<Route> {
    let page = || vec![(HTML, json!({"type": "string"}))];
    vec![
        Route::get(Need::Open, "/openapi.json", "This API description, as OpenAPI 3.1", document).answers_raw(
            200,
            "The OpenAPI document",
            vec![("application/json", json!({"type": "object"}))],
        ),
        Route::get(Need::Open, "/docs", "This API description, as an HTML page", docs).answers_raw(
            200,
            "The page",
            page(),
        ),
    ]
}

/// The specification and the pages, generated once.
pub struct Contract {
    json: Bytes,
    docs: Page,
}

impl Contract {
    pub fn of(routes: &[Route], version: &str, limits: &Limits) -> Self {
        let document = document_of(routes, version, limits);
        Self {
            json: document.to_string().into(),
            docs: Page::new(html::of(routes, version, &document["components"]["schemas"])),
        }
    }
}

async fn document(api: Api, _request: Request) -> Result<Response, Problem> {
    Ok(respond::text("application/json", api.contract.json.clone()))
}

async fn docs(api: Api, _request: Request) -> Result<Response, Problem> {
    Ok(api.contract.docs.response())
}

/// The complete OpenAPI document.
pub fn document_of(routes: &[Route], version: &str, limits: &Limits) -> Value {
    let mut paths: BTreeMap<&str, BTreeMap<String, Value>> = BTreeMap::new();
    let mut schemas = BTreeMap::new();
    let mut problem = Route::get(Need::Open, "/", "", |_, _| async { Err(Problem::new(Code::Internal, "")) });
    problem.component::<problem::Body>();
    for route in routes.iter().chain([&problem]) {
        for (name, schema) in &route.components {
            schemas.insert(name.clone(), json!(schema));
        }
    }
    narrow(&mut schemas, limits);
    for route in routes {
        let method = route.method.as_str().to_ascii_lowercase();
        paths.entry(route.path).or_default().insert(method, operation(route));
    }
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "ciro-coordinator",
            "version": version,
            "license": {"name": "MIT", "identifier": "MIT"},
            "description": "Every node serves all routes. Errors are problem documents (RFC 9457). A request can have \
                            an X-Request-Id of at most 128 visible ASCII characters; every response returns it. A \
                            request can have the X-Ciro-Session of an earlier response; the answer then is at least as \
                            new as that response. A write is not begun after the time in its X-Ciro-Deadline.",
        },
        "servers": [{"url": SERVER}],
        "paths": paths,
        "components": {"schemas": schemas, "headers": headers(), "securitySchemes": security::schemes()},
    })
}

/// Adds limits that are only known at run time: the configured size of an inline input, and the current year, because a
/// deadline in an earlier year has always passed.
fn narrow(schemas: &mut BTreeMap<String, Value>, limits: &Limits) {
    let Some(submission) = schemas.get_mut("Submission") else { return };
    submission["properties"]["payload"]["maxLength"] = json!(limits.submission_limits.inline_bytes.div_ceil(3) * 4);
    if limits.submission_limits.settlement.is_none() {
        let about = "Settlement is disabled on this node: only none is accepted.";
        submission["properties"]["settlement"] = json!({"description": about, "enum": ["none", null]});
    }
    if limits.submission_limits.callbacks.is_none() {
        let about = "Callbacks are disabled on this node: only null is accepted.";
        submission["properties"]["callback_url"] = json!({"description": about, "type": "null"});
    }
    let year = json_format::time(clock::now())[..4].parse().unwrap_or(2_000);
    submission["properties"]["deadline"]["pattern"] = json!(years_from(year));
}

/// A pattern for times in `year` (four digits) or later.
fn years_from(year: u16) -> String {
    let digits = format!("{year:04}");
    let mut choices = vec![digits.clone()];
    for (place, digit) in digits.char_indices().filter(|(_, digit)| *digit < '9') {
        let next = char::from(digit as u8 + 1);
        choices.push(format!("{}[{next}-9][0-9]{{{}}}", &digits[..place], 3 - place));
    }
    format!("^({})-", choices.join("|"))
}

/// Headers of every response.
fn headers() -> Value {
    let text = |about: &str| json!({"description": about, "required": true, "schema": {"type": "string"}});
    json!({
        "X-Ciro-Node": text("The node that answered."),
        "X-Ciro-Role": text("Role of that node: leader, follower, candidate or learner."),
        "X-Ciro-Term": text("Raft term of that node."),
        "X-Ciro-Leader": text("The leader that the node knows; empty if it knows none."),
        "X-Ciro-Applied-Index": text("The answer includes all log entries up to this index. After a write, this \
                                      includes the write."),
        "X-Ciro-Staleness-Ms": text("Milliseconds since the node last had everything that a leader reported as \
                                     committed; empty if it never had."),
        "X-Ciro-Session": text("Session token: the newest state that the client has seen. Send it with the next \
                                request to any node, so that no answer is older."),
        "X-Request-Id": text("Id of the request. The nodes' logs contain it."),
    })
}

fn header_references() -> Value {
    let names: Vec<String> = headers().as_object().into_iter().flatten().map(|(name, _)| name.clone()).collect();
    names.into_iter().map(|name| (name.clone(), json!({"$ref": format!("#/components/headers/{name}")}))).collect()
}

fn operation(route: &Route) -> Value {
    let mut operation = json!({
        "operationId": operation_id(route),
        "tags": [tag(route)],
        "summary": route.summary,
        "security": security::requirement(route.need),
        "x-ciro-right": route.need.as_str(),
        "parameters": parameters(route),
        "responses": responses(route),
    });
    if let Some(body) = &route.body {
        operation["requestBody"] = request_body(body);
    }
    operation
}

fn operation_id(route: &Route) -> String {
    let words = route.path.split(['/', '-', '.']).filter(|word| !word.is_empty());
    let words: Vec<_> = words.map(|word| word.trim_matches(['{', '}'])).collect();
    let name = if words.is_empty() { "dashboard".to_owned() } else { words.join("_") };
    format!("{}_{name}", route.method.as_str().to_ascii_lowercase())
}

/// The first segment of the path.
pub fn tag(route: &Route) -> &'static str {
    match route.path.split('/').nth(1) {
        None | Some("" | "openapi.json" | "docs" | "ui") => "node",
        Some("status" | "health" | "metrics" | "events") => "node",
        Some("access" | "tokens" | "audit" | "admission" | "trust") => "access",
        Some(segment) => segment,
    }
}

fn parameters(route: &Route) -> Value {
    let path = route
        .path
        .split('/')
        .filter_map(|segment| segment.strip_prefix('{')?.strip_suffix('}'))
        .map(|name| json!({"name": name, "in": "path", "required": true, "schema": path_schema(route)}));
    let query = route
        .params
        .iter()
        .map(|param| json!({"name": param.name, "in": "query", "description": param.about, "schema": param.schema()}));
    let headers = route.headers.iter().map(|header| {
        let schema = json!({"type": "string", "pattern": header.pattern});
        json!({"name": header.name, "in": "header", "description": header.about, "schema": schema})
    });
    path.chain(query).chain(headers).collect()
}

fn path_schema(route: &Route) -> Value {
    match tag(route) {
        "jobs" => json!({"type": "string", "format": "uuid"}),
        "access" if route.path.starts_with("/tokens/") => json!({"type": "string", "pattern": TOKEN_ID}),
        "workers" | "cluster" | "access" => json!({"type": "string", "pattern": super::request::params::PEER_ID}),
        "blockchain" if route.path.starts_with("/blockchain/jobs/") => json!({"type": "string", "format": "uuid"}),
        "kafka" | "blockchain" => json!({"type": "string", "pattern": "^[1-9][0-9]{0,18}$"}),
        _ => json!({"type": "string", "minLength": 1}),
    }
}

fn request_body(body: &BodySpec) -> Value {
    let content: serde_json::Map<_, _> = body
        .media
        .iter()
        .zip(&body.schemas)
        .map(|(media, schema)| ((*media).to_owned(), json!({"schema": schema})))
        .collect();
    json!({"required": body.required, "description": format!("At most {} bytes.", body.limit), "content": content})
}

fn responses(route: &Route) -> Value {
    let mut responses = serde_json::Map::new();
    for answer in &route.answers {
        responses.insert(answer.status.to_string(), response(answer));
    }
    let mut by_status: BTreeMap<u16, BTreeSet<Code>> = BTreeMap::new();
    for code in codes(route) {
        by_status.entry(code.status()).or_default().insert(code);
    }
    for (status, codes) in by_status {
        let about: Vec<_> = codes.iter().map(|code| format!("`{}`: {}.", code.as_str(), code.title())).collect();
        let problem = json!({"schema": {"$ref": "#/components/schemas/Problem"}});
        let mut headers = header_references();
        if matches!(status, 429 | 503) {
            let schema = json!({"type": "integer", "minimum": 0});
            headers["Retry-After"] = json!({"description": "Seconds.", "schema": schema});
        }
        if status == 401 {
            headers["WWW-Authenticate"] = json!({"description": "Bearer.", "schema": {"type": "string"}});
        }
        let entry = json!({
            "description": about.join(" "),
            "headers": headers,
            "content": {"application/problem+json": problem},
        });
        // If a status is also a regular answer (503 of `/health`), the description of that answer is kept.
        responses.entry(status.to_string()).or_insert(entry);
    }
    Value::Object(responses)
}

fn response(answer: &Answer) -> Value {
    let mut headers = header_references();
    if answer.location {
        let schema = json!({"type": "string", "format": "uri-reference"});
        headers["Location"] =
            json!({"description": "Path of the created resource.", "required": true, "schema": schema});
    }
    let content: serde_json::Map<_, _> =
        answer.content.iter().map(|(media, schema)| ((*media).to_owned(), json!({"schema": schema}))).collect();
    let mut response = json!({"description": answer.about, "headers": headers});
    if !content.is_empty() {
        response["content"] = Value::Object(content);
    }
    response
}

/// Every problem that the route may return.
pub fn codes(route: &Route) -> BTreeSet<Code> {
    let mut codes: BTreeSet<_> = route.problems.iter().copied().chain(security::codes(route.need)).collect();
    if !route.is_served_below_floor() {
        codes.extend([Code::NotReady, Code::NoLeader, Code::NotCaughtUp]);
    }
    codes.extend([Code::UnknownParameter, Code::Internal, Code::InvalidHeader, Code::ForeignSession]);
    if route.session {
        codes.extend([Code::NotCaughtUp, Code::IndexAhead]);
    }
    if !route.params.is_empty() {
        codes.insert(Code::InvalidParameter);
    }
    if route.path.contains('{') {
        codes.insert(Code::InvalidId);
    }
    if route.body.is_some() {
        codes.extend([Code::InvalidJson, Code::UnreadableBody, Code::BodyTimeout, Code::BodyTooLarge]);
        codes.extend([Code::UnsupportedMediaType, Code::InvalidField, Code::MissingField, Code::UnknownField]);
        codes.extend([Code::UnavailableField, Code::Overloaded]);
    } else if route.method != warp::http::Method::GET {
        codes.extend([Code::UnexpectedBody, Code::UnreadableBody, Code::BodyTimeout]);
    }
    if route.method != warp::http::Method::GET {
        codes.extend([Code::CrossOrigin, Code::RequestExpired]);
    }
    if codes.contains(&Code::NoLeader) {
        codes.extend([Code::Stopping, Code::Unavailable]);
    }
    codes
}

#[cfg(test)]
mod tests {
    use super::*;

    fn document() -> Value {
        document_of(&crate::routes(&Limits::default()), "1.2.3", &Limits::default())
    }

    fn references(value: &Value, found: &mut BTreeSet<String>) {
        match value {
            Value::Object(map) => {
                found.extend(map.get("$ref").and_then(Value::as_str).map(str::to_owned));
                map.values().for_each(|value| references(value, found));
            }
            Value::Array(items) => items.iter().for_each(|value| references(value, found)),
            _ => {}
        }
    }

    #[test]
    fn earlier_years_do_not_match() {
        assert_eq!(years_from(2026), "^(2026|[3-9][0-9]{3}|2[1-9][0-9]{2}|20[3-9][0-9]{1}|202[7-9][0-9]{0})-");
        assert_eq!(years_from(9999), "^(9999)-");
    }

    #[test]
    fn the_server_is_where_the_document_is() {
        let document = document();
        let server = document["servers"][0]["url"].as_str().unwrap();
        for address in ["http://127.0.0.1:8080/", "https://example.com/below/a/path/"] {
            let address = reqwest::Url::parse(address).unwrap();
            let found = address.join("openapi.json").and_then(|document| document.join(server)).unwrap();
            assert_eq!(found, address);
        }
    }

    #[test]
    fn the_page_shows_the_fields_of_a_job_and_an_example_that_is_valid() {
        let document = document();
        let schemas = &document["components"]["schemas"];
        let page = html::of(&crate::routes(&Limits::default()), "1.2.3", schemas);
        for field in ["timeout_secs", "requirements.min_ram_gb", "retry.max_attempts"] {
            assert!(page.contains(&format!("<code>{field}</code> in the body")), "{field}");
        }
        let example = schemas["Submission"]["example"].to_string();
        let command = format!("$API/jobs -H 'content-type: application/json' -d '{}'", example.replace('"', "&quot;"));
        assert!(page.contains(&command), "{command}");
        let job = ciro_submission::Submission::from_json(example.as_bytes()).unwrap();
        assert!(job.check(100).is_ok());
    }

    #[test]
    fn every_schema_reference_resolves() {
        let document = document();
        let mut found = BTreeSet::new();
        references(&document, &mut found);
        assert!(found.len() > 30, "{found:?}");
        for reference in found {
            let pointer = reference.strip_prefix('#').expect("local");
            assert!(document.pointer(pointer).is_some(), "{reference}");
        }
    }

    #[test]
    fn schemas_with_the_same_name_are_equal() {
        let mut seen: BTreeMap<String, Value> = BTreeMap::new();
        for route in crate::routes(&Limits::default()) {
            for (name, schema) in route.components {
                let schema = json!(schema);
                if let Some(other) = seen.insert(name.clone(), schema.clone()) {
                    assert_eq!(other, schema, "{name}");
                }
            }
        }
    }

    /// Generated clients may leave these fields out.
    #[test]
    fn fields_with_a_default_are_not_required() {
        let document = document();
        let schemas = &document["components"]["schemas"];
        assert_eq!(schemas["Submission"]["properties"]["priority"]["default"], 5);
        for (name, schema) in schemas.as_object().unwrap() {
            for field in schema["required"].as_array().into_iter().flatten().filter_map(Value::as_str) {
                assert!(schema["properties"][field]["default"].is_null(), "{name}.{field}");
            }
        }
    }

    #[test]
    fn operations_are_complete() {
        let document = document();
        let mut ids = BTreeSet::new();
        for (path, item) in document["paths"].as_object().unwrap() {
            for (method, operation) in item.as_object().unwrap() {
                assert!(ids.insert(operation["operationId"].to_string()), "{method} {path}");
                let named = path.matches('{').count();
                let parameters = operation["parameters"].as_array().unwrap();
                assert_eq!(parameters.iter().filter(|parameter| parameter["in"] == "path").count(), named, "{path}");
                for (status, response) in operation["responses"].as_object().unwrap() {
                    assert!(status.parse::<u16>().is_ok());
                    assert!(response["headers"]["X-Ciro-Node"].is_object(), "{method} {path} {status}");
                }
            }
        }
    }

    #[test]
    fn the_promised_routes_exist() {
        let document = document();
        let routes = "GET /health,GET /health/live,GET /health/ready,GET /status,GET /metrics,GET /metrics/history,\
            POST /jobs,POST /jobs/batch,GET /jobs,GET /jobs/{id},DELETE /jobs/{id},GET /jobs/{id}/status,\
            GET /jobs/{id}/result,GET /jobs/{id}/events,GET /jobs/{id}/explain,POST /workers,GET /workers,\
            GET /workers/{id},DELETE /workers/{id},POST /workers/{id}/drain,POST /workers/{id}/resume,\
            GET /workers/{id}/health,GET /network/stats,GET /network/peers,GET /network/health,\
            GET /blockchain/status,GET /blockchain/transactions,GET /blockchain/metrics,GET /kafka/status,\
            GET /kafka/stats,GET /kafka/dead-letter-queue,POST /kafka/dead-letter-queue/{id}/replay,\
            DELETE /kafka/dead-letter-queue/{id},GET /kafka/dead-letter-queue/{id},POST /kafka/intake/seek,\
            POST /kafka/intake/reset,DELETE /kafka/cursor,GET /cluster,POST /cluster/members,\
            DELETE /cluster/members/{node_id},POST /cluster/transfer-leadership,GET /cluster/backup,GET /events,\
            GET /openapi.json,GET /docs,GET /";
        for route in routes.split(',') {
            let (method, path) = route.trim().split_once(' ').unwrap();
            let operation = &document["paths"][path][method.to_ascii_lowercase()];
            assert!(operation.is_object(), "{route}");
        }
    }
}
