//! Writes `docs/reference/routes.md` from the declarations of the routes.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use ciro_base::testing::{cell, hold, made_by};
use serde_json::Value;

use super::schemas;
use crate::access::Need;
use crate::openapi::fields;
use crate::request::params::{Kind, Param};
use crate::route::Route;
use crate::{Limits, consistency};

const INTRODUCTION: &str = "\
Each route names the [right](http.md#tokens-and-rights) that it needs. Query parameters begin with `?`, and
plain names are fields of the body. `/openapi.json` of a node also describes the answers. See also the
[rules for all routes](http.md) and the [errors](errors.md).
";

/// The sections of the page, and the first segments of the paths in each.
const SECTIONS: [(&str, &[&str]); 10] = [
    ("Jobs", &["jobs", "job-types", "batches", "callbacks"]),
    ("Models", &["v1"]),
    ("Files", &["files"]),
    ("Workers", &["workers", "shares", "trust"]),
    (
        "Node and cluster",
        &["status", "health", "metrics", "events", "network", "cluster", "openapi.json", "docs", "", "ui"],
    ),
    ("Access", &["access", "tokens", "audit", "invitations", "admission"]),
    ("Money", &["balance", "balances", "payouts"]),
    ("Kafka", &["kafka"]),
    ("History", &["history"]),
    ("Settlement", &["blockchain"]),
];

/// A parameter, a header, a field of a body or a status.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Item {
    name: String,
    about: String,
}

/// The first route that has each item.
type Described = BTreeMap<Item, String>;

#[test]
fn the_manual_describes_every_route() {
    let mut routes = crate::routes(&Limits::default());
    routes.sort_by_key(|route| route.path);
    let schemas = schemas();
    let mut described = Described::new();
    let mut page = format!("# Routes\n\n{}\n{INTRODUCTION}", made_by("routes"));
    for (title, _) in SECTIONS {
        write!(page, "\n## {title}\n").unwrap();
        for route in routes.iter().filter(|route| section_of(route) == title) {
            page += &describe(route, &schemas, &mut described);
        }
    }
    hold("docs/reference/routes.md", &page);
}

fn section_of(route: &Route) -> &'static str {
    let first = route.path.split('/').nth(1).unwrap();
    let section = SECTIONS.iter().find(|(_, segments)| segments.contains(&first));
    section.unwrap_or_else(|| panic!("{} belongs to no section", route.path)).0
}

/// Items that an earlier route has too are only named, if they are more than two, and without their inner fields.
fn describe(route: &Route, schemas: &Value, described: &mut Described) -> String {
    let name = format!("{} {}", route.method, route.path);
    let right = match route.need {
        Need::AlwaysAdmin => "admin, also while no token is required",
        need => need.as_str(),
    };
    let mut lines = Vec::new();
    let mut repeated = BTreeMap::<String, Vec<Item>>::new();
    for item in items(route, schemas) {
        let first = described.entry(item.clone()).or_insert_with(|| name.clone());
        if *first == name {
            lines.push(line(&item));
        } else {
            repeated.entry(first.clone()).or_default().push(item);
        }
    }
    for (first, items) in repeated {
        if items.len() > 2 {
            let names: Vec<&str> =
                items.iter().map(|item| item.name.as_str()).filter(|name| !name.contains('.')).collect();
            lines.push(format!("* {}: as for `{first}`.\n", names.join(", ")));
        } else {
            lines.extend(items.iter().map(line));
        }
    }
    let gap = if lines.is_empty() { "" } else { "\n" };
    format!("\n### `{name}`\n\n{}. Right: {right}.\n{gap}{}", route.summary, lines.concat())
}

fn line(item: &Item) -> String {
    let about = cell(&item.about);
    if about.is_empty() { format!("* {}\n", item.name) } else { format!("* {}: {about}\n", item.name) }
}

fn items(route: &Route, schemas: &Value) -> Vec<Item> {
    let mut items = Vec::new();
    // `http.md` describes the parameters that all reads have.
    let common = consistency::params().map(|param| param.name);
    for param in route.params.iter().filter(|param| !common.contains(&param.name)) {
        items.push(Item { name: format!("`?{}`", param.name), about: with_values(param.about, &values(param)) });
    }
    for header in &route.headers {
        items.push(Item { name: format!("header `{}`", header.name), about: header.about.to_owned() });
    }
    let bodies = route.body.iter().flat_map(|body| &body.schemas);
    let mut body: Vec<_> = bodies.flat_map(|schema| fields::of(schema, schemas)).collect();
    body.sort_by(|one, other| one.path.cmp(&other.path));
    body.dedup();
    for field in body {
        items.push(Item { name: format!("`{}`", field.path), about: with_values(&field.about, &field.values) });
    }
    // A single answer only repeats the summary.
    if route.answers.len() > 1 {
        for answer in &route.answers {
            items.push(Item { name: format!("status {}", answer.status), about: format!("{}.", answer.about) });
        }
    }
    items
}

fn values(param: &Param) -> String {
    match &param.kind {
        Kind::Choice(values) | Kind::Choices(values) => values.join(", "),
        Kind::Integer { min, max } if *max < u64::from(u32::MAX) => format!("{min} to {max}"),
        _ => String::new(),
    }
}

fn with_values(about: &str, values: &str) -> String {
    if values.is_empty() { about.to_owned() } else { format!("{about} ({values})") }
}
