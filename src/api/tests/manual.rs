//! Writes the pages of the manual that list routes, errors and alarms, and tests that they are up to date.

mod alarms;
mod errors;
mod routes;

use serde_json::{Value, json};

use crate::Limits;

/// The schemas of all bodies, by name.
fn schemas() -> Value {
    let components = crate::routes(&Limits::default()).into_iter().flat_map(|route| route.components);
    Value::Object(components.map(|(name, schema)| (name, json!(schema))).collect())
}
