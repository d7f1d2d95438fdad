//! The specification as a readable page: plain HTML, generated from the routes.

use std::fmt::Write as _;

use serde_json::Value;

use super::super::problem::Code;
use super::super::request::BodySpec;
use super::super::route::Route;
use super::{codes, fields, tag};
use crate::access::Need;

/// Explains the rights at the ends of the lines.
const RIGHTS: &str = "<p>A cluster can require tokens, in the header <code>Authorization: Bearer …</code>. The end of \
each line names the right that a token then needs. Each of <code>metrics</code>, <code>read</code>, \
<code>operate</code> and <code>admin</code> includes those before it; <code>admin</code> includes all. For \
<code>any</code> every valid token will do, and <code>open</code> needs none.";

const STYLE: &str = "body{font:15px/1.5 system-ui,sans-serif;overflow-wrap:anywhere;max-width:60rem;margin:2rem auto;padding:0 1rem;\
color:#1b1f24;background:#fff}code{font-family:ui-monospace,monospace}a{color:#0969da}pre{white-space:pre-wrap}\
h2{margin-top:2.5rem}\
details{border-bottom:1px solid #d8dee4;padding:.4rem 0}summary{cursor:pointer}\
table{border-collapse:collapse;width:100%}td,th{text-align:left;vertical-align:top;padding:.25rem .8rem .25rem 0}\
.m{display:inline-block;width:4.5rem;font-weight:600}.r{float:right;color:#636c76}:target{background:#fff8c5}\
@media(prefers-color-scheme:dark){body{color:#e6edf3;background:#0d1117}a{color:#6cb6ff}.r{color:#8b949e}\
details{border-color:#30363d}:target{background:#3b2e00}}";

/// Explains the examples.
const EXAMPLES: &str = "<p>In examples, <code>$API</code> is the address of this page without <code>/docs</code>.";

/// `schemas` are the components of the OpenAPI document.
pub fn of(routes: &[Route], version: &str, schemas: &Value) -> String {
    let mut page = format!(
        "<!doctype html><html lang=en><meta charset=utf-8><meta name=viewport \
         content=\"width=device-width\"><title>ciro-coordinator API</title><style>{STYLE}</style><h1>ciro-coordinator \
         API</h1><p>Version {}. Every node serves all routes. The complete description is <a \
         href=openapi.json>openapi.json</a>; the state of this node is on <a href=./>the web UI</a>.",
        escaped(version)
    );
    page.push_str(RIGHTS);
    page.push_str(EXAMPLES);
    let mut last = "";
    for route in routes {
        if tag(route) != last {
            last = tag(route);
            let _ = write!(page, "<h2 id=\"routes-{last}\">{last}</h2>");
        }
        write_route(&mut page, route, schemas);
    }
    page.push_str(
        "<h2 id=problems>Problems</h2><p>Errors are problem documents (RFC 9457); their <code>type</code> links to \
         this table.<table>",
    );
    for code in Code::ALL {
        let _ = write!(
            page,
            "<tr id=\"{name}\"><td>{}<td><code>{name}</code><td>{}. {}",
            code.status(),
            escaped(code.title()),
            escaped(code.hint()),
            name = code.as_str(),
        );
    }
    page.push_str("</table></html>");
    page
}

fn write_route(page: &mut String, route: &Route, schemas: &Value) {
    let _ = write!(
        page,
        "<details><summary><span class=r>{}</span><code><span class=m>{}</span> {}</code> — {}</summary><table>",
        right(route.need),
        route.method,
        route.path,
        escaped(route.summary)
    );
    for param in &route.params {
        let schema = param.schema().to_string();
        let _ = write!(
            page,
            "<tr><td><code>{}</code><td>{}<td><code>{}</code>",
            param.name,
            escaped(param.about),
            escaped(&schema)
        );
    }
    for header in &route.headers {
        let _ = write!(
            page,
            "<tr><td><code>{}</code> header<td>{}<td><code>{}</code>",
            header.name,
            escaped(header.about),
            escaped(header.pattern)
        );
    }
    if let Some(body) = &route.body {
        write_body(page, route, body, schemas);
    }
    for answer in &route.answers {
        let _ = write!(page, "<tr><td>{}<td>{}<td>", answer.status, escaped(answer.about));
        for (media, schema) in &answer.content {
            let _ = write!(page, "{media} <code>{}</code> ", escaped(&schema.to_string()));
        }
    }
    for code in codes(route) {
        let name = code.as_str();
        let title = escaped(code.title());
        let _ = write!(page, "<tr><td>{}<td>{title}<td><a href=\"#{name}\"><code>{name}</code></a>", code.status());
    }
    page.push_str("</table></details>");
}

/// Writes the fields of a body, and a command that sends an example.
fn write_body(page: &mut String, route: &Route, body: &BodySpec, schemas: &Value) {
    let _ = write!(page, "<tr><td>body<td>{}, at most {} bytes<td>", body.media.join(" or "), body.limit);
    for schema in &body.schemas {
        let fields = fields::of(schema, schemas);
        if fields.is_empty() {
            let _ = write!(page, "<code>{}</code> ", escaped(&schema.to_string()));
        }
        for field in fields {
            let (path, about, values) = (field.path, escaped(&field.about), escaped(&field.values));
            let _ = write!(page, "<tr><td><code>{path}</code> in the body<td>{about}<td>{values}");
        }
        if let Some(example) = fields::example(schema, schemas) {
            let (method, path, body) = (&route.method, route.path, escaped(&example.to_string()));
            let _ = write!(
                page,
                "<tr><td>example<td colspan=2><code>curl -X {method} $API{path} -H 'content-type: application/json' -d \
                 '{body}'</code>"
            );
        }
    }
}

fn right(need: Need) -> &'static str {
    match need {
        Need::AlwaysAdmin => "admin, also while no token is required",
        _ => need.as_str(),
    }
}

fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}
