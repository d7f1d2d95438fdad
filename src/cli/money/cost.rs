//! `job cost`: the sum of what jobs owe. It reads removed jobs from the history, and says if some may be missing.

use ciro_domain::JobState;
use serde_json::json;

use super::bill::{self, Bill};
use super::coverage::{self, warn_of_removed_jobs};
use super::{batch_warnings, bill_by_worker};
use crate::Remote;
use crate::connection::client::Client;
use crate::connection::typed::Job;
use crate::error::{Failure, Kind};
use crate::jobs::groups::{Selection, without_checks};
use crate::jobs::job_list::{Fields, filtered};
use crate::jobs::wait::warn_of_unused_time;
use crate::terminal::output::{self, say};

/// The parameters of the list of the nodes, and of the list of finished jobs that includes the history.
const ON_NODES: (&str, &str) = ("state", "all");
const WITH_HISTORY: (&str, &str) = ("order", "ended");

pub async fn run(client: &Client, selection: &Selection, by_worker: bool, remote: &Remote) -> Result<(), Failure> {
    let coverage = coverage::fetch(client).await?;
    let lists: &[_] = if coverage.uses_history { &[ON_NODES, WITH_HISTORY] } else { &[ON_NODES] };
    // A job that is named by its id is either found or an error.
    let missing_before = coverage.complete_since.filter(|_| selection.group().is_some());
    missing_before.as_deref().into_iter().for_each(warn_of_removed_jobs);
    let jobs = selected(client, selection, lists, remote).await?;
    warn_of_unused_time(&jobs);
    let mut checks = Vec::new();
    for list in lists {
        checks.extend(bill::checks_of(&jobs, client, *list).await?);
    }
    let all = bill::distinct(&jobs, &checks);
    if let Some(job) = all.iter().find(|job| job.state == JobState::Completed && bill::billed(job).is_none()) {
        return Err(Failure::new(Kind::Failed, format!("the node does not tell what job {} owes", job.id())));
    }
    batch_warnings::warn_of_rounding(&all, client).await;
    let bill = Bill::sum(&all);
    let mut shown = json!(bill);
    if let Some(time) = missing_before {
        shown["complete_since"] = time.into();
    }
    if by_worker {
        shown["workers"] = json!(bill_by_worker::rows(&all));
    }
    match shown["workers"].as_array() {
        _ if remote.json => output::json(&shown),
        Some(rows) => output::list(rows, bill_by_worker::COLUMNS).map(|()| say(&bill.sentence(&std::io::stderr()))),
        None => output::line(&bill.sentence(&std::io::stdout())),
    }
}

/// A job can be in both lists, and is then returned twice.
async fn selected(
    client: &Client,
    selection: &Selection,
    lists: &[(&str, &str)],
    remote: &Remote,
) -> Result<Vec<Job>, Failure> {
    let mut jobs = Vec::new();
    for id in &selection.ids {
        jobs.push(client.job(id).await?);
    }
    let Some(group) = selection.group() else { return Ok(jobs) };
    for list in lists {
        jobs.extend(filtered(client, group, *list, Fields::of(remote)).await?);
    }
    without_checks(jobs, group)
}
