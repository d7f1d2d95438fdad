//! Tells whether retention has removed jobs that a sum would need.

use serde::Deserialize;

use crate::connection::client::{Call, Client};
use crate::error::Failure;
use crate::terminal::output::say;

/// See `GET /history/coverage`.
#[derive(Default, Deserialize)]
pub(crate) struct Coverage {
    pub on_nodes_since: Option<String>,
    pub uses_history: bool,
    pub complete_since: Option<String>,
}

impl Coverage {
    /// Nodes of version 0.4.0 and older do not tell.
    pub async fn of(client: &Client) -> Result<Self, Failure> {
        match client.call(&Call::get("/history/coverage")).await {
            Err(failure) if failure.has_code("unknown_route") => Ok(Self::default()),
            answer => serde_json::from_value(answer?.body).map_err(|error| Failure::because("read the answer", &error)),
        }
    }
}

pub(crate) fn warn_of_removed_jobs(before: &str) {
    say(&format!(
        "warning: jobs that ended before {before} may have been removed, and are then missing from the sum. \
         `balance statement` has all that a balance has paid"
    ));
}
