//! Lists all jobs of a tag or a client, however many they are.

use ciro_bodies::job::JobBody;
use ciro_domain::basics::plural::counted;
use serde_json::{Value, json};

use crate::Remote;
use crate::connection::client::{Client, fresh};
use crate::connection::pages::pages_from;
use crate::connection::typed::Job;
use crate::error::Failure;
use crate::money::bill;
use crate::terminal::output;

/// Jobs that are listed before their JSON is dropped.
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

/// What is kept of each job.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fields {
    /// Also the JSON that the node has sent.
    All,
    /// Only the typed fields, which take far less memory.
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
) -> Result<Vec<Job>, Failure> {
    let (call, bar) =
        (fresh("/jobs").query(group.0, group.1).query(filter.0, filter.1), output::progress(0, "listing"));
    let (mut jobs, mut cursor) = (Vec::new(), None);
    loop {
        let page = pages_from(client, &call, "jobs", PAGE, cursor).await?;
        let kept = |job| if fields == Fields::All { job } else { Job { raw: Value::Null, ..job } };
        jobs.extend(Job::all(page.items)?.into_iter().map(kept));
        bar.set_message(format!("listing: {}", counted(jobs.len(), "job")));
        cursor = page.next_cursor;
        if cursor.is_none() {
            bar.finish_and_clear();
            jobs.sort_by_key(|job| job.submitted_index);
            return Ok(jobs);
        }
    }
}

/// A job for a table. Its price is the bid only until it has ended.
pub(crate) fn row(job: &JobBody) -> Value {
    json!({
        "id": job.id, "type": job.r#type, "name": job.name, "state": job.state, "error": job.error,
        "priority": job.priority, "attempt": job.attempt, "worker_id": job.worker_id, "price": bill::shown_price(job),
        "submitted_at": job.submitted_at, "finished_at": job.finished_at,
    })
}
