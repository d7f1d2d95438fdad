//! Lists all jobs of a tag or a client, however many they are.

use std::collections::BTreeSet;

use ciro_domain::basics::plural::counted;
use serde_json::Value;

use crate::Remote;
use crate::connection::client::{Client, fresh};
use crate::connection::pages::pages_from;
use crate::error::Failure;
use crate::money::bill;
use crate::terminal::output;

/// Jobs that are listed before those fields are dropped that no table shows.
const PAGE: usize = 1_000;

/// The columns of a list of jobs.
pub(crate) const COLUMNS: &[(&str, &str)] = &[
    ("id", "id"),
    ("type", "type"),
    ("state", "state"),
    ("priority", "priority"),
    ("attempt", "attempt"),
    ("worker", "worker_id"),
    ("price", "price"),
    ("submitted", "submitted_at"),
    ("finished", "finished_at"),
];

/// The name and the value of the filter that selects a group of jobs.
pub(crate) type Group<'a> = (&'static str, &'a str);

/// The fields that are kept of each job.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fields {
    All,
    /// Those that tables and commands use.
    Used,
}

impl Fields {
    pub fn of(remote: &Remote) -> Self {
        if remote.json { Self::All } else { Self::Used }
    }
}

/// The jobs of a group that pass one more filter, in the order of their submission.
pub(crate) async fn filtered(
    client: &Client,
    group: Group<'_>,
    filter: (&str, &str),
    fields: Fields,
) -> Result<Vec<Value>, Failure> {
    let (call, bar) =
        (fresh("/jobs").query(group.0, group.1).query(filter.0, filter.1), output::progress(0, "listing"));
    let (mut jobs, mut cursor) = (Vec::new(), None);
    loop {
        let page = pages_from(client, &call, "jobs", PAGE, cursor).await?;
        jobs.extend(page.items.into_iter().map(|job| if fields == Fields::All { job } else { summary(job) }));
        bar.set_message(format!("listing: {}", counted(jobs.len(), "job")));
        cursor = page.next_cursor;
        if cursor.is_none() {
            bar.finish_and_clear();
            jobs.sort_by_key(|job| job["submitted_index"].as_u64());
            return Ok(jobs);
        }
    }
}

fn summary(mut job: Value) -> Value {
    let others = ["name", "error", "submitted_index", "output_stored", "paid_for_ms", "client", "source", "replaced"];
    let of_batches = ["tags", "in_batch", "input", "input_of", "raised_calls", "saved"];
    let fields = COLUMNS.iter().map(|(_, field)| *field).chain(others).chain(of_batches);
    let fields: BTreeSet<&str> = fields.chain(bill::FIELDS).chain(crate::money::batch_warnings::FIELDS).collect();
    fields.into_iter().map(|field| (field, job[field].take())).collect()
}
