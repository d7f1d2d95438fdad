//! Tells whether retention has removed jobs that a sum would need.

use ciro_bodies::batches::Coverage;

use crate::connection::client::{Call, Client};
use crate::error::Failure;
use crate::terminal::output::say;

pub(crate) async fn fetch(client: &Client) -> Result<Coverage, Failure> {
    Ok(client.read(&Call::get("/history/coverage")).await?.body)
}

pub(crate) fn warn_of_removed_jobs(before: &str) {
    say(&format!(
        "warning: jobs that ended before {before} may have been removed, and are then missing from the sum. \
         `balance statement` has all that a balance has paid"
    ));
}
