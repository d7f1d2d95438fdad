//! Adds up what jobs owe, including the checks of their results. It needs no right beyond seeing the jobs.

use std::collections::HashSet;
use std::io::IsTerminal;

use ciro_bodies::job::JobBody;
use ciro_domain::JobState;
use ciro_domain::Price;
use serde::Serialize;

use super::amounts;
use crate::connection::client::{Client, fresh};
use crate::connection::pages::pages;
use crate::connection::typed::Job;
use crate::error::Failure;
use crate::terminal::output::counted;

#[derive(Serialize)]
pub(crate) struct Bill {
    /// Jobs that have ended, without checks.
    jobs: usize,
    /// For these jobs and for all checks.
    owed: Price,
    checks: usize,
    owed_for_checks: Price,
    unfinished_jobs: usize,
    /// Of all jobs, those that no balance pays for.
    #[serde(skip_serializing_if = "is_zero")]
    free_jobs: usize,
    /// The bids of the unfinished jobs that have a worker.
    awarded: Price,
    /// Of the requests to models among these jobs and checks.
    input_tokens: u64,
    output_tokens: u64,
}

impl Bill {
    pub async fn of(jobs: &[Job], client: &Client) -> Result<Self, Failure> {
        let checks = checks_of(jobs, client, ("state", "all")).await?;
        Ok(Self::sum(&distinct(jobs, &checks)))
    }

    /// `all` has each job and each check once.
    pub fn sum(all: &[&Job]) -> Self {
        let (ended, unfinished): (Vec<&Job>, Vec<&Job>) = all.iter().copied().partition(|job| job.state.is_final());
        let checks = ended.iter().copied().filter(|job| job.check_of.is_some());
        let tokens = ended.iter().flat_map(|job| &job.tokens);
        Self {
            input_tokens: tokens.clone().map(|tokens| u64::from(tokens.input)).sum(),
            output_tokens: tokens.map(|tokens| u64::from(tokens.output)).sum(),
            jobs: ended.len() - checks.clone().count(),
            owed: ended.iter().filter_map(|job| owed(job)).sum(),
            checks: checks.clone().count(),
            owed_for_checks: checks.filter_map(|job| owed(job)).sum(),
            unfinished_jobs: unfinished.len(),
            free_jobs: all.iter().filter(|job| is_free(job)).count(),
            awarded: unfinished.iter().filter_map(|job| shown_price(job)).sum(),
        }
    }

    /// One line for `stream`.
    pub fn sentence(&self, stream: &impl IsTerminal) -> String {
        let [owed, for_checks, awarded] =
            [self.owed, self.owed_for_checks, self.awarded].map(|amount| amounts::show(amount, stream));
        let mut text = format!("{owed} owed for {}", counted(self.jobs as u64, "job"));
        if self.input_tokens + self.output_tokens > 0 {
            text += &format!(" with {} in and {} out", counted(self.input_tokens, "token"), self.output_tokens);
        }
        if self.checks > 0 {
            text += &format!(", including {for_checks} for {}", counted(self.checks as u64, "check"));
        }
        if self.unfinished_jobs > 0 {
            text +=
                &format!("; {}, with bids of {awarded} so far", counted(self.unfinished_jobs as u64, "unfinished job"));
        }
        if self.free_jobs > 0 {
            text += &format!("; free, because no balance pays: {}", counted(self.free_jobs as u64, "job"));
        }
        text
    }
}

fn is_zero(count: &usize) -> bool {
    *count == 0
}

pub(crate) fn is_free(job: &JobBody) -> bool {
    job.free == Some(true)
}

/// Each of the jobs and checks once.
pub(crate) fn distinct<'a>(jobs: &'a [Job], checks: &'a [Job]) -> Vec<&'a Job> {
    let mut seen = HashSet::new();
    jobs.iter().chain(checks).filter(|job| seen.insert(&job.id)).collect()
}

/// Checks have no tags, so they are found by the jobs that they checked. `list` is the parameter that chooses the list.
pub(crate) async fn checks_of(jobs: &[Job], client: &Client, list: (&str, &str)) -> Result<Vec<Job>, Failure> {
    let checked = jobs.iter().filter(|job| job.check.is_some());
    let Some(since) = checked.clone().map(|job| &job.submitted_at).min() else { return Ok(vec![]) };
    let ids: HashSet<_> = checked.map(|job| Some(&job.id)).collect();
    let call = fresh("/jobs").query(list.0, list.1).query("checks", "true").query("since", since);
    let mut checks = Job::all(pages(client, &call, "jobs", usize::MAX).await?.items)?;
    checks.retain(|check| ids.contains(&check.check_of.as_ref()));
    Ok(checks)
}

/// `None` until the job has ended.
fn owed(job: &JobBody) -> Option<Price> {
    amount(&job.owed)
}

/// The amount that a job owes, if it has a bill.
pub(crate) fn billed(job: &JobBody) -> Option<Price> {
    owed(job).filter(|owed| owed.0 > 0 || job.state == JobState::Completed)
}

/// The bid of a job, or what it owes once it has ended.
pub(crate) fn shown_price(job: &JobBody) -> Option<Price> {
    let bid = amount(&job.price).map(|bid| if is_free(job) { Price(0) } else { bid });
    owed(job).filter(|owed| owed.0 > 0 || bid.is_some()).or(bid)
}

pub(crate) fn amount(text: &Option<String>) -> Option<Price> {
    text.as_ref()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_table_has_the_bid_until_the_job_has_ended_and_then_what_it_owes() {
        let jobs = [
            (json!({"state": "running", "price": "3600", "owed": null}), json!("3600")),
            (json!({"state": "running", "price": "3600", "owed": null, "free": true}), json!("0")),
            (json!({"state": "completed", "price": "3600", "owed": "2"}), json!("2")),
            (json!({"state": "cancelled", "price": "3600", "owed": "0"}), json!("0")),
            (json!({"state": "failed", "price": null, "owed": "9"}), json!("9")),
            (json!({"state": "failed", "price": null, "owed": "0"}), json!(null)),
        ];
        for (job, shown) in jobs {
            assert_eq!(json!(shown_price(&Job::of(job.clone()).unwrap())), shown, "{job}");
        }
    }
}
