//! Adds the names of the workers that an explanation mentions. People know a machine by its name, not by its id.

use std::collections::BTreeSet;

use ciro_domain::{State, WorkerId};
use serde_json::Value;

/// Only the sentence of a waiting job is changed.
pub fn add(state: &State, explanation: &mut Value) {
    let mut detail = explanation["detail"].as_str().unwrap_or_default().to_owned();
    let mut ids: BTreeSet<WorkerId> = detail.split([' ', ',', ';']).filter_map(|word| word.parse().ok()).collect();
    collect_ids(explanation, &mut ids);
    let mut names = serde_json::Map::new();
    for (id, name) in ids.into_iter().filter_map(|id| Some((id, state.worker(id)?.capabilities.name()?))) {
        detail = detail.replace(&id.to_string(), name);
        names.insert(id.to_string(), name.into());
    }
    if explanation["state"] == "pending" {
        explanation["detail"] = detail.into();
    }
    explanation["worker_names"] = names.into();
}

fn collect_ids(value: &Value, ids: &mut BTreeSet<WorkerId>) {
    ids.extend(value["worker_id"].as_str().and_then(|id| id.parse::<WorkerId>().ok()));
    match value {
        Value::Array(items) => items.iter().for_each(|item| collect_ids(item, ids)),
        Value::Object(fields) => fields.values().for_each(|field| collect_ids(field, ids)),
        _ => {}
    }
}
